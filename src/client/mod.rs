//! The worker's library: leases ranges from whichever node answers.
//!
//! It knows the cluster only by its HTTP API. What it guarantees is about outcomes: an error says whether the
//! request certainly did not happen. A lease whose answer was lost is sent again under its key, to the next node, so that
//! it is granted once; the caller hears of it only where the deadline passes. A grant that cannot follow what this client was
//! granted before is refused: [`ClientError::Fenced`].
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use highwater::client::Client;
//!
//! let client = Client::builder()
//!     .nodes(["http://127.0.0.1:7101", "http://127.0.0.1:7102", "http://127.0.0.1:7103"])
//!     .build()?;
//! let photos = client.sequence("photos")?;
//! println!("{}", photos.next_id().await?);
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::sequence`] gives values one by one out of ranges that it leases ahead; [`Client::lease`] leases a range. A program's
//! tests need no cluster: [`FakeCluster`].

#[cfg(feature = "cli")]
mod admin;
mod answer;
mod backup;
mod builder;
mod call;
mod changes;
mod cluster_check;
pub(crate) mod connections;
mod credentials;
mod error;
mod fake;
mod fence;
mod grant;
mod leases;
mod members;
mod nodes;
mod per_process;
mod quota;
mod reads;
mod retries;
mod sequence;
mod state;
mod tokens;
mod transport;

#[cfg(test)]
pub(crate) use transport::{SendError, simulated};

pub use crate::trust::TrustError;
pub use crate::wire::{IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError};
pub use backup::Download;
pub use builder::{BuildError, ClientBuilder, DEADLINE_MAX, DEADLINE_MIN, NODES_MAX, Spread};
pub use changes::{Changes, Run};
pub use error::{ClientError, Setback, SetbackReason};
pub use fake::{FakeCluster, FakeFault};
pub use fence::FenceReason;
pub use grant::{Created, Grant};
pub use members::Members;
pub use nodes::NodeUrl;
pub use reads::{Consistency, ListQuery, Reads};
pub use sequence::{BlockingSequence, Ids, NextError, OpenError, Sequence};
pub use tokens::Tokens;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde::Serialize;

use crate::sequence::{Range, SequenceName};
use crate::wire::{
    AdvancedBody, AlterBody, ClusterBody, CreateBody, ImportBody, ImportedBody, SequenceBody,
    SequencesBody, TransferBody, TransferredBody,
};
use call::{Effect, Request};
use per_process::PerProcess;
use state::State;

/// Sizes of a handle's ranges. The largest is what a sequence gives at once by default.
const RANGE_SIZES: RangeInclusive<u32> = 10..=1_000_000;

/// Calls a cluster's nodes. One is enough for a process; its clones are the same one.
#[derive(Debug, Clone)]
pub struct Client {
    state: Arc<PerProcess<State>>,
    deadline: Duration,
    /// What answers instead of nodes.
    fake: Option<FakeCluster>,
}

impl Client {
    /// Starts to describe a client.
    #[must_use]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// The addresses it calls: those it was given, and then those it has learned.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeUrl> {
        self.shared().nodes.known().iter().cloned().collect()
    }

    /// A handle to a sequence, which gives its values out of memory and leases them ahead, in ranges of 10 to 1,000,000 values:
    /// as many as are used in ten seconds. It has to be there already, unless the nodes create what is leased from.
    ///
    /// Of a worker that dies, at most two ranges are lost: a gap. A forked child can keep using the client and its handles: it
    /// ignores the parent's buffered ids and leases its own.
    ///
    /// # Errors
    /// [`OpenError`] where that is no name, or the machine gives no thread to fetch on. Whether there is such a sequence is
    /// told with the first value.
    pub fn sequence(&self, name: &str) -> Result<Sequence, OpenError> {
        self.sequence_sized(name, RANGE_SIZES)
    }

    /// The same, with ranges of these sizes.
    ///
    /// # Errors
    /// As for [`Client::sequence`], and where the sizes leave none.
    pub fn sequence_sized(
        &self,
        name: &str,
        sizes: RangeInclusive<u32>,
    ) -> Result<Sequence, OpenError> {
        Sequence::open(self, name.parse()?, sizes)
    }

    /// Calls [`Sequence::discard`] on each of this client's handles to the sequence, and returns the dropped ids.
    pub fn discard(&self, sequence: &SequenceName) -> Vec<Range> {
        self.shared().handles.discard(sequence)
    }

    /// Asks who the members are, and calls them as well from now on, beside the addresses that were given. A client with a
    /// handle does so by itself each minute.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] where no node answers.
    pub async fn learn_members(&self) -> Result<(), ClientError> {
        let members = self.cluster().await?.members;
        let first = self.first_node();
        self.shared().nodes.learn(
            members
                .iter()
                .filter_map(|member| first.with_address(&member.api)),
        );
        Ok(())
    }

    fn deadline(&self) -> Duration {
        self.deadline
    }

    fn first_node(&self) -> NodeUrl {
        self.shared().nodes.known().first().clone()
    }

    /// Changes of sequences, for real or to see what they would do.
    #[must_use]
    pub fn changes(&self, run: Run) -> Changes<'_> {
        Changes::new(self, run)
    }

    /// Reads of sequences, up to date or as the asked node has them.
    #[must_use]
    pub fn reads(&self, consistency: Consistency) -> Reads<'_> {
        Reads::new(self, consistency)
    }

    /// [`Changes::create_sequence`], for real.
    ///
    /// # Errors
    /// [`ClientError`], which says whether it may have happened. To repeat it is safe.
    pub async fn create_sequence(
        &self,
        sequence: &SequenceName,
        settings: &CreateBody,
    ) -> Result<Created, ClientError> {
        self.changes(Run::Real)
            .create_sequence(sequence, settings)
            .await
    }

    /// [`Changes::alter_sequence`], for real.
    ///
    /// # Errors
    /// [`ClientError`], which says whether it may have happened. To repeat it is safe.
    pub async fn alter_sequence(
        &self,
        sequence: &SequenceName,
        changes: &AlterBody,
    ) -> Result<SequenceBody, ClientError> {
        self.changes(Run::Real)
            .alter_sequence(sequence, changes)
            .await
    }

    /// [`Changes::retire_sequence`], for real.
    ///
    /// # Errors
    /// [`ClientError`], which says whether it may have happened. To repeat it is safe.
    pub async fn retire_sequence(
        &self,
        sequence: &SequenceName,
    ) -> Result<SequenceBody, ClientError> {
        self.changes(Run::Real).retire_sequence(sequence).await
    }

    /// [`Changes::advance`], for real.
    ///
    /// # Errors
    /// [`ClientError`], which says whether it may have happened. To repeat it is safe.
    pub async fn advance(
        &self,
        sequence: &SequenceName,
        to: u64,
    ) -> Result<AdvancedBody, ClientError> {
        self.changes(Run::Real).advance(sequence, to).await
    }

    /// [`Changes::import`], for real.
    ///
    /// # Errors
    /// [`ClientError`], which says whether it may have happened. To repeat it is safe.
    pub async fn import(&self, sequences: &[ImportBody]) -> Result<Vec<ImportedBody>, ClientError> {
        self.changes(Run::Real).import(sequences).await
    }

    /// [`Reads::sequence`], up to date.
    ///
    /// # Errors
    /// [`ClientError::Refused`] where there is none of this name.
    pub async fn show_sequence(
        &self,
        sequence: &SequenceName,
    ) -> Result<SequenceBody, ClientError> {
        self.reads(Consistency::Linearizable)
            .sequence(sequence)
            .await
    }

    /// [`Reads::list_sequences`], up to date.
    ///
    /// # Errors
    /// [`ClientError`] where no node answers.
    pub async fn list_sequences(&self, query: &ListQuery) -> Result<SequencesBody, ClientError> {
        self.reads(Consistency::Linearizable)
            .list_sequences(query)
            .await
    }

    /// Has whoever leads hand over to this voter, or to whichever is fit where none is named. Tells who leads then.
    ///
    /// # Errors
    /// [`ClientError`], which says whether another may lead later. To repeat it is safe.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<TransferredBody, ClientError> {
        let path = "/v1/cluster/transfer-leader".to_owned();
        let request = Request::new(Method::POST, path, Effect::Idempotent);
        let answer = self.call(request.with_body(&TransferBody { to })).await?;
        answer.parse_body(Some)
    }

    /// The cluster's members, and changes of them.
    #[must_use]
    pub fn members(&self) -> Members<'_> {
        Members::new(self)
    }

    /// What the cluster knows of itself.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] where no node answers.
    pub async fn cluster(&self) -> Result<ClusterBody, ClientError> {
        let path = "/v1/cluster".to_owned();
        let request = Request::new(Method::GET, path, Effect::None);
        self.call(request).await?.parse_body(Some)
    }
}

/// JSON of a body of ours.
fn to_json(body: &impl Serialize) -> Vec<u8> {
    // Our bodies hold strings and integers only, which always have a JSON form.
    serde_json::to_vec(body).unwrap_or_default()
}

#[cfg(test)]
mod tests;
