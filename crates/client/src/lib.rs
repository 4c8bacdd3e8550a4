//! The Highwater client. Applications use it as `highwater::client`, which has the user guide.
//!
//! [`Client`] sends requests. It selects a node, retries, and checks that every response comes from
//! the same cluster and epoch. [`Sequence`] buffers leased ranges and refills them in the
//! background.
//!
//! The folders are layers. Each imports only the earlier ones in this list:
//!
//! - `types`: the results, errors, limits and other types that all layers share.
//! - `net`: the connections that carry a request to one address.
//! - `attempt`: one request to one node, the meaning of its response, and the time to hedge it.
//! - `cluster`: which nodes and which cluster the client uses.
//! - `call`: the retry loop, which turns the attempts of one call into its result.
//! - `api`: the operations, with one file for each kind.
//! - `sequence`: the handles, which serve ids from a buffer.
//! - `client`: [`Client`], its builder, and the state that its clones share.
//!
//! The exception is [`Client`] with its shared state. The layers from `attempt` to `sequence`
//! import it, because they reach that state through it, and most of them add methods to it.

mod api;
mod attempt;
mod call;
mod client;
mod cluster;
mod net;
mod sequence;
#[cfg(test)]
mod tests;
mod types;

pub use api::backup::Download;
pub use api::changes::{Changes, Run};
pub use api::members::{MemberChange, Members};
pub use api::reads::{Consistency, ListQuery, Reads};
pub use api::tokens::Tokens;
pub use attempt::response::ChangeStatus;
pub use client::Client;
pub use client::builder::ClientBuilder;
pub use cluster::nodes::Spread;
pub use highwater_common::trust::TrustError;
pub use highwater_common::wire::{IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError};
pub use net::connections;
pub use net::fake::{FakeCluster, FakeFault};
pub use net::send_error::SendError;
pub use sequence::{
    BlockingSequence, Ids, NextError, OpenError, ReserveError, Sequence, SequenceBuilder,
};
pub use types::build_error::BuildError;
pub use types::error::{ClientError, FenceReason, Setback, SetbackReason};
pub use types::grant::{Created, Grant};
pub use types::limits::{DEADLINE_MAX, DEADLINE_MIN, NODES_MAX};
pub use types::node_url::NodeUrl;
