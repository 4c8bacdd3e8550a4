//! The errors of parsing an address and of connecting. No message contains a password.

use std::error::Error as _;
use std::io;
use std::path::{Path, PathBuf};

use highwater_common::connection::ConnectionFailure;
use highwater_common::trust;
use tokio_postgres::error::{DbError, SqlState};

use super::{Address, Host, Passwords};

/// An error in an address, or in a variable or file that it uses. No server was contacted.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("{0}")]
    Syntax(&'static str),
    #[error("unknown connection option {0:?}: correct or remove it")]
    UnknownOption(String),
    #[error(
        "unknown connection option after the password: correct or remove it, or quote the \
         password (in a URL, percent-encode it)"
    )]
    UnknownOptionAfterPassword,
    #[error("{0} is not supported: remove it, if the connection does not need it")]
    Unsupported(&'static str),
    #[error("{0} is not supported: replace it with sslmode=require, or PGSSLMODE=require")]
    RequireSsl(&'static str),
    #[error("invalid {name}: expected {expected}")]
    InvalidValue {
        name: &'static str,
        expected: String,
    },
    #[error(
        "the value of {0} contains a URL or a password: check for a missing value or separator"
    )]
    NestedAddress(&'static str),
    #[error("service {0:?} is not defined: add it to ~/.pg_service.conf, or set PGSERVICEFILE")]
    UnknownService(String),
    #[error("cannot determine the user's name: add a user to the address, or set PGUSER")]
    NoUser,
    #[error(
        "this sslmode needs a CA certificate, and ~/.postgresql/root.crt does not exist: set \
         sslrootcert to a CA file, or to system for a public CA"
    )]
    NoRootCertificate,
    #[error("cannot use {}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
}

impl AddressError {
    pub(super) fn invalid(name: &'static str, expected: &str) -> Self {
        Self::InvalidValue {
            name,
            expected: expected.to_owned(),
        }
    }

    pub(super) fn file(path: &Path, problem: impl Into<String>) -> Self {
        Self::File {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }

    pub(super) fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self::file(path, describe_io(error))
    }
}

/// A failure to connect to any host of an address. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ConnectError {
    message: String,
    is_denied: bool,
}

impl ConnectError {
    pub(super) fn new(address: &Address, failures: &[(&Host, Failure)]) -> Self {
        let describe = |(host, failure): &(&Host, Failure)| {
            let message = failure.describe(address, host);
            if address.hosts.len() > 1 {
                format!("{host}: {message}")
            } else {
                message
            }
        };
        Self {
            message: failures.iter().map(describe).collect::<Vec<_>>().join("; "),
            is_denied: failures.iter().any(|(_, failure)| failure.is_denied()),
        }
    }

    /// Returns whether authentication failed, or the role may not connect.
    pub fn is_denied(&self) -> bool {
        self.is_denied
    }
}

/// The failure of one attempt to connect.
#[derive(Debug)]
pub(super) enum Failure {
    UnknownHost,
    Timeout,
    Unreachable(String),
    /// The server is starting or shutting down.
    NotReady(String),
    /// The server is of a kind that `target_session_attrs` excludes.
    Unsuitable(&'static str),
    NoTls,
    NoPassword,
    WrongPassword(String),
    /// A rejection of the role, or by `pg_hba.conf`.
    Unauthorized(String),
    /// Any other failure of authentication, or a missing privilege.
    Denied(String),
    Other(String),
}

impl Failure {
    /// Returns whether to try the next host. As in libpq, a server's rejection ends the search.
    pub(super) fn allows_next_host(&self) -> bool {
        matches!(
            self,
            Self::UnknownHost
                | Self::Timeout
                | Self::Unreachable(_)
                | Self::NotReady(_)
                | Self::Unsuitable(_)
        )
    }

    fn is_denied(&self) -> bool {
        matches!(
            self,
            Self::NoPassword | Self::WrongPassword(_) | Self::Unauthorized(_) | Self::Denied(_)
        )
    }

    fn describe(&self, address: &Address, host: &Host) -> String {
        match self {
            Self::UnknownHost => ConnectionFailure::UnknownHost.message().to_owned(),
            Self::Timeout => format!(
                "no response within {} s: check the host and port, or raise connect_timeout",
                address.session.timeout.as_secs()
            ),
            Self::Unreachable(reason) if host.is_socket() => format!(
                "socket {}/.s.PGSQL.{}: {reason}: start the server, or give its host and port",
                host.name, host.port
            ),
            Self::Unreachable(reason) => {
                format!("{reason}: check that PostgreSQL listens at this host and port")
            }
            Self::Unsuitable(kind) => {
                format!("the server is {kind}, which target_session_attrs excludes")
            }
            Self::NoTls => "the server does not offer TLS, which this sslmode requires".to_owned(),
            Self::NoPassword => format!(
                "the server requires a password: {}",
                address.passwords.explain_missing(host, &address.session)
            ),
            Self::WrongPassword(message) => match &address.passwords {
                Passwords::File { path, .. } => {
                    format!("{message}: check the password in {}", path.display())
                }
                _ => format!("{message}: check the password in the address, service or PGPASSWORD"),
            },
            Self::NotReady(message)
            | Self::Unauthorized(message)
            | Self::Denied(message)
            | Self::Other(message) => message.clone(),
        }
    }

    fn of_server(error: &DbError) -> Self {
        let parts = [Some(error.message()), error.detail(), error.hint()];
        let parts: Vec<String> = parts.into_iter().flatten().map(as_clause).collect();
        let message = parts.join(": ");
        match *error.code() {
            SqlState::INVALID_PASSWORD => Self::WrongPassword(message),
            SqlState::INVALID_AUTHORIZATION_SPECIFICATION => Self::Unauthorized(message),
            SqlState::INSUFFICIENT_PRIVILEGE => Self::Denied(message),
            SqlState::CANNOT_CONNECT_NOW => Self::NotReady(message),
            _ => Self::Other(message),
        }
    }

    fn of_tls(error: &tokio_postgres::Error) -> Option<Self> {
        use ConnectionFailure::{CaAsNode, CertificateRejected, UnknownCa, WrongCaKey, WrongHost};
        let problem = trust::describe_tls_failure(error)?;
        let message = format!("cannot establish TLS with the server: {problem}");
        Some(match ConnectionFailure::of(error) {
            Some(UnknownCa | WrongCaKey | CaAsNode) => Self::Other(
                "the server's certificate is not trusted: set sslrootcert to a file with the \
                 certificate that signed it"
                    .to_owned(),
            ),
            Some(WrongHost) => {
                Self::Other(format!("{message}: set host to a name in the certificate"))
            }
            Some(CertificateRejected) => Self::Denied(format!("{message}: check sslcert")),
            _ => Self::Other(message),
        })
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        if let Some(error) = error.as_db_error() {
            return Self::of_server(error);
        }
        if let Some(failure) = Self::of_tls(&error) {
            return failure;
        }
        let Some(cause) = error.source() else {
            return Self::Unreachable(error.to_string());
        };
        // tokio-postgres exposes the remaining failures only as text.
        if error.to_string() == "authentication error" {
            return Self::Denied(format!("authentication failed: {cause}"));
        }
        if let Some(cause) = cause.downcast_ref() {
            return Self::Unreachable(describe_io(cause));
        }
        match cause.to_string().as_str() {
            "password missing" => Self::NoPassword,
            "server does not support TLS" => Self::NoTls,
            cause => Self::Other(format!("{error}: {cause}")),
        }
    }
}

/// Describes an I/O error in lower case, without its number.
pub(super) fn describe_io(error: &io::Error) -> String {
    as_clause(
        error
            .to_string()
            .split(" (os error")
            .next()
            .unwrap_or_default(),
    )
}

/// Removes a sentence's period, and its initial capital unless it starts with an acronym.
fn as_clause(sentence: &str) -> String {
    let sentence = sentence.trim_end_matches('.');
    match sentence.split_at_checked(1) {
        Some((first, rest)) if rest.starts_with(char::is_lowercase) => first.to_lowercase() + rest,
        _ => sentence.to_owned(),
    }
}
