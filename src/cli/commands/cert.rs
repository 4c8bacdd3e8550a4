//! `highwater cert`: generates a certificate authority (CA) and node certificates, for clusters
//! without an existing PKI.

use std::io;
use std::path::{Path, PathBuf};

use highwater_common::trust;
use highwater_server::config::CertificateFiles;
use highwater_server::node::ServerError;
use highwater_server::security::SecurityError;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use serde_json::json;
use time::{Duration, OffsetDateTime};

use crate::cli::atomic_file;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater cert ca --dir certs
  highwater cert node 10.0.0.1 n1.example --dir certs --name node-1
  highwater init                   once, before a new cluster's first start
  highwater serve --tls-cert certs/node-1.crt --tls-key certs/node-1.key

Clients need only the CA certificate, ca.crt. Anyone who has the CA key, ca.key,
can issue node certificates, so do not store it on a node.";

const CA_EXAMPLES: &str = "\
Examples:
  highwater cert ca --dir certs      write certs/ca.crt and certs/ca.key";

const NODE_EXAMPLES: &str = "\
Examples:
  highwater cert node 10.0.0.1 n1.example --dir certs --name node-1
  highwater cert node 10.0.0.1 n1.example --dir certs --name node-1 --force

Use --force to renew a certificate. A running node reloads the files when they
change. Under the packaged systemd unit it reads copies, so also restart it.
A node certificate expires no later than its CA.";

/// Base name of the CA's certificate and key files.
const CA: &str = "ca";
/// How far certificates are backdated, to tolerate clock skew.
const BACKDATE: Duration = Duration::hours(1);
/// Default validity of a CA.
const CA_DAYS: i64 = 3650;
/// Default validity of a node certificate.
const NODE_DAYS: i64 = 365;
/// Maximum validity, which keeps the expiry year within four digits.
const DAYS_MAX: i64 = 36_500;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    verb: CertCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertCommand {
    /// Generate a certificate authority (CA) for a cluster
    Ca(CaArgs),
    /// Issue a node certificate for API and peer connections
    Node(NodeArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = CA_EXAMPLES)]
struct CaArgs {
    /// Validity period in days
    #[arg(long, value_name = "N", default_value_t = CA_DAYS, value_parser = clap::value_parser!(i64).range(1..=DAYS_MAX))]
    days: i64,
    #[command(flatten)]
    place: OutputArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = NODE_EXAMPLES)]
struct NodeArgs {
    /// Host names and IP addresses that clients and peers use to reach the node
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<String>,
    /// Base name of the certificate and key files [default: the first HOST]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Validity period in days
    #[arg(long, value_name = "N", default_value_t = NODE_DAYS, value_parser = clap::value_parser!(i64).range(1..=DAYS_MAX))]
    days: i64,
    #[command(flatten)]
    place: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct OutputArgs {
    /// Directory for the CA's files and the generated files
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let (generated, place, name) = match &args.verb {
        CertCommand::Ca(args) => (authority(args)?, &args.place, CA),
        CertCommand::Node(args) => (node(args)?, &args.place, args.name()),
    };
    let files = place.files(name);
    if matches!(args.verb, CertCommand::Node(_)) && files.key == place.files(CA).key {
        return Err(CliError::usage(
            "the node's files would replace the CA's certificate and key: choose another --name",
        ));
    }
    place.write(&generated, &files)?;
    let CertificateFiles { certificate, key } = &files;
    let text = format!("{}\n{}", certificate.display(), key.display());
    output.data(text, &json!({"certificate": certificate, "key": key}))?;
    Ok(Exit::Ok)
}

/// Generates a CA and writes it to `dir`, as `cert ca` does by default.
pub(super) fn write_authority(dir: &Path) -> Result<(), CliError> {
    let args = CaArgs {
        days: CA_DAYS,
        place: OutputArgs::new(dir),
    };
    args.place.write(&authority(&args)?, &args.place.files(CA))
}

/// Issues a node certificate for `hosts` with the CA in `dir`.
pub(super) fn issue(dir: &Path, hosts: Vec<String>) -> Result<PemPair, CliError> {
    node(&NodeArgs {
        hosts,
        name: None,
        days: NODE_DAYS,
        place: OutputArgs::new(dir),
    })
}

/// A certificate and its private key, in PEM format.
pub(super) struct PemPair {
    pub(super) certificate: String,
    pub(super) key: String,
}

impl NodeArgs {
    fn name(&self) -> &str {
        let first = self.hosts.first().map_or("node", String::as_str);
        self.name.as_deref().unwrap_or(first)
    }
}

impl OutputArgs {
    fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            force: false,
        }
    }

    fn files(&self, name: &str) -> CertificateFiles {
        CertificateFiles {
            certificate: self.dir.join(format!("{name}.crt")),
            key: self.dir.join(format!("{name}.key")),
        }
    }

    /// Wraps a failure to generate a key or certificate, such as a lack of randomness.
    fn generation_error(&self, error: rcgen::Error) -> CliError {
        CliError::Write {
            path: self.dir.clone(),
            source: io::Error::other(error),
        }
    }

    /// Writes each of the two files atomically. Only the owner can read the key.
    fn write(&self, generated: &PemPair, files: &CertificateFiles) -> Result<(), CliError> {
        let CertificateFiles { certificate, key } = files;
        let existing = [certificate, key].into_iter().find(|path| path.exists());
        if !self.force
            && let Some(path) = existing
        {
            return Err(CliError::Exists { path: path.clone() });
        }
        for (path, text, mode) in [
            (certificate, &generated.certificate, 0o644),
            (key, &generated.key, 0o600),
        ] {
            atomic_file::write(&self.dir, path, mode, text.as_bytes())?;
        }
        Ok(())
    }
}

/// Generates a P-256 key. A handshake with rcgen's default, P-384, takes several times as much CPU
/// time.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn authority(args: &CaArgs) -> Result<PemPair, CliError> {
    let key = generate_key().map_err(|error| args.place.generation_error(error))?;
    let certificate = with_validity(ca_params(&key), args.days);
    let certificate = certificate
        .self_signed(&key)
        .map_err(|error| args.place.generation_error(error))?;
    Ok(PemPair {
        certificate: certificate.pem(),
        key: key.serialize_pem(),
    })
}

/// Returns the CA certificate's parameters, except for its validity period. They derive from the
/// key alone, so signing needs only the key.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // Give each CA a unique name, so that the old and new one can both be trusted during a
    // rotation.
    let hash = blake3::hash(key.public_key_raw()).to_hex();
    let name = format!("highwater cluster {:.16}", hash.as_str());
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn node(args: &NodeArgs) -> Result<PemPair, CliError> {
    let authority = args.place.files(CA);
    let invalid_ca = |error: SecurityError| CliError::Server(ServerError::Security(error));
    let files = authority.read(["--dir"; 2]).map_err(invalid_ca)?;
    let ca_expiry = authority.parse(&files).map_err(invalid_ca)?.expires;
    let [certificate, key] = files;
    let no_key = || SecurityError::NoKey {
        path: authority.key.clone(),
    };
    let key = KeyPair::from_pem(&String::from_utf8_lossy(&key));
    let key = key.map_err(|_no_key| invalid_ca(no_key()))?;
    let issuer = Issuer::new(ca_params(&key), key);

    if let Some(host) = args.hosts.iter().find(|host| !trust::is_host(host)) {
        return Err(CliError::usage(&format!(
            "{host:?} is not a valid host name or IP address: omit the scheme and the port"
        )));
    }
    let params = CertificateParams::new(args.hosts.clone())
        .map_err(|error| args.place.generation_error(error))?;
    let mut params = with_validity(params, args.days);
    if let Ok(ca_expiry) = OffsetDateTime::from_unix_timestamp(ca_expiry) {
        // A certificate is not trusted after its CA expires.
        params.not_after = params.not_after.min(ca_expiry);
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // The node is a TLS server for clients, and both a server and a client for its peers.
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params
        .distinguished_name
        .push(DnType::CommonName, args.name());
    params.use_authority_key_identifier_extension = true;
    let key = generate_key().map_err(|error| args.place.generation_error(error))?;
    let generated = params
        .signed_by(&key, &issuer)
        .map_err(|error| args.place.generation_error(error))?;
    if !trust::is_trusted(generated.der(), &certificate) {
        let path = authority.certificate.display();
        return Err(CliError::usage(&format!(
            "{path} has expired or was not generated by highwater cert ca: issue the certificate with the tool that created this one, or see docs/operate/security.md#rotate-the-ca"
        )));
    }
    Ok(PemPair {
        certificate: generated.pem(),
        key: key.serialize_pem(),
    })
}

fn with_validity(mut params: CertificateParams, days: i64) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(days);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    // Releases up to 0.7.0 generated CAs with P-384 keys.
    #[test]
    fn p384_ca_issues_a_certificate_with_a_p256_key() {
        let directory = tempfile::tempdir().unwrap();
        let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let ca = with_validity(ca_params(&ca_key), CA_DAYS).self_signed(&ca_key);
        for (name, text) in [
            ("ca.crt", ca.unwrap().pem()),
            ("ca.key", ca_key.serialize_pem()),
        ] {
            let path = directory.path().join(name);
            atomic_file::write(directory.path(), &path, 0o600, text.as_bytes()).unwrap();
        }
        let args = NodeArgs {
            hosts: vec!["127.0.0.1".to_owned()],
            name: None,
            days: NODE_DAYS,
            place: OutputArgs {
                dir: directory.path().to_owned(),
                force: false,
            },
        };

        // This fails unless the CA's certificate verifies the new one.
        let issued = node(&args).unwrap();

        let key = KeyPair::from_pem(&issued.key).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}
