//! The handshake and `caching_sha2_password` authentication.
//!
//! The password is a token, and the node stores only its hash. So the node needs the full exchange,
//! in which the client sends the password itself, and it asks for that only inside TLS.

use highwater_common::wire::ProblemCode;
use rand::Rng as _;
use rand::distr::Alphanumeric;

use super::error::{Error, Stop};
use super::packet::{Channel, Reader};
use super::{SERVER_VERSION, reply};
use crate::frontend::session::{ClientSession, Failure};

const CONNECT_WITH_DB: u32 = 1 << 3;
const PROTOCOL_41: u32 = 1 << 9;
const SSL: u32 = 1 << 11;
pub(super) const MULTI_STATEMENTS: u32 = 1 << 16;
const PLUGIN_AUTH: u32 = 1 << 19;
const LENGTH_ENCODED_AUTH: u32 = 1 << 21;
/// The capabilities that need no code: `LONG_PASSWORD`, `FOUND_ROWS`, `LONG_FLAG`, `TRANSACTIONS`,
/// `SECURE_CONNECTION`, `MULTI_RESULTS` and `PS_MULTI_RESULTS`.
const BASIC: u32 = 0b111 | 1 << 13 | 1 << 15 | 1 << 17 | 1 << 18;
const CAPABILITIES: u32 =
    BASIC | CONNECT_WITH_DB | PROTOCOL_41 | MULTI_STATEMENTS | PLUGIN_AUTH | LENGTH_ENCODED_AUTH;

const PLUGIN: &[u8] = b"caching_sha2_password";
/// The size of the plugin's proof of a password that is not empty.
const PROOF_BYTES: usize = 32;
/// The size of the fields that a request for TLS and a handshake response have in common.
const PREFIX_BYTES: usize = 32;
const FAST_AUTHENTICATION_SUCCEEDED: [u8; 2] = [1, 3];
const SEND_THE_PASSWORD: [u8; 2] = [1, 4];

/// Returns a challenge. Clients expect one, although the node never verifies a proof.
fn nonce() -> [u8; 20] {
    std::array::from_fn(|_| rand::rng().sample(Alphanumeric))
}

/// Sends the server's first packet.
pub(super) fn greet(channel: &mut Channel) {
    let tls = if channel.connection.needs_tls() {
        SSL
    } else {
        0
    };
    let capabilities = (CAPABILITIES | tls).to_le_bytes();
    let (lower_capabilities, upper_capabilities) = capabilities.split_at(2);
    let nonce = nonce();
    let (nonce_start, nonce_end) = nonce.split_at(8);
    let connection_id = u32::from(rand::random::<u16>()) + 1;
    let fields: [&[u8]; 16] = [
        &[10], // The protocol's version.
        SERVER_VERSION.as_bytes(),
        &[0],
        &connection_id.to_le_bytes(),
        nonce_start,
        &[0],
        lower_capabilities,
        &[reply::UTF8MB4],
        &reply::AUTOCOMMIT.to_le_bytes(),
        upper_capabilities,
        &[21], // The size of the nonce and its terminator.
        &[0; 10],
        nonce_end,
        &[0],
        PLUGIN,
        &[0],
    ];
    channel.send(&fields.concat());
}

pub(super) fn is_tls_request(payload: &[u8]) -> bool {
    let capabilities = Reader::new(payload).u32();
    payload.len() == PREFIX_BYTES && capabilities.is_some_and(|flags| flags & SSL != 0)
}

/// Returns the error for a client that does not start TLS on a listener that requires it.
pub(super) fn plaintext_error() -> Error {
    let hint = "enable TLS in the client, for example with --ssl-ca";
    Failure::new(ProblemCode::TlsRequired, "this port requires TLS", hint).into()
}

/// What a client sends to log in. The user name is ignored.
#[derive(Debug)]
pub(super) struct Credentials<'a> {
    pub(super) database: &'a [u8],
    /// Whether the client has sent our plugin's proof, and so waits for the plugin's next step.
    has_sent_proof: bool,
    /// Whether the client has failed to load the plugin, and waits for a request to load it again.
    /// MariaDB's C library does that if several threads connect concurrently.
    lacks_plugin: bool,
}

impl<'a> Credentials<'a> {
    /// Parses a handshake response. Also returns the client's capabilities.
    pub(super) fn from_handshake(payload: &'a [u8]) -> Option<(Self, u32)> {
        let mut reader = Reader::new(payload);
        let capabilities = Reader::new(reader.bytes(PREFIX_BYTES)?).u32()?;
        let has = |capability: u32| capabilities & capability != 0;
        reader.terminated().filter(|_| has(PROTOCOL_41))?;
        let proof = if has(LENGTH_ENCODED_AUTH) {
            reader.string()?
        } else {
            let length = reader.u8()?;
            reader.bytes(length.into())?
        };
        let database = has(CONNECT_WITH_DB).then(|| reader.terminated()).flatten();
        let credentials = Self::new(database.unwrap_or_default(), proof, reader.terminated());
        Some((credentials, capabilities))
    }

    /// Parses the body of `COM_CHANGE_USER`.
    pub(super) fn from_change_user(body: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(body);
        let _user = reader.terminated()?;
        let length = reader.u8()?;
        let proof = reader.bytes(length.into())?;
        let database = reader.terminated()?;
        let plugin = reader.u16().and_then(|_collation| reader.terminated());
        Some(Self::new(database, proof, plugin))
    }

    fn new(database: &'a [u8], proof: &[u8], plugin: Option<&[u8]>) -> Self {
        Self {
            database,
            has_sent_proof: plugin == Some(PLUGIN) && proof.len() == PROOF_BYTES,
            lacks_plugin: plugin == Some(b"dummy_fallback_auth"),
        }
    }
}

/// Runs the exchange up to, but not including, the final OK packet.
pub(super) async fn authenticate(
    channel: &mut Channel,
    session: &mut ClientSession,
    credentials: &Credentials<'_>,
) -> Result<(), Stop> {
    if channel.connection.needs_tls() {
        return Err(plaintext_error().into());
    }
    session.wait_until_healthy().await.map_err(Error::from)?;
    session.logout();
    let missing_token = match session.check() {
        Ok(()) => {
            if credentials.has_sent_proof
                || credentials.lacks_plugin && request_proof(channel).await?
            {
                channel.send(&FAST_AUTHENTICATION_SUCCEEDED);
            }
            return Ok(());
        }
        Err(failure) if failure.code == ProblemCode::Unauthenticated => failure,
        Err(failure) => return Err(Error::from(failure).into()),
    };
    // Some clients would answer the request for the password in plain text.
    if !channel.connection.is_encrypted() {
        return Err(Error::from(Failure::new(
            ProblemCode::TlsRequired,
            "this node requires a token, and a MySQL client can send one only over TLS",
            "start the node with --tls-cert and --tls-key, and enable TLS in the client",
        ))
        .into());
    }
    if !credentials.has_sent_proof && !request_proof(channel).await? {
        return Err(token_error(missing_token));
    }
    channel.send(&SEND_THE_PASSWORD);
    let password = channel.receive().await?;
    let token = password.strip_suffix(&[0]).unwrap_or(&password);
    session.login(token).map_err(token_error)
}

/// Switches the client to our plugin. Returns false if its password is empty.
async fn request_proof(channel: &mut Channel) -> Result<bool, Stop> {
    channel.send(&[&[0xfe][..], PLUGIN, &[0], &nonce(), &[0]].concat());
    Ok(channel.receive().await?.len() == PROOF_BYTES)
}

fn token_error(mut failure: Failure) -> Stop {
    if failure.code == ProblemCode::Unauthenticated {
        failure.hint = "use a token as the password, with any user name";
    }
    Error::from(failure).into()
}
