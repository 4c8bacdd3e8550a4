//! Tests of peers that run another release.

use super::log::Log;
use super::stored::cluster;
use super::*;
use crate::consensus::Retention;

#[tokio::test]
async fn peer_before_0_11_has_no_status_and_is_logged_once() {
    let Some(log) = Log::capture() else {
        return;
    };
    let cluster = cluster(1);
    let nodes = cluster.start(Retention::default()).await;
    let peer = Node::start().await;
    let shared = &peer.service.shared;
    let incarnation = cluster.members[&id(1)].incarnation;
    shared.roster.lock().unwrap().insert(id(1), incarnation);
    let member = peer.member();
    let has_status = async |version| {
        *shared.version.lock().unwrap() = version;
        let status = nodes[0].consensus.status_of(id(NODE), &member, deadline());
        status.await.is_some()
    };
    let advice = "stop all nodes to upgrade, or roll through 0.13.0; see docs/operate/upgrade.md";

    wait_until_async(async || has_status(env!("CARGO_PKG_VERSION")).await).await;
    for version in ["0.11.0", "0.13.0", "1.0.0-rc.1"] {
        assert!(has_status(version).await, "{version}");
    }
    assert!(!log.text().contains(advice), "{}", log.text());

    for version in ["0.10.1", "0.10.0", "0.3.0"] {
        assert!(!has_status(version).await, "{version}");
    }
    let logged = log.text();
    assert_eq!(logged.matches(advice).count(), 1, "{logged}");
    assert!(logged.contains("node 2 runs 0.10.1"), "{logged}");

    // The peer is upgraded.
    assert!(has_status("0.11.0").await);
}
