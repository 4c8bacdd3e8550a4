//! Bootstrap probes: a node asks a node in its cluster file for its identity and formation record.
//!
//! A probe changes nothing on either side. The `bootstrap` module interprets the replies.

use std::time::Duration;

use tokio::time::timeout;

use super::handshake::{self, HandshakeError};
use super::messages::{Hello, HelloReply, PeerRefusal, Probe, ProbeReply};
use crate::host::{self, Socket};
use crate::security::PeerAuth;
use crate::types::{Address, NodeId};

/// The failure of a probe.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    /// No reply arrived in time.
    #[error("no response from {peer} within {within:?}")]
    TimedOut {
        /// The probed address.
        peer: Address,
        /// The timeout.
        within: Duration,
    },
    /// The lookup, connection or handshake failed, or the node rejected the probe.
    #[error("{peer}: {reason}")]
    Refused {
        /// The probed address.
        peer: Address,
        reason: String,
        /// The id of the node that replied, if it is not the expected one.
        other_node: Option<NodeId>,
    },
}

/// Probes the node at this address. Fails if it rejects the probe or does not reply in time.
pub(crate) async fn probe(
    peer_auth: &PeerAuth,
    peer: &Address,
    probe: Probe,
    within: Duration,
) -> Result<ProbeReply, ProbeError> {
    let hello = Hello::Probe(probe);
    let exchange = async {
        // A reply can stop this node, so it must not come from an address that the host has lost.
        let addresses = host::current_addresses(peer).await?;
        let socket = timeout(within, Socket::open(&addresses)).await;
        let socket = socket.map_err(|_elapsed| HandshakeError::TimedOut)??;
        handshake::exchange_hello(socket, peer_auth, peer, &hello, within).await
    };
    let result = exchange.await;
    let refused = |error: HandshakeError| ProbeError::Refused {
        peer: peer.clone(),
        reason: error.to_string(),
        other_node: match error {
            HandshakeError::Refused(PeerRefusal::OtherNode { remote, .. }) => Some(remote),
            _ => None,
        },
    };
    match result {
        Ok((_, HelloReply::Probed(reply))) => Ok(reply),
        Ok((_, HelloReply::Refused(refusal))) => Err(refused(refusal.into())),
        Ok(_) => Err(refused(HandshakeError::Unexpected)),
        Err(HandshakeError::TimedOut) => Err(ProbeError::TimedOut {
            peer: peer.clone(),
            within,
        }),
        Err(error) => Err(refused(error)),
    }
}
