//! The names, scopes and limits of API tokens. This module never handles a token's secret.

use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use super::{NameError, SequenceName};

/// The maximum length of a token name, in bytes.
/// Test: `token_name_has_1_to_64_allowed_characters`.
const TOKEN_NAME_LENGTH_MAX: usize = 64;
/// The maximum number of scopes per token, enough for the sequences of one application.
/// Test: `token_has_1_to_16_scopes`.
const SCOPES_MAX: usize = 16;

/// A valid token name: `[A-Za-z0-9][A-Za-z0-9._-]{0,63}`. The name is not secret.
///
/// ```
/// # mod highwater { pub use highwater_common::{secrets::*, sequence::*, wire}; }
/// use highwater::TokenName;
///
/// let name: TokenName = "worker-7".parse()?;
/// assert_eq!(name.as_str(), "worker-7");
/// assert!("worker 7".parse::<TokenName>().is_err());
/// # Ok::<(), highwater::TokenNameError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TokenName(SmolStr);

impl TokenName {
    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TokenName {
    type Err = TokenNameError;

    fn from_str(text: &str) -> Result<Self, TokenNameError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let has_valid_start = text
            .bytes()
            .next()
            .is_some_and(|b| b.is_ascii_alphanumeric());
        if has_valid_start && text.len() <= TOKEN_NAME_LENGTH_MAX && text.bytes().all(is_allowed) {
            Ok(Self(text.into()))
        } else {
            Err(TokenNameError {
                text: text.to_owned(),
            })
        }
    }
}

impl TryFrom<String> for TokenName {
    type Error = TokenNameError;

    fn try_from(text: String) -> Result<Self, TokenNameError> {
        text.parse()
    }
}

impl From<TokenName> for String {
    fn from(name: TokenName) -> Self {
        name.as_str().to_owned()
    }
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The error for a string that is not a valid token name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid token name {text:?}: use 1 to {TOKEN_NAME_LENGTH_MAX} letters, digits, '.', '_' or \
     '-', starting with a letter or digit"
)]
pub struct TokenNameError {
    text: String,
}

/// A permission of a token, written as `read`, `lease:photos`, `lease:photos*`, `backup` or
/// `admin`.
///
/// ```
/// # mod highwater { pub use highwater_common::{secrets::*, sequence::*, wire}; }
/// use highwater::Scope;
///
/// let scope: Scope = "lease:photos*".parse()?;
/// assert!(scope.leases(&"photos.2026".parse().unwrap()));
/// assert!(!scope.leases(&"albums".parse().unwrap()));
/// # Ok::<(), highwater::ScopeError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Scope {
    /// Allows reading everything except backups and tokens.
    Read,
    /// Allows leasing from and reading this sequence.
    Lease(SequenceName),
    /// Allows leasing from and reading every sequence whose name has this prefix. `None` matches
    /// all sequences.
    LeasePrefix(Option<SequenceName>),
    /// Allows everything.
    Admin,
    /// Allows taking backups.
    Backup,
}

impl Scope {
    /// Returns whether this scope allows leasing from `sequence`.
    #[must_use]
    pub fn leases(&self, sequence: &SequenceName) -> bool {
        match self {
            Self::Read | Self::Backup => false,
            Self::Lease(name) => name == sequence,
            Self::LeasePrefix(None) | Self::Admin => true,
            Self::LeasePrefix(Some(prefix)) => sequence.as_str().starts_with(prefix.as_str()),
        }
    }
}

impl FromStr for Scope {
    type Err = ScopeError;

    fn from_str(text: &str) -> Result<Self, ScopeError> {
        match text {
            "read" => return Ok(Self::Read),
            "backup" => return Ok(Self::Backup),
            "admin" => return Ok(Self::Admin),
            "lease:*" => return Ok(Self::LeasePrefix(None)),
            _ => {}
        }
        let Some(names) = text.strip_prefix("lease:") else {
            return Err(ScopeError::Unknown {
                text: text.to_owned(),
            });
        };
        match names.strip_suffix('*') {
            Some(prefix) => Ok(Self::LeasePrefix(Some(prefix.parse()?))),
            None => Ok(Self::Lease(names.parse()?)),
        }
    }
}

impl TryFrom<String> for Scope {
    type Error = ScopeError;

    fn try_from(text: String) -> Result<Self, ScopeError> {
        text.parse()
    }
}

impl From<Scope> for String {
    fn from(scope: Scope) -> Self {
        scope.to_string()
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read => f.write_str("read"),
            Self::Lease(name) => write!(f, "lease:{name}"),
            Self::LeasePrefix(None) => f.write_str("lease:*"),
            Self::LeasePrefix(Some(prefix)) => write!(f, "lease:{prefix}*"),
            Self::Admin => f.write_str("admin"),
            Self::Backup => f.write_str("backup"),
        }
    }
}

/// The error for a string that is not a valid scope.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// The string is not one of the known forms.
    #[error("invalid scope {text:?}: expected read, lease:NAME, lease:PREFIX*, backup or admin")]
    Unknown {
        /// The rejected string.
        text: String,
    },
    /// The sequence name or prefix is invalid.
    #[error("invalid lease scope: {0}")]
    Name(#[from] NameError),
}

/// The 1 to 16 scopes of a token. An operation is allowed if any of them allows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Scope>", into = "Vec<Scope>")]
pub struct Scopes(Vec<Scope>);

impl Scopes {
    /// Creates the scopes of a token.
    ///
    /// # Errors
    /// Returns [`ScopesError`] unless there are 1 to 16 scopes.
    pub fn new(mut scopes: Vec<Scope>) -> Result<Self, ScopesError> {
        let found = scopes.len();
        if !(1..=SCOPES_MAX).contains(&found) {
            return Err(ScopesError { found });
        }
        // Tokens are stored and hashed with `backup` once and last.
        scopes.retain(|scope| *scope != Scope::Backup);
        if scopes.len() < found {
            scopes.push(Scope::Backup);
        }
        Ok(Self(scopes))
    }

    /// Iterates over the scopes in the order in which they were given, but with `backup` last.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Scope> {
        self.0.iter()
    }

    /// Returns whether the scopes allow taking a backup.
    #[must_use]
    pub fn back_up(&self) -> bool {
        self.0.contains(&Scope::Backup) || self.administer()
    }

    /// Returns whether the scopes allow everything.
    #[must_use]
    pub fn administer(&self) -> bool {
        self.0.contains(&Scope::Admin)
    }

    /// Returns whether the scopes allow reading everything except backups and tokens.
    #[must_use]
    pub fn read(&self) -> bool {
        self.administer() || self.0.contains(&Scope::Read)
    }

    /// Returns whether the scopes allow leasing from `sequence`.
    #[must_use]
    pub fn lease(&self, sequence: &SequenceName) -> bool {
        self.iter().any(|scope| scope.leases(sequence))
    }
}

impl From<Scope> for Scopes {
    fn from(scope: Scope) -> Self {
        Self(vec![scope])
    }
}

impl TryFrom<Vec<Scope>> for Scopes {
    type Error = ScopesError;

    fn try_from(scopes: Vec<Scope>) -> Result<Self, ScopesError> {
        Self::new(scopes)
    }
}

impl From<Scopes> for Vec<Scope> {
    fn from(scopes: Scopes) -> Self {
        scopes.0
    }
}

impl fmt::Display for Scopes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scopes: Vec<String> = self.iter().map(ToString::to_string).collect();
        f.write_str(&scopes.join(" "))
    }
}

/// The error for an empty list of scopes, or one that is too long.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a token needs 1 to {SCOPES_MAX} scopes, got {found}: a prefix such as lease:photos* covers \
     many sequences"
)]
pub struct ScopesError {
    found: usize,
}

/// The limits that each node applies to the clients of a token. An omitted limit means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "an object")]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct TokenLimits {
    /// Maximum requests per second.
    pub requests_per_second: Option<NonZeroU32>,
    /// Maximum ids leased per second.
    pub ids_per_second: Option<NonZeroU64>,
    /// Maximum ids per lease.
    pub lease_max: Option<NonZeroU32>,
    /// Maximum concurrent connections.
    pub connections: Option<NonZeroU32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scopes(texts: &[&str]) -> Scopes {
        Scopes::new(texts.iter().map(|text| text.parse().unwrap()).collect()).unwrap()
    }

    #[test]
    fn scopes_round_trip_and_invalid_ones_are_rejected() {
        for text in [
            "read",
            "admin",
            "backup",
            "lease:*",
            "lease:photos",
            "lease:photos.*",
        ] {
            assert_eq!(text.parse::<Scope>().unwrap().to_string(), text);
        }
        for (text, error) in [
            (
                "write",
                "invalid scope \"write\": expected read, lease:NAME, lease:PREFIX*, backup or admin",
            ),
            (
                "lease:a/b",
                "invalid lease scope: invalid character '/' at byte 1 of the sequence name: start \
                 with a letter or digit, then use letters, digits, '.', '_', ':' or '-'",
            ),
            (
                "lease:",
                "invalid lease scope: the sequence name is empty: use 1 to 128 letters, digits, \
                 '.', '_', ':' or '-'",
            ),
        ] {
            assert_eq!(text.parse::<Scope>().unwrap_err().to_string(), error);
        }
        for text in [
            "",
            "Read",
            "lease",
            "lease:a**",
            "lease:**",
            "lease:*a",
            "admin ",
        ] {
            assert!(text.parse::<Scope>().is_err(), "{text}");
        }
    }

    #[test]
    fn permissions_are_union_of_scopes() {
        let name = |text: &str| text.parse::<SequenceName>().unwrap();
        let photos = name("photos");
        let photos_2 = name("photos2");
        let albums = name("albums");
        // Each row has the scopes, then whether they allow admin, read, and a lease from each of
        // the three sequences.
        for (given, allowed) in [
            (&["read"][..], [false, true, false, false, false]),
            (&["admin"], [true; 5]),
            (&["backup"], [false; 5]),
            (&["lease:photos"], [false, false, true, false, false]),
            (&["lease:photos*"], [false, false, true, true, false]),
            (&["lease:*"], [false, false, true, true, true]),
            (&["lease:albums", "read"], [false, true, false, false, true]),
        ] {
            let scopes = scopes(given);

            let actual = [
                scopes.administer(),
                scopes.read(),
                scopes.lease(&photos),
                scopes.lease(&photos_2),
                scopes.lease(&albums),
            ];
            assert_eq!(actual, allowed, "{scopes}");
        }
    }

    #[test]
    fn only_backup_and_admin_scopes_allow_backups() {
        assert!(scopes(&["backup"]).back_up());
        assert!(scopes(&["admin"]).back_up());
        assert!(!scopes(&["read", "lease:*", "lease:backup"]).back_up());
    }

    #[test]
    fn backup_scope_is_written_once_and_last() {
        let parsed: Scopes = serde_json::from_str(r#"["backup","read","backup"]"#).unwrap();

        let json = serde_json::to_string(&parsed).unwrap();
        assert_eq!(json, r#"["read","backup"]"#);
        assert_eq!(parsed.to_string(), "read backup");
        assert_eq!(Vec::from(parsed), [Scope::Read, Scope::Backup]);
    }

    #[test]
    fn token_has_1_to_16_scopes() {
        for length in [0, SCOPES_MAX + 1] {
            let error = Scopes::try_from(vec![Scope::Read; length]).unwrap_err();
            assert_eq!(
                error.to_string(),
                format!(
                    "a token needs 1 to 16 scopes, got {length}: a prefix such as lease:photos* \
                     covers many sequences"
                )
            );
        }
        assert_eq!(scopes(&["read"; SCOPES_MAX]).iter().len(), 16);
    }

    #[test]
    fn token_name_has_1_to_64_allowed_characters() {
        let longest = "a".repeat(TOKEN_NAME_LENGTH_MAX);
        for text in ["w", "7", "worker-7", "A.b_c", &longest] {
            assert_eq!(text.parse::<TokenName>().unwrap().as_str(), text);
        }
        for text in [
            "",
            "-w",
            ".",
            "a/b",
            "a b",
            "ä",
            "a:b",
            &format!("{longest}a"),
        ] {
            let error = text.parse::<TokenName>().unwrap_err();
            assert!(error.to_string().contains("invalid token name"), "{text}");
        }
    }
}
