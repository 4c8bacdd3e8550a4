//! Runs DDL on tables and sequences that the application is using.
//!
//! Every query queues behind DDL that waits for a lock. An attempt therefore waits only briefly, and
//! the application runs again before the next one.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;

use crate::error::{Error, Finding};
use crate::shard::{End, Shard};
use crate::sql;
use crate::state::keys::Key;

/// This is longer than PostgreSQL takes to cancel an autovacuum that blocks a lock.
const AUTOVACUUM_WAIT: Duration = Duration::from_secs(5);
const FIRST_WAIT: Duration = Duration::from_millis(50);
/// The time for all attempts, as a multiple of the longest wait.
const PATIENCE_FACTOR: u32 = 30;
const BLOCKED: [SqlState; 3] = [
    SqlState::LOCK_NOT_AVAILABLE,
    SqlState::QUERY_CANCELED,
    SqlState::T_R_DEADLOCK_DETECTED,
];

/// A statement that needs exclusive locks.
#[derive(Debug)]
pub(crate) struct Ddl<'a> {
    /// The object that an error names.
    pub(crate) subject: &'a str,
    /// The keys whose tables the statement alters.
    pub(crate) keys: &'a [&'a Key],
    pub(crate) statement: String,
    pub(crate) end: End,
}

impl Ddl<'_> {
    /// Runs the statement. Each attempt waits twice as long as the previous one, up to `wait_max`.
    pub(crate) async fn run(&self, shard: &Shard, wait_max: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + wait_max * PATIENCE_FACTOR;
        let mut wait = FIRST_WAIT.min(wait_max);
        loop {
            match shard.execute(&self.attempt(wait), self.end).await {
                Err(error) if error.has_state(&BLOCKED) => {}
                result => return result,
            }
            if Instant::now() > deadline {
                let what = format!("open transactions keep blocking {}", self.subject);
                let hint = "end the oldest ones in pg_stat_activity, such as a dump, or raise \
                    --lock-timeout; then run the command again";
                return Err(Finding::new(what, hint).on(shard).into());
            }
            sleep(wait * 2).await;
            wait = (wait * 2).min(wait_max);
        }
    }

    fn attempt(&self, wait: Duration) -> String {
        let wait_ms = wait.as_millis();
        let statement = format!("SET LOCAL lock_timeout = {wait_ms}; {}", self.statement);
        let tables = self.keys.iter().filter(|key| !key.is_foreign);
        let tables: Vec<_> = tables.map(|key| key.relation.as_str()).collect();
        if tables.is_empty() {
            return statement;
        }
        let tables = tables.join(", ");
        // The first lock blocks no query, and waits long enough for autovacuum to yield. The second
        // has one timeout for all tables, so a deadlock ends here before a writer detects it.
        let autovacuum_timeout = sql::lock_timeout(AUTOVACUUM_WAIT);
        format!(
            "{autovacuum_timeout}; LOCK {tables} IN SHARE UPDATE EXCLUSIVE MODE;
             SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = {wait_ms}; LOCK {tables};
             SET LOCAL statement_timeout = 0; {statement}"
        )
    }
}
