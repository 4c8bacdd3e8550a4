//! Handles a connection from its first byte to the end of the login.

use std::io;

use highwater_common::wire::ProblemCode;

use super::error::{Error, Severity, Stop};
use super::message::{Framing, Message, Opening};
use super::reply::{self, Authentication};
use super::{close_with, read_frame, settings};
use crate::frontend::session::{ClientSession, Connection, Failure};

/// What follows an opening message.
enum Next {
    Opening,
    Tls,
    Close,
    Queries,
}

/// Negotiates TLS and logs the client in. Returns `None` if it closed the connection instead.
pub(super) async fn accept(
    mut connection: Connection,
    session: &mut ClientSession,
) -> io::Result<Option<Connection>> {
    // A client may request GSSAPI encryption and then TLS before its startup message.
    for _ in 0..3 {
        match open(&mut connection, session).await {
            Ok(Next::Opening) => {}
            Ok(Next::Tls) => {
                let rejection = || {
                    let error = tls_required();
                    let mut output = Vec::new();
                    session.report(&error.failure);
                    reply::error(&mut output, Severity::Fatal, &error);
                    output
                };
                connection = Box::pin(connection.start_tls(rejection)).await?;
            }
            Ok(Next::Close) => return connection.close().await.map(|()| None),
            Ok(Next::Queries) => return Ok(Some(connection)),
            Err(stop) => {
                return Box::pin(close_with(connection, session, stop))
                    .await
                    .map(|()| None);
            }
        }
    }
    let stop = Error::protocol("too many requests for encryption").into();
    Box::pin(close_with(connection, session, stop))
        .await
        .map(|()| None)
}

/// Handles one opening message.
async fn open(connection: &mut Connection, session: &mut ClientSession) -> Result<Next, Stop> {
    let frame = read_frame(connection, Framing::Startup).await?;
    match Opening::parse(&frame)? {
        Opening::SslRequest if connection.needs_tls() => {
            connection.output.push(b'S');
            Ok(Next::Tls)
        }
        Opening::SslRequest | Opening::GssEncRequest => {
            connection.output.push(b'N');
            Ok(Next::Opening)
        }
        // A submitted lease cannot be withdrawn, and the protocol allows a cancellation to fail.
        Opening::CancelRequest => Ok(Next::Close),
        Opening::Startup { .. } if connection.needs_tls() => Err(tls_required().into()),
        Opening::Startup {
            minor_version,
            parameters,
        } => {
            let names = parameters.iter().map(|(name, _)| *name);
            let options: Vec<&[u8]> = names.filter(|name| name.starts_with(b"_pq_.")).collect();
            if minor_version != 0 || !options.is_empty() {
                reply::negotiate_version(&mut connection.output, &options);
            }
            // asyncpg tries its next host only if it has received no authentication message.
            Box::pin(session.wait_until_healthy()).await?;
            log_in(connection, session).await?;
            for (name, value) in parameters {
                settings::check_startup(name, value)?;
            }
            for (name, value) in settings::REPORTED {
                reply::parameter_status(&mut connection.output, name, value);
            }
            reply::backend_key(&mut connection.output);
            reply::ready(&mut connection.output, None);
            connection.finish_login();
            Ok(Next::Queries)
        }
    }
}

/// Verifies the password as a token, if the node requires one. The user name is not used.
async fn log_in(connection: &mut Connection, session: &mut ClientSession) -> Result<(), Stop> {
    if session.requires_token() {
        reply::authentication(&mut connection.output, Authentication::CleartextPassword);
        let frame = read_frame(connection, Framing::Tagged).await?;
        let Message::Password(secret) = Message::parse(&frame)? else {
            return Err(Error::protocol("expected a password").into());
        };
        session.login(secret)?;
    } else {
        session.check()?;
    }
    reply::authentication(&mut connection.output, Authentication::Ok);
    Ok(())
}

fn tls_required() -> Error {
    let detail = "this node requires TLS";
    let hint = "connect with sslmode=verify-full";
    Failure::new(ProblemCode::TlsRequired, detail, hint).into()
}
