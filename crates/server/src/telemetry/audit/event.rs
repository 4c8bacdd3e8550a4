//! Audit log events and their JSON encoding. Variant and field names are part of the log format.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::SystemTime;

use highwater_common::sequence::SequenceName;
use serde::Serialize;
use serde_json::Value;

use crate::telemetry::events::Timestamped;

/// An event that an operator may have to account for later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// This node started serving.
    Started {
        /// The node id.
        node: u64,
        /// The cluster id.
        cluster: String,
        /// The binary's version.
        version: &'static str,
    },
    /// This node stopped.
    Stopped {
        /// The error, if the node stopped without a shutdown request.
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<String>,
    },
    /// This node observed a new leader or term.
    Leader {
        /// The leader's node id.
        leader: u64,
        /// The term in which it was elected.
        term: u64,
    },
    /// A connection to the peer port was rejected.
    PeerRefused {
        /// The node id that the peer claimed, or else its address.
        peer: String,
        /// The reason for the rejection.
        why: String,
    },
    /// A client requested a backup or a change, such as to a sequence, a token, the membership or
    /// the leader.
    Administered(RequestRecord),
    /// A request was rejected with 401 or 403.
    Refused(RequestRecord),
    /// A backup was restored as the first node of a new cluster.
    Restored {
        /// The Unix user id of the operator.
        uid: u32,
        /// The backup file.
        backup: String,
        /// The new cluster's id.
        cluster: String,
        /// The new cluster's epoch.
        epoch: u64,
        /// The amount by which all sequences were advanced.
        advance_by: Option<u64>,
        /// Whether each sequence was raised by its suggested advance instead.
        advance_suggested: bool,
        /// The minimum high-water marks set for individual sequences. Only the first are listed.
        floors: BTreeMap<SequenceName, u64>,
        /// The total number of floors.
        floors_count: usize,
    },
    /// Events were omitted from the log.
    Missing {
        /// Lines dropped because the queue was full or a write failed.
        lines: u64,
        /// Refusals dropped by the per-minute limit.
        refusals: u64,
    },
}

/// An audited request and its response status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RequestRecord {
    /// The client's address.
    pub(crate) from: Option<SocketAddr>,
    /// The name of the client's token, if it presented a valid one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The method and path.
    pub(crate) request: String,
    /// The redacted body, if it was parsed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<Value>,
    /// The HTTP status of the response.
    pub(crate) status: u16,
}

impl Event {
    /// Returns true for events that untrusted clients can cause in any number.
    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self, Self::PeerRefused { .. } | Self::Refused(_))
    }
}

/// Appends `event` to `text` as one newline-terminated line of JSON that starts with its timestamp.
pub(super) fn write_line(
    text: &mut Vec<u8>,
    at: SystemTime,
    event: &impl Serialize,
) -> io::Result<()> {
    serde_json::to_writer(&mut *text, &Timestamped { at, event })?;
    text.push(b'\n');
    Ok(())
}
