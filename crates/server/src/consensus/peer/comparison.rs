//! The exchange in which two nodes compare their committed histories, before they connect.
//!
//! `consensus::history` decides the result. A dial fails if its comparison gets no reply.

use std::time::Duration;

use futures::future::BoxFuture;

use super::handshake::{self, HandshakeError};
use super::messages::{
    BootInfo, CommitPoint, Comparison, Hello, HelloReply, HistoryConflict, PeerHello,
};
use crate::host::Socket;
use crate::security::PeerAuth;
use crate::types::Address;

/// The dialer's side of a comparison, which a link runs before it connects.
pub(crate) trait Comparer: Send + Sync {
    /// Returns the conflict because of which this node has halted.
    fn conflict(&self) -> Option<HistoryConflict>;

    /// Compares histories with the member at `address`, and returns its process. Fails if the two
    /// nodes must not connect.
    fn compare_with<'a>(
        &'a self,
        address: &'a Address,
        hello: PeerHello,
    ) -> BoxFuture<'a, Result<BootInfo, HandshakeError>>;
}

/// Sends this node's commit point on a connected socket, and returns the reply.
pub(crate) async fn request(
    socket: Socket,
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
    own: CommitPoint,
    within: Duration,
) -> Result<Comparison, HandshakeError> {
    let hello = Hello::Compare(hello, own);
    let (_, reply) = handshake::exchange_hello(socket, peer_auth, address, &hello, within).await?;
    match reply {
        HelloReply::Compared(comparison) => Ok(comparison),
        HelloReply::Refused(refusal) => Err(refusal.into()),
        HelloReply::Accepted(_) | HelloReply::Probed(_) => Err(HandshakeError::Unexpected),
    }
}
