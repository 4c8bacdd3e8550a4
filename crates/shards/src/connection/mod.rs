//! Connects to a PostgreSQL database by the rules of libpq, so that an address from psql works.
//!
//! The parser of tokio-postgres is not used, because it reads no variables or files and has no
//! modes that verify a certificate. An option that this module cannot honor is an error.

mod certificate;
mod connect;
mod environment;
mod error;
mod hosts;
mod options;
mod password_file;
mod service_file;
mod session;
mod syntax;
#[cfg(test)]
mod tests;
mod tls;
mod verifier;

use std::fmt;

use environment::Environment;
pub(crate) use error::{AddressError, ConnectError};
use hosts::Host;
use password_file::Passwords;
use session::Session;
use tls::Tls;

/// The location of a database, with the credentials and options for connecting to it.
#[derive(Clone)]
pub struct Address {
    hosts: Vec<Host>,
    session: Session,
    passwords: Passwords,
    tls: Tls,
}

impl Address {
    /// Parses a URL, a `key=value` string or a database name, and reads the files that it needs.
    ///
    /// The text takes precedence over the service file, and that over the `PG*` variables.
    pub fn parse(text: &str) -> Result<Self, AddressError> {
        Self::parse_in(text, &Environment::of_process())
    }

    fn parse_in(text: &str, environment: &Environment) -> Result<Self, AddressError> {
        let mut options = syntax::parse(text)?;
        service_file::apply(&mut options, environment)?;
        options.apply_variables(environment)?;
        options.reject_unsupported()?;
        let hosts = hosts::list(&options, environment)?;
        Ok(Self {
            session: Session::new(&options, environment)?,
            passwords: Passwords::load(&options, environment),
            tls: Tls::new(&options, environment, &hosts)?,
            hosts,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = &self.session.database;
        if matches!(self.hosts.as_slice(), [host] if host.is_default()) {
            return formatter.pad(database);
        }
        let hosts: Vec<String> = self.hosts.iter().map(Host::to_string).collect();
        formatter.pad(&format!("{}/{database}", hosts.join(",")))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Address({self})")
    }
}
