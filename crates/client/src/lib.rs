//! The Highwater client. Applications use it as `highwater::client`, which has the user guide.
//!
//! [`Client`] sends requests. It selects a node, retries, and checks that every response comes from
//! the same cluster and epoch. [`Sequence`] buffers leased ranges and refills them in the
//! background.

#[path = "api/admin.rs"]
mod admin;
#[path = "types/advice.rs"]
mod advice;
mod attempt;
#[path = "api/backup.rs"]
mod backup;
#[path = "client/builder.rs"]
mod builder;
mod call;
#[path = "api/changes.rs"]
mod changes;
#[path = "cluster/check/mod.rs"]
mod cluster_check;
#[path = "net/connections.rs"]
pub mod connections;
#[path = "net/connector.rs"]
mod connector;
#[path = "net/credentials.rs"]
mod credentials;
#[path = "api/discovery.rs"]
mod discovery;
#[path = "types/error.rs"]
mod error;
#[path = "call/failed_attempts.rs"]
mod failed_attempts;
#[path = "net/fake.rs"]
mod fake;
#[path = "cluster/fence.rs"]
mod fence;
#[path = "types/grant.rs"]
mod grant;
#[path = "attempt/hedging.rs"]
mod hedging;
#[path = "cluster/last_address.rs"]
mod last_address;
#[path = "api/leases.rs"]
mod leases;
#[path = "call/majority_view.rs"]
mod majority_view;
#[path = "api/members.rs"]
mod members;
#[path = "cluster/nodes.rs"]
mod nodes;
#[path = "cluster/other_cluster.rs"]
mod other_cluster;
#[path = "types/per_process.rs"]
mod per_process;
#[path = "api/reads.rs"]
mod reads;
#[path = "attempt/request.rs"]
mod request;
#[path = "net/resolver.rs"]
mod resolver;
#[path = "attempt/response.rs"]
mod response;
#[path = "call/retries.rs"]
mod retries;
mod sequence;
#[path = "client/state.rs"]
mod state;
#[path = "call/stragglers.rs"]
mod stragglers;
#[cfg(test)]
mod tests;
#[path = "api/tokens.rs"]
mod tokens;
#[path = "api/transfer.rs"]
mod transfer;
#[path = "net/transport.rs"]
mod transport;

pub use backup::Download;
pub use builder::{BuildError, ClientBuilder, DEADLINE_MAX, DEADLINE_MIN, NODES_MAX, Spread};
pub use changes::{Changes, Run};
pub use error::{ClientError, Setback, SetbackReason};
pub use fake::{FakeCluster, FakeFault};
pub use fence::FenceReason;
pub use grant::{Created, Grant};
pub use highwater_common::trust::TrustError;
pub use highwater_common::wire::{IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError};
pub use members::{MemberChange, Members};
pub use nodes::NodeUrl;
pub use reads::{Consistency, ListQuery, Reads};
pub use response::ChangeStatus;
pub use sequence::{
    BlockingSequence, Ids, NextError, OpenError, ReserveError, Sequence, SequenceBuilder,
};
pub use tokens::Tokens;
pub use transport::SendError;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use highwater_common::sequence::{Range, SequenceName};
use highwater_common::wire::{
    AdvancedBody, AlterBody, ClusterBody, CreateBody, ImportBody, ImportedBody, SequenceBody,
    SequencesBody,
};
use serde::Serialize;

use per_process::PerProcess;
use state::State;

/// The target of log events: the path under which applications know this crate.
const LOG_TARGET: &str = "highwater::client";

/// A client for one cluster.
///
/// One client is enough for a process. Clones are cheap and share connections and all other state.
#[derive(Debug, Clone)]
pub struct Client {
    state: Arc<PerProcess<State>>,
    deadline: Duration,
    /// The time after which [`Client::read_within`] cancels this clone's read.
    read_limit: Option<Duration>,
    /// The reserve of a handle that has neither its own nor a `max_age`.
    reserve: Option<Duration>,
    transport: transport::Transport,
}

impl Client {
    /// Returns a builder for configuring a client.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Returns the known node addresses: the configured ones first, then those learned from the
    /// cluster.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeUrl> {
        self.shared().nodes.known().iter().cloned().collect()
    }

    /// Opens a handle that serves a sequence's ids from memory and leases more in the background.
    ///
    /// The handle sizes each range to last about 10 seconds, between 10 and 1,000,000 ids. The
    /// sequence must already exist, unless the nodes create sequences on their first lease.
    ///
    /// If the process crashes, at most two ranges and any [reserve](ClientBuilder::reserve) are
    /// lost, which leaves a gap. A forked child can keep using the client and its handles: it
    /// ignores the parent's buffered ids and leases its own.
    ///
    /// # Errors
    /// [`OpenError`] if the name is invalid or the background thread cannot be started. A sequence
    /// that does not exist is reported by the first request for an id, not here.
    pub fn sequence(&self, name: &str) -> Result<Sequence, OpenError> {
        self.sequence_builder(name).open()
    }

    /// Opens a handle like [`Client::sequence`], with `sizes` as the limits on the number of ids
    /// per range.
    ///
    /// # Errors
    /// As for [`Client::sequence`], and [`OpenError::Sizes`] if `sizes` is empty or includes 0.
    pub fn sequence_sized(
        &self,
        name: &str,
        sizes: RangeInclusive<u32>,
    ) -> Result<Sequence, OpenError> {
        self.sequence_builder(name).sizes(sizes).open()
    }

    /// Returns a builder for a handle with custom settings, such as [`SequenceBuilder::max_age`].
    pub fn sequence_builder<'a>(&'a self, name: &'a str) -> SequenceBuilder<'a> {
        SequenceBuilder::new(self, name)
    }

    /// Calls [`Sequence::discard`] on each of this client's handles to the sequence, and returns
    /// the dropped ids.
    pub fn discard(&self, sequence: &SequenceName) -> Vec<Range> {
        self.shared().abandon_connections();
        self.shared().handles.discard(sequence)
    }

    fn deadline(&self) -> Duration {
        self.deadline
    }

    fn first_node(&self) -> NodeUrl {
        self.shared().nodes.known().first().clone()
    }

    /// Returns the operations that create or modify sequences. With [`Run::Dry`], they only report
    /// what they would do.
    #[must_use]
    pub fn changes(&self, run: Run) -> Changes<'_> {
        Changes::new(self, run)
    }

    /// Returns the operations that read sequences with the given consistency.
    #[must_use]
    pub fn reads(&self, consistency: Consistency) -> Reads<'_> {
        Reads::new(self, consistency)
    }

    /// Creates a sequence, or succeeds if it exists with the same settings. See
    /// [`Changes::create_sequence`].
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn create_sequence(
        &self,
        sequence: &SequenceName,
        settings: &CreateBody,
    ) -> Result<Created, ClientError> {
        self.changes(Run::Real)
            .create_sequence(sequence, settings)
            .await
    }

    /// Changes a sequence's settings. See [`Changes::alter_sequence`].
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn alter_sequence(
        &self,
        sequence: &SequenceName,
        changes: &AlterBody,
    ) -> Result<SequenceBody, ClientError> {
        self.changes(Run::Real)
            .alter_sequence(sequence, changes)
            .await
    }

    /// Changes a sequence's settings, and lets its ids become JSON strings.
    ///
    /// # Errors
    /// See [`Changes::widen_sequence`].
    pub async fn widen_sequence(
        &self,
        sequence: &SequenceName,
        changes: &AlterBody,
    ) -> Result<SequenceBody, ClientError> {
        self.changes(Run::Real)
            .widen_sequence(sequence, changes)
            .await
    }

    /// Retires a sequence. See [`Changes::retire_sequence`].
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn retire_sequence(
        &self,
        sequence: &SequenceName,
    ) -> Result<SequenceBody, ClientError> {
        self.changes(Run::Real).retire_sequence(sequence).await
    }

    /// Raises a sequence's high-water mark to at least `to`. See
    /// [`Changes::advance`].
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn advance(
        &self,
        sequence: &SequenceName,
        to: u64,
    ) -> Result<AdvancedBody, ClientError> {
        self.changes(Run::Real).advance(sequence, to).await
    }

    /// Creates or advances several sequences in one commit. See [`Changes::import`].
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the import may have been
    /// applied.
    pub async fn import(&self, sequences: &[ImportBody]) -> Result<Vec<ImportedBody>, ClientError> {
        self.changes(Run::Real).import(sequences).await
    }

    /// Returns a sequence's settings and state, using a linearizable read. See [`Reads::sequence`].
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the sequence does not exist. [`ClientError::Unavailable`] if no
    /// node serves the read.
    pub async fn show_sequence(
        &self,
        sequence: &SequenceName,
    ) -> Result<SequenceBody, ClientError> {
        self.reads(Consistency::Linearizable)
            .sequence(sequence)
            .await
    }

    /// Returns one page of sequences, using a linearizable read. See [`Reads::list_sequences`].
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no node serves the read.
    pub async fn list_sequences(&self, query: &ListQuery) -> Result<SequencesBody, ClientError> {
        self.reads(Consistency::Linearizable)
            .list_sequences(query)
            .await
    }

    /// Returns the operations that list and change the cluster's members.
    #[must_use]
    pub fn members(&self) -> Members<'_> {
        Members::new(self)
    }

    /// Returns the cluster's status: its id, leader and members. A node that reaches a majority takes
    /// precedence over a partitioned one.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no node responds.
    pub async fn cluster(&self) -> Result<ClusterBody, ClientError> {
        self.read_members("/v1/cluster").await?.parse_body(Some)
    }
}

/// Serializes a body as JSON.
fn to_json(body: &impl Serialize) -> Vec<u8> {
    // Serialization cannot fail: the bodies contain only strings and integers.
    serde_json::to_vec(body).unwrap_or_default()
}
