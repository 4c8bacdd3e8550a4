//! The state of one connection, and the execution of single commands.

use std::sync::atomic::{AtomicU32, Ordering};

use highwater_common::wire::ProblemCode;

use super::command::{self, Command};
use super::counters;
use super::reply::{Error, Reply, Version};
use super::sentinel::{self, Sentinel};
use super::transaction::Transaction;
use crate::frontend::session::ClientSession;

/// The Redis version that the node reports, so that clients use RESP3.
const REDIS_VERSION: &str = "7.2.0";

static NEXT_CLIENT_ID: AtomicU32 = AtomicU32::new(1);

/// One client of the Redis listener or the Sentinel listener.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) session: ClientSession,
    pub(super) version: Version,
    pub(super) transaction: Option<Transaction>,
    /// Set on the Sentinel listener.
    pub(super) sentinel: Option<Sentinel>,
    id: u32,
}

impl Client {
    pub(super) fn new(session: ClientSession, sentinel: Option<Sentinel>) -> Self {
        Self {
            session,
            version: Version::Resp2,
            transaction: None,
            sentinel,
            id: NEXT_CLIENT_ID.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Returns whether a lease runs immediately, and so can share a commit with the next ones.
    pub(super) fn leases_directly(&self) -> bool {
        self.transaction.is_none() && self.sentinel.is_none()
    }

    pub(super) async fn execute(&mut self, parsed: Result<Command, Error>) -> Result<Reply, Error> {
        // A client without a token learns that before any other error.
        let parsed = parsed.map_err(|error| self.check().err().unwrap_or(error));
        match (self.transaction.take(), parsed) {
            (None, parsed) => self.execute_now(parsed?).await,
            (Some(transaction), Ok(Command::Exec)) => transaction.execute(&self.session).await,
            (Some(_), Ok(Command::Discard)) => self.check().map(|()| Reply::OK),
            (Some(mut transaction), parsed) => {
                let queued = parsed.and_then(|command| transaction.queue(&self.session, command));
                transaction.is_aborted |= queued.is_err();
                self.transaction = Some(transaction);
                queued
            }
        }
    }

    async fn execute_now(&mut self, command: Command) -> Result<Reply, Error> {
        let session = &self.session;
        if matches!(command, Command::Ping(_)) && self.sentinel.is_none() {
            session.wait_until_healthy().await?;
        }
        let reply = match (command, &mut self.sentinel) {
            (Command::Auth(password), _) => return self.login(&password).map(|()| Reply::OK),
            (Command::Hello { version, password }, _) => {
                match password {
                    Some(password) => self.login(&password)?,
                    None => self.check()?,
                }
                self.version = version.unwrap_or(self.version);
                return Ok(self.hello());
            }
            (command @ (Command::Counter(_) | Command::Expiring(..)), None) => {
                return counters::run(session, command).await;
            }
            (Command::Script(command), None) => return command.execute(session).await,
            (Command::Multi, None) => return self.begin(),
            (Command::Sentinel(command), Some(sentinel)) => {
                return sentinel.execute(command).await;
            }
            (Command::Ping(text), Some(sentinel))
                if sentinel.is_subscribed() && self.version == Version::Resp2 =>
            {
                let text = Reply::Bulk(text.unwrap_or_default());
                Ok(Reply::Array(vec![Reply::text("pong"), text]))
            }
            (Command::Ping(text), _) => Ok(text.map_or(Reply::Status("PONG"), Reply::Bulk)),
            (Command::Constant(reply), _) => Ok(reply),
            (Command::ClientId, _) => Ok(Reply::Integer(self.id.into())),
            (Command::Info, _) => Ok(self.info()),
            (Command::Role, _) => Ok(self.role()),
            (Command::Exec, None) => Err(Error::invalid("EXEC without MULTI", "send MULTI first")),
            (Command::Discard, None) => {
                Err(Error::invalid("DISCARD without MULTI", "send MULTI first"))
            }
            (_, None) => Err(Error::invalid(
                "unknown command: this is not the --sentinel-listen address",
                command::SUPPORTED,
            )),
            (_, Some(_)) => Err(Error::invalid(
                "unknown command: this is a sentinel",
                sentinel::SUPPORTED,
            )),
        };
        self.check().and(reply)
    }

    fn check(&self) -> Result<(), Error> {
        match self.sentinel {
            Some(_) => Ok(()),
            None => Ok(self.session.check()?),
        }
    }

    fn login(&mut self, password: &[u8]) -> Result<(), Error> {
        let result = self.session.login(password);
        result.map_err(|failure| Error::from(failure).refine("NOAUTH", "WRONGPASS"))
    }

    /// Starts a transaction. If `MULTI` failed temporarily, for example on a quota, the pipelined
    /// commands after it would run individually. So only a missing token fails it. The queued
    /// commands and `EXEC` report other errors.
    fn begin(&mut self) -> Result<Reply, Error> {
        match self.check() {
            Err(error) if error.failure.code == ProblemCode::Unauthenticated => Err(error),
            _ => {
                self.transaction = Some(Transaction::default());
                Ok(Reply::OK)
            }
        }
    }

    fn mode(&self) -> &'static str {
        self.sentinel.as_ref().map_or("standalone", |_| "sentinel")
    }

    fn hello(&self) -> Reply {
        let protocol = match self.version {
            Version::Resp2 => 2,
            Version::Resp3 => 3,
        };
        Reply::Map(vec![
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(protocol)),
            ("id", Reply::Integer(self.id.into())),
            ("mode", Reply::text(self.mode())),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ])
    }

    fn info(&self) -> Reply {
        let mode = self.mode();
        let version = env!("CARGO_PKG_VERSION");
        Reply::text(format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:{mode}\r\n\
             highwater_version:{version}\r\n\r\n# Persistence\r\nloading:0\r\n\r\n\
             # Replication\r\nrole:master\r\nconnected_slaves:0\r\n"
        ))
    }

    fn role(&self) -> Reply {
        let none = Reply::Array(Vec::new());
        Reply::Array(match self.sentinel {
            Some(_) => vec![Reply::text("sentinel"), none],
            None => vec![Reply::text("master"), Reply::Integer(0), none],
        })
    }
}
