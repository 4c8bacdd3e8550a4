//! Combines the lists in `host`, `hostaddr` and `port`.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::Path;

use super::options::Options;
use super::{AddressError, Environment};

const DEFAULT_PORT: u16 = 5432;

/// One of the servers that an address lists.
#[derive(Clone)]
pub(super) struct Host {
    /// A host name, an IP address or a socket directory.
    pub(super) name: String,
    pub(super) port: u16,
    pub(super) route: Route,
}

/// The way to reach a host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    DefaultSocket,
    Socket,
    /// TCP, to the addresses that the name resolves to.
    Lookup,
    /// TCP, to `hostaddr`. The name serves for the certificate and the password file.
    Ip(IpAddr),
}

pub(super) fn list(
    options: &Options,
    environment: &Environment,
) -> Result<Vec<Host>, AddressError> {
    let split = |key| -> Vec<&str> {
        options
            .get(key)
            .map(|list| list.split(',').collect())
            .unwrap_or_default()
    };
    let names = split("host");
    let ips = split("hostaddr");
    let ports = split("port");
    if !names.is_empty() && !ips.is_empty() && names.len() != ips.len() {
        return Err(options.invalid("hostaddr", "one address per host"));
    }
    let count = names.len().max(ips.len()).max(1);
    if ports.len() > 1 && ports.len() != count {
        return Err(options.invalid("port", "one port, or one per host"));
    }

    let default_directory = environment.socket_directory();
    let mut hosts = Vec::new();
    for index in 0..count {
        let port = ports
            .get(index)
            .or(ports.first())
            .copied()
            .unwrap_or_default();
        let port =
            parse_port(port).ok_or_else(|| options.invalid("port", "a number from 1 to 65535"))?;
        let ip = ips.get(index).filter(|ip| !ip.is_empty());
        let name = match names.get(index).filter(|name| !name.is_empty()).or(ip) {
            Some(&name) => name.to_owned(),
            None => default_directory.display().to_string(),
        };
        if name.contains('@') && !name.starts_with('/') {
            return Err(options.invalid("host", "a host name, an IP address or a socket directory"));
        }
        let route = match ip.map(|ip| ip.parse()) {
            Some(Ok(ip)) => Route::Ip(ip),
            Some(Err(_)) => return Err(options.invalid("hostaddr", "an IP address")),
            None if Path::new(&name) == default_directory => Route::DefaultSocket,
            None if name.starts_with('/') => Route::Socket,
            None => Route::Lookup,
        };
        hosts.push(Host { name, port, route });
    }
    Ok(hosts)
}

fn parse_port(text: &str) -> Option<u16> {
    if text.is_empty() {
        return Some(DEFAULT_PORT);
    }
    text.trim().parse().ok().map(NonZeroU16::get)
}

impl Host {
    pub(super) fn is_default(&self) -> bool {
        self.route == Route::DefaultSocket && self.port == DEFAULT_PORT
    }

    pub(super) fn is_socket(&self) -> bool {
        matches!(self.route, Route::DefaultSocket | Route::Socket)
    }

    pub(super) fn name_in_password_file(&self) -> &str {
        match self.route {
            Route::DefaultSocket => "localhost",
            _ => &self.name,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.contains(':') {
            write!(formatter, "[{}]:{}", self.name, self.port)
        } else {
            write!(formatter, "{}:{}", self.name, self.port)
        }
    }
}
