//! The JSON bodies that only the agent sends.
//!
//! The doc comments on these types become the descriptions in `docs/agent-openapi.json`.

use serde::{Deserialize, Serialize};

use super::Number;
use crate::sequence::SequenceName;

/// The agent's response to `POST /v1/sequences/{name}/next`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct NextBody {
    /// The sequence's name.
    pub sequence: SequenceName,
    /// The ids, in increasing order.
    pub ids: Vec<Number>,
}

/// The agent's response to `POST /v1/sequences/{name}/discard`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct DiscardedBody {
    /// The sequence's name.
    pub sequence: SequenceName,
    /// The number of buffered ids that the agent dropped.
    pub discarded: u64,
}

/// The agent's response to `GET /readyz`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct ReadyBody {
    /// Whether the agent can serve ids.
    pub ready: bool,
    /// Whether a node responded and reported a leader.
    pub cluster_reachable: bool,
    /// The open sequences, ordered by name.
    pub sequences: Vec<RemainingBody>,
}

/// The buffer of one sequence.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "test-util", derive(schemars::JsonSchema))]
pub struct RemainingBody {
    /// The sequence's name.
    pub sequence: SequenceName,
    /// The number of buffered ids.
    pub remaining: u64,
    /// The number of seconds that those ids last at the recent rate. Omitted until the agent has
    /// measured a rate, and with a maximum age.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_seconds: Option<u64>,
}
