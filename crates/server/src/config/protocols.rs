//! The listeners that speak the protocols of other systems.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use highwater_common::sequence::SequenceName;

use super::{Config, ConfigError};
use crate::types::Address;

/// A protocol in which clients lease ids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// Highwater's own HTTP API.
    #[default]
    Http,
    /// The Redis protocol, RESP2 and RESP3.
    Redis,
    /// Redis Sentinel, through which a client finds a Redis listener.
    Sentinel,
    /// The MySQL client/server protocol.
    Mysql,
    /// The PostgreSQL frontend/backend protocol.
    Postgres,
    /// The routes of Leaf.
    Leaf,
    /// The routes of TinyId.
    Tinyid,
}

impl Protocol {
    /// The protocols that are off unless they have a listen address.
    pub const OPTIONAL: [Self; 6] = [
        Self::Redis,
        Self::Sentinel,
        Self::Mysql,
        Self::Postgres,
        Self::Leaf,
        Self::Tinyid,
    ];

    /// Returns the name in metrics, logs, `ready.json` and the cluster file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Redis => "redis",
            Self::Sentinel => "sentinel",
            Self::Mysql => "mysql",
            Self::Postgres => "postgres",
            Self::Leaf => "leaf",
            Self::Tinyid => "tinyid",
        }
    }

    /// Returns the flag that sets the listen address.
    #[must_use]
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Http => "--listen",
            Self::Redis => "--redis-listen",
            Self::Sentinel => "--sentinel-listen",
            Self::Mysql => "--mysql-listen",
            Self::Postgres => "--postgres-listen",
            Self::Leaf => "--leaf-listen",
            Self::Tinyid => "--tinyid-listen",
        }
    }

    /// Returns whether `--auto-create` applies. In SQL, a missing sequence is an error unless a prefix
    /// rule covers it.
    pub(crate) const fn allows_auto_create(self) -> bool {
        !matches!(self, Self::Mysql | Self::Postgres)
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The settings of the optional protocols.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProtocolConfig {
    /// The listen address of each enabled protocol.
    pub listen: BTreeMap<Protocol, Address>,
    /// The address of the Redis listener that Sentinel reports, if it differs from the bound one.
    pub redis_advertise: Option<Address>,
    /// The file with the token under which the Leaf listener leases.
    pub leaf_token_file: Option<PathBuf>,
    /// The time-based sequence that serves all keys of Leaf's snowflake route.
    pub leaf_snowflake_sequence: Option<SequenceName>,
    /// The number of ids in a TinyId segment.
    pub tinyid_segment_size: u32,
    /// Whether the Leaf and TinyId listeners use plain HTTP, on any address and even if the node has
    /// a certificate.
    pub segment_plain_http: bool,
    /// The tables whose counter rows ignore the sequences that are named after the table or the key.
    pub mysql_exact_rows: Vec<String>,
}

impl ProtocolConfig {
    /// Returns whether the operator has turned TLS off for this protocol.
    pub(crate) fn is_plain(&self, protocol: Protocol) -> bool {
        self.segment_plain_http && matches!(protocol, Protocol::Leaf | Protocol::Tinyid)
    }
}

impl Config {
    /// Checks that each enabled protocol has the settings that it depends on.
    pub fn check_protocols(&self) -> Result<(), ConfigError> {
        let protocols = &self.protocols;
        let is_on = |protocol| protocols.listen.contains_key(&protocol);
        if is_on(Protocol::Sentinel) && !is_on(Protocol::Redis) {
            return Err(ConfigError::SentinelWithoutRedis);
        }
        if is_on(Protocol::Leaf)
            && self.admin_token_file.is_some()
            && protocols.leaf_token_file.is_none()
        {
            return Err(ConfigError::LeafWithoutToken);
        }
        if let Some(address) = &protocols.redis_advertise
            && let Some(fault) = address.fault()
            && is_on(Protocol::Sentinel)
        {
            return Err(ConfigError::InvalidAddress {
                flag: "--redis-advertise",
                address: address.clone(),
                fault,
            });
        }
        Ok(())
    }
}
