//! Tests the commands that take a member's address.

use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use super::Pods;
use crate::support::cluster::send;
use crate::support::process::highwater_command;
use crate::support::timeouts::WAIT_TIMEOUT;

/// Runs a command that must succeed at pod 0, and returns its output.
fn succeed(pods: &Pods, command: &str) -> String {
    let output = pods.cli(command, &[0]);
    assert_eq!(output.exit, 0, "{command}: {}{}", output.out, output.err);
    output.out
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn address_names_a_host_whose_id_has_changed() {
    let mut pods = Pods::cluster(3).await;
    pods.lose_volume(2).await;
    pods.start(2);
    assert_eq!(pods.wait_for_voters(3).await[2], 4);
    let api = pods.api(2);
    let peer = pods.peer(2);

    for name in [&api, &peer, "4"] {
        succeed(&pods, "wait --members 3");
        let verdict = pods.cli(&format!("status --can-stop {name}"), &[0]).out;
        assert!(
            verdict.starts_with(&format!("node 4 at {api} ")),
            "{verdict}"
        );
    }
    let json = pods
        .cli(&format!("status --can-stop {api} --json"), &[0])
        .out;
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!([&json["api"], &json["peer"]], [&json!(api), &json!(peer)]);
    for (command, result) in [
        (format!("cluster transfer-leader --to {peer}"), "the leader"),
        (format!("member demote {api}"), "a learner"),
        (format!("member promote {peer}"), "a voter"),
        (format!("member remove {api}"), "not a member"),
    ] {
        assert_eq!(succeed(&pods, &command), format!("node 4 is {result}\n"));
    }

    for command in [
        "member remove",
        "member demote",
        "member promote",
        "member replace --with 1",
        "member add --timeout 3s",
        "status --can-stop",
        "cluster transfer-leader --to",
    ] {
        let output = pods.cli(&format!("{command} {api}"), &[0]);
        assert_eq!(output.exit, 3, "{command}: {}", output.err);
        assert!(output.err.contains(&api), "{command}: {}", output.err);
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn replacement_waits_for_the_named_node_and_keeps_a_demoted_one() {
    let mut pods = Pods::cluster(4).await;
    let ids = pods.wait_for_voters(4).await;
    succeed(&pods, &format!("member demote {}", pods.api(3)));
    pods.take(2).kill().await;
    let command = format!("member replace {} --with {}", pods.api(2), pods.peer(4));
    let mut replace = highwater_command(command.split(' '));
    replace.args(["--url", &pods.url(0)]).stderr(Stdio::piped());

    let mut replace = replace.spawn().unwrap();
    let mut notes = BufReader::new(replace.stderr.take().unwrap()).lines();
    let waiting = async {
        while let Some(note) = notes.next_line().await.unwrap() {
            if note.starts_with("waiting: no member has the address") {
                return;
            }
        }
        panic!("the command did not wait");
    };
    timeout(WAIT_TIMEOUT, waiting).await.unwrap();
    pods.start(4);
    let replaced = timeout(WAIT_TIMEOUT, replace.wait()).await.unwrap();

    assert!(replaced.unwrap().success());
    assert_eq!(pods.roles(0).await, (vec![ids[0], ids[1], 5], vec![ids[3]]));
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn no_member_is_removed_for_a_mistyped_or_shared_address() {
    let pods = Pods::cluster(3).await;
    let keep = |last: String| {
        format!(
            "member prune --keep {},{},{last}",
            pods.api(0),
            pods.peer(1)
        )
    };

    let mistyped = pods.cli(&keep("typo:7201".to_owned()), &[0]);
    assert_eq!(mistyped.exit, 3, "{}", mistyped.err);

    // Node 4 has the addresses of pod 2, and node 5 those of pod 3. Neither ever starts.
    for (incarnation, pod) in [(4, 2), (5, 3)] {
        let node = json!({
            "incarnation": format!("{incarnation:032x}"),
            "feature_level_max": 5,
            "api": pods.api(pod),
            "peer": pods.peer(pod),
        });
        let members = format!("{}/v1/cluster/members", pods.url(0));
        send("POST", &members, &node.to_string(), &[]).await;
    }
    let is_added = async || pods.roles(0).await.1 == [4, 5];
    super::wait_until("both nodes are learners", is_added).await;
    for command in [
        keep(pods.api(2)),
        format!("member remove {}", pods.api(2)),
        format!("status --can-stop {}", pods.peer(2)),
    ] {
        let output = pods.cli(&format!("{command} --timeout 3s"), &[0]);
        assert_eq!(output.exit, 4, "{command}: {}", output.err);
        assert!(output.err.contains("name one by its id"), "{}", output.err);
    }
    assert_eq!(pods.roles(0).await, (vec![1, 2, 3], vec![4, 5]));

    succeed(&pods, "member remove 4");
    assert_eq!(
        succeed(&pods, &keep(pods.api(2))),
        "node 5 is not a member\n"
    );
}
