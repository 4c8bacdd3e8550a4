//! [`Client`], which holds the state of all layers and leads to their operations.

pub(crate) mod builder;
pub(crate) mod state;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use self::builder::ClientBuilder;
use self::state::State;
use crate::api::changes::{Changes, Run};
use crate::api::members::Members;
use crate::api::reads::{Consistency, ListQuery, Reads};
use crate::net::transport::Transport;
use crate::sequence::{OpenError, Sequence, SequenceBuilder};
use crate::types::error::ClientError;
use crate::types::grant::Created;
use crate::types::node_url::NodeUrl;
use crate::types::per_process::PerProcess;
use highwater_common::sequence::{Range, SequenceName};
use highwater_common::wire::{
    AdvancedBody, AlterBody, ClusterBody, CreateBody, ImportBody, ImportedBody, SequenceBody,
    SequencesBody,
};

/// A client for one cluster.
///
/// One client is enough for a process. Clones are cheap and share connections and all other state.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) state: Arc<PerProcess<State>>,
    pub(crate) deadline: Duration,
    /// The time after which [`Client::read_within`] cancels this clone's read.
    pub(crate) read_limit: Option<Duration>,
    /// The reserve of a handle that has neither its own nor a `max_age`.
    pub(crate) reserve: Option<Duration>,
    pub(crate) transport: Transport,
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

    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    pub(crate) fn first_node(&self) -> NodeUrl {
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
        let changes = self.changes(Run::Real);
        let (change, sequence) = changes.create_sequence(sequence, settings).await?;
        Ok(Created {
            fresh: change.is_made(),
            sequence,
        })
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
        let (_change, imported) = self.changes(Run::Real).import(sequences).await?;
        Ok(imported)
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
