//! Tests that no error repeats a secret that a user has put in the wrong place.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use highwater_common::secrets::TokenSecret;
use tempfile::TempDir;

use crate::support::client::client_builder;
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until_ready, with_args,
};

/// The options that keep a node off the default ports, if it starts by mistake.
const SERVE: &str = "serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";

/// A working directory, and a port that never responds.
struct Shell {
    directory: TempDir,
    silent: TcpListener,
}

impl Shell {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            silent: TcpListener::bind("127.0.0.1:0").unwrap(),
        }
    }

    /// Runs a command line, which may start with a variable. Replaces `SERVE`, `HOST` and `VALUE`
    /// in it. Returns the exit code and all output.
    async fn run(&self, line: &str, value: &str) -> (Option<i32>, String) {
        let host = self.silent.local_addr().unwrap().to_string();
        let line = line.replace("SERVE", SERVE);
        let words = line.split(' ');
        let words = words.map(|word| word.replace("HOST", &host).replace("VALUE", value));
        let mut words = words.peekable();
        let variable = words.next_if(|word| word.starts_with("HIGHWATER_"));
        let mut command = highwater_command(words);
        command
            .env("HIGHWATER_URL", &host)
            .envs(variable.as_deref().and_then(|it| it.split_once('=')))
            .current_dir(&self.directory);
        let output = run_to_exit(command).await;
        let printed = String::from_utf8([output.stdout, output.stderr].concat());
        (output.status.code(), printed.unwrap())
    }
}

/// Each command line that reads a credential, and the setting that its error must name.
const READERS: [(&str, &str); 12] = [
    ("token rotate t --secret-file=VALUE", "--secret-file"),
    (
        "config --peer-tls-cert cert --peer-tls-key key --peer-tls-ca=VALUE",
        "--peer-tls-ca",
    ),
    ("next p --token-file=VALUE", "--token-file"),
    ("next p --ca-cert=VALUE", "--ca-cert"),
    ("HIGHWATER_TOKEN_FILE=VALUE status", "HIGHWATER_TOKEN_FILE"),
    ("agent --socket s --token-file=VALUE", "--token-file"),
    (
        "HIGHWATER_LEAF_TOKEN_FILE=VALUE config",
        "--leaf-token-file",
    ),
    (
        "config --cluster-secret-file=VALUE",
        "--cluster-secret-file",
    ),
    ("SERVE --cluster-secret-file=VALUE", "--cluster-secret-file"),
    ("config --json --tls-cert cert --tls-key=VALUE", "--tls-key"),
    ("config --tls-cert=VALUE --tls-key key", "--tls-cert"),
    (
        "config --peer-tls-cert cert --peer-tls-key=VALUE --peer-tls-ca cert",
        "--peer-tls-key",
    ),
];

/// The settings among [`READERS`] that name a certificate.
const CERTIFICATES: [&str; 3] = ["--ca-cert", "--tls-cert", "--peer-tls-ca"];
/// A secret without padding, which looks like a directory and a file.
const BASE64: &str = "Zm9vYmFyMDEyMzQ1/Njc4OWFiY2RlZmdoaWprbG1ub3A";

/// Each value of a file's setting, and whether it is printed for a secret and for a certificate.
/// `DIR` and `keys` exist, and `@` stands for the digits of a token.
const MISSING_FILES: [(&str, bool, bool); 24] = [
    ("DIR/worker.token", true, true),
    ("./worker.token", true, true),
    ("DIR/no-mount/highwater/production/worker-token", true, true),
    ("./no-mount/rootCA.pem", true, true),
    ("no-mount/ca.crt", false, true),
    ("missing.crt", false, true),
    ("/no-mount/ca.crt", false, true),
    ("BASE64", false, false),
    ("/2RPEsV0mn69M1lagOfZV026PSVbtZHT", false, false),
    ("./BASE64", false, false),
    ("DIR/BASE64", false, false),
    ("./c2Vj/cmV0+w==", false, false),
    (
        "DIR/no-mount/0123456789abcdef0123456789abcdef",
        false,
        false,
    ),
    (
        "-----BEGIN PRIVATE KEY-----\nBASE64\n-----END PRIVATE KEY-----",
        false,
        false,
    ),
    ("keys/no-mount/Worker", true, true),
    ("keys/@", true, true),
    ("./@", true, true),
    ("keys/BASE64", false, false),
    ("hwt_@", false, false),
    ("./hwt_@", false, false),
    ("./no-mount/hwt_@", false, false),
    ("@", false, false),
    ("/@", false, false),
    ("k9!p/4w.x#q7", false, false),
];

#[tokio::test]
async fn missing_file_has_its_setting_named_and_its_path_unless_that_may_be_a_secret() {
    let shell = Shell::new();
    let directory = shell.directory.path();
    fs::write(directory.join("cert"), "").unwrap();
    fs::write(directory.join("key"), "").unwrap();
    fs::set_permissions(directory.join("key"), fs::Permissions::from_mode(0o600)).unwrap();
    fs::create_dir(directory.join("keys")).unwrap();
    let token = TokenSecret::generate();

    for (form, for_secret, for_certificate) in MISSING_FILES {
        let value = form
            .replace("BASE64", BASE64)
            .replace("DIR", directory.to_str().unwrap())
            .replace('@', &token.reveal()[4..]);
        let end = &value[value.len() - 8..];
        for (line, setting) in READERS {
            let (exit, printed) = shell.run(line, &value).await;

            let is_certificate = CERTIFICATES.contains(&setting);
            let is_printed = if is_certificate {
                for_certificate
            } else {
                for_secret
            };
            let (_, error) = printed.rsplit_once("cannot ").expect(&printed);
            assert_eq!(printed.contains(end), is_printed, "{line}: {printed}");
            let is_named = error.contains(setting) || printed.contains(&format!("use {setting}"));
            assert!(is_named, "{line}: {printed}");
            assert_eq!(exit, Some(2), "{line}: {printed}");
        }
    }
}

#[tokio::test]
async fn config_lists_the_path_of_a_missing_certificate() {
    let line = "config --tls-cert /no-mount/node.crt --tls-key /no-mount/node.key --ca-cert ca.pem";

    let (_, printed) = Shell::new().run(line, "").await;

    let value = |name| {
        let row = printed.lines().find_map(|row| row.strip_prefix(name));
        row.unwrap().split_whitespace().next().unwrap()
    };
    assert_eq!(value("tls_cert "), "/no-mount/node.crt");
    assert_eq!(value("ca_cert "), "ca.pem");
    assert_eq!(value("tls_key "), "<not");
}

#[tokio::test]
async fn missing_directory_is_named_unless_it_may_be_a_secret() {
    let shell = Shell::new();
    let padded = format!("{BASE64}=");

    for (value, is_printed) in [
        ("certs", true),
        ("/no-mount/certs", true),
        ("./no-mount/Certs", true),
        (&padded, false),
    ] {
        let (exit, printed) = shell.run("cert node a --dir=VALUE", value).await;

        assert_eq!(printed.contains(value), is_printed, "{printed}");
        assert_eq!(exit, Some(2), "{printed}");
    }
}

#[tokio::test]
async fn token_in_place_of_the_admin_token_file_is_rejected_and_not_printed() {
    let shell = Shell::new();
    let token = TokenSecret::generate();
    let token = token.reveal();
    let toml = format!("admin_token_file = '{token}'");
    fs::write(shell.directory.path().join("node.toml"), toml).unwrap();

    for (line, value) in [
        ("SERVE --admin-token-file VALUE", token),
        ("SERVE --admin-token-file ./VALUE", &token[..50]),
        ("SERVE --admin-token-file a/VALUE", &token[4..]),
        ("config --admin-token-file ./VALUE", token),
        ("config --config node.toml", token),
    ] {
        let (exit, printed) = shell.run(line, value).await;

        assert!(!printed.contains(&token[4..40]), "{line}: {printed}");
        assert!(printed.contains("use --admin-token-file"), "{printed}");
        assert_eq!(exit, Some(2), "{line}");
    }
    assert_eq!(fs::read_dir(&shell.directory).unwrap().count(), 1);
}

// Release 0.11.0 took a token in place of the path as the name of a new file.
#[tokio::test]
async fn generated_admin_token_works_before_and_after_its_file_is_renamed() {
    let shell = Shell::new();
    let path = |name: &str| shell.directory.path().join(name).display().to_string();
    let given = TokenSecret::generate();
    let generated = TokenSecret::generate();
    for name in [given.reveal(), "operator.token"] {
        fs::write(path(name), generated.reveal()).unwrap();
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let data = shell.directory.path().join("data");

    for name in [given.reveal(), "admin.token"] {
        fs::rename(path(given.reveal()), path(name)).unwrap();
        let arguments = with_args(serve_args(&data), &["--admin-token-file", &path(name)]);
        let node = Node::start(&shell.directory.path().join("log"), arguments);
        let url = wait_until_ready(&data).await;

        let list = "token list --token-file operator.token --url VALUE";
        let (exit, printed) = shell.run(list, &url).await;

        assert_eq!(exit, Some(0), "{printed}");
        assert!(node.terminate().await.success());
    }
}

#[tokio::test]
async fn other_errors_omit_tokens_and_passwords() {
    let shell = Shell::new();
    let token = TokenSecret::generate();
    let digits = &token.reveal()[4..];

    for line in [
        "status hwt_VALUE",
        "next p hwt_VALUE --json",
        "verify hwt_VALUE",
        "status --url http://app:VALUE@HOST",
        "status --url app:VALUE@HOST",
        "status --url http://app:VALUE/a@HOST",
        "status --url http://app:VALUE,a@HOST",
        "status --url http://HOST?token=hwt_VALUE",
        "status http://app:VALUE@HOST",
        "config --join http://app:VALUE@HOST",
        "config --listen http://app:VALUE@HOST",
    ] {
        let (exit, printed) = shell.run(line, digits).await;

        assert!(!printed.contains(digits), "{line}: {printed}");
        assert_eq!(exit, Some(2), "{line}: {printed}");
    }
}

#[tokio::test]
async fn suggestion_of_a_file_setting_warns_against_the_secret() {
    let shell = Shell::new();
    let toml = "cluster_secret = 'a'";
    fs::write(shell.directory.path().join("node.toml"), toml).unwrap();

    for line in [
        "HIGHWATER_TOKEN=a next p --ca-cert missing",
        "next p --token a",
        "config --config node.toml",
    ] {
        let (_, printed) = shell.run(line, "").await;

        assert!(printed.contains("path and not the secret?"), "{printed}");
    }
}

#[test]
fn rust_client_omits_tokens_and_passwords_from_its_errors() {
    let token = TokenSecret::generate();
    let token = token.reveal();
    let digits = &token[4..];
    let builder = |url: &str| client_builder(url.split(','));
    let url = "https://node.invalid";

    for builder in [
        builder(url).token_file(token),
        builder(url).token_file(digits),
        builder(url).ca_certificate(token),
        builder(&format!("{url}?token={token}")),
        builder(&format!("http://app:{digits}/a@node.invalid")),
        builder(&format!("http://app:{digits},a@node.invalid")),
    ] {
        let error = builder.build().unwrap_err();

        let printed = format!("{error} {error:?}");
        assert!(!printed.contains(digits), "{printed}");
    }
    assert!(builder("https://node.invalid/@team").build().is_ok());
}
