//! Parses and validates the cluster file, which lists the initial members of a new cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;

use super::{ConfigError, MemberConfig};
use crate::types::{Address, NodeId};

/// The maximum number of nodes in a cluster file. Each additional node costs every grant an fsync
/// on another disk, and makes nothing faster.
pub(super) const NODES_MAX: usize = 9;

/// A validated cluster file. All nodes of a new cluster use the same one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterFile {
    /// The cluster's human-readable name.
    pub(crate) name: String,
    /// The initial members.
    pub(crate) members: BTreeMap<NodeId, MemberConfig>,
}

impl ClusterFile {
    /// Reads and validates a cluster file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Unreadable {
            path: path.to_owned(),
            source,
        })?;
        Self::parse(&text).map_err(|source| ConfigError::File {
            path: path.to_owned(),
            source: Box::new(source),
        })
    }

    pub(super) fn parse(text: &str) -> Result<Self, ConfigError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct File {
            cluster: Cluster,
            #[serde(default)]
            node: Vec<Node>,
        }
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Cluster {
            name: String,
        }
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Node {
            id: NodeId,
            api: Address,
            peer: Address,
        }

        let file: File = toml::from_str(text).map_err(|error| ConfigError::Syntax {
            reason: toml_reason(text, &error),
        })?;
        if file.node.is_empty() || NODES_MAX < file.node.len() {
            return Err(ConfigError::NodeCount {
                found: file.node.len(),
            });
        }
        let mut members = BTreeMap::new();
        let mut addresses = BTreeSet::new();
        for Node { id, api, peer } in file.node {
            for address in [&api, &peer] {
                if address.port() == 0 {
                    return Err(ConfigError::NoPort {
                        address: address.clone(),
                    });
                }
                let normalized = (address.host().to_lowercase(), address.port());
                if !addresses.insert(normalized) {
                    return Err(ConfigError::DuplicateAddress {
                        address: address.clone(),
                    });
                }
            }
            if id.get() == 0 {
                return Err(ConfigError::ZeroId);
            }
            if members.insert(id, MemberConfig { api, peer }).is_some() {
                return Err(ConfigError::DuplicateId { id });
            }
        }
        Ok(Self {
            name: file.cluster.name,
            members,
        })
    }
}

/// Formats a TOML error on one line, with its line number if known.
pub fn toml_reason(text: &str, error: &toml::de::Error) -> String {
    let message = error.message().replace('\n', " ");
    let before = error.span().and_then(|span| text.get(..span.start));
    match before {
        Some(before) => format!("line {}: {message}", before.matches('\n').count() + 1),
        None => message,
    }
}
