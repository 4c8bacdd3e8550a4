//! The fuzz target for peer authentication.
#![expect(
    clippy::panic,
    clippy::expect_used,
    clippy::missing_panics_doc,
    reason = "a fuzz target reports a failure by panicking"
)]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};

use tokio::sync::watch;

use super::peer_auth::{PeerAuth, PeerAuthError};
use super::peers::PeerTls;
use super::secret::{PROOF_BYTES, SECRET_BYTES_MIN, Secrets, Side};
use crate::host::Socket;

static SECRETS: LazyLock<Secrets> = LazyLock::new(|| {
    Secrets::parse(&[b's'; SECRET_BYTES_MIN]).expect("the secret has the minimum length")
});

/// Built once, because generating its certificate takes longer than running an input.
static PEER_AUTH: LazyLock<PeerAuth> = LazyLock::new(|| {
    let (_latest, seen) = watch::channel(Arc::new(PeerTls::with_secrets(SECRETS.clone())));
    PeerAuth::new(seen)
});

/// Fuzzes the first bytes sent to a secured peer port, the check of a secret's proof, and the
/// parser of secret files.
pub fn strangers(bytes: &[u8]) {
    let reads = std::io::Cursor::new(bytes.to_vec());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let socket = Socket::new((reads, tokio::io::sink()), address);
    match pollster::block_on(PEER_AUTH.accept(socket)) {
        Ok(_) => panic!("an unauthenticated peer was accepted"),
        Err(PeerAuthError::WrongSecret) => {
            panic!("fuzz input must not get this far in the handshake")
        }
        Err(_) => {}
    }
    if let Some(proof) = bytes.first_chunk::<PROOF_BYTES>() {
        assert!(!SECRETS.verify(Side::Dialer, b"session", proof));
    }
    if let Some(secrets) = Secrets::parse(bytes) {
        let proof = secrets.proof(Side::Dialer, bytes);
        assert!(secrets.verify(Side::Dialer, bytes, &proof));
    }
}
