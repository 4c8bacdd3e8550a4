//! Test helpers: certificate authorities, certificates, peer authentication and a simulated
//! attacker.

use std::fs;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncWriteExt, join, split};
use tokio_rustls::TlsConnector;

use super::peer_auth::channel_binding;
use super::peers::PeerTls;
use super::secret::{PROOF_BYTES, SECRET_BYTES_MIN, Secrets, Side};
use super::{NodeCredentials, PeerAuth};
use crate::config::{CertificateFiles, PeerAuthConfig, SecurityConfig};
use crate::host::Socket;
use crate::telemetry::metrics::Metrics;

/// A certificate authority (CA) for tests.
pub(crate) struct TestCa {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    /// Writes the CA's certificate to a file and returns the path.
    pub(crate) fn file(&self, directory: &Path, name: &str) -> PathBuf {
        write(&directory.join(name), &self.pem)
    }

    /// Issues a certificate for the loopback address.
    pub(crate) fn node(&self, directory: &Path, name: &str) -> CertificateFiles {
        self.node_until(directory, name, 2040)
    }

    /// Issues a certificate for the loopback address that expires at the start of `year`.
    pub(crate) fn node_until(&self, directory: &Path, name: &str, year: i32) -> CertificateFiles {
        let names = ["127.0.0.1".to_owned(), "localhost".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        CertificateFiles {
            certificate: write(&directory.join(format!("{name}.crt")), &certificate.pem()),
            key: write(&directory.join(format!("{name}.key")), &key.serialize_pem()),
        }
    }
}

/// Writes a file that only its owner may read.
pub(crate) fn write(path: &Path, text: &str) -> PathBuf {
    let mut options = fs::OpenOptions::new();
    let options = options.write(true).create(true).truncate(true).mode(0o600);
    std::io::Write::write_all(&mut options.open(path).unwrap(), text.as_bytes()).unwrap();
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    path.to_owned()
}

/// Returns peer authentication with a secret that consists of this letter, repeated.
pub(crate) fn secret_peer_auth(letter: &str) -> PeerAuth {
    let directory = tempfile::tempdir().unwrap();
    let secret = letter.repeat(SECRET_BYTES_MIN);
    let file = write(&directory.path().join("secret"), &secret);
    load_peer_auth(PeerAuthConfig::Secret(file))
}

/// Returns peer authentication with a certificate from a new CA.
pub(crate) fn certificate_peer_auth() -> PeerAuth {
    let directory = tempfile::tempdir().unwrap();
    let authority = TestCa::new("ours");
    load_peer_auth(PeerAuthConfig::Certificates {
        own: authority.node(directory.path(), "node"),
        ca_file: authority.file(directory.path(), "ca.crt"),
    })
}

pub(super) fn load_peer_auth(peers: PeerAuthConfig) -> PeerAuth {
    let files = SecurityConfig {
        peers,
        ..SecurityConfig::default()
    };
    NodeCredentials::load(&files, None, Metrics::default())
        .unwrap()
        .peer_auth
}

/// An attacker that speaks the peers' TLS with a self-signed certificate, and continues even if it
/// is rejected.
pub(crate) struct Intruder {
    own: PeerTls,
    /// The cluster's secrets, used only to build proofs that an attacker could have captured.
    cluster_secrets: Secrets,
}

/// The proof that an [`Intruder`] sends in place of a valid one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ForgedProof {
    Nothing,
    Zeros,
    OtherSecret,
    /// A peer's proof from another connection.
    Replayed,
    /// The proof that the listener itself would send on this connection.
    Reflected,
}

impl ForgedProof {
    pub(crate) const ALL: [Self; 5] = [
        Self::Nothing,
        Self::Zeros,
        Self::OtherSecret,
        Self::Replayed,
        Self::Reflected,
    ];
}

impl Intruder {
    /// Creates an intruder for a cluster whose secret consists of this letter, repeated.
    pub(crate) fn against(letter: &str) -> Self {
        let of = |letter: &str| Secrets::parse(letter.repeat(SECRET_BYTES_MIN).as_bytes()).unwrap();
        Self {
            own: PeerTls::with_secrets(of("?")),
            cluster_secrets: of(letter),
        }
    }

    /// Completes the TLS handshake, sends the forged proof and returns the encrypted socket.
    pub(crate) async fn connect(&self, socket: Socket, forged_proof: ForgedProof) -> Socket {
        let connector = TlsConnector::from(Arc::clone(&self.own.client));
        let name = "highwater".try_into().unwrap();
        let connected = connector.connect(name, join(socket.reads, socket.writes));
        let mut stream = connected.await.unwrap();
        let session = channel_binding(stream.get_ref().1).unwrap();
        let own = self.own.secrets.as_ref().unwrap();
        let presented: &[u8] = match forged_proof {
            ForgedProof::Nothing => &[],
            ForgedProof::Zeros => &[0; PROOF_BYTES],
            ForgedProof::OtherSecret => &own.proof(Side::Dialer, &session),
            ForgedProof::Replayed => &self.cluster_secrets.proof(Side::Dialer, &[0; 32]),
            ForgedProof::Reflected => &self.cluster_secrets.proof(Side::Listener, &session),
        };
        // A node that requires certificates may already have closed the connection.
        stream.write_all(presented).await.ok();
        Socket::new(split(stream), socket.peer)
    }
}

mod tests {
    use highwater_common::trust::{CaFileVerifier, certificates};
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::{ServerName, UnixTime};

    use super::*;

    fn trusts(known: &CaFileVerifier, authority: &TestCa, directory: &Path) -> bool {
        let files = authority.node(directory, "node");
        let presented = certificates(&fs::read(files.certificate).unwrap()).remove(0);
        let name = ServerName::try_from("localhost").unwrap();
        let verified = known.verify_server_cert(&presented, &[], &name, &[], UnixTime::now());
        verified.is_ok()
    }

    #[test]
    fn ca_file_is_reloaded_when_it_changes() {
        let guard = tempfile::tempdir().unwrap();
        let directory = guard.path();
        let one = TestCa::new("one");
        let two = TestCa::new("two");
        let file = one.file(directory, "ca.crt");
        let known = CaFileVerifier::open(&file).unwrap();
        assert!(trusts(&known, &one, directory));
        assert!(!trusts(&known, &two, directory));

        fs::rename(two.file(directory, "new.crt"), &file).unwrap();
        // On a busy machine, a check can outlast the handshake that starts it.
        assert!((0..100).any(|_| trusts(&known, &two, directory)));
        assert!(!trusts(&known, &one, directory));

        // A file that is rewritten in place can be read while it is incomplete.
        fs::write(&file, "-----BEGIN").unwrap();
        assert!(trusts(&known, &two, directory));
    }

    #[test]
    fn hung_ca_file_leaves_the_known_cas_in_use() {
        let guard = tempfile::tempdir().unwrap();
        let directory = guard.path();
        let authority = TestCa::new("one");
        let file = authority.file(directory, "ca.crt");
        let known = CaFileVerifier::open(&file).unwrap();
        // Opening a FIFO blocks until it has a writer.
        let fifo = directory.join("fifo");
        let mut mkfifo = highwater_common::isolation::isolated_command("mkfifo");
        assert!(mkfifo.arg(&fifo).status().unwrap().success());
        fs::rename(fifo, &file).unwrap();

        let (sender, results) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let child = known.after_fork();
            let verifiers = [&known, &known, &child];
            sender.send(verifiers.map(|it| trusts(it, &authority, guard.path())))
        });

        let results = results.recv_timeout(std::time::Duration::from_secs(60));
        assert_eq!(results, Ok([true; 3]));
    }
}
