//! Tests of membership changes: the examples on the members page, joining, and the membership API.

use std::fs;

use highwater::RangeCount;
use highwater::chaos::ClaimedPort;
use serde_json::{Value, json};

use crate::docs::pages::run_page;
use crate::support::cluster::{WAIT_TIMEOUT, client, create_sequence, send, three_nodes};
use crate::support::examples::{assert_prints, run};
use crate::support::manual::read_page;
use crate::support::node::{
    Node, os_args, serve_args, serve_args_on_ports, start_on_ports, wait_until_ready, with_args,
};

#[tokio::test]
async fn members_page_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let ports = ClaimedPort::claim(10).unwrap();
    let mut page = read_page("docs/operate/members.md").to_owned();
    let mut urls = Vec::new();
    for (number, port) in (1..=5).flat_map(|n| [7100 + n, 7200 + n]).zip(&ports) {
        let address = port.address().to_string();
        page = page.replace(&format!("127.0.0.1:{number}"), &address);
        if number < 7200 {
            urls.push(address);
        }
    }
    let urls = urls.join(",");
    let mut nodes = Vec::new();

    run_page(&page, directory.path(), &urls, &mut nodes).await;

    assert_eq!(nodes.len(), 5, "number of nodes started");
}

#[tokio::test]
async fn joiner_waits_for_unreachable_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let first = directory.path().join("1");
    let second = directory.path().join("2");
    let ports = ClaimedPort::claim(4).unwrap();
    let url = format!("http://{}", ports[0].address());
    let join = |url: &str| {
        let arguments = with_args(serve_args_on_ports(&ports[2..], &second), &["--join", url]);
        Node::start(&directory.path().join("2.log"), arguments)
    };
    let joins = join(&url);
    joins
        .wait_until_logged("waiting for the cluster to admit this node", 1)
        .await;
    assert!(!second.join("ready.json").exists());

    let _first = start_on_ports(&ports, &directory.path().join("1.log"), &first);
    let at = wait_until_ready(&second).await;
    let ready: Value =
        serde_json::from_slice(&fs::read(second.join("ready.json")).unwrap()).unwrap();
    assert_eq!(ready["node"], 2);
    let created = send("PUT", &format!("{at}/v1/sequences/p"), "", &[]).await;
    assert_eq!(created.status, 201, "a learner accepts requests");

    // A member restarts with `--join`, even if that address is no longer reachable.
    joins.kill().await;
    let closed = ClaimedPort::claim(1).unwrap();
    let _again = join(&format!("http://{}", closed[0].address()));
    wait_until_ready(&second).await;
}

// A node must not return with an empty disk under its old id (databendlabs/openraft#2002).
#[tokio::test]
async fn wiped_node_is_rejected_and_rejoins_with_new_id() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let p = create_sequence(&cluster, "p").await;
    let urls = cluster.urls();
    cluster.kill(&[3]).await.unwrap();
    fs::remove_dir_all(cluster.data_dir(3).unwrap()).unwrap();
    cluster.start(&[3]).unwrap();
    let died = cluster
        .all_ready(WAIT_TIMEOUT)
        .await
        .unwrap_err()
        .to_string();
    assert!(died.contains("node 3 has lost its data"), "{died}");

    let new = directory.path().join("new");
    let peer = cluster.peer_address(3).unwrap().to_string();
    let api = urls[2].strip_prefix("http://").unwrap();
    let mut arguments = os_args(&["serve", "--listen", api, "--peer-listen", &peer]);
    arguments.extend(["--data-dir".into(), new.clone().into()]);
    let arguments = with_args(arguments, &["--join", &urls[..2].join(",")]);
    let _new = Node::start(&directory.path().join("new.log"), arguments);
    wait_until_ready(&new).await;
    let replaced = client(&cluster).members().replace(3, 4).await;

    assert!(replaced.unwrap());
    let shown = client(&cluster).members().list().await.unwrap();
    let ids: Vec<u64> = shown.iter().map(|member| member.id).collect();
    assert_eq!(ids, [1, 2, 4]);
    cluster.kill(&[1]).await.unwrap();
    client(&cluster).lease(&p, RangeCount::ONE).await.unwrap();
}

#[tokio::test]
async fn invalid_membership_requests_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let url = format!("{}/v1/cluster/members", cluster.urls()[0]);
    let node = |incarnation: &str, api: &str, peer: &str| {
        json!({ "incarnation": incarnation, "api": api, "peer": peer, "feature_level_max": 5 })
            .to_string()
    };
    let id = |number: u128| format!("{number:032x}");
    for (method, path, body, status, code) in [
        ("POST", "", node("x", "a:1", "b:2"), 400, "invalid_body"),
        ("POST", "", node(&id(9), "a", "b:2"), 400, "invalid_body"),
        ("POST", "", node(&id(9), "a:1", "b:0"), 400, "invalid_body"),
        ("POST", "", String::new(), 400, "invalid_body"),
        ("POST", "", "{\"id\":4}".to_owned(), 400, "unknown_field"),
        ("DELETE", "/x", String::new(), 400, "invalid_node_id"),
        ("DELETE", "/-1", String::new(), 400, "invalid_node_id"),
        ("DELETE", "/9", String::new(), 404, "unknown_member"),
        ("POST", "/9/promote", String::new(), 404, "unknown_member"),
        ("POST", "/9/demote", String::new(), 404, "unknown_member"),
        ("POST", "/3/replace", String::new(), 400, "invalid_body"),
        (
            "POST",
            "/3/replace",
            "{\"with\":9}".to_owned(),
            404,
            "unknown_member",
        ),
        (
            "POST",
            "/3/replace",
            "{\"with\":3}".to_owned(),
            400,
            "invalid_body",
        ),
        ("PUT", "/3", String::new(), 405, "method_not_allowed"),
    ] {
        let answer = send(method, &format!("{url}{path}"), &body, &[]).await;

        let output = (answer.status, answer.field("code"));
        assert_eq!(output, (status, code.to_owned()), "{method} {path} {body}");
    }
    let members = send("GET", &url, "", &[]).await.json();
    assert_eq!(members["members"].as_array().unwrap().len(), 3);

    // One incarnation gets one node id, however often and through whichever node it asks.
    let urls = cluster.urls();
    let closed = ClaimedPort::claim(1).unwrap();
    let closed = closed[0].address().to_string();
    let mut given = Vec::new();
    for url in [&urls[0], &urls[1], &urls[2]] {
        let url = format!("{url}/v1/cluster/members");
        let answer = send("POST", &url, &node(&id(9), &closed, &closed), &[]).await;
        given.push(answer.json()["id"].as_u64().unwrap());
    }
    assert_eq!(given, [4, 4, 4]);
}

#[tokio::test]
async fn restored_cluster_accepts_new_member() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let old = Node::start(&path.join("old.log"), serve_args(&path.join("old")));
    let url = wait_until_ready(&path.join("old")).await;
    let created = send("PUT", &format!("{url}/v1/sequences/p"), "", &[]).await;
    assert_eq!(created.status, 201);
    run(path, &url, "highwater backup b");
    old.kill().await;
    let restore = "highwater restore b --data-dir 1 --advance-by 100 --old-cluster-is-stopped";
    assert!(run(path, &url, restore).0.contains("101"));

    let _first = Node::start(&path.join("1.log"), serve_args(&path.join("1")));
    let url = wait_until_ready(&path.join("1")).await;
    let _second = Node::start(
        &path.join("2.log"),
        with_args(serve_args(&path.join("2")), &["--join", &url]),
    );
    wait_until_ready(&path.join("2")).await;

    assert_prints(path, &url, "highwater member add", "node 2 is a voter\n");
    assert_prints(path, &url, "highwater lease p", "101 101\n");
}

// An admitted node always becomes a learner first, even while a membership change is waiting for
// that.
#[tokio::test]
async fn removing_never_started_node_frees_its_slot() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let url = format!("{}/v1/cluster/members", cluster.urls()[0]);
    let closed = ClaimedPort::claim(1).unwrap();
    let admit = async |incarnation: u128| {
        let node = json!({
            "incarnation": format!("{incarnation:032x}"),
            "feature_level_max": 5,
            "api": closed[0].address(),
            "peer": closed[0].address(),
        });
        send("POST", &url, &node.to_string(), &[]).await
    };
    let remove = async |id: u64| send("DELETE", &format!("{url}/{id}"), "", &[]).await.json();
    for id in 4..=8_u64 {
        assert_eq!(admit(id.into()).await.json()["id"], id);
        assert_eq!(remove(id).await, json!({ "changed": true }));
    }

    // Admit the maximum number of nodes, in addition to the three voters.
    for id in 9..=21_u64 {
        assert_eq!(admit(id.into()).await.json()["id"], id);
    }
    let one_more = admit(22).await;
    assert_eq!(
        (one_more.status, one_more.field("code")),
        (409, "too_many_nodes".to_owned())
    );
    for (gone, id) in (9..=21_u64).zip(22_u64..) {
        assert_eq!(remove(gone).await, json!({ "changed": true }));
        assert_eq!(admit(id.into()).await.json()["id"], id);
    }
}
