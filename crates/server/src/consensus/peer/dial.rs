//! Opens the TCP connection to a member, without depending on a name server.
//!
//! If the lookup of the member's host name fails or is slow, this node uses the name's last
//! addresses. Another host may have such an address by now, so two rules apply to it:
//!
//! - A probe must find the member there first. A handshake would make a new node of another cluster
//!   exit, because that node would conclude that it has lost its data.
//! - A failure there does not show that the member has left the address in the membership.

use std::io;
use std::net::SocketAddr;

use futures::FutureExt as _;
use futures::future::select_ok;
use highwater_common::dns::Answer;

use super::frame::Limits;
use super::handshake::{HandshakeError, exchange_hello};
use super::messages::{Hello, HelloReply, PeerHello, Probe};
use crate::host::{self, Socket};
use crate::security::PeerAuth;
use crate::types::Address;

/// The parameters of a connection to a member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dial<'a> {
    pub(crate) peer_auth: &'a PeerAuth,
    pub(crate) address: &'a Address,
    pub(crate) hello: PeerHello,
    pub(crate) limits: Limits,
}

/// Opens a connection to the member that `hello` is meant for. The caller sends the handshake.
pub(crate) async fn connect(
    peer_auth: &PeerAuth,
    address: &Address,
    hello: PeerHello,
    limits: Limits,
) -> Result<Socket, HandshakeError> {
    let dial = Dial {
        peer_auth,
        address,
        hello,
        limits,
    };
    // An answer stays current from one attempt of a link to the next.
    let max_age = limits.connect + limits.retry_max;
    let answer = host::last_known_addresses(address, max_age).await?;
    let known = answer.addresses.clone();
    let moved = host::resolver().wait_for_move(address.host(), address.port(), &known);
    Box::pin(dial.connect(answer, moved)).await
}

impl Dial<'_> {
    /// Connects to an address in `answer`, unless `moved` returns newer ones first.
    pub(crate) async fn connect(
        self,
        answer: Answer,
        moved: impl Future<Output = Vec<SocketAddr>>,
    ) -> Result<Socket, HandshakeError> {
        tokio::select! {
            biased;
            addresses = moved => self.open(&addresses).await,
            result = self.connect_to_answer(answer) => result,
        }
    }

    async fn connect_to_answer(self, answer: Answer) -> Result<Socket, HandshakeError> {
        let Some(lookup) = answer.doubt else {
            return self.open(&answer.addresses).await;
        };
        let connected = async {
            let probes = answer.addresses.iter().map(|at| self.probe(*at).boxed());
            let (at, _) = select_ok(probes).await?;
            self.open(&[at]).await
        };
        connected.await.map_err(|cause| {
            let cause = Box::new(cause);
            HandshakeError::LastAddress { lookup, cause }
        })
    }

    /// Returns `at` if the node at that address has the member's data directory.
    async fn probe(self, at: SocketAddr) -> Result<SocketAddr, HandshakeError> {
        let request = Hello::Probe(Probe {
            from: self.hello.from.node,
            to: self.hello.to.node,
            incarnation: self.hello.from.incarnation,
            file_hash: [0; 32],
        });
        let socket = self.open(&[at]).await?;
        let within = self.limits.handshake;
        let exchange = exchange_hello(socket, self.peer_auth, self.address, &request, within);
        match exchange.await? {
            (_, HelloReply::Probed(reply)) if reply.incarnation == self.hello.to.incarnation => {
                Ok(at)
            }
            _ => Err(io::Error::other("another node responds there").into()),
        }
    }

    async fn open(self, addresses: &[SocketAddr]) -> Result<Socket, HandshakeError> {
        let socket = tokio::time::timeout(self.limits.connect, Socket::open(addresses)).await;
        let socket = socket.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()));
        socket.map_err(HandshakeError::Unreachable)
    }
}
