//! Parses and validates the cluster file, which lists the initial members of a new cluster.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::secrets::redact;
use toml::de::DeValue;

use super::toml_file::{Document, Entry, scalar};
use super::{ConfigError, MemberConfig, Protocol};
use crate::types::{Address, NodeId};

/// The maximum number of nodes in a cluster file. Each additional node costs every grant an fsync
/// on another disk, and makes nothing faster.
/// Test: `invalid_cluster_file_is_rejected_with_advice`.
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
    /// Parses and validates the text of a cluster file.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let (name, nodes) =
            sections(&Document::new(text)).map_err(|reason| ConfigError::Syntax { reason })?;
        if nodes.is_empty() || nodes.len() > NODES_MAX {
            return Err(ConfigError::NodeCount { found: nodes.len() });
        }
        let mut members = BTreeMap::new();
        let mut addresses = BTreeSet::new();
        for (id, member) in nodes {
            for address in [&member.api, &member.peer]
                .into_iter()
                .chain(member.protocols.values())
            {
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
            if members.insert(id, member).is_some() {
                return Err(ConfigError::DuplicateId { id });
            }
        }
        Ok(Self { name, members })
    }

    /// Returns each node's id and API address, in the order of the ids.
    pub fn api_addresses(&self) -> impl Iterator<Item = (NodeId, &Address)> {
        self.members.iter().map(|(id, member)| (*id, &member.api))
    }
}

/// Returns the cluster's name and its nodes, or a description of the first mistake.
fn sections(document: &Document) -> Result<(String, Vec<(NodeId, MemberConfig)>), String> {
    let table = document.parse()?;
    let entries = document.entries(&table);
    let has_sections = entries.iter().any(Entry::is_section);
    let mut name = None;
    let mut nodes = Vec::new();
    for entry in &entries {
        let key = entry.key;
        let problem = match (key, entry.value) {
            ("cluster", value @ DeValue::Table(_)) => {
                let missing = |_key: &str| entry.locate("[cluster] has no name; add one");
                let ([(_, text)], _) = fields(document, value, ["name"], &[], missing)?;
                name = Some(text);
                continue;
            }
            ("node", DeValue::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    nodes.push(node(document, item.get_ref(), index + 1)?);
                }
                continue;
            }
            ("node", DeValue::Table(_)) => {
                "each node needs its own [[node]] header, with double brackets".to_owned()
            }
            ("name", _) => "name needs a [cluster] header above it".to_owned(),
            ("id" | "api" | "peer", _) => format!("{key} needs a [[node]] header above it"),
            _ if entry.is_section() => {
                format!("unknown section {key:?}; use [cluster] or [[node]]")
            }
            _ if has_sections => {
                format!("unknown key {key:?}; a node's settings belong in the --config file")
            }
            _ => format!(
                "{key:?} is not part of a cluster file; if this is a config file, pass it with \
                 --config, not --cluster"
            ),
        };
        return Err(entry.locate(&problem));
    }
    let missing = "the [cluster] section is missing; add it, with name = \"NAME\" below it";
    Ok((name.ok_or(missing)?, nodes))
}

/// Parses a `[[node]]` section. `position` counts the sections from 1.
fn node(
    document: &Document,
    section: &DeValue<'_>,
    position: usize,
) -> Result<(NodeId, MemberConfig), String> {
    let missing = |key: &str| format!("[[node]] section {position} has no {key}; add one");
    let keys = ["id", "api", "peer"];
    let protocols = Protocol::OPTIONAL.map(Protocol::name);
    let ([(entry, id), api, peer], mut optional) =
        fields(document, section, keys, &protocols, missing)?;
    let id = id.parse().map_err(|_not_a_number| {
        entry.locate(&format!("invalid id {id:?}: use a whole number, such as 1"))
    })?;
    let address = |(entry, text): (Entry<'_>, String)| {
        let invalid = |reason| entry.locate(&format!("invalid {}: {reason}", entry.key));
        // A URL that parses as an address is left to `Config::check_member_urls`.
        text.parse::<Address>()
            .map_err(|error| invalid(url_advice(&text).unwrap_or_else(|| error.to_string())))
    };
    let api = address(api)?;
    let peer = address(peer)?;
    let mut protocols = BTreeMap::new();
    for protocol in Protocol::OPTIONAL {
        if let Some(field) = optional.remove(protocol.name()) {
            protocols.insert(protocol, address(field)?);
        }
    }
    Ok((
        id,
        MemberConfig {
            api,
            peer,
            protocols,
        },
    ))
}

/// An entry and its trimmed value.
type Field<'a> = (Entry<'a>, String);

/// Returns the field for each of `keys`, and those of the `optional` keys that are present. The
/// section must have no other keys.
fn fields<'a, const N: usize>(
    document: &'a Document,
    section: &'a DeValue<'a>,
    keys: [&str; N],
    optional: &[&str],
    missing: impl Fn(&str) -> String,
) -> Result<([Field<'a>; N], BTreeMap<&'a str, Field<'a>>), String> {
    let entries = section.as_table().map(|table| document.entries(table));
    let mut found = BTreeMap::new();
    for entry in entries.unwrap_or_default() {
        let key = entry.key;
        if !keys.contains(&key) && !optional.contains(&key) {
            let keys = [&keys[..], optional].concat().join(", ");
            return Err(entry.locate(&format!("unknown key {key:?}; this section takes {keys}")));
        }
        let text = scalar(entry.value)
            .ok_or_else(|| entry.locate(&format!("{key} takes one value; remove the brackets")))?;
        found.insert(key, (entry, text.trim().to_owned()));
    }
    let absent = keys.into_iter().find(|key| !found.contains_key(*key));
    let fields: Vec<_> = keys.iter().filter_map(|key| found.remove(*key)).collect();
    let fields = fields.try_into();
    let fields = fields.map_err(|_too_few| missing(absent.unwrap_or_default()))?;
    Ok((fields, found))
}

/// Explains what to write instead, if `text` is a URL in place of an address.
///
/// `Address` itself accepts a scheme as part of the host, and stored addresses must still decode.
#[must_use]
pub fn url_advice(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let authority = rest.split('/').next().unwrap_or_default();
    // A user name or password precedes the last `@`.
    let host = authority.rsplit('@').next().unwrap_or_default();
    let address = match host.parse::<Address>() {
        Ok(_) => host,
        Err(_) => "host:port",
    };
    let text = redact(text);
    Some(format!(
        "{text:?} is a URL, not an address; drop {scheme}:// and write {address}"
    ))
}
