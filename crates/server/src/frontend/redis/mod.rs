//! The Redis front end (RESP2 and RESP3) and its Sentinel emulation.
//!
//! `request` splits the input, `command` parses it, `client` runs a command and `reply` encodes the
//! result. This file is the loop of one connection. It collects the consecutive leases that have
//! already arrived, so that they share commits. Any other command waits for the leases before it.

mod client;
mod command;
mod counters;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod reply;
mod request;
mod script;
mod script_shape;
mod sentinel;
mod transaction;

use std::io;
use std::time::Duration;

use highwater_common::wire::{ProblemCode, ProblemOutcome};
use tokio::time::timeout;

use self::client::Client;
use self::command::Command;
use self::reply::{Error, Reply};
use self::request::{NoRequest, Request};
pub(crate) use self::sentinel::Discover;
use self::sentinel::Sentinel;
use super::session::{COMMAND_BYTES_MAX, ClientSession, Connection, Failure, Lease};
use crate::types::Address;

/// Maximum number of pipelined leases that are in flight together.
/// Test: `long_pipeline_returns_ids_in_order`.
const PIPELINE_MAX: usize = 256;
/// How often a subscribed connection checks for a new master.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// Serves a connection to the Redis listener.
pub(crate) async fn serve(connection: Connection, session: ClientSession) -> io::Result<()> {
    run(connection, Client::new(session, None)).await
}

/// Serves a connection to the Sentinel listener. `redis` is this node's Redis address.
pub(crate) async fn serve_sentinel(
    connection: Connection,
    session: ClientSession,
    redis: Address,
    discover: Discover,
) -> io::Result<()> {
    let sentinel = Sentinel::new(&redis, session.local_address().ip(), discover);
    run(connection, Client::new(session, Some(sentinel))).await
}

async fn run(connection: Connection, client: Client) -> io::Result<()> {
    let reject_plaintext = || {
        let hint = "enable TLS in the client, for example with a rediss:// URL";
        let failure = Failure::new(ProblemCode::TlsRequired, "this port requires TLS", hint);
        client.session.report(&failure);
        Error::from(failure).encode()
    };
    let mut exchange = Exchange {
        // The handshake's state is large, and an open connection does not need it.
        connection: Box::pin(connection.start_tls(reject_plaintext)).await?,
        client,
        leases: Vec::new(),
        has_failed: false,
    };
    match exchange.run().await {
        Err(error) if !exchange.connection.is_closing() => Err(error),
        _ => exchange.connection.close().await,
    }
}

/// The requests and replies of one connection.
struct Exchange {
    connection: Connection,
    client: Client,
    /// The leases that were read and are not granted yet.
    leases: Vec<Lease>,
    /// Whether a command failed for the node's reasons since the last readiness check.
    has_failed: bool,
}

impl Exchange {
    /// Serves commands until the connection should be closed.
    async fn run(&mut self) -> io::Result<()> {
        loop {
            let next = self.next_command();
            match next {
                Ok(Ok(Command::Lease(lease))) if self.client.leases_directly() => {
                    self.leases.push(lease);
                    if self.leases.len() == PIPELINE_MAX {
                        self.grant().await?;
                    }
                    continue;
                }
                _ => self.grant().await?,
            }
            // A client looks for another node only when its connection closes. Each further command
            // of a pipeline would also wait for its own timeout.
            if std::mem::take(&mut self.has_failed) && !self.client.session.is_ready() {
                return Ok(());
            }
            match next {
                Ok(Ok(Command::Quit)) => return self.write(Ok(Reply::OK)),
                Ok(Ok(Command::Http)) => {
                    let detail = "this port does not serve HTTP";
                    let hint = "use a Redis client";
                    let failure = Failure::new(ProblemCode::CrossSite, detail, hint);
                    self.client.session.report(&failure);
                    return Ok(());
                }
                Ok(parsed) => {
                    if self.client.sentinel.is_some()
                        && !Box::pin(sentinel::admit(&self.client.session)).await
                    {
                        return Ok(());
                    }
                    let is_script = matches!(parsed, Ok(Command::Script(_)));
                    let result = Box::pin(self.client.execute(parsed)).await;
                    // After an error reply, django-redis would continue with `GET` and `SET` at
                    // another node, which does not know that the script failed.
                    if is_script
                        && let Err(Error { failure, .. }) = &result
                        && failure.outcome == ProblemOutcome::Unknown
                    {
                        self.client.session.report(failure);
                        return Ok(());
                    }
                    self.write(result)?;
                    self.connection.flush_if_full().await?;
                }
                Err(NoRequest::Incomplete(needed)) => {
                    self.wait_for_input(needed).await?;
                }
                Err(NoRequest::TooLarge) => {
                    let detail = format!("Protocol error: over {COMMAND_BYTES_MAX} bytes");
                    let hint = "send a shorter command";
                    let failure = Failure::new(ProblemCode::BodyTooLarge, detail, hint);
                    return self.write(Err(failure.into()));
                }
                Err(NoRequest::Malformed(fault)) => {
                    let hint = "send an array of bulk strings, or a line of words";
                    let error = Error::invalid(format!("Protocol error: {fault}"), hint);
                    return self.write(Err(error));
                }
            }
        }
    }

    /// Takes the next command from the input that has already arrived.
    fn next_command(&mut self) -> Result<Result<Command, Error>, NoRequest> {
        loop {
            let request = Request::parse(self.connection.input())?;
            let parsed = Command::parse(&request);
            let bytes = request.bytes;
            self.connection.skip(bytes);
            if let Some(parsed) = parsed {
                return Ok(parsed);
            }
        }
    }

    /// Grants the collected leases and writes their replies.
    async fn grant(&mut self) -> io::Result<()> {
        if self.leases.is_empty() {
            return Ok(());
        }
        let leases = std::mem::take(&mut self.leases);
        self.connection.pace(leases.len()).await;
        // The state of a command is large, and an idle connection does not need it.
        let results = Box::pin(self.client.session.lease_each(&leases)).await;
        for result in results {
            let result = result.map_err(|failure| Error::from(failure.of_lease()));
            self.write(result.map(Reply::last_id))?;
        }
        self.connection.flush_if_full().await
    }

    async fn wait_for_input(&mut self, needed: usize) -> io::Result<()> {
        let sentinel = self.client.sentinel.as_mut();
        let Some(sentinel) = sentinel.filter(|sentinel| sentinel.wants_announcements()) else {
            return self.connection.fill(needed).await;
        };
        if self.client.session.is_ready()
            && let Some(announcement) = Box::pin(sentinel.announcement()).await
        {
            self.write(Ok(announcement))?;
        }
        // `fill` can be cancelled safely only if it has nothing to send.
        self.connection.flush().await?;
        let filled = timeout(ANNOUNCE_INTERVAL, self.connection.fill(needed)).await;
        filled.unwrap_or(Ok(()))
    }

    fn write(&mut self, result: Result<Reply, Error>) -> io::Result<()> {
        match result {
            Ok(reply) => {
                // Except for `MULTI`, success implies a valid token or that none is needed.
                if self.client.sentinel.is_some() {
                    self.connection.waive_login();
                } else if self.client.transaction.is_none() {
                    self.connection.finish_login();
                }
                reply.encode(self.client.version, &mut self.connection.output)
            }
            Err(error) => {
                self.client.session.report(&error.failure);
                self.has_failed |= error.failure.code.status().is_server_error();
                self.connection.output.extend(error.encode());
                Ok(())
            }
        }
    }
}
