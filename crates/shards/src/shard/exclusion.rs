//! Keeps two runs of `convert` from changing the same shard at the same time.
//!
//! A second connection to each shard holds a lock in an open transaction. Unlike a session's lock,
//! that works through a pooler, and the server releases it if the command is killed.

use tokio_postgres::error::SqlState;

use crate::connection::Address;
use crate::error::{Error, Finding};
use crate::shard::Shard;

/// The settings that would end an idle transaction. The second exists from PostgreSQL 17.
const LOCK: &str = "SELECT set_config(name, '0', true) FROM pg_settings
    WHERE name IN ('idle_in_transaction_session_timeout', 'transaction_timeout');
    SELECT pg_advisory_xact_lock(hashtextextended('highwater convert', 0))";

/// The locks on all shards, which last until the value is dropped.
#[derive(Debug)]
pub struct Exclusion {
    _holders: Vec<Shard>,
}

impl Exclusion {
    /// Waits briefly for another run, and then fails.
    pub async fn acquire(addresses: &[Address]) -> Result<Self, Error> {
        let mut holders = Shard::connect_all(addresses).await?;
        // With one order, two runs cannot wait for each other.
        holders.sort_by(|a, b| a.setup.identity.cmp(&b.setup.identity));
        for shard in &holders {
            shard.begin_with(LOCK).await.map_err(|error| {
                if !error.has_state(&[SqlState::LOCK_NOT_AVAILABLE]) {
                    return error;
                }
                let what = "another `highwater postgres` command is changing this shard";
                let hint = "wait until it has finished or end it, and run the command again";
                Finding::new(what, hint).on(shard).into()
            })?;
        }
        Ok(Self { _holders: holders })
    }
}
