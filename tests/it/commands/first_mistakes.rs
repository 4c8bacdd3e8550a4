//! Tests of the commands that a new user is likely to get wrong.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use highwater_common::secrets::TokenSecret;
use serde_json::Value;
use tokio::net::TcpSocket;

use crate::support::cli::{CliOutput, highwater};
use crate::support::node::{wait_until_ready, with_args};
use crate::support::process::{Node, highwater_command, serve_args};
use crate::support::terminal::Terminal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_highwater");

async fn serve(directory: &Path, flags: &[&str]) -> (Node, String) {
    let data = directory.join("data");
    let mut command = highwater_command(with_args(serve_args(&data), flags));
    let node = Node::spawn(&mut command, &directory.join("node.log"));
    (node, wait_until_ready(&data).await)
}

/// Runs a command, and asserts its exit code.
fn run(line: &str, url: &str, exit: i32) -> CliOutput {
    let words: Vec<&str> = line.split(' ').chain(["--url", url]).collect();
    let output = highwater(&words);
    assert_eq!(output.exit, exit, "{line}: {}", output.err);
    output
}

/// Runs a command that must fail, and returns its JSON error.
fn error(line: &str, url: &str, exit: i32) -> Value {
    let output = run(&format!("{line} --json"), url, exit);
    serde_json::from_str::<Value>(&output.err).unwrap()["error"].take()
}

/// Reserves an address that refuses connections.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

#[tokio::test]
async fn unknown_sequence_suggests_similar_active_name() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = serve(directory.path(), &[]).await;
    for line in ["create photos", "create albums", "retire albums"] {
        run(&format!("sequence {line}"), &url, 0);
    }

    for line in [
        "lease photo",
        "next photo",
        "bench photo",
        "sequence show photo",
        "sequence advance photo 5",
        "sequence alter photo --cache 5",
        "sequence retire photo",
    ] {
        let error = error(line, &url, 3);

        assert_eq!(error["code"], "unknown_sequence", "{line}");
        let hint = "did you mean `photos`? Otherwise see `highwater sequence list`";
        assert_eq!(error["hint"], hint, "{line}");
    }
    for name in ["album", "tickets"] {
        let text = run(&format!("lease {name}"), &url, 3).err;
        assert!(text.contains("errors unknown_sequence`"), "{text}");
    }
}

#[tokio::test]
async fn unknown_sequence_keeps_its_hint_if_listing_is_denied() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name).display().to_string();
    let admin = path("admin");
    let worker = path("worker");
    fs::write(&admin, TokenSecret::generate().reveal()).unwrap();
    fs::set_permissions(&admin, fs::Permissions::from_mode(0o600)).unwrap();
    let (_node, url) = serve(directory.path(), &["--admin-token-file", &admin]).await;
    let token = format!("token create worker --scope lease:photo --out {worker}");
    for line in ["sequence create photos", &token] {
        run(&format!("{line} --token-file {admin}"), &url, 0);
    }
    run(&format!("sequence list --token-file {worker}"), &url, 6);

    let as_admin = run(&format!("lease photo --token-file {admin}"), &url, 3).err;
    let as_worker = run(&format!("lease photo --token-file {worker}"), &url, 3).err;

    assert!(as_admin.contains("did you mean `photos`?"), "{as_admin}");
    assert!(
        as_worker.contains("errors unknown_sequence`"),
        "{as_worker}"
    );
}

#[tokio::test]
async fn count_is_an_argument_or_an_option_but_not_both() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = serve(directory.path(), &[]).await;
    run("sequence create p", &url, 0);

    assert_eq!(run("lease p --count 5", &url, 0).out, "1 5\n");
    assert_eq!(run("next --count 2 p", &url, 0).out, "6\n7\n");
    assert_eq!(error("lease p 1 --count 5", &url, 2)["code"], "usage");
    assert_eq!(run("lease p 2", &url, 0).out, "8 9\n");
}

#[tokio::test]
async fn wait_needs_no_condition() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = serve(directory.path(), &[]).await;

    let text = run("wait", &url, 0).out;

    assert_eq!(text, "node 1 is the leader; 1 of 1 voters reachable\n");
}

#[test]
fn retry_is_reported_once_and_only_on_a_terminal() {
    let (_first, one) = closed_port();
    let (_second, other) = closed_port();
    let status = "status --timeout 2s";

    // With several addresses, the cluster check retries instead of the request.
    let terminals = [one.clone(), format!("{one},{other}")]
        .map(|urls| Terminal::run(&format!("'{PROGRAM}' {status} --url {urls}"), &[]));
    let piped = run(status, &one, 8).err;

    assert!(!piped.contains("retrying"), "{piped}");
    for mut terminal in terminals {
        let (exit, screen) = terminal.ended();
        let text = screen.lines;
        assert_eq!(exit.code(), Some(8), "{text}");
        let notes: Vec<_> = text
            .lines()
            .filter(|line| line.contains("retrying"))
            .collect();
        assert_eq!(notes.len(), 1, "{text}");
        assert!(notes[0].contains("connection refused"), "{text}");
    }
}

#[tokio::test]
async fn first_advance_omits_previous_mark() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = serve(directory.path(), &[]).await;
    run("sequence create p", &url, 0);

    let dry = run("sequence advance p 50 --dry-run", &url, 0).out;
    let real = run("sequence advance p 50", &url, 0).out;

    assert_eq!(dry, "p would advance to 50\n");
    assert_eq!(real, "p advanced to 50\n");
}

#[test]
fn timeout_out_of_range_has_code_usage() {
    let (_socket, url) = closed_port();

    for timeout in ["10ms", "2m"] {
        let error = error(&format!("lease p --timeout {timeout}"), &url, 2);

        assert_eq!(error["code"], "usage", "{timeout}");
    }
}
