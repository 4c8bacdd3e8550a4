//! The hosts of a cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use highwater_common::trust;

use crate::cli::error::CliError;

/// A host name or IP address at which other machines can reach a node.
#[derive(Debug, Clone)]
pub(super) struct Host {
    /// The host as the user wrote it.
    text: String,
    ip: Option<IpAddr>,
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let ip = text.parse().ok().map(|ip: IpAddr| ip.to_canonical());
        if !trust::is_host(text) || text.contains('*') {
            return Err("use a host name or an IP address, without a scheme, port or brackets");
        }
        if ip.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast()) {
            return Err("use the address at which the other machines reach this host");
        }
        Ok(Self {
            text: text.to_owned(),
            ip,
        })
    }
}

/// Treats all spellings of a host as equal.
impl PartialEq for Host {
    fn eq(&self, other: &Self) -> bool {
        self.normalized() == other.normalized()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl Host {
    /// Returns `HOST:PORT`, with brackets around an IPv6 address.
    pub(super) fn address(&self, port: u16) -> String {
        if self.text.contains(':') {
            format!("[{self}]:{port}")
        } else {
            format!("{self}:{port}")
        }
    }

    pub(super) fn is_name(&self) -> bool {
        self.ip.is_none()
    }

    /// Returns a text that is equal for all spellings of this host.
    fn normalized(&self) -> String {
        let name = || self.text.trim_end_matches('.').to_lowercase();
        self.ip.map_or_else(name, |ip| ip.to_string())
    }
}

/// Rejects a repeated host.
pub(super) fn check_distinct(hosts: &[Host]) -> Result<(), CliError> {
    let mut seen = BTreeSet::new();
    if let Some(host) = hosts.iter().find(|host| !seen.insert(host.normalized())) {
        return Err(CliError::usage(&format!(
            "{host} is listed twice: each node needs its own host"
        )));
    }
    Ok(())
}

/// Rejects an even number of hosts.
pub(super) fn check_odd(hosts: &[Host]) -> Result<(), CliError> {
    let count = hosts.len();
    if count.is_multiple_of(2) {
        let fewer = count.saturating_sub(1);
        return Err(CliError::usage(&format!(
            "{count} nodes tolerate no more failures than {fewer}: list an odd number of hosts, such as 3 or 5"
        )));
    }
    Ok(())
}
