//! The replicated API tokens, with their scopes and limits.
//!
//! Only hashes of the secrets are stored, so a snapshot, backup or log reveals no usable token.
//! Wall-clock times arrive in the commands, which keeps the table deterministic. Expiry is checked
//! by the node to which a client presents the token, not here.

use std::fmt;

use highwater_common::sequence::{Scopes, TokenLimits, TokenName};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::table::Refusal;
use crate::table::state_hash::{Part, PartsSum};

/// The maximum number of tokens, including expired ones. It allows several per application and
/// operator, and one response can still list them all.
/// Test: `create_is_rejected_at_token_limit`.
pub(crate) const TOKENS_MAX: usize = 1_024;

/// The id of one secret of one token. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TokenId(u64);

impl TokenId {
    /// Returns the id as a number, for the state hash.
    pub(crate) fn get(self) -> u64 {
        self.0
    }
}

/// The BLAKE3 hash of a token's secret.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenHash(pub [u8; 32]);

impl TokenHash {
    /// Hashes a credential, which need not be a valid token. The cluster stores only this hash.
    pub fn of(credential: &str) -> Self {
        Self(*blake3::hash(credential.as_bytes()).as_bytes())
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second, ..] = self.0;
        write!(f, "{first:02x}{second:02x}…")
    }
}

/// The hash and validity period of one secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credential {
    pub(crate) id: TokenId,
    /// The hash of the secret.
    pub(crate) hash: TokenHash,
    /// The creation time, in Unix milliseconds.
    pub(crate) made_ms: u64,
    /// The expiry time, in Unix milliseconds. `None` means that it never expires.
    pub(crate) expires_ms: Option<u64>,
}

/// The replicated state of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Token {
    /// The operations that the token authorizes. They never change.
    pub(crate) scopes: Scopes,
    /// The token's quotas.
    pub(crate) limits: TokenLimits,
    /// The creation time, in Unix milliseconds.
    pub(crate) made_ms: u64,
    /// The last use that a node has reported, in Unix milliseconds.
    pub(crate) used_ms: Option<u64>,
    /// The current secret.
    pub(crate) credential: Credential,
    /// The previous secret, which stays valid for a grace period after a rotation.
    pub(crate) former: Option<Credential>,
}

impl Token {
    /// Returns the total validity period of the current secret, or `None` if it never expires.
    pub(crate) fn lifetime_ms(&self) -> Option<u64> {
        let Credential {
            made_ms,
            expires_ms,
            ..
        } = self.credential;
        Some(expires_ms?.saturating_sub(made_ms))
    }

    /// Iterates over the current secret and the previous one, if any.
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &Credential> {
        std::iter::once(&self.credential).chain(&self.former)
    }
}

/// A change to the set of tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenChange {
    /// Creates a token. Safe to retry.
    Create {
        name: TokenName,
        /// The hash of the secret.
        hash: TokenHash,
        /// The operations that the token authorizes.
        scopes: Scopes,
        /// The token's quotas.
        limits: TokenLimits,
        /// The creation time, in Unix milliseconds.
        now_ms: u64,
        /// The expiry time, in Unix milliseconds. `None` means that it never expires.
        expires_ms: Option<u64>,
    },
    /// Gives a token a new secret. Safe to retry.
    Rotate {
        name: TokenName,
        /// The hash of the new secret.
        hash: TokenHash,
        /// The time of the rotation, in Unix milliseconds.
        now_ms: u64,
        /// The new secret's expiry time, in Unix milliseconds. `None` means that it never expires.
        expires_ms: Option<u64>,
        /// The time until which the old secret stays valid, in Unix milliseconds.
        former_until_ms: u64,
    },
    /// Removes a token and all its secrets.
    Revoke { name: TokenName },
    /// Records when secrets were last used. Unknown ids are ignored.
    RecordUses {
        /// Each secret's id and last use, in Unix milliseconds.
        uses: Vec<(TokenId, u64)>,
    },
}

/// All tokens by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tokens {
    /// The number of changes, not counting usage records. It never decreases, so it shows that
    /// tokens have existed even after all are revoked.
    changes: u64,
    by_name: OrdMap<TokenName, Token>,
    /// The ids of all secrets that have not been revoked or rotated out.
    active: OrdSet<TokenId>,
}

impl Tokens {
    /// Returns the number of changes, not counting usage records. It is 0 if no token has ever
    /// existed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Iterates over the tokens in name order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TokenName, &Token)> {
        self.by_name.iter()
    }

    /// Returns the token with this name.
    pub(crate) fn get(&self, name: &TokenName) -> Option<&Token> {
        self.by_name.get(name)
    }

    /// Checks that a secret has not been revoked since the client presented it.
    pub(crate) fn check(&self, id: TokenId) -> Result<(), Refusal> {
        if self.active.contains(&id) {
            Ok(())
        } else {
            Err(Refusal::Revoked)
        }
    }

    /// Loads the tokens from a snapshot.
    pub(super) fn restore(
        &mut self,
        changes: u64,
        tokens: impl IntoIterator<Item = (TokenName, Token)>,
        sum: &mut PartsSum,
    ) {
        self.set_changes(changes, sum);
        for (name, token) in tokens {
            self.put(name, Some(token), sum);
        }
    }

    /// Applies a change. On error, nothing has changed.
    pub(super) fn change(
        &mut self,
        change: &TokenChange,
        sum: &mut PartsSum,
    ) -> Result<(), Refusal> {
        match change {
            TokenChange::Create {
                name,
                hash,
                scopes,
                limits,
                now_ms,
                expires_ms,
            } => {
                if let Some(found) = self.by_name.get(name) {
                    let same = found.credential.hash == *hash && found.scopes == *scopes;
                    return if same {
                        Ok(())
                    } else {
                        Err(Refusal::TokenExists)
                    };
                }
                self.check_secret_unused(*hash)?;
                if self.len() >= TOKENS_MAX {
                    return Err(Refusal::TooManyTokens {
                        limit: TOKENS_MAX as u64,
                    });
                }
                let token = Token {
                    scopes: scopes.clone(),
                    limits: *limits,
                    made_ms: *now_ms,
                    used_ms: None,
                    credential: self.new_credential(*hash, *now_ms, *expires_ms, sum),
                    former: None,
                };
                self.put(name.clone(), Some(token), sum);
            }
            TokenChange::Rotate {
                name,
                hash,
                now_ms,
                expires_ms,
                former_until_ms,
            } => {
                let found = self.by_name.get(name).ok_or(Refusal::UnknownToken)?.clone();
                if found.credential.hash == *hash {
                    return Ok(());
                }
                self.check_secret_unused(*hash)?;
                let old_expires_ms = found.credential.expires_ms;
                let former = Credential {
                    expires_ms: Some(
                        old_expires_ms
                            .map_or(*former_until_ms, |expires| expires.min(*former_until_ms)),
                    ),
                    ..found.credential
                };
                let token = Token {
                    credential: self.new_credential(*hash, *now_ms, *expires_ms, sum),
                    former: Some(former),
                    ..found
                };
                self.put(name.clone(), Some(token), sum);
            }
            TokenChange::Revoke { name } => {
                if !self.by_name.contains_key(name) {
                    return Err(Refusal::UnknownToken);
                }
                self.set_changes(self.changes + 1, sum);
                self.put(name.clone(), None, sum);
            }
            TokenChange::RecordUses { uses } => self.record_uses(uses, sum),
        }
        Ok(())
    }

    /// Checks that no token has this secret. A secret identifies the caller, so it must be unique.
    fn check_secret_unused(&self, hash: TokenHash) -> Result<(), Refusal> {
        let mut known = self.by_name.values().flat_map(Token::credentials);
        if known.any(|credential| credential.hash == hash) {
            return Err(Refusal::TokenReused);
        }
        Ok(())
    }

    /// Creates a credential with an id that has never been used.
    fn new_credential(
        &mut self,
        hash: TokenHash,
        made_ms: u64,
        expires_ms: Option<u64>,
        sum: &mut PartsSum,
    ) -> Credential {
        self.set_changes(self.changes + 1, sum);
        Credential {
            id: TokenId(self.changes),
            hash,
            made_ms,
            expires_ms,
        }
    }

    fn record_uses(&mut self, uses: &[(TokenId, u64)], sum: &mut PartsSum) {
        let used = |token: &Token| {
            let ids = token.credentials().map(|credential| credential.id);
            let uses = ids.filter_map(|id| uses.iter().find(|(used, _)| *used == id));
            uses.map(|(_, at_ms)| *at_ms).max()
        };
        let later: Vec<(TokenName, Token)> = self
            .by_name
            .iter()
            .filter_map(|(name, token)| {
                let used_ms = used(token).filter(|at_ms| token.used_ms < Some(*at_ms))?;
                let token = Token {
                    used_ms: Some(used_ms),
                    ..token.clone()
                };
                Some((name.clone(), token))
            })
            .collect();
        for (name, token) in later {
            self.put(name, Some(token), sum);
        }
    }

    fn set_changes(&mut self, changes: u64, sum: &mut PartsSum) {
        // A count of 0 is not hashed, so the hash of a cluster that never had tokens is unchanged
        // from feature level 1.
        if self.changes > 0 {
            sum.remove(Part::TokenChanges(self.changes));
        }
        if changes > 0 {
            sum.add(Part::TokenChanges(changes));
        }
        self.changes = changes;
    }

    fn put(&mut self, name: TokenName, token: Option<Token>, sum: &mut PartsSum) {
        if let Some(before) = self.by_name.remove(&name) {
            sum.remove(Part::Token(&name, &before));
            for credential in before.credentials() {
                self.active.remove(&credential.id);
            }
        }
        if let Some(token) = token {
            sum.add(Part::Token(&name, &token));
            self.active
                .extend(token.credentials().map(|credential| credential.id));
            self.by_name.insert(name, token);
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, Scope, Settings};

    use super::*;
    use crate::table::testing::{at, batch, outcomes};
    use crate::table::{Command, GrantPart, Outcome, Table};

    fn name(text: &str) -> TokenName {
        text.parse().unwrap()
    }

    fn hash(byte: u8) -> TokenHash {
        TokenHash([byte; 32])
    }

    fn create(text: &str, byte: u8) -> TokenChange {
        TokenChange::Create {
            name: name(text),
            hash: hash(byte),
            scopes: vec![Scope::Read].try_into().unwrap(),
            limits: TokenLimits::default(),
            now_ms: 5,
            expires_ms: Some(100),
        }
    }

    fn rotate(text: &str, byte: u8, former_until_ms: u64) -> TokenChange {
        TokenChange::Rotate {
            name: name(text),
            hash: hash(byte),
            now_ms: 6,
            expires_ms: None,
            former_until_ms,
        }
    }

    fn revoke(text: &str) -> TokenChange {
        TokenChange::Revoke { name: name(text) }
    }

    fn run(table: &mut Table, command: Command) -> Outcome {
        outcomes(table.apply(at(1), &[batch(vec![command])]))
            .concat()
            .remove(0)
    }

    fn change(table: &mut Table, change: TokenChange) -> Outcome {
        run(table, Command::Token(change))
    }

    /// Returns the ids of a token's secrets.
    fn ids(table: &Table, text: &str) -> Vec<TokenId> {
        let token = table.tokens().get(&name(text)).unwrap();
        token
            .credentials()
            .map(|credential| credential.id)
            .collect()
    }

    #[test]
    fn create_is_idempotent_and_rejects_conflicts() {
        let mut table = Table::default();

        let created = change(&mut table, create("w", 1));
        let again = change(&mut table, create("w", 1));

        assert_eq!(created, Outcome::TokensChanged);
        assert_eq!(created, again);
        assert_eq!(table.tokens().changes(), 1);
        let exists = Outcome::Refused(Refusal::TokenExists);
        assert_eq!(change(&mut table, create("w", 2)), exists);
        let reused = Outcome::Refused(Refusal::TokenReused);
        assert_eq!(change(&mut table, create("v", 1)), reused);
    }

    #[test]
    fn rotation_keeps_old_secret_for_grace_period() {
        let mut table = Table::default();
        change(&mut table, create("w", 1));
        let [old] = ids(&table, "w")[..] else {
            panic!()
        };

        for until_ms in [50, 200] {
            let mut table = table.clone();
            for until_ms in [until_ms, 999] {
                let rotated = change(&mut table, rotate("w", 2, until_ms));
                assert_eq!(rotated, Outcome::TokensChanged);
            }

            let [new, former] = ids(&table, "w")[..] else {
                panic!()
            };
            assert_eq!(former, old);
            assert_ne!(new, old);
            let token = table.tokens().get(&name("w")).unwrap();
            // A rotation never extends the old secret's validity.
            assert_eq!(
                token.former.as_ref().unwrap().expires_ms,
                Some(until_ms.min(100))
            );
            // A second rotation invalidates the oldest secret immediately.
            change(&mut table, rotate("w", 3, until_ms));
            assert_eq!(table.tokens().check(old), Err(Refusal::Revoked));
            assert_eq!(table.tokens().check(new), Ok(()));
        }
        let unknown = Outcome::Refused(Refusal::UnknownToken);
        assert_eq!(change(&mut table, rotate("v", 9, 1)), unknown);
    }

    #[test]
    fn lease_with_revoked_token_is_rejected() {
        let mut table = Table::default();
        let sequence = "p".parse().unwrap();
        let settings = Settings::default();
        run(&mut table, Command::Create { sequence, settings });
        change(&mut table, create("w", 1));
        let token = ids(&table, "w")[0];
        let part = GrantPart {
            sequence: "p".parse().unwrap(),
            count: RangeCount::ONE,
        };
        let lease = Command::Grant {
            sequence: part.sequence.clone(),
            count: part.count,
        };
        let several = Command::GrantAll {
            parts: part.into(),
            create: None,
        };
        let commands = [lease, several].map(|command| command.with_token(Some(token)));
        for command in &commands {
            let outcome = run(&mut table, command.clone());
            assert!(!outcome.is_unchanged(), "{outcome:?}");
        }

        let revoked = change(&mut table, revoke("w"));

        assert_eq!(revoked, Outcome::TokensChanged);
        let high = |table: &Table| table.get(&"p".parse().unwrap()).unwrap().high;
        let before = high(&table);
        for command in commands {
            let refused = Outcome::Refused(Refusal::Revoked);
            assert_eq!(run(&mut table, command), refused);
        }
        assert_eq!(high(&table), before);
        let unknown = Outcome::Refused(Refusal::UnknownToken);
        assert_eq!(change(&mut table, revoke("w")), unknown);
        // Creating a token with the same secret again gives it a new id.
        change(&mut table, create("w", 1));
        assert_ne!(ids(&table, "w"), [token]);
    }

    #[test]
    fn create_is_rejected_at_token_limit() {
        let mut table = Table::default();
        let hash = |number: usize| {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&(number as u64).to_le_bytes());
            TokenHash(bytes)
        };
        let create = |number: usize| TokenChange::Create {
            name: name(&number.to_string()),
            hash: hash(number),
            scopes: vec![Scope::Admin].try_into().unwrap(),
            limits: TokenLimits::default(),
            now_ms: 0,
            expires_ms: None,
        };
        for number in 0..TOKENS_MAX {
            change(&mut table, create(number));
        }
        assert_eq!(table.tokens().len(), TOKENS_MAX);

        let full = Refusal::TooManyTokens { limit: 1_024 };
        assert_eq!(
            full.to_string(),
            "the cluster has reached its limit of 1024 tokens, including expired ones"
        );
        assert_eq!(
            change(&mut table, create(TOKENS_MAX)),
            Outcome::Refused(full)
        );
        change(&mut table, revoke("7"));
        assert_eq!(
            change(&mut table, create(TOKENS_MAX)),
            Outcome::TokensChanged
        );
    }

    #[test]
    fn latest_use_of_either_secret_is_recorded() {
        let mut table = Table::default();
        change(&mut table, create("w", 1));
        change(&mut table, create("v", 3));
        change(&mut table, rotate("w", 2, 50));
        let [new, old] = ids(&table, "w")[..] else {
            panic!()
        };
        let changes = table.tokens().changes();

        for (uses, used_ms) in [
            (vec![(old, 20), (new, 10)], 20),
            (vec![(new, 15)], 20),
            (vec![(new, 30), (TokenId(99), 70)], 30),
        ] {
            assert_eq!(
                change(&mut table, TokenChange::RecordUses { uses }),
                Outcome::TokensChanged
            );
            let used = |text| table.tokens().get(&name(text)).unwrap().used_ms;
            assert_eq!((used("w"), used("v")), (Some(used_ms), None));
        }
        assert_eq!(
            table.tokens().changes(),
            changes,
            "permissions must not change"
        );
    }

    #[test]
    fn state_hash_covers_tokens_and_change_count() {
        let mut table = Table::default();
        let mut hashes = vec![table.state_hash()];
        for next in [
            create("w", 1),
            rotate("w", 2, 50),
            revoke("w"),
            create("w", 1),
        ] {
            change(&mut table, next);
            assert!(!hashes.contains(&table.state_hash()));
            hashes.push(table.state_hash());

            let mut rebuilt = Table::with_header(table.header());
            let tokens = table.tokens().iter();
            let tokens = tokens.map(|(name, token)| (name.clone(), token.clone()));
            rebuilt.restore_tokens(table.tokens().changes(), tokens);
            assert_eq!(rebuilt.state_hash(), table.state_hash(), "I8");
            assert_eq!(rebuilt, table);
        }
    }
}
