//! The client library: leases ids from a Highwater cluster over its HTTP API.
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
//! - [`Client::sequence`] returns a handle that serves ids one at a time from ranges that it leases
//!   in the background.
//! - [`Client::lease`] leases one range directly.
//! - [`FakeCluster`] replaces the cluster in an application's tests.
//!
//! # Retries and errors
//!
//! The client retries a failed request on the next node until the deadline. If a node does not
//! respond, the client starts another attempt and keeps waiting for both. A lease keeps its
//! idempotency key across attempts, so it is granted at most once. Leases from cached sequences
//! omit the key for speed, so a second attempt can leave a gap.
//!
//! Every error reports whether the request may have been applied: see [`ClientError::outcome`]. The
//! client rejects a grant that contradicts its earlier grants with [`ClientError::Fenced`].

pub use highwater_client::{
    BlockingSequence, BuildError, ChangeStatus, Changes, Client, ClientBuilder, ClientError,
    Consistency, Created, DEADLINE_MAX, DEADLINE_MIN, Download, FakeCluster, FakeFault,
    FenceReason, Grant, IDEMPOTENCY_KEY_BYTES_MAX, IdempotencyKey, IdempotencyKeyError, Ids,
    ListQuery, MemberChange, Members, NODES_MAX, NextError, NodeUrl, OpenError, Reads,
    ReserveError, Run, Sequence, SequenceBuilder, Setback, SetbackReason, Spread, Tokens,
    TrustError,
};
