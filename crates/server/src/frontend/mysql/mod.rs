//! The MySQL front end: ticket tables, `LAST_INSERT_ID(id + n)` counters, and the sequences of
//! MariaDB and Vitess. `docs/reference/mysql.md` lists the statements.
//!
//! `login` authenticates a connection, and this file dispatches its commands. `statement` parses
//! SQL, `state` runs it, and `reply` encodes the result.

mod counter_row;
mod error;
mod fixed_replies;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod login;
mod packet;
mod prepared;
mod reply;
mod select;
mod state;
mod statement;
#[cfg(test)]
mod tests;
mod ticket_table;
mod type_code;
mod value;
mod variables;

use std::io;

use highwater_common::wire::ProblemCode;

use self::error::{Error, Stop};
use self::login::Credentials;
use self::packet::{Channel, Reader};
use self::prepared::PreparedStatements;
use self::reply::{Reply, RowFormat};
use self::state::State;
use self::statement::Statement;
use self::value::Value;
use super::session::{ClientSession, Connection, Failure};
use super::sql::{Dialect, tokenize};

/// The version that the server reports. Clients choose their features by its number.
const SERVER_VERSION: &str = "8.4.0-highwater";

const COM_QUIT: u8 = 0x01;
const COM_INIT_DB: u8 = 0x02;
const COM_QUERY: u8 = 0x03;
const COM_PING: u8 = 0x0e;
const COM_CHANGE_USER: u8 = 0x11;
const COM_STMT_PREPARE: u8 = 0x16;
const COM_STMT_EXECUTE: u8 = 0x17;
const COM_STMT_SEND_LONG_DATA: u8 = 0x18;
const COM_STMT_CLOSE: u8 = 0x19;
const COM_STMT_RESET: u8 = 0x1a;
const COM_SET_OPTION: u8 = 0x1b;
const COM_RESET_CONNECTION: u8 = 0x1f;

/// Serves one connection until it closes.
pub(crate) async fn serve(connection: Connection, session: ClientSession) -> io::Result<()> {
    let mut channel = Channel::new(connection);
    login::greet(&mut channel);
    let mut first = channel.receive().await;
    if channel.connection.needs_tls() && first.as_deref().is_ok_and(login::is_tls_request) {
        let rejection = || {
            let error = login::plaintext_error();
            session.report(&error.failure);
            packet::framed(2, &error.encode())
        };
        channel.connection = Box::pin(channel.connection.start_tls(rejection)).await?;
        first = channel.receive().await;
    }
    let mut client = Client {
        channel,
        session,
        state: State::default(),
        prepared: PreparedStatements::default(),
        allows_multiple_statements: false,
    };
    let result = match first {
        Ok(response) => client.run(&response).await,
        Err(stop) => Err(stop),
    };
    match result {
        Ok(()) => {}
        Err(Stop::Io(_)) if client.channel.connection.is_closing() => {}
        Err(Stop::Rejected(error)) => client.send_error(&error),
        Err(Stop::Io(error)) => return Err(error),
    }
    client.channel.connection.close().await
}

/// A connection and everything that its client has set up.
struct Client {
    channel: Channel,
    session: ClientSession,
    state: State,
    prepared: PreparedStatements,
    allows_multiple_statements: bool,
}

impl Client {
    /// Logs the client in, and serves its commands until it quits. An error ends the connection.
    async fn run(&mut self, handshake_response: &[u8]) -> Result<(), Stop> {
        let (credentials, capabilities) =
            Credentials::from_handshake(handshake_response).ok_or_else(Error::malformed)?;
        self.allows_multiple_statements = capabilities & login::MULTI_STATEMENTS != 0;
        self.login(&credentials).await?;
        self.channel.connection.finish_login();
        loop {
            let packet = self.channel.receive().await?;
            match packet.split_first().ok_or_else(Error::malformed)? {
                (&COM_QUIT, _) => return Ok(()),
                (&COM_CHANGE_USER, body) => {
                    let credentials = Credentials::from_change_user(body);
                    self.login(&credentials.ok_or_else(Error::malformed)?)
                        .await?;
                }
                // The state of a command is large, and an idle connection does not need it.
                (&command, body) => match Box::pin(self.command(command, body)).await {
                    Err(Stop::Rejected(error)) if !self.session.closes_after(&error.failure) => {
                        self.send_error(&error);
                    }
                    result => result?,
                },
            }
            self.channel.connection.flush_if_full().await?;
        }
    }

    async fn login(&mut self, credentials: &Credentials<'_>) -> Result<(), Stop> {
        Box::pin(login::authenticate(
            &mut self.channel,
            &mut self.session,
            credentials,
        ))
        .await?;
        self.reset();
        self.state.use_database(credentials.database);
        self.send_ok();
        Ok(())
    }

    fn reset(&mut self) {
        self.state.reset();
        self.prepared.clear();
    }

    async fn command(&mut self, command: u8, body: &[u8]) -> Result<(), Stop> {
        if command == COM_PING {
            self.session
                .wait_until_healthy()
                .await
                .map_err(Error::from)?;
        }
        match command {
            COM_QUERY => return self.query(&String::from_utf8_lossy(body)).await,
            COM_STMT_EXECUTE => return Ok(self.execute(body).await?),
            // These two have no reply, not even an error.
            COM_STMT_CLOSE => self.prepared.close(body),
            COM_STMT_SEND_LONG_DATA => self.prepared.note_long_data(body),
            _ => self.local_command(command, body)?,
        }
        Ok(())
    }

    /// Serves a command that concerns only this connection.
    fn local_command(&mut self, command: u8, body: &[u8]) -> Result<(), Error> {
        self.session.check()?;
        match command {
            COM_PING => {}
            COM_INIT_DB => self.state.use_database(body),
            COM_RESET_CONNECTION => self.reset(),
            COM_STMT_RESET => self.prepared.reset(body)?,
            COM_STMT_PREPARE => {
                let description = self.prepared.prepare(&String::from_utf8_lossy(body))?;
                self.channel
                    .send_all(description.encode(self.state.status()));
                return Ok(());
            }
            COM_SET_OPTION => {
                let option = Reader::new(body).u16().filter(|option| *option <= 1);
                self.allows_multiple_statements = option.ok_or_else(Error::malformed)? == 0;
                self.channel.send(&reply::eof(self.state.status()));
                return Ok(());
            }
            _ => {
                let detail = format!("command {command:#04x} is not supported");
                let hint = "send queries or prepared statements";
                let failure = Failure::new(ProblemCode::InvalidRequest, detail, hint);
                return Err(Error::new(error::UNKNOWN_COMMAND, failure));
            }
        }
        self.send_ok();
        Ok(())
    }

    /// Runs the statements of a text query until one fails.
    async fn query(&mut self, text: &str) -> Result<(), Stop> {
        let tokens = tokenize(text, Dialect::Mysql).map_err(Error::from)?;
        let mut remaining = tokens.statements().count();
        if remaining == 0 {
            self.session
                .wait_until_healthy()
                .await
                .map_err(Error::from)?;
            self.session.check().map_err(Error::from)?;
            self.send_ok();
        } else if remaining > 1 && !self.allows_multiple_statements {
            let hint = "send one at a time, or enable multiple statements in the client";
            return Err(Error::syntax("the query has several statements", hint).into());
        }
        // Collected, because the iterator's closures would keep the future from being `Send`.
        let statements: Vec<_> = tokens.statements().collect();
        for cursor in statements {
            let reply = self.run_statement(Statement::parse(cursor), &[]).await?;
            remaining -= 1;
            let more = if remaining == 0 {
                0
            } else {
                reply::MORE_RESULTS
            };
            let status = self.state.status() | more;
            self.channel.send_all(reply.encode(RowFormat::Text, status));
            self.channel.connection.flush_if_full().await?;
        }
        Ok(())
    }

    async fn execute(&mut self, body: &[u8]) -> Result<(), Error> {
        let (statement, parameters) = match self.prepared.bind(body) {
            Ok((statement, parameters)) => (Ok(statement), parameters),
            Err(error) => (Err(error), Vec::new()),
        };
        let reply = self.run_statement(statement, &parameters).await?;
        self.channel
            .send_all(reply.encode(RowFormat::Binary, self.state.status()));
        Ok(())
    }

    async fn run_statement(
        &mut self,
        statement: Result<Statement, Error>,
        parameters: &[Value],
    ) -> Result<Reply, Error> {
        if statement.as_ref().is_ok_and(Statement::is_health_check) {
            self.session.wait_until_healthy().await?;
        }
        // A call to the service checks the token itself. A second check would count twice against
        // the token's request quota.
        if !statement.as_ref().is_ok_and(Statement::calls_service) {
            self.session.check()?;
        }
        self.state.run(&self.session, statement?, parameters).await
    }

    fn send_ok(&mut self) {
        self.channel
            .send_all(Reply::OK.encode(RowFormat::Text, self.state.status()));
    }

    fn send_error(&mut self, error: &Error) {
        self.state.forget_ids(error);
        self.session.report(&error.failure);
        self.channel.send(&error.encode());
    }
}
