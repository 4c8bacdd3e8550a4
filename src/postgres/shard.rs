//! The connection to one shard.
//!
//! Every statement runs in a transaction with its own settings. The session keeps no state, so a
//! pooler may stand between, and the settings of the role or the database have no effect.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_postgres::SimpleQueryMessage;
use tokio_postgres::types::Type;

use super::connection::Address;
use super::error::{Error, Finding};
use super::sql;

/// The number of shards that work concurrently. Several may share a server.
const CONCURRENT_SHARDS: usize = 8;
const OLDEST_VERSION: u32 = 150_000;
/// The newest major release on which the tests have crashed a shard. `fingerprint_of` in
/// highwater.sql relies on behavior that a later one may change.
const NEWEST_TESTED_RELEASE: u32 = 18;

/// The longest wait for a lock that blocks no query of the application.
const LOCK_WAIT: Duration = Duration::from_secs(30);

/// Without row security, a query fails if a policy would hide stored ids.
const SETTINGS: &str = "SET LOCAL search_path = pg_catalog, pg_temp;
    SET LOCAL standard_conforming_strings = on; SET LOCAL quote_all_identifiers = off;
    SET LOCAL row_security = off; SET LOCAL jit = off; SET LOCAL statement_timeout = 0;
    SET LOCAL TimeZone = UTC; SET LOCAL DateStyle = ISO; SET LOCAL highwater.guard = off";

fn begin() -> String {
    let lock_timeout = sql::lock_timeout(LOCK_WAIT);
    format!("BEGIN ISOLATION LEVEL READ COMMITTED; {SETTINGS}; {lock_timeout}")
}

/// Only its source identifies a stand-in, because the released scripts install it without a record.
const SETUP: &str = "SELECT json_build_object(
    'version', current_setting('server_version_num')::integer,
    'role', quote_ident(current_user),
    'is_replica', pg_is_in_recovery(),
    'identity', concat(extract(epoch FROM pg_postmaster_start_time()), ' ', current_database()),
    'server_id', (SELECT system_identifier::text FROM pg_control_system()),
    'database', current_database(),
    'database_oid', (SELECT oid::bigint FROM pg_database WHERE datname = current_database()),
    'has_dblink', EXISTS (SELECT FROM pg_extension WHERE extname = 'dblink'),
    'has_routines', 'is_shard' = ANY (routines),
    'has_next_id', 'next_id' = ANY (routines),
    'has_settings', 'settings' = ANY (routines),
    'has_inspector', 'inspect_node' = ANY (routines),
    'needs_record', 'adopt' = ANY (routines),
    'has_stand_in', has_stand_in,
    'has_guard', (SELECT count(*) = 2 + ('inspect_node' = ANY (routines))::integer
        FROM pg_event_trigger WHERE evtenabled IN ('O', 'A')
        AND evtname ~ '^highwater_(save_defaults|check_defaults|protect_schema)$'),
    'server', (SELECT coalesce((SELECT json_object_agg(option_name, option_value)
        FROM pg_options_to_table(srvoptions)), '{}') FROM pg_foreign_server
        WHERE srvname = 'highwater'),
    'free_locks', current_setting('max_locks_per_transaction')::bigint
        * current_setting('max_connections')::bigint
        - (SELECT count(*) FROM pg_class WHERE relkind IN ('r', 'p', 'S')))
    FROM (SELECT coalesce(array_agg(proname::text), '{}') AS routines,
            bool_or(proname = 'next_id' AND prosrc ~ 'local_ids') IS TRUE AS has_stand_in
        FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace AND nspname = 'highwater') AS own";

/// The state of a database when the command connected to it.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Setup {
    version: u32,
    /// The connected role's quoted name.
    pub(super) role: String,
    is_replica: bool,
    /// This differs between any two running databases, also between clones of the same files.
    pub(super) identity: String,
    server_id: String,
    database: String,
    database_oid: u32,
    pub(super) has_dblink: bool,
    /// Whether a read-only role can probe the nodes.
    pub(super) has_inspector: bool,
    /// Whether `convert` has run in this database or in its original.
    pub(super) has_routines: bool,
    pub(super) has_next_id: bool,
    pub(super) has_settings: bool,
    /// Whether the routines are those of a release that keeps records.
    pub(super) needs_record: bool,
    pub(super) has_stand_in: bool,
    pub(super) has_guard: bool,
    /// The options of the foreign server, if it exists.
    pub(super) server: Option<BTreeMap<String, String>>,
    /// The number of further relations that a dump could lock.
    pub(super) free_locks: i64,
}

/// The names of a database. A shard keeps at least one of them through a failover, `pg_upgrade`, a
/// rename and a restore in place. A copy from a dump or a template has neither.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DatabaseNames {
    server_and_name: String,
    /// `pg_upgrade` keeps the numbers of a database and of its relations.
    database_oid: u32,
    relation_oid: u32,
}

impl DatabaseNames {
    pub(super) fn matches(&self, other: &Self) -> bool {
        self.server_and_name == other.server_and_name
            || (self.database_oid, self.relation_oid) == (other.database_oid, other.relation_oid)
    }

    pub(super) fn has_relation(&self, oid: u32) -> bool {
        self.relation_oid == oid
    }
}

impl Setup {
    /// Returns the numbers of the server and the database, which a restart does not change.
    pub(super) fn location(&self) -> String {
        format!("{}/{}", self.server_id, self.database_oid)
    }

    /// Returns the names of the database, given the number of one of its relations.
    pub(super) fn names(&self, relation_oid: u32) -> DatabaseNames {
        DatabaseNames {
            server_and_name: format!("{} {}", self.server_id, self.database),
            database_oid: self.database_oid,
            relation_oid,
        }
    }

    /// Returns the major release of PostgreSQL.
    pub(super) fn release(&self) -> u32 {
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

/// The end of a transaction that has not failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum End {
    Commit,
    Rollback,
}

impl End {
    fn statement(self) -> &'static str {
        match self {
            Self::Commit => "COMMIT",
            Self::Rollback => "ROLLBACK",
        }
    }
}

/// The position of a shard in the command's list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShardId(usize);

/// A connected database.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(super) id: ShardId,
    label: String,
    client: tokio_postgres::Client,
    pub(super) setup: Setup,
}

impl Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl Shard {
    /// Connects to all shards, so that none changes while another is unreachable.
    pub(crate) async fn connect_all(addresses: &[Address]) -> Result<Vec<Self>, Error> {
        let mut shards = each(addresses, Self::connect).await?;
        for (position, shard) in shards.iter_mut().enumerate() {
            shard.id = ShardId(position);
        }
        let mut listed = BTreeMap::new();
        for shard in &shards {
            // A repeated address usually means that another shard is missing.
            if let Some(other) = listed.insert(&shard.setup.identity, shard) {
                let what = format!("{other} and {shard} are the same database");
                return Err(Finding::new(what, "list each shard once").into());
            }
        }
        Ok(shards)
    }

    pub(crate) async fn connect(address: &Address) -> Result<Self, Error> {
        let client = Box::pin(address.connect()).await;
        let mut shard = Self {
            id: ShardId::default(),
            label: address.to_string(),
            client: client.map_err(|cause| Error::Connect {
                shard: address.to_string(),
                cause,
            })?,
            setup: Setup::default(),
        };
        shard.setup = shard.read(SETUP).await?.pop().unwrap_or_default();
        if shard.setup.version < OLDEST_VERSION {
            let what = "the server is older than PostgreSQL 15";
            return Err(Finding::new(what, "upgrade it").on(&shard).into());
        }
        if shard.setup.is_replica {
            let what = "the server is a replica";
            return Err(Finding::new(what, "use its primary").on(&shard).into());
        }
        Ok(shard)
    }

    /// Returns a warning if the server is newer than the tested releases.
    pub(super) fn version_warning(&self) -> Option<Finding> {
        Some(self.setup.version_warning()?.on(self))
    }

    /// Runs queries whose rows are JSON values, and commits nothing.
    pub(super) async fn read<T: DeserializeOwned>(&self, sql: &str) -> Result<Vec<T>, Error> {
        Transaction(self).parse(&self.batch(sql, End::Rollback).await?)
    }

    /// Runs statements as one transaction. They are one message, so the server holds no lock while
    /// it waits for this process.
    pub(super) async fn execute(&self, sql: &str, end: End) -> Result<(), Error> {
        self.batch(sql, end).await.map(drop)
    }

    /// Runs statements in a transaction that stays open until the connection closes.
    pub(super) async fn begin_with(&self, sql: &str) -> Result<(), Error> {
        Transaction(self)
            .execute(&format!("{};\n{sql}", begin()))
            .await
    }

    async fn batch(&self, sql: &str, end: End) -> Result<Vec<SimpleQueryMessage>, Error> {
        let batch = format!("{};\n{sql};\n{}", begin(), end.statement());
        self.roll_back_failure(Transaction(self).send(&batch).await)
            .await
    }

    /// Runs a transaction of several messages, which must not lock the application's tables.
    pub(super) async fn transaction<T>(
        &self,
        end: End,
        work: impl AsyncFnOnce(Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let transaction = Transaction(self);
        transaction.execute(&begin()).await?;
        let value = self.roll_back_failure(work(transaction).await).await?;
        transaction.execute(end.statement()).await?;
        Ok(value)
    }

    async fn roll_back_failure<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if result.is_err() {
            // If the connection has failed, the first error has the cause.
            drop(self.client.batch_execute("ROLLBACK").await);
        }
        result
    }
}

/// An open transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transaction<'a>(&'a Shard);

impl<'a> Transaction<'a> {
    pub(super) fn shard(self) -> &'a Shard {
        self.0
    }

    pub(super) async fn execute(self, sql: &str) -> Result<(), Error> {
        self.send(sql).await.map(drop)
    }

    /// Runs a statement whose parameter `$1` must not appear in its text.
    pub(super) async fn execute_with_secret(self, sql: &str, secret: &str) -> Result<(), Error> {
        self.execute("SELECT highwater.hide_parameters()").await?;
        let sent = self
            .0
            .client
            .query_typed(sql, &[(&secret, Type::TEXT)])
            .await;
        sent.map(drop).map_err(|error| Error::sql(self.0, &error))
    }

    /// Runs queries whose rows are JSON values.
    pub(super) async fn read<T: DeserializeOwned>(self, sql: &str) -> Result<Vec<T>, Error> {
        self.parse(&self.send(sql).await?)
    }

    async fn send(self, sql: &str) -> Result<Vec<SimpleQueryMessage>, Error> {
        let sent = self.0.client.simple_query(sql).await;
        sent.map_err(|error| Error::sql(self.0, &error))
    }

    fn parse<T: DeserializeOwned>(self, messages: &[SimpleQueryMessage]) -> Result<Vec<T>, Error> {
        let values = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row.try_get(0).ok().flatten().unwrap_or("null")),
            _ => None,
        });
        let parsed: Result<_, _> = values.map(serde_json::from_str).collect();
        parsed.map_err(|error| Error::Sql {
            shard: self.0.to_string(),
            message: format!("unexpected result: {error}"),
            hint: None,
            state: None,
        })
    }
}

/// Runs `work` for each item, and returns the results in order. Each item must be another shard.
/// A failure does not cancel the others, so it leaves no transaction open.
pub(super) async fn each<I, T>(
    items: impl IntoIterator<Item = I>,
    work: impl AsyncFn(I) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    let results = stream::iter(items).map(|item| work(item));
    let results: Vec<_> = results.buffered(CONCURRENT_SHARDS).collect().await;
    let mut values = Vec::new();
    let mut problems = Vec::new();
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(Error::Problems(found)) => problems.extend(found),
            Err(error) => return Err(error),
        }
    }
    Error::unless_empty(problems).map(|()| values)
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
