//! The number of names that each non-admin token has created, and its limit.
//!
//! Without a limit, one token could fill the table (bounded resources, I9). A token without the
//! `admin` scope creates names only where an auto-create rule covers them. Counting starts at
//! feature level 3.
//!
//! These types are stored with a positional codec: changing the order or type of a field changes
//! the format.

use highwater_common::sequence::TokenName;
use serde::{Deserialize, Serialize};

use super::{SEQUENCES_MAX, Table, TokenId};
use crate::table::Refusal;
use crate::table::state_hash::Part;

/// The default limit of one token.
/// Test: `token_is_charged_once_for_each_name_it_creates_up_to_its_limit`.
const TOKEN_NAMES_MAX: u64 = 100_000;
/// The table size at which non-admin tokens can no longer create names. The rest is reserved for
/// admins.
/// Test: `only_admins_create_names_in_the_reserve`.
const UNRESERVED_NAMES_MAX: usize = SEQUENCES_MAX - 100_000;

/// One token's use of the name table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameShare {
    /// The names it has created since counting started.
    pub(crate) created: u64,
    /// The maximum number of names it may create.
    pub(crate) limit: u64,
}

impl Table {
    /// Iterates over the shares of all tokens that have created a name or have their own limit.
    pub(crate) fn name_shares(&self) -> impl ExactSizeIterator<Item = (&TokenName, &NameShare)> {
        self.name_shares.iter()
    }

    /// Returns the share of this token.
    pub(crate) fn name_share(&self, token: &TokenName) -> NameShare {
        self.name_shares.get(token).copied().unwrap_or(NameShare {
            created: 0,
            limit: TOKEN_NAMES_MAX,
        })
    }

    /// Stores or removes the share of a token.
    pub(crate) fn set_name_share(&mut self, token: &TokenName, share: Option<NameShare>) {
        if let Some(before) = self.name_shares.remove(token) {
            self.sum.remove(Part::NameShare(token, before));
        }
        if let Some(share) = share {
            self.sum.add(Part::NameShare(token, share));
            self.name_shares.insert(token.clone(), share);
        }
    }

    /// Lowers each count to the table's size after a purge. The table does not record who created a
    /// name, but no token can have created more than remain.
    pub(super) fn cap_name_shares(&mut self) {
        let created = self.len() as u64;
        let above = self
            .name_shares()
            .filter(|(_, share)| created < share.created);
        let above: Vec<_> = above
            .map(|(token, share)| (token.clone(), *share))
            .collect();
        for (token, share) in above {
            self.set_name_share(&token, Some(NameShare { created, ..share }));
        }
    }

    /// Returns the name of the token that has this secret, unless it is an admin token.
    pub(crate) fn non_admin_token(&self, id: TokenId) -> Option<&TokenName> {
        let mut tokens = self.tokens.iter();
        let (name, token) =
            tokens.find(|(_, token)| token.credentials().any(|credential| credential.id == id))?;
        (!token.scopes.administer()).then_some(name)
    }

    /// Checks that this many more names fit outside the admin reserve.
    fn check_unreserved(&self, names: usize) -> Result<(), Refusal> {
        if self.len() + names <= UNRESERVED_NAMES_MAX {
            return Ok(());
        }
        Err(Refusal::NamesReserved {
            limit: UNRESERVED_NAMES_MAX as u64,
        })
    }

    /// Returns the share of the token after it has created this many more names.
    pub(super) fn charged_share(
        &self,
        token: &TokenName,
        names: usize,
    ) -> Result<NameShare, Refusal> {
        self.check_unreserved(names)?;
        let NameShare { created, limit } = self.name_share(token);
        let created = created.saturating_add(names as u64);
        if limit < created {
            return Err(Refusal::NameShareExceeded { limit });
        }
        Ok(NameShare { created, limit })
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, Scope, Settings, TokenLimits};

    use super::*;
    use crate::table::testing::{at, batch, outcomes};
    use crate::table::{
        Command, FeatureLevel, GrantPart, Outcome, Sequence, TokenChange, TokenHash,
    };

    fn token(text: &str) -> TokenName {
        text.parse().unwrap()
    }

    fn run(table: &mut Table, command: Command) -> Outcome {
        outcomes(table.apply(at(1), &[batch(vec![command])]))[0][0].clone()
    }

    /// Returns a table at this level with the tokens `worker` and `admin`.
    fn table_at(level: FeatureLevel) -> Table {
        let mut table = Table::default();
        run(&mut table, Command::RaiseLevel { to: level });
        for (byte, name, scope) in [
            (1, "worker", Scope::LeasePrefix(None)),
            (2, "admin", Scope::Admin),
        ] {
            let create = TokenChange::Create {
                name: token(name),
                hash: TokenHash([byte; 32]),
                scopes: scope.into(),
                limits: TokenLimits::default(),
                now_ms: 0,
                expires_ms: None,
            };
            run(&mut table, Command::Token(create));
        }
        table
    }

    /// Leases with auto-create. Returns the rejection, if any.
    fn lease(table: &mut Table, by: &str, names: &[&str], count: u32) -> Option<Refusal> {
        let parts = names.iter().map(|name| GrantPart {
            sequence: name.parse().unwrap(),
            count: RangeCount::constant(count),
        });
        let command = Command::GrantAll {
            parts: parts.collect::<Vec<_>>().try_into().unwrap(),
            create: Some(Settings::default()),
        };
        let id = table.tokens().get(&token(by)).unwrap().credential.id;
        match run(table, command.with_token(Some(id))) {
            Outcome::Refused(refusal) | Outcome::RefusedAt { refusal, .. } => Some(refusal),
            _ => None,
        }
    }

    #[test]
    fn token_is_charged_once_for_each_name_it_creates_up_to_its_limit() {
        let mut table = table_at(FeatureLevel::NEW_NAMES);
        let limit = TOKEN_NAMES_MAX;
        let share = NameShare {
            created: limit - 2,
            limit,
        };
        table.set_name_share(&token("worker"), Some(share));
        let exceeded = Some(Refusal::NameShareExceeded { limit });

        assert!(lease(&mut table, "worker", &["a"], u32::MAX).is_some());
        assert_eq!(lease(&mut table, "worker", &["a", "b", "c"], 1), exceeded);
        assert_eq!(table.len(), 0, "I5");
        assert_eq!(lease(&mut table, "worker", &["a", "b", "a"], 1), None);
        assert_eq!(lease(&mut table, "worker", &["c"], 1), exceeded);
        assert_eq!(lease(&mut table, "admin", &["c"], 1), None);
        assert_eq!(lease(&mut table, "worker", &["a", "c"], 1), None);
        assert_eq!(table.name_shares().len(), 1);
    }

    #[test]
    fn name_that_a_token_creates_without_a_lease_is_charged_and_must_be_new() {
        let mut table = table_at(FeatureLevel::TOKEN_CREATES);
        let worker = token("worker");
        let id = table.tokens().get(&worker).unwrap().credential.id;
        let create = |table: &mut Table, name: &str| {
            let command = Command::CreateWithToken {
                token: id,
                sequence: name.parse().unwrap(),
                settings: Settings::default(),
            };
            match run(table, command) {
                Outcome::Refused(refusal) => Some(refusal),
                _ => None,
            }
        };
        let created = 0;
        let limit = 2;
        table.set_name_share(&worker, Some(NameShare { created, limit }));

        assert_eq!(create(&mut table, "a"), None);
        assert_eq!(create(&mut table, "a"), Some(Refusal::SequenceExists));
        let sequence = "a".parse().unwrap();
        run(&mut table, Command::Retire { sequence });
        assert_eq!(create(&mut table, "a"), Some(Refusal::Retired));
        assert_eq!(create(&mut table, "b"), None);
        let exceeded = Refusal::NameShareExceeded { limit };
        assert_eq!(create(&mut table, "c"), Some(exceeded));
        let revoke = TokenChange::Revoke { name: worker };
        run(&mut table, Command::Token(revoke));
        assert!(create(&mut table, "c").is_some());
        assert_eq!(table.len(), 2, "I5");
    }

    #[test]
    fn names_are_not_counted_at_level_2() {
        let mut table = table_at(FeatureLevel::TOKENS);

        assert_eq!(lease(&mut table, "worker", &["a"], 1), None);

        assert_eq!(table.name_shares().len(), 0, "I8");
    }

    #[test]
    fn share_survives_rotation_and_restore_but_not_revocation() {
        let mut table = table_at(FeatureLevel::NEW_NAMES);
        let name = token("worker");
        lease(&mut table, "worker", &["a"], 1);
        let rotate = TokenChange::Rotate {
            name: name.clone(),
            hash: TokenHash([3; 32]),
            now_ms: 0,
            expires_ms: None,
            former_until_ms: 0,
        };

        run(&mut table, Command::Token(rotate));
        lease(&mut table, "worker", &["b"], 1);

        assert_eq!(table.restored(2).name_share(&name).created, 2);
        run(&mut table, Command::Token(TokenChange::Revoke { name }));
        assert_eq!(table.name_shares().len(), 0);
    }

    #[test]
    fn only_admins_create_names_in_the_reserve() {
        let mut table = table_at(FeatureLevel::NEW_NAMES);
        for number in 1..UNRESERVED_NAMES_MAX {
            let name = number.to_string().parse().unwrap();
            table
                .sequences
                .insert(name, Sequence::new(Settings::default()));
        }

        assert_eq!(lease(&mut table, "worker", &["a"], 1), None);
        assert_eq!(
            lease(&mut table, "worker", &["b"], 1),
            Some(Refusal::NamesReserved { limit: 900_000 })
        );
        assert_eq!(lease(&mut table, "admin", &["b"], 1), None);
        assert_eq!(lease(&mut table, "worker", &["b"], 1), None);
    }
}
