use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use proptest::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use tempfile::TempDir;

use super::tls::Mode;
use super::verifier::{Roots, Verifier};
use super::{Address, Environment};

/// The user `alice`, with an empty home directory.
struct User {
    home: TempDir,
    environment: Environment,
}

impl User {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let environment = Environment {
            variables: [("PGSYSCONFDIR".into(), home.path().into())].into(),
            home: Some(home.path().into()),
            user: || Some("alice".to_owned()),
            socket_directories: [home.path().join("run"), home.path().join("tmp")],
        };
        Self { home, environment }
    }

    fn set(&mut self, name: &str, value: &str) {
        self.environment.variables.insert(name.into(), value.into());
    }

    fn write(&self, name: &str, content: &str) -> String {
        let path = self.home.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    }

    fn parse(&self, text: &str) -> Address {
        Address::parse_in(text, &self.environment).unwrap()
    }

    #[track_caller]
    fn assert_rejects(&self, text: &str, expected: &str) {
        let error = Address::parse_in(text, &self.environment).unwrap_err();
        assert!(error.to_string().contains(expected), "{text}: {error}");
        assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
    }

    /// Returns the password of each host, or `-`.
    fn passwords(&self, text: &str) -> Vec<String> {
        let address = self.parse(text);
        let found = address
            .hosts
            .iter()
            .map(|host| address.passwords.find(host, &address.session));
        found
            .map(|bytes| String::from_utf8(bytes.unwrap_or_else(|| "-".into())).unwrap())
            .collect()
    }
}

#[test]
fn label_names_the_hosts_and_the_database() {
    for (text, label) in [
        ("shop", "shop"),
        ("postgres://", "alice"),
        ("postgres://bob@db", "db:5432/bob"),
        (
            "postgresql://a:1,[::1]:2,[::2]/caf%C3%A9",
            "a:1,[::1]:2,[::2]:5432/café",
        ),
        ("postgres://%2Fsockets/shop", "/sockets:5432/shop"),
        ("postgres://a/b?host=c&dbname=d", "c:5432/d"),
        (r" host = a,b port=1 dbname='it\'s a'", "a:1,b:1/it's a"),
        (r"hostaddr=::1 dbname=x dbname=a\ b", "[::1]:5432/a b"),
    ] {
        assert_eq!(User::new().parse(text).to_string(), label);
    }
}

#[test]
fn debug_omits_the_password() {
    let user = User::new();
    for text in [
        "postgres://bob:a%20secret@db/shop",
        "postgres://:a%20secret@db",
        "postgres://db?p%61ssword=a%20secret&port=1",
        "password=old host=db password = 'a secret' user='b c'",
    ] {
        let address = user.parse(text);

        assert!(!format!("{address:?}").contains("secret"));
        assert_eq!(user.passwords(text), ["a secret"]);
    }
}

#[test]
fn invalid_address_is_rejected_without_its_password() {
    for (text, expected) in [
        ("hots=db password=secret", "option \"hots\""),
        ("password=a secret", "single quotes"),
        ("password=a secret=b", "after the password"),
        ("password='secret", "closing quote"),
        ("user= password=secret", "missing value"),
        ("dbname=postgres://u:secret@db", "contains a URL"),
        ("postgresql+psycopg://u:secret@db?a=b", "must start with"),
        ("u:secret@db/shop", "must start with"),
        ("postgres://u:a@secret@db", "%40"),
        ("postgres://u:1/secret@db", "%2F"),
        ("postgres://db:1?password=a@secret", "%40"),
        ("postgres://u:%secret@db", "%25"),
        ("postgres://u:secret%00@db", "zero byte"),
        ("postgres://u:secret", "invalid port"),
        ("postgres://db?password=a&secret", "%26"),
        ("postgres://[::1", "IPv6"),
        ("port=0", "invalid port"),
        ("host=a,b,c port=1,2", "one per host"),
        ("host=a,b hostaddr=::1", "one address per host"),
        ("connect_timeout=1s", "an integer"),
        ("sslpassword=secret", "not supported"),
        ("requiressl=1", "replace it with sslmode=require"),
    ] {
        User::new().assert_rejects(text, expected);
    }
}

#[test]
fn text_overrides_the_service_which_overrides_variables() {
    let mut user = User::new();
    user.write(
        ".pg_service.conf",
        "[a]\n# note\nhost=own\n port=2\n[bad]\npassword secret",
    );
    user.write("pg_service.conf", "[a]\ndbname=unused\n[b]\nhost=system");
    user.set("PGPORT", "3");
    user.set("PGDATABASE", "shop");
    user.set("PGSERVICE", "a");

    assert_eq!(user.parse("host=text").to_string(), "text:2/shop");
    assert_eq!(user.parse("port=''").to_string(), "own:5432/shop");
    assert_eq!(user.parse("service=b").to_string(), "system:3/shop");
    user.assert_rejects("service=bad", "line 6");
    user.assert_rejects("service=c", "not defined");
}

#[test]
fn default_socket_is_in_the_first_directory_that_exists() {
    let user = User::new();
    assert!(user.parse("shop").hosts[0].name.ends_with("/tmp"));
    user.write("run/file", "");
    assert!(user.parse("shop").hosts[0].name.ends_with("/run"));
}

#[test]
fn each_host_gets_the_first_matching_password() {
    let user = User::new();
    let lines = [
        "#a:*:*:*:comment",
        r"\*:*:*:*:literal",
        "a:*:*:alice",
        "a:1:*:*:port",
        r"a:5432:alice:alice:x\:\\y:ignored",
        "a:*:*:*:later",
        r"\:\:1:*:*:*:escaped",
        "::2:*:*:*:plain",
        "localhost:*:*:*:socket",
    ];
    user.write(".pgpass", &lines.join("\r\n"));

    assert_eq!(
        user.passwords("host=a,b,::1,::2,,/other"),
        [r"x:\y", "-", "escaped", "plain", "socket", "-"]
    );
    assert_eq!(user.passwords("host=a password=own"), ["own"]);
}

#[test]
fn password_file_that_others_can_read_is_ignored() {
    let mut user = User::new();
    let path = user.write("passwords", "*:*:*:*:secret");
    user.set("PGPASSFILE", &path);
    assert_eq!(user.passwords("shop"), ["secret"]);

    fs::set_permissions(path, Permissions::from_mode(0o640)).unwrap();

    assert_eq!(user.passwords("shop"), ["-"]);
}

#[test]
fn security_option_is_honored_or_rejected() {
    let mut user = User::new();
    assert_eq!(user.parse("postgres://db?ssl=true").tls.mode, Mode::Require);
    assert_eq!(
        user.parse("host=db gssencmode=disable").tls.mode,
        Mode::Prefer
    );
    user.assert_rejects("sslmode=''", "invalid sslmode");
    user.assert_rejects("gssencmode=require", "not supported");
    user.assert_rejects("host=db sslmode=verify-ca", "needs a CA");
    user.assert_rejects("host=db sslrootcert=/missing/ca", "no such file");
    user.assert_rejects("sslrootcert=system sslmode=require", "verify-full");
    user.assert_rejects("sslnegotiation=direct", "at least require");
    user.write(".postgresql/root.crt", &ca("root").pem());
    user.write(".postgresql/root.crl", "");
    user.assert_rejects("host=db", "revocation");
    user.set("PGREQUIREAUTH", "scram-sha-256");
    user.assert_rejects("shop", "PGREQUIREAUTH is not supported");
}

#[tokio::test(start_paused = true)]
async fn silent_hosts_time_out_in_turn() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let address = User::new().parse(&format!("host=127.0.0.1,127.0.0.1 port={port}"));

    let error = address.connect().await.unwrap_err();

    assert_eq!(
        error.to_string().matches("no response within 10 s").count(),
        2
    );
    assert!(!error.is_denied());
}

type Ca = CertifiedIssuer<'static, KeyPair>;

/// Returns the parameters of a certificate that is valid from 2020 to 2060.
fn parameters(common_name: &str, alternative_name: Option<&str>) -> CertificateParams {
    let names = Vec::from_iter(alternative_name.map(str::to_owned));
    let mut parameters = CertificateParams::new(names).unwrap();
    parameters
        .distinguished_name
        .push(DnType::CommonName, common_name);
    parameters.not_before = rcgen::date_time_ymd(2020, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(2060, 1, 1);
    parameters
}

fn ca(name: &str) -> Ca {
    let mut parameters = parameters(name, None);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ca::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

fn issue(ca: &Ca, common_name: &str, alternative_name: Option<&str>) -> CertificateDer<'static> {
    let key = KeyPair::generate().unwrap();
    parameters(common_name, alternative_name)
        .signed_by(&key, ca)
        .unwrap()
        .into()
}

fn verifies(ca: &Ca, der: &CertificateDer<'_>, host: &str, year: i32) -> bool {
    let verifier = Verifier::IssuerAndName(Roots::from_pem(ca.pem().as_bytes()).unwrap());
    let seconds = rcgen::date_time_ymd(year, 6, 1).unix_timestamp();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds.unsigned_abs()));
    verifier
        .verify_server_cert(der, &[], &host.try_into().unwrap(), &[], now)
        .is_ok()
}

#[test]
fn certificate_needs_the_right_issuer_name_and_date() {
    let root = ca("db");
    let namesake = ca("db");
    for der in [
        root.der(),
        &issue(&root, "db", None),
        &issue(&root, "other", Some("db")),
    ] {
        assert!(verifies(&root, der, "db", 2020));
        assert!(verifies(&root, der, "DB", 2059));
        assert!(!verifies(&namesake, der, "db", 2030));
        assert!(!verifies(&root, der, "other", 2030));
        assert!(!verifies(&root, der, "db", 2019));
        assert!(!verifies(&root, der, "db", 2060));
    }
}

#[test]
fn wildcard_in_a_common_name_matches_one_label() {
    let root = ca("root");
    let der = issue(&root, "*.example.com", None);

    assert!(verifies(&root, &der, "db.example.com", 2030));
    assert!(!verifies(&root, &der, "a.db.example.com", 2030));
    assert!(!verifies(&root, &der, "example.com", 2030));
}

#[test]
fn corrupt_certificate_is_rejected() {
    let root = ca("root");
    let der = issue(&root, "db", None);
    for index in 0..der.len() {
        let mut changed = der.to_vec();
        changed[index] ^= 1;

        assert!(!verifies(&root, &changed.into(), "db", 2030), "{index}");
        assert!(
            !verifies(&root, &der[..index].into(), "db", 2030),
            "{index}"
        );
    }
}

proptest! {
    #[test]
    fn arbitrary_address_causes_no_panic(
        text in r"(postgres://)?(host=|dbname=|password=|%41|[aé1 ,:@/?&'\\]){0,8}",
    ) {
        drop(Address::parse_in(&text, &User::new().environment));
    }
}
