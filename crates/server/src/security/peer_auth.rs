//! Mutual authentication of peer connections. If it is configured, both sides prove that they
//! belong to the cluster before either reads a peer message.
//!
//! With certificates, mutual TLS does the authentication. With a cluster secret, TLS only encrypts,
//! and each side proves that it has the secret with a keyed hash bound to this TLS connection. A
//! caller that fails gets no information: the listener closes the connection.
//!
//! This module takes a socket and returns a socket, so the peer protocol does not depend on it. The
//! proof of a secret is useless in a replay or to a man in the middle.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use highwater_common::trust;
use rustls::pki_types::ServerName;
use rustls::{ConnectionCommon, SideData};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf, join, split};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::handshake_timeouts::HandshakeTimeouts;
use super::peers::PeerTls;
use super::secret::{PROOF_BYTES, Side};
use crate::host::Socket;
use crate::types::Address;

/// The TLS exporter label for the channel binding.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-highwater-cluster-secret";
/// The byte that the listener sends after it accepts the caller's certificate. TLS 1.3 gives the
/// caller no such confirmation.
const ACCEPTED: u8 = 1;

/// Authenticates new peer connections. Clones share the configuration. The default accepts every
/// connection, without TLS.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerAuth {
    latest: Option<watch::Receiver<Arc<PeerTls>>>,
    timeouts: HandshakeTimeouts,
}

/// The reason why peer authentication failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerAuthError {
    /// The TLS handshake failed, for example because a certificate was rejected.
    #[error("{reason}")]
    Tls { reason: String },
    /// The other side did not prove that it has the cluster secret.
    #[error("the peer has a different cluster secret")]
    WrongSecret,
    /// The other side closed the connection after the TLS handshake, so it probably rejected this
    /// node.
    #[error(
        "the peer closed the connection after the TLS handshake; give both nodes the same cluster \
         secret, or certificates from the same CA"
    )]
    Rejected,
    /// The other side closed the connection during the TLS handshake.
    #[error(
        "the peer closed the connection during the TLS handshake; it is shutting down or uses a \
         different peer authentication method"
    )]
    Closed,
    /// The connection failed.
    #[error(transparent)]
    Connection(io::Error),
}

impl From<io::Error> for PeerAuthError {
    fn from(error: io::Error) -> Self {
        match trust::describe_tls_failure(&error) {
            Some(reason) => Self::Tls { reason },
            None => Self::Connection(error),
        }
    }
}

impl PeerAuth {
    pub(super) fn new(latest: watch::Receiver<Arc<PeerTls>>) -> Self {
        Self {
            latest: Some(latest),
            timeouts: HandshakeTimeouts::for_tls(),
        }
    }

    /// Returns the timeouts of the handshakes that include this authentication.
    pub(crate) fn timeouts(&self) -> &HandshakeTimeouts {
        &self.timeouts
    }

    fn latest(&self) -> Option<Arc<PeerTls>> {
        let latest = self.latest.as_ref()?;
        Some(Arc::clone(&latest.borrow()))
    }

    /// Returns whether peers authenticate each other with certificates.
    pub(crate) fn uses_certificates(&self) -> bool {
        self.latest().is_some_and(|tls| tls.secrets.is_none())
    }

    /// Authenticates an incoming connection and returns the encrypted socket. On failure, the
    /// caller receives no information.
    pub(crate) async fn accept(&self, socket: Socket) -> Result<Socket, PeerAuthError> {
        let Some(tls) = self.latest() else {
            return Ok(socket);
        };
        let Socket {
            reads,
            writes,
            peer,
            ..
        } = socket;
        let acceptor = TlsAcceptor::from(Arc::clone(&tls.server));
        let mut stream = acceptor.accept(join(reads, writes)).await?;
        if let Some(secrets) = &tls.secrets {
            let (_, connection) = stream.get_ref();
            let channel_binding = channel_binding(connection)?;
            let mut proof = [0; PROOF_BYTES];
            stream.read_exact(&mut proof).await?;
            if !secrets.verify(Side::Dialer, &channel_binding, &proof) {
                return Err(PeerAuthError::WrongSecret);
            }
            let own = secrets.proof(Side::Listener, &channel_binding);
            stream.write_all(&own).await?;
        } else {
            stream.write_all(&[ACCEPTED]).await?;
        }
        stream.flush().await?;
        let (reads, writes) = split(stream);
        Ok(Socket::new((EofTolerantReader(reads), writes), peer))
    }

    /// Authenticates an outgoing connection in both directions and returns the encrypted socket.
    pub(crate) async fn connect(
        &self,
        socket: Socket,
        to: &Address,
    ) -> Result<Socket, PeerAuthError> {
        let Some(tls) = self.latest() else {
            return Ok(socket);
        };
        let Socket {
            reads,
            writes,
            peer,
            ..
        } = socket;
        let name = match &tls.secrets {
            // With a secret, the server name is not verified.
            Some(_) => "highwater",
            None => to.host().trim_matches(['[', ']']),
        };
        let name = ServerName::try_from(name.to_owned());
        let name = name.map_err(|_no_name| PeerAuthError::Tls {
            reason: format!("{} is not a valid host name for a certificate", to.host()),
        })?;
        let connector = TlsConnector::from(Arc::clone(&tls.client));
        let connected = connector.connect(name, join(reads, writes)).await;
        let mut stream = connected.map_err(|error| match unheard(error) {
            PeerAuthError::Rejected => PeerAuthError::Closed,
            error => error,
        })?;
        if let Some(secrets) = &tls.secrets {
            let (_, connection) = stream.get_ref();
            let channel_binding = channel_binding(connection)?;
            let own = secrets.proof(Side::Dialer, &channel_binding);
            stream.write_all(&own).await.map_err(unheard)?;
            stream.flush().await.map_err(unheard)?;
            let mut proof = [0; PROOF_BYTES];
            stream.read_exact(&mut proof).await.map_err(unheard)?;
            if !secrets.verify(Side::Listener, &channel_binding, &proof) {
                return Err(PeerAuthError::WrongSecret);
            }
        } else {
            stream.read_u8().await.map_err(unheard)?;
        }
        let (reads, writes) = split(stream);
        Ok(Socket::new((EofTolerantReader(reads), writes), peer))
    }
}

/// Derives the channel binding: bytes that are unique to this TLS connection and known only to its
/// two sides.
pub(super) fn channel_binding<S: SideData>(
    connection: &ConnectionCommon<S>,
) -> Result<[u8; 32], PeerAuthError> {
    let derived = connection.export_keying_material([0; 32], EXPORTER_LABEL, None);
    derived.map_err(|error| PeerAuthError::Tls {
        reason: error.to_string(),
    })
}

/// Treats a closed or reset connection as a rejection, because that is how a listener rejects a
/// caller.
fn unheard(error: io::Error) -> PeerAuthError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => PeerAuthError::Rejected,
        _ => error.into(),
    }
}

/// A reader that treats a missing TLS `close_notify` as a normal end of stream. A killed process
/// sends none, and peer frames carry their own length, so truncation is still detected.
#[derive(Debug)]
struct EofTolerantReader<R>(R);

impl<R: AsyncRead + Unpin> AsyncRead for EofTolerantReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.0).poll_read(context, into));
        Poll::Ready(match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::path::Path;

    use tokio::io::{copy_bidirectional, duplex};

    use super::*;
    use crate::config::{CertificateFiles, PeerAuthConfig};
    use crate::security::peers::PeerTls;
    use crate::security::secret::Secrets;
    use crate::security::testing::{TestCa, load_peer_auth, write};

    fn secret(directory: &Path, text: &str) -> PeerAuth {
        let path = directory.join(text.replace('\n', "+"));
        let lines: Vec<String> = text.lines().map(|line| line.repeat(40)).collect();
        load_peer_auth(PeerAuthConfig::Secret(write(&path, &lines.join("\n"))))
    }

    fn certificates(own: CertificateFiles, authorities: &Path) -> PeerAuth {
        load_peer_auth(PeerAuthConfig::Certificates {
            own,
            ca_file: authorities.to_owned(),
        })
    }

    fn sockets() -> (Socket, Socket) {
        let at = SocketAddr::from(([127, 0, 0, 1], 1));
        let (one, other) = duplex(64 * 1024);
        (Socket::new(split(one), at), Socket::new(split(other), at))
    }

    fn address() -> Address {
        "127.0.0.1:1".parse().unwrap()
    }

    /// Connects the two sides, and returns the errors of the listener and the caller, if any.
    async fn handshake(listener_auth: &PeerAuth, caller_auth: &PeerAuth) -> [Option<String>; 2] {
        let (one, other) = sockets();
        let address = address();
        let admitted = async { listener_auth.accept(one).await };
        let passed = async { caller_auth.connect(other, &address).await };
        match tokio::join!(admitted, passed) {
            (Ok(mut ours), Ok(mut theirs)) => {
                theirs.writes.write_all(b"hello").await.unwrap();
                theirs.writes.flush().await.unwrap();
                drop(theirs);
                let mut output = String::new();
                ours.reads.read_to_string(&mut output).await.unwrap();
                assert_eq!(
                    output, "hello",
                    "a close without TLS close_notify reads as end of file"
                );
                [None, None]
            }
            (admitted, passed) => {
                [admitted.err(), passed.err()].map(|error| error.map(|error| error.to_string()))
            }
        }
    }

    #[tokio::test]
    async fn only_peers_with_matching_credentials_authenticate() {
        let guard = tempfile::tempdir().unwrap();
        let directory = guard.path();
        let ours = TestCa::new("ours");
        let theirs = TestCa::new("theirs");
        let one = ours.file(directory, "1");
        let two = theirs.file(directory, "2");
        let both = directory.join("both");
        let pem = [&one, &two].map(|path| std::fs::read_to_string(path).unwrap());
        std::fs::write(&both, pem.concat()).unwrap();
        let node = certificates(ours.node(directory, "node"), &one);
        let secret_one = secret(directory, "a");
        let secret_two = secret(directory, "b");
        let rotating = secret(directory, "a\nb");

        let unknown = Some("its certificate is signed by an unknown CA");
        let distrusted = Some("it rejected our certificate");
        let other_secret = Some("the peer has a different cluster secret");
        let unheard = Some(
            "the peer closed the connection after the TLS handshake; give both nodes the same \
             cluster secret, or certificates from the same CA",
        );
        for (name, listener_auth, caller_auth, expected) in [
            ("same secret", &secret_one, &secret_one, [None, None]),
            ("old secret", &rotating, &secret_one, [None, None]),
            ("new secret", &secret_two, &rotating, [None, None]),
            (
                "different secret",
                &secret_one,
                &secret_two,
                [other_secret, unheard],
            ),
            ("same CA", &node, &node, [None, None]),
            (
                "during CA rotation",
                &certificates(theirs.node(directory, "new"), &both),
                &certificates(ours.node(directory, "old"), &both),
                [None, None],
            ),
            (
                "different CA",
                &node,
                &certificates(theirs.node(directory, "other"), &both),
                [unknown, distrusted],
            ),
            (
                "untrusted certificate",
                &certificates(theirs.node(directory, "impostor"), &both),
                &node,
                [distrusted, unknown],
            ),
            (
                "expired certificate",
                &node,
                &certificates(ours.node_until(directory, "late", 2020), &one),
                [Some("its certificate has expired"), distrusted],
            ),
            (
                "secret presented, certificate required",
                &node,
                &secret_one,
                [unknown, distrusted],
            ),
            (
                "certificate presented, secret required",
                &secret_one,
                &node,
                [distrusted, unknown],
            ),
        ] {
            let output = handshake(listener_auth, caller_auth).await;

            let output = output.each_ref().map(Option::as_deref);
            assert_eq!(output, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn man_in_the_middle_cannot_relay_proofs() {
        let guard = tempfile::tempdir().unwrap();
        let node = secret(guard.path(), "a");
        let own = PeerTls::with_secrets(Secrets::parse(&[b'x'; 32]).unwrap());
        let (caller, near) = sockets();
        let (far, listener) = sockets();
        let man_in_the_middle = async {
            let near = join(near.reads, near.writes);
            let far = join(far.reads, far.writes);
            let near = TlsAcceptor::from(Arc::clone(&own.server)).accept(near);
            let name = ServerName::try_from("highwater").unwrap();
            let far = TlsConnector::from(Arc::clone(&own.client)).connect(name, far);
            let (near, far) = tokio::join!(near, far);
            // Relay the bytes, so that each side believes it is talking to the other node.
            drop(copy_bidirectional(&mut near.unwrap(), &mut far.unwrap()).await);
        };
        let address = address();
        let admitted = async { node.accept(listener).await.err() };
        let passed = async { node.connect(caller, &address).await.err() };

        let (admitted, passed, ()) = tokio::join!(admitted, passed, man_in_the_middle);

        assert!(matches!(admitted, Some(PeerAuthError::WrongSecret)));
        assert!(
            matches!(passed, Some(PeerAuthError::Rejected)),
            "{passed:?}"
        );
    }
}
