//! The PostgreSQL front end: version 3.0 of the wire protocol, and a closed list of statements.
//!
//! `message` and `statement` parse, and `reply` encodes. `startup` handles a connection until the
//! client has logged in. `query` then handles the simple and the extended protocol, which both run
//! a statement through `execute`. `select` leases ids and turns them into rows.

mod error;
mod execute;
mod fixed_replies;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod message;
mod query;
mod refill;
mod reply;
mod select;
mod settings;
mod startup;
mod statement;
mod value;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use highwater_common::wire::ProblemCode;

use self::error::{Error, Severity, Stop};
use self::execute::Transaction;
use self::message::{Framing, Message};
use self::query::{Portal, Prepared};
use self::select::CurrentValues;
use super::session::{ClientSession, Connection};

/// The state of one connection after the login.
struct Backend {
    connection: Connection,
    session: ClientSession,
    transaction: Option<Transaction>,
    statements: BTreeMap<Vec<u8>, Arc<Prepared>>,
    portals: BTreeMap<Vec<u8>, Portal>,
    current_values: CurrentValues,
}

/// Serves one connection until it ends.
pub(crate) async fn serve(connection: Connection, mut session: ClientSession) -> io::Result<()> {
    let Some(connection) = Box::pin(startup::accept(connection, &mut session)).await? else {
        return Ok(());
    };
    let mut backend = Backend {
        connection,
        session,
        transaction: None,
        statements: BTreeMap::new(),
        portals: BTreeMap::new(),
        current_values: CurrentValues::default(),
    };
    match backend.serve_messages().await {
        Ok(()) => backend.connection.close().await,
        Err(stop) => Box::pin(close_with(backend.connection, &backend.session, stop)).await,
    }
}

impl Backend {
    /// Handles messages until the client terminates or a fatal error occurs.
    async fn serve_messages(&mut self) -> Result<(), Stop> {
        // After an error in the extended protocol, the client expects no reply until its Sync.
        let mut is_skipping = false;
        loop {
            let frame = read_frame(&mut self.connection, Framing::Tagged).await?;
            let message = Message::parse(&frame)?;
            let ends_request = matches!(message, Message::Query(_) | Message::Sync);
            match message {
                Message::Terminate => return Ok(()),
                Message::Password(_) => return Err(Error::protocol("unexpected password").into()),
                Message::Sync => is_skipping = false,
                _ if is_skipping => continue,
                _ => {}
            }
            // The state of a statement is large, and an idle connection does not need it.
            match Box::pin(self.handle(message)).await {
                Ok(()) => {}
                // Closing the connection removes it from the client's pool.
                Err(Stop::Error(error))
                    if error.failure.code != ProblemCode::Unauthenticated
                        && !self.session.closes_after(&error.failure) =>
                {
                    self.session.report(&error.failure);
                    reply::error(&mut self.connection.output, Severity::Error, &error);
                    // A client that overlooks a failed `nextval` must not get its previous id again.
                    if error.failure.is_transient() {
                        self.current_values = CurrentValues::default();
                    }
                    if let Some(transaction) = &mut self.transaction {
                        transaction.has_failed = true;
                    }
                    is_skipping = !ends_request;
                }
                Err(stop) => return Err(stop),
            }
            if ends_request {
                if self.transaction.is_none() {
                    self.portals.clear();
                }
                reply::ready(&mut self.connection.output, self.transaction);
            }
            self.connection.flush_if_full().await?;
        }
    }
}

/// Reads one whole message, including its header.
async fn read_frame(connection: &mut Connection, framing: Framing) -> Result<Bytes, Stop> {
    loop {
        let needed = framing.needed(connection.input())?;
        if needed <= connection.input().len() {
            return Ok(connection.take(needed));
        }
        match connection.fill(needed).await {
            Ok(()) => {}
            Err(_) if connection.is_closing() => return Err(Stop::Shutdown),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Sends the reason as a fatal error, unless the connection is broken, and closes it.
async fn close_with(
    mut connection: Connection,
    session: &ClientSession,
    stop: Stop,
) -> io::Result<()> {
    let error = match stop {
        Stop::Io(error) => return Err(error),
        // No request was rejected, so there is nothing to report.
        Stop::Shutdown => Error::shutdown(),
        Stop::Error(error) => {
            session.report(&error.failure);
            error
        }
    };
    reply::error(&mut connection.output, Severity::Fatal, &error);
    connection.close().await
}
