//! Tests of an unknown token at a node that has no leader, and so cannot verify it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use highwater::TokenSecret;

use crate::support::cli::highwater;
use crate::support::cluster::{FAST_ELECTIONS, program, send, three_nodes_with, wait_for_readyz};

#[tokio::test]
async fn node_without_a_quorum_reports_that_it_cannot_verify_an_unknown_token() {
    let directory = tempfile::tempdir().unwrap();
    let admin = directory.path().join("admin.token");
    let admin = admin.to_str().unwrap();
    let flags = [FAST_ELECTIONS, "--admin-token-file", admin];
    let mut cluster = three_nodes_with(directory.path(), program(), &flags).await;
    let url = cluster.url(1).unwrap();
    let token = TokenSecret::generate();
    let unknown = directory.path().join("unknown.token");
    fs::write(&unknown, token.reveal()).unwrap();
    fs::set_permissions(&unknown, Permissions::from_mode(0o600)).unwrap();

    cluster.kill(&[2, 3]).await.unwrap();
    wait_for_readyz(&url, 503, "no leader\n").await;

    let authorization = format!("Authorization: Bearer {}", token.reveal());
    let history = format!("{url}/v1/cluster/history");
    let response = send("GET", &history, "", &[&authorization]).await;
    assert_eq!(response.field("code"), "no_leader");
    let status = |file| {
        highwater(&[
            "status",
            "--url",
            &url,
            "--token-file",
            file,
            "--timeout",
            "5s",
        ])
    };
    let rejected = status(unknown.to_str().unwrap());
    assert!(
        rejected.err.contains("this node cannot verify the token"),
        "{}",
        rejected.err
    );
    // The hint suggests this token.
    let accepted = status(admin);
    assert!(
        accepted.out.contains("quorum"),
        "{}{}",
        accepted.out,
        accepted.err
    );
}
