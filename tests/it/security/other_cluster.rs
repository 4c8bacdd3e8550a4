//! Tests of the header `Highwater-Cluster`, in which a request names its cluster.

use highwater_common::secrets::read_or_create_token;

use crate::support::cluster::send;
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};

const OTHER: &str = "highwater-cluster: 0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn request_for_another_cluster_is_rejected_before_its_token_is_checked() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let token_file = directory.path().join("admin.token");
    read_or_create_token(&token_file).unwrap();
    let token = std::fs::read_to_string(&token_file).unwrap();
    let token = format!("authorization: Bearer {}", token.trim());
    let options = ["--admin-token-file", token_file.to_str().unwrap()];
    let arguments = with_args(serve_args(&data_dir), &options);
    let _node = Node::start(&directory.path().join("log"), arguments);
    let url = wait_until_ready(&data_dir).await;
    let sequence = format!("{url}/v1/sequences/p");
    let leases = format!("{sequence}/leases");
    assert_eq!(send("PUT", &sequence, "", &[&token]).await.status, 201);
    let status = format!("{url}/v1/cluster");
    let id = send("GET", &status, "", &[&token]).await.field("cluster");

    for (method, url) in [("POST", &leases), ("DELETE", &sequence), ("GET", &status)] {
        for headers in [
            &[OTHER, &token][..],
            &[OTHER, "authorization: Bearer unknown"],
            &[OTHER],
            &["highwater-cluster: production", &token],
        ] {
            let response = send(method, url, "", headers).await;

            let found = (response.field("code"), response.field("outcome"));
            assert_eq!(found, ("other_cluster".into(), "not_applied".into()));
            assert!(!response.text.contains(&id), "{}", response.text);
        }
    }

    let own = format!("highwater-cluster: {}", id.to_uppercase());
    assert_eq!(send("POST", &leases, "", &[&own]).await.status, 401);
    let granted = send("POST", &leases, "", &[&own, &token]).await;
    assert_eq!(granted.field("first"), "1");
}
