//! Rolling upgrades and rollbacks under load. The older version is the binary that
//! `scripts/upgrade` builds, or else this build limited by `--feature-level-max`.

mod changes;
mod counter_rows;
mod load;
mod positions;
mod rollback;

use std::time::Instant;

use highwater::chaos::{Connection, Program};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::support::recorded_load::RecordedLoad;
use crate::support::settings::{program, setting};
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::test_cluster::TestCluster;

/// The feature level that introduced imports.
const IMPORTS: u64 = 2;
/// The number of workers. Each rotates through all nodes.
const WORKERS: usize = 8;

/// Limits a node to the features that came before imports.
const BEFORE_IMPORTS: &[&str] = &["--feature-level-max", "1"];

fn older() -> Program {
    let mut older = program();
    older.path = setting("OLDER_PROGRAM").unwrap_or(older.path);
    older
}

async fn request(url: &str, method: &str, path: &str, body: &str) -> (u16, Value) {
    let mut connection = Connection::open(url).await.unwrap();
    let answer = connection.ask(method, path, body).await.unwrap();
    (answer.status, serde_json::from_slice(&answer.body).unwrap())
}

/// Imports a high-water mark through this node.
async fn import(url: &str) -> (u16, Value) {
    let body = json!([{ "sequence": "imported", "at_least": 5000 }]).to_string();
    request(url, "POST", "/v1/sequences?timeout=30s", &body).await
}

/// Returns the feature level in use and the highest level that each member supports.
async fn levels(url: &str) -> (u64, Vec<u64>) {
    let (_, shown) = request(url, "GET", "/v1/cluster", "").await;
    let members = shown["members"].as_array().unwrap().iter();
    let known = members.map(|member| member["feature_level_max"].as_u64().unwrap());
    (shown["feature_level"].as_u64().unwrap(), known.collect())
}

/// Waits until every member has reported its highest supported feature level.
async fn wait_until_levels_reported(url: &str) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let (_, shown) = request(url, "GET", "/v1/cluster", "").await;
        let mut members = shown["members"].as_array().unwrap().iter();
        if members.all(|member| member["feature_level_max"].is_u64()) {
            return;
        }
        assert!(Instant::now() < deadline, "{shown:#}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Shuts the node down and restarts it with this binary and these options.
async fn restart_with(fixture: &mut TestCluster, node: u64, program: Program, settings: &[&str]) {
    let ended = fixture
        .cluster
        .terminate(&[node], WAIT_TIMEOUT)
        .await
        .unwrap();
    assert!(ended.iter().all(std::process::ExitStatus::success));
    fixture.cluster.start_by(program);
    fixture.cluster.serve_with(settings);
    fixture.cluster.start(&[node]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn new_feature_is_rejected_until_all_nodes_are_upgraded() {
    let mut fixture = TestCluster::with_program(older(), BEFORE_IMPORTS).await;
    let urls = fixture.cluster.urls();
    wait_until_levels_reported(&urls[0]).await;
    let (_, known) = levels(&urls[0]).await;
    eprintln!("feature levels before: {known:?}");
    let watched = RecordedLoad::at_each(&fixture, 0);
    for number in 0..WORKERS {
        // No lease may fail, so these workers need the tests' deadline.
        let worker = watched.worker(format!("w{number}"), 1, &urls);
        watched.run.spawn(worker.run(watched.run.stop_token()));
    }
    watched.wait_until_granted(100).await;

    for node in 1..=3 {
        restart_with(&mut fixture, node, program(), &[]).await;
        fixture.all_ready().await;
        wait_until_levels_reported(&fixture.url(node)).await;
        watched.wait_until_granted(100).await;
        let (status, body) = import(&fixture.url(node)).await;
        eprintln!("node {node} is upgraded, and an import there is {status}: {body}");
        if node < 3 {
            assert_eq!((status, &body["code"]), (503, &json!("upgrade_unfinished")));
            let who = format!("node {} supports only up to level {}", node + 1, known[0]);
            assert!(body["detail"].as_str().unwrap().contains(&who), "{body}");
        } else {
            assert_eq!(status, 200, "{body}");
        }
    }

    for url in &urls {
        assert_eq!(import(url).await.0, 200);
    }
    let (in_use, known) = levels(&urls[0]).await;
    eprintln!("feature levels after: {in_use} in use, {known:?}");
    assert!(in_use >= IMPORTS && known.iter().all(|level| in_use <= *level));
    // Once the feature is in use, a rolled-back node refuses to start.
    restart_with(&mut fixture, 3, older(), BEFORE_IMPORTS).await;
    let died = fixture.cluster.all_ready(WAIT_TIMEOUT).await.unwrap_err();
    eprintln!("{died}");
    let line = format!(
        "the cluster is at feature level {in_use}, but this node supports only levels up to"
    );
    let died = died.to_string();
    assert!(
        died.contains(&line) && died.contains("exit status: 1"),
        "{died}"
    );
    fixture.cluster.start_by(program());
    fixture.cluster.serve_with(&[]);
    fixture.restart().await;
    watched.wait_until_granted(100).await;
    let seen = watched.stop_and_check(&fixture).await;
    assert_eq!(seen.not_granted(), 0);
}
