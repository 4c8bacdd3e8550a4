//! Traces that callers record: the logs of all nodes that have a part in a request tell of it.

use std::path::Path;

use highwater::chaos::Program;

use crate::world::{self, PATIENCE, follower, send, three_nodes_of};

const RECORDED: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const NOT_RECORDED: &str = "0af7651916cd43dd8448eb211c80319c";

#[tokio::test]
async fn a_recorded_request_is_told_of_by_the_node_that_was_asked_and_by_the_leader() {
    let directory = tempfile::tempdir().unwrap();
    let program = logging("traces");
    let mut cluster = three_nodes_of(directory.path(), program).await;
    world::sequence(&cluster, "p").await;
    let leader = cluster.leader(PATIENCE).await.unwrap();
    let asked = leader % 3 + 1;
    let url = format!("{}/v1/sequences/p/leases", follower(&mut cluster).await);

    let mut index = 0;
    for (trace, flags) in [(NOT_RECORDED, "00"), (RECORDED, "01")] {
        let header = format!("traceparent: 00-{trace}-00f067aa0ba902b7-{flags}");
        let answer = send("POST", &url, "{}", &[&header]).await;
        assert_eq!(answer.status, 201, "{}", answer.text);
        index = answer.json()["index"].as_u64().unwrap();
    }

    let [at_asked] = &told(directory.path(), asked)[..] else {
        panic!("{:?}", told(directory.path(), asked));
    };
    assert!(at_asked.contains("request answered"), "{at_asked}");
    let request = "request=\"POST /v1/sequences/p/leases\" status=201 ";
    assert!(at_asked.contains(request), "{at_asked}");
    let [at_leader] = &told(directory.path(), leader)[..] else {
        panic!("{:?}", told(directory.path(), leader));
    };
    let committed = format!("entry committed trace_id={RECORDED} ");
    assert!(at_leader.contains(&committed), "{at_leader}");
    assert!(
        at_leader.contains(&format!(" index={index} ")),
        "{at_leader}"
    );
    // One is a part of the other.
    let field = |line: &str, name| {
        let (_, value) = line.split_once(name).unwrap();
        value.split(' ').next().unwrap().to_owned()
    };
    assert_eq!(
        field(at_leader, " parent_id="),
        field(at_asked, " span_id=")
    );
}

#[tokio::test]
async fn a_request_that_was_not_served_is_found_in_the_log_by_its_clients_name_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let program = logging("highwater::server::api");
    let mut cluster = three_nodes_of(directory.path(), program).await;
    let url = format!("{}/v1/sequences/p?timeout=50ms", cluster.urls()[0]);
    cluster.kill(&[2, 3]).await.unwrap();

    let answer = send("GET", &url, "", &[&format!("X-Request-Id: {RECORDED}")]).await;

    assert_eq!(answer.status, 503, "{}", answer.text);
    let told = told(directory.path(), 1).concat();
    assert!(told.contains("request not served"), "{told}");
}

/// The program, which logs each request of this target.
fn logging(target: &str) -> Program {
    Program {
        path: "env".into(),
        arguments: vec![
            format!("HIGHWATER_LOG=info,{target}=debug").into(),
            world::program().path.into(),
        ],
    }
}

/// What the node's log has of either trace.
fn told(directory: &Path, node: u64) -> Vec<String> {
    let log = std::fs::read_to_string(directory.join(format!("node-{node}.log"))).unwrap();
    let lines = log.lines();
    let lines = lines.filter(|line| line.contains(RECORDED) || line.contains(NOT_RECORDED));
    lines.map(str::to_owned).collect()
}
