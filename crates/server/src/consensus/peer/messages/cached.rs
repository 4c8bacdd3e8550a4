//! Requests for the values and positions of cached sequences, and their replies.

use serde::{Deserialize, Serialize};

use crate::formats::LeadershipFormat;
use crate::table::{EntryId, Grant, GrantPart, Refusal, TokenId};

/// A lease request for a cached sequence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedLease {
    /// The sequence and the number of values.
    pub(crate) part: GrantPart,
    /// The purpose of the values.
    pub(crate) value_use: ValueUse,
    /// The token that the client presented, if tokens are required.
    pub(crate) token: Option<TokenId>,
}

/// The purpose for which values are taken from a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ValueUse {
    /// The values are returned to the client once the window's leadership is confirmed.
    Response,
    /// The values go into a command, which is applied only if their reservation is still the latest
    /// one at that point in the log.
    Command,
}

/// The result of a cached lease. Only `Granted` hands out values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CachedReply {
    /// The values, and the entry that reserved their window.
    Granted(Grant, EntryId),
    /// The lease must be granted through the log: the sequence is not cached, or its windows are
    /// too contended for a command.
    NotCached,
    /// The lease or its reservation was rejected.
    Refused(Refusal),
    /// This node is not the leader, or did not reserve a window in time.
    NotTaken,
    /// No window can be reserved because the disk is full.
    DiskFull,
    /// Values were taken, but the leadership was not confirmed. The values are lost.
    Unconfirmed,
}

/// The leader's replies to leases that another node forwarded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedReplies {
    /// One reply per lease, in request order.
    pub(crate) per_lease: Vec<CachedReply>,
    /// If set, values taken for a response are valid only if the forwarding node has seen no
    /// leadership later than this one. It must check that after it receives the replies.
    pub(crate) leadership_to_confirm: Option<LeadershipFormat>,
}

/// The leader's reply to a query for the positions of cached sequences.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PositionsReply {
    /// One position per sequence, in request order. It is `None` for a sequence without a mark.
    Known(Vec<Option<u64>>),
    /// This node is not the leader, or did not find the positions in time.
    Unconfirmed,
    /// The window of an earlier leader cannot be ended, because the disk is full.
    DiskFull,
}
