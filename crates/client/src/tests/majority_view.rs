//! Tests of the node whose view of the members a client returns, on a paused clock. A host's name
//! selects its view.

use std::future::pending;

use futures_core::future::BoxFuture;
use highwater_common::wire::MemberDisk;
use reqwest::{Request, Response};
use serde_json::json;
use tokio::time::Instant;

use super::*;

/// Returns the view of a node that reaches only these members. Node 2 leads if it is among them.
fn view(reachable: &[u64]) -> Response {
    let members = [1, 2, 3].map(|id| {
        let is_reachable = reachable.contains(&id);
        let role = if id == 2 && is_reachable {
            "leader"
        } else {
            "follower"
        };
        json!({
            "id": id, "role": role, "incarnation": "", "api": "", "peer": "",
            "reachable": is_reachable, "disk": is_reachable.then_some(MemberDisk::Fit),
        })
    });
    let body = json!({
        "cluster": "c", "epoch": 1, "node": reachable[0], "term": 1, "feature_level": 1,
        "members": members,
    });
    http::Response::new(body.to_string()).into()
}

fn send(request: Request) -> BoxFuture<'static, Result<Response, SendError>> {
    Box::pin(async move {
        Ok(match request.url().host_str().unwrap() {
            "partitioned" => view(&[1]),
            "alone" => view(&[3]),
            "firewalled" => view(&[1, 3]),
            "majority" => view(&[2, 3]),
            _ => pending().await,
        })
    })
}

fn client_of(hosts: &[&str]) -> Client {
    let nodes = hosts.iter().map(|host| format!("{host}:1"));
    let builder = Client::builder().nodes(nodes);
    builder.transport(send).build().unwrap()
}

/// Returns the node that has reported the status, and the duration of the call.
async fn reporter(hosts: &[&str]) -> (u64, Duration) {
    let client = client_of(hosts);
    // The first call also runs the cluster check.
    client.cluster_id().await.unwrap();
    let began = Instant::now();
    (client.cluster().await.unwrap().node, began.elapsed())
}

#[tokio::test(start_paused = true)]
async fn view_of_a_majority_is_returned_whichever_node_is_listed_first() {
    for hosts in [
        ["partitioned", "frozen", "majority"],
        ["majority", "frozen", "partitioned"],
    ] {
        assert_eq!(reporter(&hosts).await, (2, Duration::ZERO), "{hosts:?}");
        let members = client_of(&hosts).members().list().await.unwrap();
        assert_eq!(members[0].reachable, Some(false), "{hosts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn view_with_a_leader_is_preferred_to_that_of_a_node_that_cannot_reach_it() {
    let with_leader = reporter(&["firewalled", "frozen", "majority"]).await;
    let without_leader = reporter(&["firewalled", "alone"]).await;

    assert_eq!(with_leader, (2, Duration::ZERO));
    assert_eq!(without_leader, (1, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn view_of_a_minority_is_returned_if_no_node_reaches_a_majority() {
    let both_respond = reporter(&["partitioned", "alone"]).await;
    let one_is_frozen = reporter(&["partitioned", "frozen"]).await;

    assert_eq!(both_respond, (1, Duration::ZERO));
    assert_eq!(one_is_frozen, (1, Duration::from_millis(500)));
}
