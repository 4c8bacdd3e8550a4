//! Tests `highwater wait` at a single node.

use std::fs;

use highwater::chaos::ClaimedPort;

use crate::support::backup::{back_up_directory, run_restore};
use crate::support::cli::highwater;
use crate::support::cluster::send;
use crate::support::node::{Node, populated_data_dir, serve_args_on_ports, with_args};

#[tokio::test]
async fn wait_passes_with_a_lease_token_during_a_pending_restore_once_the_node_grants() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let file = |name: &str| path(name).display().to_string();
    let old = populated_data_dir(directory.path(), "old").await;
    back_up_directory(&old, &path("backup"));
    let restored = run_restore(&path("backup"), &path("data"), &["--advance-by", "100"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);
    assert_eq!(
        highwater(&["token", "generate", "--out", &file("admin")]).exit,
        0
    );
    let ports = ClaimedPort::claim(2).unwrap();
    let url = format!("http://{}", ports[0].address());
    let succeed = |token: &str, words: &[&str]| {
        let output = highwater(&[words, &["--url", &url, "--token-file", &file(token)]].concat());
        assert_eq!(output.exit, 0, "{words:?}: {}", output.err);
        output.out
    };
    let start = || {
        let arguments = serve_args_on_ports(&ports, &path("data"));
        // With long heartbeats, a restarted node reports a leader well before it has recovered.
        let timing = ["--heartbeat-ms", "400", "--election-timeout-ms", "2000"];
        let arguments = with_args(arguments, &["--admin-token-file", &file("admin")]);
        Node::start(&path("log"), with_args(arguments, &timing))
    };
    let node = start();
    succeed("admin", &["wait"]);
    let create = ["token", "create", "web", "--scope", "lease:photos"];
    succeed("admin", &[&create[..], &["--out", &file("web")]].concat());
    assert!(succeed("admin", &["status"]).contains("restore pending"));
    node.terminate().await;

    let _node = start();
    succeed("admin", &["wait", "--ready"]);

    let token = fs::read_to_string(path("web")).unwrap();
    let header = format!("authorization: Bearer {}", token.trim());
    let leases = format!("{url}/v1/sequences/photos/leases");
    let leased = send("POST", &leases, "", &[&header]).await;
    assert_eq!(leased.status, 201, "{}", leased.text);
    succeed("web", &["wait", "--ready", "--members", "1"]);
}
