//! The types that all layers of a node share: identities, addresses, proposals, and openraft's
//! types instantiated for Highwater.
//!
//! Their stored and sent formats are in `formats`. This module does no I/O.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::table::{EntryOutcome, NodeInfo};

/// The maximum number of commands in a batch. The rest goes into the next batch.
/// Test: `batch_is_limited_in_commands`.
pub(crate) const BATCH_COMMANDS_MAX: usize = 1_024;
/// The maximum size of an encoded batch. The rest goes into the next batch.
/// Test: `oversized_batch_is_split_in_order`.
pub(crate) const BATCH_BYTES_MAX: usize = 48 * 1024;
/// The maximum size of a stored record. It keeps sled from moving a value to a blob file (segment
/// size / 80). A larger entry is rejected.
/// Test: `oversized_entry_is_rejected`.
pub(crate) const RECORD_BYTES_MAX: usize = 64 * 1024;
/// The maximum total size of the batches in a proposal: a record minus its header and length
/// fields. The rest goes into the next entry.
/// Test: `proposer_queue_and_entry_size_are_bounded`.
pub(crate) const PROPOSAL_BYTES_MAX: usize = RECORD_BYTES_MAX - 4 * 1024;

openraft::declare_raft_types!(
    /// openraft's type configuration for Highwater.
    pub(crate) TypeConfig:
        D = Proposal,
        R = EntryOutcome,
        NodeId = NodeId,
        Node = Member,
);

/// openraft's log id: leadership and index.
pub(crate) type LogId = openraft::LogId<Leadership>;
/// A leadership: a term and its leader's node id. Comparisons always use both.
pub(crate) type Leadership = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
/// openraft's vote.
pub(crate) type Vote = openraft::impls::Vote<Leadership>;
/// openraft's log entry.
pub(crate) type Entry = openraft::impls::Entry<Leadership, Payload>;
/// The payload of a log entry.
pub(crate) type Payload = openraft::EntryPayload<Proposal, Membership>;
/// openraft's membership.
pub(crate) type Membership = openraft::Membership<NodeId, Member>;
/// openraft's membership, with the id of the log entry that holds it.
pub(crate) type StoredMembership = openraft::StoredMembership<Leadership, Membership>;
/// openraft's snapshot metadata.
pub(crate) type SnapshotMeta = openraft::storage::SnapshotMeta<Leadership, Membership>;

/// A node's id within its cluster. Ids are never reused.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeId(u64);

impl NodeId {
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for NodeId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// Defines a random 128-bit id type, formatted as 32 hexadecimal digits.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u128);

        impl $name {
            /// Generates a new random id.
            pub(crate) fn generate() -> Self {
                Self(rand::random())
            }
        }

        impl FromStr for $name {
            type Err = RandomIdError;

            fn from_str(text: &str) -> Result<Self, RandomIdError> {
                let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
                let bits = u128::from_str_radix(text, 16).ok().filter(|_| digits);
                bits.map(Self).ok_or_else(|| RandomIdError {
                    text: text.to_owned(),
                })
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

/// The error for a string that is not a valid cluster id or incarnation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not 32 hexadecimal digits")]
pub struct RandomIdError {
    text: String,
}

random_id! {
    /// A cluster's identity, generated once when the cluster forms.
    ClusterId
}

random_id! {
    /// A data directory's identity, generated when the directory is created. The same node id with
    /// another directory is a different node.
    Incarnation
}

impl Incarnation {
    /// Creates an incarnation from its raw bits.
    pub(crate) const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }

    /// Returns the raw bits, for the table, which does not depend on node types.
    pub(crate) const fn bits(self) -> u128 {
        self.0
    }
}

/// The maximum length of an address: a host name has at most 253 bytes (RFC 1035), and a port has 5
/// digits.
/// Test: `fifty_members_with_longest_addresses_fit_one_record`.
pub(crate) const ADDRESS_BYTES_MAX: usize = 260;

/// A listener's address as `host:port`. It is resolved for each connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address(String);

impl Address {
    /// Returns the address as `host:port`.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the host name or IP address.
    #[must_use]
    pub fn host(&self) -> &str {
        self.0.rsplit_once(':').map_or("", |(host, _)| host)
    }

    /// Returns the port. 0 lets the system choose one.
    #[must_use]
    pub fn port(&self) -> u16 {
        let port = self.0.rsplit_once(':').map(|(_, port)| port.parse());
        port.and_then(Result::ok).unwrap_or_default()
    }
}

impl Default for Address {
    /// Returns a placeholder that is still a valid address, because a stored value must decode
    /// again.
    fn default() -> Self {
        Self("0.0.0.0:0".to_owned())
    }
}

impl From<std::net::SocketAddr> for Address {
    fn from(address: std::net::SocketAddr) -> Self {
        Self(address.to_string())
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let parts = text.rsplit_once(':');
        let is_valid = parts.is_some_and(|(host, port)| {
            !host.is_empty() && !host.contains(char::is_whitespace) && port.parse::<u16>().is_ok()
        });
        if is_valid && text.len() <= ADDRESS_BYTES_MAX {
            Ok(Self(text.to_owned()))
        } else {
            Err(AddressError {
                text: text.to_owned(),
            })
        }
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.0
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The error for a string that is not `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid address; use host:port, for example 127.0.0.1:7101")]
pub struct AddressError {
    text: String,
}

/// A node's entry in the replicated membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The address for clients.
    pub(crate) api: Address,
    /// The address for peers.
    pub(crate) peer: Address,
    /// The data directory that holds the node's votes.
    pub(crate) incarnation: Incarnation,
}

/// The addresses at which clients reach a node's Redis and Sentinel listeners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentinelAddresses {
    pub(crate) redis: Address,
    pub(crate) sentinel: Address,
}

/// Another member that serves Sentinel, according to this node.
#[derive(Debug)]
pub(crate) struct OtherSentinel {
    pub(crate) addresses: SentinelAddresses,
    pub(crate) is_leader: bool,
    /// Whether this node has lost its connection to the member.
    pub(crate) is_down: bool,
}

impl From<&Member> for NodeInfo {
    fn from(member: &Member) -> Self {
        Self {
            incarnation: member.incarnation.bits(),
            api: member.api.to_string(),
            peer: member.peer.to_string(),
        }
    }
}

impl TryFrom<&NodeInfo> for Member {
    type Error = AddressError;

    fn try_from(info: &NodeInfo) -> Result<Self, AddressError> {
        Ok(Self {
            api: info.api.parse()?,
            peer: info.peer.parse()?,
            incarnation: Incarnation::from_bits(info.incarnation),
        })
    }
}

/// The batches that the leader replicates as one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// Milliseconds since this leader's previous proposal, 0 for its first.
    pub(crate) elapsed_ms: u32,
    /// The batches as their origins encoded them. They are copied along the way, never re-encoded.
    pub(crate) batches: Vec<Bytes>,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proposal of {} batches", self.batches.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_requires_host_and_port() {
        for text in [
            "127.0.0.1:7101",
            "[::1]:7101",
            "node-1.example:7101",
            "localhost:0",
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.as_str(), text);
            assert_eq!(format!("{}:{}", address.host(), address.port()), text);
        }
        for text in [
            "",
            "localhost",
            ":7101",
            "a b:1",
            "localhost:70000",
            "localhost:",
        ] {
            let error = text.parse::<Address>().unwrap_err();
            assert_eq!(
                error.to_string(),
                format!(
                    "{text:?} is not a valid address; use host:port, for example 127.0.0.1:7101"
                )
            );
        }
    }

    #[test]
    fn random_ids_format_as_32_hex_digits() {
        assert_eq!(
            ClusterId(10).to_string(),
            "0000000000000000000000000000000a"
        );
        assert_ne!(Incarnation::generate(), Incarnation::generate());
    }
}
