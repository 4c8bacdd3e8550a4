//! Accepts peer connections and runs one task for each.
//!
//! A connection is authenticated and must pass the handshake; until then only its first frame is
//! decoded (peer identity, I12). Depending on its purpose, it then goes to the RPC server, the
//! append receiver or the snapshot receiver.
//!
//! Untrusted clients may open thousands of connections, so unfinished handshakes have their own
//! limit, and a new one evicts the oldest. A real peer finishes within a round trip, while an idle
//! client soon becomes the oldest. Accepted peers have separate permits that unauthenticated
//! clients cannot take.

use std::fmt::Display;
use std::io;
use std::mem::discriminant;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use super::foreign_dials::ForeignDials;
use super::frame::{Connection, Limits};
use super::handler::PeerService;
use super::handshake::{self, HELLO_BYTES_MAX, HandshakeError};
use super::messages::{
    CONNECTIONS_MAX, Hello, HelloReply, PeerHello, PeerRefusal, Probe, ProbeReply, Purpose,
};
use super::{append, rpc_server, snapshot_transfer};
use crate::config::Timing;
use crate::host::{Socket, SocketListener};
use crate::security::{HandshakeLimiter, PeerAuth, PeerAuthError};
use crate::store::Identity;
use crate::tasks::Tasks;
use crate::telemetry::audit::{Audit, Event};
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::NodeId;

/// Maximum number of unfinished handshakes. A new one evicts the oldest. A handshake also times out
/// after 8 election timeouts (at least 1 s, or 8 s with TLS).
/// Tests: `idle_connections_do_not_block_peers`, `incomplete_handshake_times_out`.
pub(crate) const HANDSHAKES_MAX: usize = 64;
/// Pause after a failed accept. Errors such as too many open files clear on their own, but not
/// immediately.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The peer port of a node.
#[derive(Debug, Clone)]
pub(crate) struct Listener<S> {
    /// The configured node id.
    pub(crate) node: NodeId,
    /// The hash of the member list in the cluster file, reported to bootstrap probes.
    pub(crate) file_hash: [u8; 32],
    /// This node's incarnation, and its formation record once it has adopted one.
    pub(crate) identity: watch::Receiver<Identity>,
    /// The request handler, or `None` until Raft is running.
    pub(crate) service: watch::Receiver<Option<S>>,
    /// The authentication that every connection must pass first.
    pub(crate) peer_auth: PeerAuth,
    /// The timing from which the connection timeouts are derived.
    pub(crate) timing: Timing,
    /// The task set that runs the connections.
    pub(crate) tasks: Tasks,
    /// The audit log, which records rejected peers.
    pub(crate) audit: Audit,
    /// The record of dials from other clusters.
    pub(crate) foreign_dials: ForeignDials,
}

impl<S: PeerService> Listener<S> {
    /// Accepts connections until the future is dropped.
    pub(crate) async fn serve(self, mut port: impl SocketListener) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let log_throttle = Arc::default();
        let mut handshakes = HandshakeLimiter::new(HANDSHAKES_MAX);
        loop {
            match port.next().await {
                Ok(socket) => {
                    let acceptor = PeerAcceptor {
                        listener: self.clone(),
                        limits: self.timing.into(),
                        permits: Arc::clone(&permits),
                        log_throttle: Arc::clone(&log_throttle),
                    };
                    self.tasks.spawn(acceptor.admit(socket, handshakes.begin()));
                }
                Err(error) => {
                    error!(%error, "cannot accept peer connection");
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }
}

/// The state needed to authenticate and serve one incoming connection.
struct PeerAcceptor<S> {
    listener: Listener<S>,
    limits: Limits,
    /// Permits for accepted connections.
    permits: Arc<Semaphore>,
    /// The throttle for logged rejections, shared by all connections.
    log_throttle: Arc<Mutex<LogThrottle>>,
}

/// A connection that has passed the handshake.
struct AcceptedPeer<S> {
    connection: Connection,
    hello: PeerHello,
    service: S,
    _permit: OwnedSemaphorePermit,
}

impl<S: PeerService> PeerAcceptor<S> {
    async fn admit(self, socket: Socket, handshake: CancellationToken) {
        let result = {
            let _done = handshake.clone().drop_guard();
            let timeouts = self.listener.peer_auth.timeouts();
            let result = timeout(
                timeouts.incoming(self.limits.handshake),
                self.run_handshake(socket),
            );
            handshake.run_until_cancelled(result).await
        };
        let Some(result) = result else {
            let error = "too many concurrent handshakes";
            return debug!(error, "peer handshake failed");
        };
        let admitted = match result.unwrap_or_else(|_elapsed| Err(HandshakeError::TimedOut)) {
            Ok(Some(admitted)) => admitted,
            // The reply was a refusal, or ended a probe or a comparison.
            Ok(None) => return,
            Err(error) => return debug!(%error, "peer handshake failed"),
        };
        let peer = admitted.hello.from.node;
        if let Err(error) = self.serve(admitted).await {
            debug!(%peer, %error, "peer connection closed");
        }
    }

    /// Authenticates the connection and replies to its first frame. Returns `None` unless the
    /// connection stays open.
    async fn run_handshake(
        &self,
        socket: Socket,
    ) -> Result<Option<AcceptedPeer<S>>, HandshakeError> {
        let started = Instant::now();
        let from = socket.peer.ip();
        let socket = self.listener.peer_auth.accept(socket).await;
        let socket = socket.inspect_err(|error| match error {
            // A port check or a network failure, which is not worth a warning.
            PeerAuthError::Rejected | PeerAuthError::Closed | PeerAuthError::Connection(_) => {}
            PeerAuthError::Tls { .. } | PeerAuthError::WrongSecret => {
                self.log_refusal(&from, error);
            }
        })?;
        let mut connection = Connection::new(socket, HELLO_BYTES_MAX);
        let hello = match handshake::receive(&mut connection).await {
            Ok(hello) => hello,
            Err(HandshakeError::Refused(reason)) => {
                // The peer uses another protocol version, so it reads only the version from this
                // reply.
                let refusal = reason.reversed();
                self.log_refusal(&from, &reason);
                handshake::reply(&mut connection, &HelloReply::Refused(refusal)).await?;
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let timeouts = self.listener.peer_auth.timeouts();
        timeouts.record(hello.sender(), started.elapsed());
        let reply = match hello {
            Hello::Probe(probe) => self.reply_to_probe(&probe),
            Hello::Compare(hello, other) => match self.check_identity(&hello) {
                // Reply even if the disk is slow. The dialer would count a closed connection toward
                // the vacancy of this node's address.
                Ok(service) => {
                    let compared = service.compare(hello.from.node, connection.peer, other);
                    match timeout(self.limits.connect, compared).await {
                        Ok(comparison) => HelloReply::Compared(comparison),
                        Err(_elapsed) => {
                            debug!(
                                peer = %hello.from.node,
                                timeout = ?self.limits.connect,
                                "comparison of histories timed out, so the peer must retry"
                            );
                            HelloReply::Refused(PeerRefusal::Starting)
                        }
                    }
                }
                Err(refusal) => self.refuse(&hello, refusal),
            },
            Hello::Peer(hello) => match self.check(&hello, connection.peer) {
                Ok((service, permit)) => {
                    debug!(
                        peer = %hello.from.node,
                        process = hello.boot_info.process,
                        from = %connection.peer,
                        purpose = ?hello.purpose,
                        "peer accepted"
                    );
                    let welcome = HelloReply::Accepted(service.boot_info());
                    handshake::reply(&mut connection, &welcome).await?;
                    return Ok(Some(AcceptedPeer {
                        connection: connection.admit(),
                        hello,
                        service,
                        _permit: permit,
                    }));
                }
                Err(refusal) => self.refuse(&hello, refusal),
            },
        };
        handshake::reply(&mut connection, &reply).await?;
        Ok(None)
    }

    /// Records the rejection of a peer, and returns the reply.
    fn refuse(&self, hello: &PeerHello, refusal: PeerRefusal) -> HelloReply {
        let dials = &self.listener.foreign_dials;
        dials.observe(hello, &self.listener.identity.borrow());
        let peer = hello.from.node;
        match refusal {
            // `NotFormed` and `Starting` are normal while a cluster starts. The rollback guard has
            // already logged `RolledBack` in more detail.
            PeerRefusal::NotFormed | PeerRefusal::Starting => {
                debug!(%peer, error = %refusal, "peer rejected");
            }
            PeerRefusal::RolledBack { .. } => self.audit_refusal(&peer, &refusal),
            _ => self.log_refusal(&peer, &refusal.reversed()),
        }
        HelloReply::Refused(refusal)
    }

    fn log_refusal<E: Display>(&self, peer: &impl Display, reason: &E) {
        // Throttle by variant, not by message. A message may contain the source port, which changes
        // with every attempt.
        let key = format!("{peer} {:?}", discriminant(reason));
        // No code panics while holding this lock.
        let mut log_throttle = self.log_throttle.lock().ignore_poison();
        if log_throttle.is_due(&key, Instant::now()) {
            warn!(%peer, error = %reason, "peer rejected");
            self.audit_refusal(peer, reason);
        }
    }

    fn audit_refusal(&self, peer: &impl Display, reason: &impl Display) {
        self.listener.audit.record(|| Event::PeerRefused {
            peer: peer.to_string(),
            why: reason.to_string(),
        });
    }

    fn reply_to_probe(&self, probe: &Probe) -> HelloReply {
        let node = self.listener.node;
        if probe.to != node {
            return HelloReply::Refused(PeerRefusal::OtherNode {
                remote: node,
                requested: probe.to,
            });
        }
        if probe.from == node {
            return HelloReply::Refused(PeerRefusal::SameNode { node });
        }
        let identity = self.listener.identity.borrow();
        HelloReply::Probed(ProbeReply {
            node,
            incarnation: identity.incarnation,
            file_hash: self.listener.file_hash,
            record: identity.formation.clone(),
        })
    }

    /// Checks the caller's identity, then its process, and then the connection limit.
    fn check(
        &self,
        hello: &PeerHello,
        at: SocketAddr,
    ) -> Result<(S, OwnedSemaphorePermit), PeerRefusal> {
        let service = self.check_identity(hello)?;
        service.admit_process(hello.from, hello.boot_info, at)?;
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_full| PeerRefusal::TooManyConnections)?;
        Ok((service, permit))
    }

    fn check_identity(&self, hello: &PeerHello) -> Result<S, PeerRefusal> {
        let service = self.listener.service.borrow().clone();
        let known = |node| {
            let service = service.as_ref();
            service.and_then(|service| service.incarnation_of(node))
        };
        handshake::check(hello, &self.listener.identity.borrow(), known)?;
        let service = service.ok_or(PeerRefusal::Starting)?;
        let node = hello.from.node;
        // The caller is a member.
        if service.incarnation_of(node).is_some() {
            return Ok(service);
        }
        // Any other caller was removed, or has joined after the end of this node's log.
        if service.has_removed(node) {
            return Err(PeerRefusal::Removed { node });
        }
        Ok(service)
    }

    async fn serve(self, admitted: AcceptedPeer<S>) -> io::Result<()> {
        let AcceptedPeer {
            connection,
            hello,
            service,
            _permit,
        } = admitted;
        let from = hello.from;
        let limits = self.limits;
        let _inbound = service.register_connection(from.node, hello.purpose);
        let watched = service.clone();
        let served = async {
            match hello.purpose {
                Purpose::Calls => rpc_server::serve(connection, service, from, limits).await,
                Purpose::Append => append::serve(connection, service, from, limits).await,
                Purpose::Snapshot => {
                    snapshot_transfer::receive(connection, service, from, limits).await
                }
            }
        };
        tokio::select! {
            biased;
            // The peer learns the reason from the comparison when it reconnects.
            () = watched.wait_for_halt() => Err(io::ErrorKind::ConnectionAborted.into()),
            ended = served => ended,
        }
    }
}
