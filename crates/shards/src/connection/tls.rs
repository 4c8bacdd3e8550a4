//! Builds the TLS configuration from `sslmode` and the certificate files.
//!
//! libpq continues without a certificate file that is named but missing. Here that is an error,
//! because a typo in `sslrootcert` would turn verification off.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_common::{platform, trust};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ALL_VERSIONS, ClientConfig, SupportedProtocolVersion, version};
use tokio_postgres::config::SslNegotiation;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::certificate::Certificate;
use super::options::Options;
use super::verifier::{Roots, Verifier};
use super::{AddressError, Environment, Host};

const NO_CERTIFICATE: &str = "it contains no valid PEM certificate";

/// A value of `sslmode`, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const MODES: &[(&str, Mode)] = &[
    ("disable", Mode::Disable),
    ("allow", Mode::Allow),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];

const NEGOTIATIONS: &[(&str, SslNegotiation)] = &[
    ("postgres", SslNegotiation::Postgres),
    ("direct", SslNegotiation::Direct),
];

/// The versions that each minimum allows. rustls has none below TLS 1.2.
static VERSIONS: &[(&str, &[&SupportedProtocolVersion])] = &[
    ("TLSv1", ALL_VERSIONS),
    ("TLSv1.1", ALL_VERSIONS),
    ("TLSv1.2", ALL_VERSIONS),
    ("TLSv1.3", &[&version::TLS13]),
];

#[derive(Clone)]
pub(super) struct Tls {
    pub(super) mode: Mode,
    pub(super) negotiation: SslNegotiation,
    pub(super) connector: MakeRustlsConnect,
}

impl Tls {
    pub(super) fn new(
        options: &Options,
        environment: &Environment,
        hosts: &[Host],
    ) -> Result<Self, AddressError> {
        let mut mode = mode(options)?;
        let negotiation = options
            .choice("sslnegotiation", NEGOTIATIONS)?
            .unwrap_or_default();
        if negotiation == SslNegotiation::Direct && mode < Mode::Require {
            return Err(options.invalid("sslmode", "at least require with sslnegotiation=direct"));
        }
        // PostgreSQL has no TLS on a Unix socket, so the files need not exist.
        if hosts.iter().all(Host::is_socket) {
            mode = Mode::Disable;
        }

        let versions = options.choice("ssl_min_protocol_version", VERSIONS)?;
        let mut config = ClientConfig::builder_with_provider(trust::provider())
            .with_protocol_versions(versions.unwrap_or(ALL_VERSIONS))
            .or(Err(AddressError::Unsupported("ssl_min_protocol_version")))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier(mode, options, environment)?))
            .with_no_client_auth();
        if mode != Mode::Disable
            && let Some(identity) = identity(options, environment)?
        {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        }
        config.enable_sni = options.number("sslsni")? != Some(0);
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self {
            mode,
            negotiation,
            connector: MakeRustlsConnect::new(config),
        })
    }
}

fn mode(options: &Options) -> Result<Mode, AddressError> {
    let mode = options.choice("sslmode", MODES)?;
    if options.get("sslrootcert") != Some("system") {
        return Ok(mode.unwrap_or(Mode::Prefer));
    }
    // A public CA also signs an attacker's certificate, so only the name identifies the server.
    match mode {
        None | Some(Mode::VerifyFull) => Ok(Mode::VerifyFull),
        Some(_) => Err(options.invalid("sslmode", "verify-full with sslrootcert=system")),
    }
}

fn verifier(
    mode: Mode,
    options: &Options,
    environment: &Environment,
) -> Result<Verifier, AddressError> {
    if mode == Mode::Disable {
        return Ok(Verifier::AnyCertificate);
    }
    match roots(options, environment)? {
        Some(roots) if mode == Mode::VerifyFull => Ok(Verifier::IssuerAndName(roots)),
        // As in libpq, a CA file also turns verification on in the weaker modes.
        Some(roots) => Ok(Verifier::Issuer(roots)),
        None if mode >= Mode::VerifyCa => Err(AddressError::NoRootCertificate),
        None => Ok(Verifier::AnyCertificate),
    }
}

fn roots(options: &Options, environment: &Environment) -> Result<Option<Roots>, AddressError> {
    let named = options.get("sslrootcert");
    if named == Some("system") {
        return Ok(Some(Roots::system()));
    }
    let Some(path) = file(named, "root.crt", environment) else {
        return Ok(None);
    };
    // libpq would reject the certificates in this list.
    if let Some(list) = file(None, "root.crl", environment) {
        return Err(AddressError::file(
            &list,
            "certificate revocation lists are not supported",
        ));
    }
    let roots = Roots::from_pem(&read(&path)?);
    roots
        .map(Some)
        .ok_or_else(|| AddressError::file(&path, NO_CERTIFICATE))
}

/// Loads the client's certificate and key, if it has a certificate.
fn identity(
    options: &Options,
    environment: &Environment,
) -> Result<Option<CertifiedKey>, AddressError> {
    let Some(path) = file(options.get("sslcert"), "postgresql.crt", environment) else {
        return Ok(None);
    };
    let chain = trust::certificates(&read(&path)?);
    let Some(certificate) = chain.first().and_then(|der| Certificate::parse(der)) else {
        return Err(AddressError::file(&path, NO_CERTIFICATE));
    };
    let Some(key_path) = file(options.get("sslkey"), "postgresql.key", environment) else {
        return Err(AddressError::file(
            &path,
            "its private key is missing: set sslkey",
        ));
    };
    let key = trust::provider()
        .key_provider
        .load_private_key(read_key(&key_path)?)
        .map_err(|error| AddressError::file(&key_path, error.to_string()))?;
    // The same check in rustls would reject a version 1 certificate.
    if key
        .public_key()
        .is_some_and(|public| *public != *certificate.public_key)
    {
        return Err(AddressError::file(
            &key_path,
            format!("it is not the key of {}", path.display()),
        ));
    }
    Ok(Some(CertifiedKey::new(chain, key)))
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, AddressError> {
    let metadata = path
        .metadata()
        .map_err(|error| AddressError::unreadable(path, &error))?;
    if platform::insecure_mode(&metadata).is_some() {
        return Err(AddressError::file(
            path,
            "other users can access it, so run chmod 600 on it",
        ));
    }
    let bytes = read(path)?;
    PrivateKeyDer::from_pem_slice(trust::without_bom(&bytes))
        .ok()
        .or_else(|| PrivateKeyDer::try_from(bytes).ok())
        .ok_or_else(|| AddressError::file(path, "it contains no unencrypted private key"))
}

/// Returns the named file, or else the default in `~/.postgresql` if that exists.
fn file(named: Option<&str>, default: &str, environment: &Environment) -> Option<PathBuf> {
    named
        .map(PathBuf::from)
        .or_else(|| environment.home_file(&format!(".postgresql/{default}")))
}

fn read(path: &Path) -> Result<Vec<u8>, AddressError> {
    File::open(path)
        .and_then(trust::read_bounded)
        .map_err(|error| AddressError::unreadable(path, &error))
}
