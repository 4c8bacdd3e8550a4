//! Tokens: who may ask for what, the same at every node. Only their hashes are here, so nobody can use what a snapshot, a backup
//! or a log holds.
//!
//! What a clock says travels in the commands. Whether a token has expired is judged where it is shown.

use std::fmt;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::sequence::state_hash::{Part, PartsSum};
use crate::sequence::{Refusal, Scopes, TokenLimits, TokenName};

/// The most tokens, expired ones among them: some for each application and operator, and one request shows them all.
pub(crate) const TOKENS_MAX: usize = 1_024;

/// Names one secret of one token, and never another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TokenId(u64);

impl TokenId {
    /// As a number, for what compares tables.
    pub(in crate::sequence) fn get(self) -> u64 {
        self.0
    }
}

/// BLAKE3 of a token's text.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TokenHash(pub(crate) [u8; 32]);

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second, ..] = self.0;
        write!(f, "{first:02x}{second:02x}…")
    }
}

/// A secret that is accepted, less the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credential {
    /// Which.
    pub(crate) id: TokenId,
    /// Of its text.
    pub(crate) hash: TokenHash,
    /// When it was made, in milliseconds since 1970.
    pub(crate) made_ms: u64,
    /// When it ends, in milliseconds since 1970; `None`: never.
    pub(crate) expires_ms: Option<u64>,
}

/// What is known of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Token {
    /// What it is good for, as long as it is there.
    pub(crate) scopes: Scopes,
    /// How much may be asked with it.
    pub(crate) limits: TokenLimits,
    /// When it was made, in milliseconds since 1970.
    pub(crate) made_ms: u64,
    /// When it was used last, as far as nodes have told, in milliseconds since 1970.
    pub(crate) used_ms: Option<u64>,
    /// Its secret.
    pub(crate) credential: Credential,
    /// The one before, which ends soon.
    pub(crate) former: Option<Credential>,
}

impl Token {
    /// How long its secret is good in all; `None`: for ever.
    pub(crate) fn lifetime_ms(&self) -> Option<u64> {
        let Credential {
            made_ms,
            expires_ms,
            ..
        } = self.credential;
        Some(expires_ms?.saturating_sub(made_ms))
    }

    /// All that are accepted for it.
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &Credential> {
        std::iter::once(&self.credential).chain(&self.former)
    }
}

/// One change of the tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenChange {
    /// Make one. It may be asked for again.
    Create {
        /// Its name.
        name: TokenName,
        /// Of its text.
        hash: TokenHash,
        /// What it is good for.
        scopes: Scopes,
        /// How much may be asked with it.
        limits: TokenLimits,
        /// When that is, in milliseconds since 1970.
        now_ms: u64,
        /// When it ends, in milliseconds since 1970; `None`: never.
        expires_ms: Option<u64>,
    },
    /// Give it another secret. It may be asked for again.
    Rotate {
        /// Which.
        name: TokenName,
        /// Of the new text.
        hash: TokenHash,
        /// When that is, in milliseconds since 1970.
        now_ms: u64,
        /// When that ends, in milliseconds since 1970; `None`: never.
        expires_ms: Option<u64>,
        /// Until when the old one is accepted too, in milliseconds since 1970.
        former_until_ms: u64,
    },
    /// End it, with all its secrets.
    Revoke {
        /// Which.
        name: TokenName,
    },
    /// Note when secrets were used last, in milliseconds since 1970. Who is not there any more is passed over.
    RecordUses {
        /// Which, and when.
        uses: Vec<(TokenId, u64)>,
    },
}

/// All tokens by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tokens {
    /// How often they were changed, but for notes of their use. It never falls: also without any token it tells that there were some.
    changes: u64,
    by_name: OrdMap<TokenName, Token>,
    /// Whose secrets are accepted.
    active: OrdSet<TokenId>,
}

impl Tokens {
    /// How often they were changed, but for notes of their use; 0 where there never was any.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// All of them in the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TokenName, &Token)> {
        self.by_name.iter()
    }

    /// The token of this name.
    pub(crate) fn get(&self, name: &TokenName) -> Option<&Token> {
        self.by_name.get(name)
    }

    /// Sees that a secret was not revoked since it was shown.
    ///
    /// # Errors
    /// [`Refusal::Revoked`] where it was.
    pub(crate) fn check(&self, id: TokenId) -> Result<(), Refusal> {
        if self.active.contains(&id) {
            Ok(())
        } else {
            Err(Refusal::Revoked)
        }
    }

    /// Puts back what a snapshot holds.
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

    /// Changes them.
    ///
    /// # Errors
    /// [`Refusal`] where nothing is changed.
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
                if TOKENS_MAX <= self.len() {
                    return Err(Refusal::TooManyTokens {
                        limit: TOKENS_MAX as u64,
                    });
                }
                let token = Token {
                    scopes: scopes.clone(),
                    limits: *limits,
                    made_ms: *now_ms,
                    used_ms: None,
                    credential: self.new_credential(*hash, (*now_ms, *expires_ms), sum),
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
                    credential: self.new_credential(*hash, (*now_ms, *expires_ms), sum),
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

    /// One text is one token, because it says who asks.
    fn check_secret_unused(&self, hash: TokenHash) -> Result<(), Refusal> {
        let mut known = self.by_name.values().flat_map(Token::credentials);
        if known.any(|credential| credential.hash == hash) {
            return Err(Refusal::TokenReused);
        }
        Ok(())
    }

    /// A new one, which nobody else's number was.
    fn new_credential(
        &mut self,
        hash: TokenHash,
        (made_ms, expires_ms): (u64, Option<u64>),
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
        // Where there never was a token, the state is what it was before there were any at all.
        if 0 < self.changes {
            sum.remove(Part::TokenChanges(self.changes));
        }
        if 0 < changes {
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
    use super::*;
    use crate::sequence::testing::{at, batch, outcomes};
    use crate::sequence::{Command, GrantPart, Outcome, RangeCount, Scope, Settings, Table};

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

    /// The ids that are accepted for a token.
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
            // Never later than it would have without.
            assert_eq!(
                token.former.as_ref().unwrap().expires_ms,
                Some(until_ms.min(100))
            );
            // Another rotation ends it at once.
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
        // The same text again is another token's.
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
            "the cluster holds 1024 tokens, expired ones among them: revoke one that is not needed"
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
            "who may do what is the same"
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
