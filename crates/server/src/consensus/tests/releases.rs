//! Tests of peers that run another release.

use super::log::Log;
use super::stored::cluster;
use super::*;
use crate::consensus::Retention;

#[tokio::test]
async fn peer_before_0_10_has_no_status_and_is_logged_once() {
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
    let advice = "stop all nodes to upgrade, or roll through 0.10.1; see docs/operate/upgrade.md";

    wait_until_async(async || has_status(env!("CARGO_PKG_VERSION")).await).await;
    for version in ["0.10.0", "0.10.1", "1.0.0-rc.1"] {
        assert!(has_status(version).await, "{version}");
    }
    assert!(!log.text().contains(advice), "{}", log.text());

    for version in ["0.9.0", "0.9.0", "0.3.0"] {
        assert!(!has_status(version).await, "{version}");
    }
    let logged = log.text();
    assert_eq!(logged.matches(advice).count(), 1, "{logged}");
    assert!(logged.contains("node 2 runs 0.9.0"), "{logged}");

    // The peer is upgraded.
    assert!(has_status("0.10.1").await);
}

#[tokio::test]
async fn only_the_calls_of_0_11_are_kept_from_a_peer_of_0_10() {
    let peer = Node::start().await;
    let can_decode = |version: &str, call: &Call| {
        let status = NodeStatus {
            version: version.to_owned(),
            ..peer.service.status()
        };
        status.can_decode(call)
    };

    assert!(can_decode("0.10.0", &Call::Warnings));
    for call in [Call::Rates, Call::ElectionAge { term: 1 }] {
        assert!(!can_decode("0.10.1", &call), "{call:?}");
        assert!(can_decode(env!("CARGO_PKG_VERSION"), &call), "{call:?}");
    }
}
