//! Tests of addresses without a scheme, for the commands and the nodes that send a token.

use std::path::Path;

use highwater::chaos::ClaimedPort;
use tempfile::tempdir;

use crate::support::cli::highwater;
use crate::support::node::{Node, serve_args_on_ports, wait_until, wait_until_ready, with_args};

/// Starts a node that requires a token and has no TLS. Returns it, the token's file, and an address
/// without a scheme that reaches the node although its host is not loopback.
async fn plain_node(directory: &Path, ports: &[ClaimedPort]) -> (Node, String, String) {
    let token = directory.join("token").to_str().unwrap().to_owned();
    assert_eq!(highwater(&["token", "generate", "--out", &token]).exit, 0);
    let data_dir = directory.join("plain");
    let arguments = serve_args_on_ports(ports, &data_dir);
    let arguments = with_args(arguments, &["--admin-token-file", &token]);
    let node = Node::start(&directory.join("plain.log"), arguments);
    wait_until_ready(&data_dir).await;
    (
        node,
        token,
        format!("0.0.0.0:{}", ports[0].address().port()),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn command_sends_its_token_in_clear_text_only_to_loopback_or_http() {
    let directory = tempdir().unwrap();
    let ports = ClaimedPort::claim(2).unwrap();
    let (_node, token, bare) = plain_node(directory.path(), &ports).await;
    let list = ["sequence", "list", "--token-file", &token, "--url"];

    let failed = highwater(&[&list[..], &[&bare, "--timeout", "2s"]].concat());

    assert_ne!(failed.exit, 0);
    assert!(
        failed.err.contains("use http:// in --url"),
        "{}",
        failed.err
    );
    for url in [format!("http://{bare}"), ports[0].address().to_string()] {
        let listed = highwater(&[&list[..], &[&url]].concat());
        assert_eq!(listed.exit, 0, "{url}: {}", listed.err);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn joiner_sends_its_token_in_clear_text_only_after_the_advice_is_followed() {
    let directory = tempdir().unwrap();
    let ports = ClaimedPort::claim(4).unwrap();
    let (_node, token, bare) = plain_node(directory.path(), &ports).await;
    let join = |name: &str, options: &[&str]| {
        let arguments = serve_args_on_ports(&ports[2..], &directory.path().join(name));
        let arguments = with_args(arguments, &["--admin-token-file", &token]);
        let log = directory.path().join(format!("{name}.log"));
        Node::start(&log, with_args(arguments, options))
    };

    for (name, options) in [
        ("automatic", &["--join", &bare, "--auto-join"][..]),
        ("manual", &["--join", &bare][..]),
    ] {
        let joiner = join(name, options);
        let has_advice = async || joiner.log().contains("use http:// in --join");
        wait_until("the joiner logs the fix", has_advice).await;
        joiner.kill().await;
    }

    let _joiner = join("manual", &["--join", &format!("http://{bare}")]);
    wait_until_ready(&directory.path().join("manual")).await;
}
