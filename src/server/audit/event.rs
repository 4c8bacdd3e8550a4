//! What the audit log tells, and how a line of it looks.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::SystemTime;

use serde::Serialize;
use serde_json::Value;

use crate::sequence::SequenceName;
use crate::server::events::Timestamped;

/// Something that an operator may be asked about later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// This node serves.
    Started {
        /// Its id.
        node: u64,
        /// Its cluster's.
        cluster: String,
        /// The program's.
        version: &'static str,
    },
    /// This node ends.
    Stopped {
        /// Why, where nobody asked it to.
        #[serde(skip_serializing_if = "Option::is_none")]
        why: Option<String>,
    },
    /// Another leadership than before, as this node knows it.
    Leader {
        /// Who leads.
        leader: u64,
        /// Since which term.
        term: u64,
    },
    /// Somebody at the peer port was not let in.
    PeerRefused {
        /// Its id where it says one, else its address.
        peer: String,
        /// In words.
        why: String,
    },
    /// Somebody changed a sequence, the members or who leads, or took a backup.
    Administered(RequestRecord),
    /// Somebody asked for what he is not allowed to.
    Refused(RequestRecord),
    /// A backup became the first node of a new cluster.
    Restored {
        /// Who did it, as the system knows him.
        uid: u32,
        /// The file.
        backup: String,
        /// The new cluster's id.
        cluster: String,
        /// Its epoch.
        epoch: u64,
        /// By how much all sequences were raised.
        advance_by: Option<u64>,
        /// Whether each sequence was raised by its suggested advance instead.
        advance_suggested: bool,
        /// To how much single ones were raised at least: the first of them.
        floors: BTreeMap<SequenceName, u64>,
        /// How many there are in all.
        floors_count: usize,
    },
    /// What is not in the log.
    Missing {
        /// Lines that the queue or the disk did not take.
        lines: u64,
        /// Refusals beyond those that a minute has room for.
        refusals: u64,
    },
}

/// A request and what became of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct RequestRecord {
    /// From where.
    pub(crate) from: Option<SocketAddr>,
    /// The name of the token that was shown, where it was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// Its method and path.
    pub(crate) request: String,
    /// What it asked for, where it was understood.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<Value>,
    /// The status of its answer.
    pub(crate) status: u16,
}

impl Event {
    /// Whether a stranger decides how many there are of it.
    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self, Self::PeerRefused { .. } | Self::Refused(_))
    }
}

/// What is told as one line of JSON, behind its time and with its end.
pub(super) fn json_line(at: SystemTime, event: &impl Serialize) -> io::Result<String> {
    let mut text = serde_json::to_string(&Timestamped { at, event })?;
    text.push('\n');
    Ok(text)
}
