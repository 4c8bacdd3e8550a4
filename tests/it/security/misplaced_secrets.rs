//! Tests that no error repeats a secret that a user has put in the wrong place.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use highwater_common::secrets::TokenSecret;
use tempfile::TempDir;

use crate::support::client::client_builder;
use crate::support::node::{highwater_command, run_to_exit};

const ADVICE: &str = "expected the path of a file, but got a secret";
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

    /// Runs a command line, which may start with a variable. Replaces `HOST` and `VALUE` in it.
    /// Returns the exit code and all output.
    async fn run(&self, line: &str, value: &str) -> (Option<i32>, String) {
        let host = self.silent.local_addr().unwrap().to_string();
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

#[tokio::test]
async fn path_that_resembles_a_secret_is_used_and_named() {
    let shell = Shell::new();
    let token = TokenSecret::generate();
    let existing = shell.directory.path().join(token.reveal());
    fs::write(&existing, TokenSecret::generate().reveal()).unwrap();
    fs::set_permissions(&existing, fs::Permissions::from_mode(0o600)).unwrap();

    for (line, path) in [
        ("next p --token-file VALUE", "hwt_worker.token"),
        (
            "config --cluster-secret-file VALUE",
            "etc/highwater/secrets/production/cluster",
        ),
    ] {
        let (exit, printed) = shell.run(line, path).await;

        assert_eq!(exit, Some(2), "{printed}");
        assert!(printed.contains(&format!("{path}: No such")), "{printed}");
    }
    let line = "config --admin-token-file VALUE";
    let (exit, printed) = shell.run(line, token.reveal()).await;
    assert_eq!(exit, Some(0), "{printed}");
}

#[tokio::test]
async fn secret_in_place_of_a_path_is_rejected_and_not_printed() {
    let shell = Shell::new();
    let token = TokenSecret::generate();
    let token = token.reveal();
    let digits = &token[4..40];
    let toml = format!("admin_token_file = '{token}'");
    fs::write(shell.directory.path().join("node.toml"), toml).unwrap();
    let key = format!("-----BEGIN PRIVATE KEY-----\n{digits}\n-----END PRIVATE KEY-----");
    let base64 = format!("a/{digits}+=");

    for (line, value) in [
        ("next p --token-file VALUE", token),
        ("next p --json --token-file ./VALUE", &token[..50]),
        ("next p --ca-cert VALUE", token),
        ("HIGHWATER_TOKEN_FILE=VALUE status", token),
        ("HIGHWATER_TOKEN_FILE=VALUE agent --socket s", token),
        ("HIGHWATER_LEAF_TOKEN_FILE=VALUE config", token),
        ("config --config node.toml", token),
        ("config --tls-cert c --tls-key=VALUE", &key),
        ("config --cluster-secret-file VALUE", &base64),
        ("config --cluster-secret-file VALUE", digits),
        (&format!("{SERVE} --admin-token-file VALUE"), token),
    ] {
        let (exit, printed) = shell.run(line, value).await;

        assert!(!printed.contains(digits), "{line}: {printed}");
        assert!(printed.contains(ADVICE), "{line}: {printed}");
        assert_eq!(exit, Some(2), "{line}");
    }
    assert_eq!(fs::read_dir(&shell.directory).unwrap().count(), 1);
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
