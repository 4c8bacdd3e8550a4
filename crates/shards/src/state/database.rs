//! The facts about a database that do not concern its keys.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

use crate::error::Finding;

/// The newest major release on which the tests have crashed a shard. `fingerprint_of` in
/// highwater.sql relies on behavior that a later one may change.
const NEWEST_TESTED_RELEASE: u32 = 18;

/// The position of a shard in the command's list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardId(pub(crate) usize);

/// A listed database.
#[derive(Debug, Clone, Default)]
pub struct Database {
    pub(crate) id: ShardId,
    /// Its address, without a role or a password.
    pub(crate) address: String,
    pub(crate) setup: Setup,
}

impl Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Database {
    /// Returns a warning if the server is newer than the tested releases.
    pub(crate) fn version_warning(&self) -> Option<Finding> {
        Some(self.setup.version_warning()?.on(self))
    }
}

/// The state of a database when the command connected to it.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Setup {
    pub(crate) version: u32,
    /// The connected role's quoted name.
    pub(crate) role: String,
    pub(crate) is_replica: bool,
    /// This differs between any two running databases, also between clones of the same files.
    pub(crate) identity: String,
    pub(crate) server_id: String,
    pub(crate) database: String,
    pub(crate) database_oid: u32,
    /// The number of the schema `highwater`, if it exists.
    pub(crate) schema_oid: Option<u32>,
    pub(crate) has_dblink: bool,
    /// Whether `convert` has run in this database or in its original.
    pub(crate) has_routines: bool,
    pub(crate) has_next_id: bool,
    pub(crate) has_settings: bool,
    /// Whether the routines are those of a release that keeps records.
    pub(crate) needs_record: bool,
    pub(crate) has_stand_in: bool,
    pub(crate) has_guard: bool,
    /// The start of its band, if it has one.
    pub(crate) band: Option<u64>,
    /// The options of the foreign server, if it exists.
    pub(crate) server: Option<BTreeMap<String, String>>,
    /// The number of further relations that a dump could lock.
    pub(crate) free_locks: i64,
}

/// The names of a database. A shard keeps at least one of them through a failover, `pg_upgrade`, a
/// rename and a restore in place. A copy from a dump or a template has neither.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DatabaseNames {
    server_and_name: String,
    /// `pg_upgrade` keeps the numbers of a database and of its relations.
    database_oid: u32,
    relation_oid: u32,
}

impl DatabaseNames {
    pub(crate) fn matches(&self, other: &Self) -> bool {
        self.server_and_name == other.server_and_name
            || (self.database_oid, self.relation_oid) == (other.database_oid, other.relation_oid)
    }

    /// Returns whether these are the names of the same database on the same server, even if it was renamed.
    pub(crate) fn is_database_of(&self, setup: &Setup) -> bool {
        let server_id = self.server_and_name.split(' ').next();
        server_id == Some(&setup.server_id) && self.database_oid == setup.database_oid
    }

    pub(crate) fn has_relation(&self, oid: u32) -> bool {
        self.relation_oid == oid
    }
}

impl Setup {
    /// Returns the numbers of the server and the database, which a restart does not change.
    pub(crate) fn location(&self) -> String {
        format!("{}/{}", self.server_id, self.database_oid)
    }

    /// Returns the names of the database, given the number of one of its relations.
    pub(crate) fn names(&self, relation_oid: u32) -> DatabaseNames {
        DatabaseNames {
            server_and_name: format!("{} {}", self.server_id, self.database),
            database_oid: self.database_oid,
            relation_oid,
        }
    }

    /// Returns the major release of PostgreSQL.
    pub(crate) fn release(&self) -> u32 {
        self.version / 10_000
    }

    fn version_warning(&self) -> Option<Finding> {
        let release = self.release();
        (release > NEWEST_TESTED_RELEASE).then(|| {
            let what = format!(
                "PostgreSQL {release} is untested, so a buffer may repeat ids after a crash of one \
                 server process"
            );
            let hint = "upgrade Highwater, or set restart_after_crash = off and let a service \
                manager restart PostgreSQL";
            Finding::new(what, hint)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_major_release_gets_a_warning() {
        let warning = |version| {
            let setup = Setup {
                version,
                ..Setup::default()
            };
            setup.version_warning().map(|it| it.what)
        };

        assert_eq!(warning(180_099), None);
        assert!(warning(190_000).unwrap().contains("PostgreSQL 19"));
    }
}
