//! A rolled-back node whose log ends before the current leader joined.

use std::fs;
use std::path::Path;

use super::addresses::run;
use crate::support::cluster::send;
use crate::support::namespaces::enter_private_network;
use crate::support::node::{
    Node, highwater_command, lease_photos, member_args, run_to_exit, wait_until, wait_until_ready,
};

const FIRST_URL: &str = "http://127.0.0.1:7101";

fn start(root: &Path, id: u64, log: &str) -> Node {
    let arguments = member_args(&root.join("cluster.toml"), id, &root.join(id.to_string()));
    Node::start(&root.join(format!("{log}.log")), arguments)
}

/// Repeats an idempotent command until it succeeds.
async fn succeed(words: &str) {
    wait_until(words, async || {
        let command = highwater_command(words.split(' ').chain(["--url", FIRST_URL]));
        run_to_exit(command).await.status.success()
    })
    .await;
}

#[tokio::test]
async fn rolled_back_node_exits_although_its_log_lacks_the_leader() {
    if !enter_private_network() {
        return;
    }
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let entry = |id| {
        format!("[[node]]\nid = {id}\napi = \"127.0.0.1:710{id}\"\npeer = \"127.0.0.1:720{id}\"\n")
    };
    let nodes = [1, 2, 3].map(entry).concat();
    let file = format!("[cluster]\nname = \"ids\"\n{nodes}");
    fs::write(root.join("cluster.toml"), file).unwrap();
    let [_first, _second, third] = [1, 2, 3].map(|id| start(root, id, &id.to_string()));
    let third_dir = root.join("3");
    lease_photos(&[wait_until_ready(&third_dir).await]).await;
    succeed("cluster transfer-leader --to 1").await;

    // A large entry blocks node 3's log, so it learns only the vote of the next leader.
    run("nft add table ip mtu");
    run("nft add chain ip mtu input { type filter hook input priority 0 ; }");
    run("nft add rule ip mtu input tcp dport 7203 ip length > 1450 drop");
    let leases = format!("[{}]", vec![r#"{"sequence": "photos"}"#; 200].join(","));
    let json = ["content-type: application/json"];
    let response = send("POST", &format!("{FIRST_URL}/v1/leases"), &leases, &json).await;
    assert!(response.text.contains("first"), "{}", response.text);
    let fourth_dir = root.join("4");
    let join = "serve --listen 127.0.0.1:7104 --peer-listen 127.0.0.1:7204 --join";
    let join = (join.split(' ')).chain([FIRST_URL, "--data-dir", fourth_dir.to_str().unwrap()]);
    let _fourth = Node::start(&root.join("4.log"), join);
    wait_until_ready(&fourth_dir).await;
    succeed("member add 4").await;
    succeed("cluster transfer-leader --to 4").await;
    wait_until("node 3 follows node 4", async || {
        third.log().contains("leader=4")
    })
    .await;
    third.kill().await;
    let copy = root.join("copy");
    run(&format!("cp -a {} {}", third_dir.display(), copy.display()));

    // Only node 4 sees the acknowledgments that the copy lacks.
    run("nft delete table ip mtu");
    let third = start(root, 3, "3-again");
    wait_until("node 3 has acknowledged every entry", async || {
        let status = send("GET", &format!("{FIRST_URL}/v1/cluster"), "", &[]).await;
        let status: serde_json::Value = serde_json::from_str(&status.text).unwrap();
        status["members"][2]["lag"] == 0
    })
    .await;
    third.kill().await;
    fs::remove_dir_all(&third_dir).unwrap();
    fs::rename(&copy, &third_dir).unwrap();

    let log = start(root, 3, "3-copy").wait_until_failed().await;

    assert!(log.contains("older copy of its data directory"), "{log}");
}
