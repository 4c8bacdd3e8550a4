//! The connection to one shard. The submodules change its buffers, its link and its grants.
//!
//! Every statement runs in a transaction with its own settings. The session keeps no state, so a
//! pooler may stand between, and the settings of the role or the database have no effect.

pub mod buffer;
pub(crate) mod currval;
pub mod exclusion;
pub mod link;
pub(crate) mod locks;
pub(crate) mod roles;

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::Deref;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use tokio_postgres::SimpleQueryMessage;
use tokio_postgres::types::Type;

use crate::connection::Address;
use crate::decide::group::{Group, Part};
use crate::error::{Error, Finding};
use crate::sql;
use crate::state::database::{Database, ShardId};

/// The number of shards that work concurrently. Several may share a server.
const CONCURRENT_SHARDS: usize = 8;
const OLDEST_VERSION: u32 = 150_000;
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
    'schema_oid', to_regnamespace('highwater')::oid::bigint,
    'has_dblink', EXISTS (SELECT FROM pg_extension WHERE extname = 'dblink'),
    'has_routines', 'is_shard' = ANY (routines),
    'has_next_id', 'next_id' = ANY (routines),
    'has_settings', 'settings' = ANY (routines),
    'needs_record', 'adopt' = ANY (routines),
    'has_stand_in', has_stand_in,
    'has_guard', (SELECT count(*) = 2 + ('inspect_node' = ANY (routines))::integer
        FROM pg_event_trigger WHERE evtenabled IN ('O', 'A')
        AND evtname ~ '^highwater_(save_defaults|check_defaults|protect_schema)$'),
    'band', (SELECT min(substring(pg_get_function_sqlbody(p.oid) FROM '[0-9]{1,18}')::bigint)
        FROM pg_proc p WHERE (pronamespace, proname) = (to_regnamespace('highwater'), 'band')),
    'server', (SELECT coalesce((SELECT json_object_agg(option_name, option_value)
        FROM pg_options_to_table(srvoptions)), '{}') FROM pg_foreign_server
        WHERE srvname = 'highwater'),
    'free_locks', current_setting('max_locks_per_transaction')::bigint
        * current_setting('max_connections')::bigint
        - (SELECT count(*) FROM pg_class WHERE relkind IN ('r', 'p', 'S')))
    FROM (SELECT coalesce(array_agg(proname::text), '{}') AS routines,
            bool_or(proname = 'next_id' AND prosrc ~ 'local_ids') IS TRUE AS has_stand_in
        FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace AND nspname = 'highwater') AS own";

/// The end of a transaction that has not failed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum End {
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

/// A connected database.
#[derive(Debug)]
pub struct Shard {
    pub(crate) database: Database,
    client: tokio_postgres::Client,
}

impl Deref for Shard {
    type Target = Database;

    fn deref(&self) -> &Database {
        &self.database
    }
}

impl Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.database.fmt(f)
    }
}

impl Shard {
    /// Connects to all shards, so that none changes while another is unreachable.
    pub async fn connect_all(addresses: &[Address]) -> Result<Vec<Self>, Error> {
        let mut shards = each(addresses, Self::connect).await?;
        for (position, shard) in shards.iter_mut().enumerate() {
            shard.database.id = ShardId(position);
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

    pub async fn connect(address: &Address) -> Result<Self, Error> {
        let client = Box::pin(address.connect()).await;
        let mut shard = Self {
            database: Database {
                address: address.to_string(),
                ..Database::default()
            },
            client: client.map_err(|cause| Error::Connect {
                shard: address.to_string(),
                cause,
            })?,
        };
        shard.database.setup = shard.read(SETUP).await?.pop().unwrap_or_default();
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

    /// Runs queries whose rows are JSON values, and commits nothing.
    pub(crate) async fn read<T: DeserializeOwned>(&self, sql: &str) -> Result<Vec<T>, Error> {
        Transaction(self).parse(&self.batch(sql, End::Rollback).await?)
    }

    /// Runs statements as one transaction. They are one message, so the server holds no lock while
    /// it waits for this process.
    pub(crate) async fn execute(&self, sql: &str, end: End) -> Result<(), Error> {
        self.batch(sql, end).await.map(drop)
    }

    /// Runs statements in a transaction that stays open until the connection closes.
    pub(crate) async fn begin_with(&self, sql: &str) -> Result<(), Error> {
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
    pub(crate) async fn transaction<T>(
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
pub(crate) struct Transaction<'a>(&'a Shard);

impl<'a> Transaction<'a> {
    pub(crate) fn shard(self) -> &'a Shard {
        self.0
    }

    pub(crate) async fn execute(self, sql: &str) -> Result<(), Error> {
        self.send(sql).await.map(drop)
    }

    /// Runs a statement whose parameter `$1` must not appear in its text.
    pub(crate) async fn execute_with_secret(self, sql: &str, secret: &str) -> Result<(), Error> {
        self.execute("SELECT highwater.hide_parameters()").await?;
        let sent = self
            .0
            .client
            .query_typed(sql, &[(&secret, Type::TEXT)])
            .await;
        sent.map(drop).map_err(|error| Error::sql(self.0, &error))
    }

    /// Runs queries whose rows are JSON values.
    pub(crate) async fn read<T: DeserializeOwned>(self, sql: &str) -> Result<Vec<T>, Error> {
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

/// Returns each shard that has a part of the group, with that part.
pub(crate) fn parts_of<'a>(
    group: &'a Group<'a>,
    shards: &'a [Shard],
) -> impl Iterator<Item = (&'a Shard, &'a Part<'a>)> {
    (shards.iter()).filter_map(|shard| Some((shard, group.part(shard)?)))
}

/// Runs `work` for each item, and returns the results in order. Each item must be another shard.
/// A failure does not cancel the others, so it leaves no transaction open.
pub(crate) async fn each<I, T>(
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
