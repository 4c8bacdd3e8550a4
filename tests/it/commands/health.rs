//! Tests what the status commands report about an unhealthy cluster, and the confirmation of a large
//! advance, a widening or a reset.

use highwater::RangeCount;
use highwater::chaos::{DiskAction, DiskFault};
use serde_json::{Value, json};

use crate::support::cli::highwater;
use crate::support::cluster::{self, WAIT_TIMEOUT, send, three_nodes, three_nodes_with};
use crate::support::node::{Node, serve_args, wait_for, wait_until, wait_until_ready};
use crate::support::preload::FaultInjector;
use crate::support::terminal::Terminal;

const SEE_RUNBOOK: &str = "see docs/operate/alerts.md#highwaternoleader";

/// Runs a command against one node. Returns its exit code and both of its outputs.
fn run(url: &str, command: &str) -> (i32, String) {
    let arguments: Vec<&str> = command.split(' ').chain(["--url", url]).collect();
    let output = highwater(&arguments);
    (output.exit, output.out + &output.err)
}

/// Waits until `status --check` exits with this code and prints this line.
async fn wait_for_check(url: &str, exit: i32, line: &str) {
    let expected = (exit, format!("{line}\n"));
    wait_for(async || {
        let found = run(url, "status --check");
        let state = format!("{found:?} is not {expected:?}");
        (found == expected).then_some(()).ok_or(state)
    })
    .await;
}

async fn status(url: &str) -> Value {
    let response = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
    response.json()
}

/// Waits until some node, as the leader, exports this value of `highwater_peer_answers`.
async fn wait_for_peer_answers(urls: &[String], peer: u64, value: u8) {
    let line = format!("highwater_peer_answers{{peer=\"{peer}\",role=\"follower\"}} {value}");
    wait_until(&line, async || {
        let mut text = String::new();
        for url in urls {
            let accept = ["accept: application/openmetrics-text"];
            let response = send("GET", &format!("{url}/metrics"), "", &accept).await;
            text += &response.text;
        }
        text.contains(&line)
    })
    .await;
}

/// Waits until each node has this verdict and tolerance, in its status and in its gauges.
async fn wait_for_verdict(urls: &[String], verdict: &str, tolerated: u64) {
    let lines = [
        format!("\nhighwater_health{{verdict=\"{verdict}\"}} 1"),
        format!("\nhighwater_tolerates_loss_of {tolerated}"),
    ];
    for url in urls {
        wait_for(async || {
            let health = status(url).await["health"].take();
            let accept = ["accept: text/plain"];
            let gauges = send("GET", &format!("{url}/metrics"), "", &accept).await;
            let agrees = health["verdict"] == verdict
                && health["tolerates_loss_of"] == tolerated
                && lines.iter().all(|line| gauges.text.contains(line));
            agrees
                .then_some(())
                .ok_or(format!("{health}\n{}", gauges.text))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_with_hung_disk_does_not_count_toward_fault_tolerance() {
    let directory = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(directory.path());
    let mut cluster = three_nodes_with(directory.path(), faults.program(&[]), &[]).await;
    let sequence = cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let hung = leader % 3 + 1;
    let other = (leader + 1) % 3 + 1;
    let url = cluster.url(leader).unwrap();
    wait_for_check(&url, 0, "healthy").await;

    faults.inject(DiskFault {
        call: "fdatasync",
        path: &format!("/node-{hung}/"),
        nth: 1,
        action: DiskAction::Hang,
    });
    let client = cluster::client(&cluster);
    client.lease(&sequence, RangeCount::ONE).await.unwrap();

    let problem = format!("node {hung} has a stalled disk");
    wait_for_check(&url, 10, &format!("degraded: {problem}")).await;
    assert_eq!(status(&url).await["tolerates_loss_of"], 0);
    for (command, expected) in [
        (format!("status --can-stop {other}"), 8),
        ("wait --members 3 --timeout 2s".to_owned(), 7),
        ("wait --ready".to_owned(), 0),
    ] {
        let (exit, text) = run(&url, &command);
        assert_eq!(exit, expected, "{command}: {text}");
        assert!(text.contains(&problem), "{command}: {text}");
    }
    wait_for_peer_answers(&cluster.urls(), hung, 0).await;

    faults.clear();
    wait_for_check(&url, 0, "healthy").await;
    wait_for_peer_answers(&cluster.urls(), hung, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn surviving_follower_reports_dead_nodes_and_lost_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let survivor = cluster.leader(WAIT_TIMEOUT).await.unwrap() % 3 + 1;
    let url = cluster.url(survivor).unwrap();
    let mut dead = cluster.ids();
    dead.retain(|id| *id != survivor);

    cluster.kill(&dead).await.unwrap();

    let problems = [
        "quorum lost: 1 of 3 voters available, and a quorum needs 2".to_owned(),
        format!("node {} is unreachable", dead[0]),
        format!("node {} is unreachable", dead[1]),
    ];
    let line = format!("unavailable: {}; {SEE_RUNBOOK}", problems.join("; "));
    wait_for_check(&url, 8, &line).await;
    let (exit, text) = run(&url, "cluster status");
    assert!(exit == 0 && text.contains(&line), "{text}");
    let (exit, text) = run(&url, "cluster status --check --json");
    let expected = json!({"health": "unavailable", "problems": problems});
    assert_eq!(
        (exit, serde_json::from_str::<Value>(&text).unwrap()),
        (8, expected)
    );
    for member in status(&url).await["members"].as_array().unwrap() {
        assert_eq!(member["reachable"], member["id"] == survivor, "{member}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_quorum_is_marked_and_errors_name_the_runbook() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let first = leader % 3 + 1;
    let second = (leader + 1) % 3 + 1;
    let url = cluster.url(leader).unwrap();

    cluster.kill(&[first]).await.unwrap();
    wait_for_check(&url, 10, &format!("degraded: node {first} is unreachable")).await;
    let (_, text) = run(&url, "status");
    assert!(text.contains(&format!(", leader {leader},")), "{text}");
    assert!(!text.contains("quorum"), "{text}");

    cluster.kill(&[second]).await.unwrap();
    for (command, expected, parts) in [
        ("status", 0, &[", no quorum,", SEE_RUNBOOK][..]),
        ("member list", 0, &[" leader/no-quorum "]),
        ("wait --timeout 2s", 7, &[SEE_RUNBOOK]),
    ] {
        let (exit, text) = run(&url, command);
        assert_eq!(exit, expected, "{command}: {text}");
        assert!(parts.iter().all(|it| text.contains(it)), "{text}");
    }
    let (_, output) = run(&url, "status --json");
    let json: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(json["leader"], leader);
}

// A frozen node keeps its connections open, so every query to it runs into a timeout.
#[tokio::test(flavor = "multi_thread")]
async fn follower_reports_only_frozen_nodes_as_unreachable() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let frozen = leader % 3 + 1;
    let follower = (leader + 1) % 3 + 1;
    let url = cluster.url(follower).unwrap();
    wait_for_check(&url, 0, "healthy").await;

    cluster.freeze(frozen, WAIT_TIMEOUT).await.unwrap();
    // The node may still count as in contact, but that is not enough to stop another one.
    assert_eq!(run(&url, &format!("status --can-stop {follower}")).0, 8);
    wait_for_check(&url, 10, &format!("degraded: node {frozen} is unreachable")).await;

    cluster.thaw(frozen).unwrap();
    wait_for_check(&url, 0, "healthy").await;
    cluster.freeze(leader, WAIT_TIMEOUT).await.unwrap();
    assert_eq!(run(&url, &format!("status --can-stop {follower}")).0, 8);
    wait_until("only the frozen leader is unreachable", async || {
        let status = status(&url).await;
        let mut members = status["members"].as_array().unwrap().iter();
        members.all(|member| member["reachable"] == (member["id"] != leader))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_exports_the_verdict_that_it_reports() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let first = leader % 3 + 1;
    let second = (leader + 1) % 3 + 1;
    let urls = [leader, first, second].map(|id| cluster.url(id).unwrap());

    wait_for_verdict(&urls, "healthy", 1).await;
    cluster.kill(&[second]).await.unwrap();
    wait_for_verdict(&urls[..2], "degraded", 0).await;
    cluster.kill(&[first]).await.unwrap();
    wait_for_verdict(&urls[..1], "unavailable", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script(1): run scripts/test-system"]
async fn large_advance_asks_for_confirmation_on_a_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let create = "sequence create p --start 10 --increment 10 --max-value 1000";
    assert_eq!(run(&url, create).0, 0);
    let program = env!("CARGO_BIN_EXE_highwater");

    // Each case continues from the mark of the one before it.
    for (arguments, reply, exit, high) in [
        ("500", None, 0, 500),
        ("760", Some("\n"), 2, 500),
        ("760", Some("\u{4}"), 2, 500),
        ("760 --dry-run", None, 0, 500),
        ("1001", None, 4, 500),
        ("760", Some("y\n"), 0, 760),
        ("900 --yes", None, 0, 900),
        ("990 < /dev/null", None, 2, 900),
    ] {
        let command = format!("'{program}' sequence advance --url {url} p {arguments}");
        let mut terminal = Terminal::run(&command, &[]);
        if reply.is_some() {
            terminal.wait_for("the question", |screen| {
                screen.lines.find("uses up 26 of its 50 remaining ids")?;
                screen.lines.find("[y/N]")
            });
        }
        terminal.press(reply.unwrap_or("n\n"));
        let (status, screen) = terminal.ended();

        assert_eq!(status.code(), Some(exit), "{arguments}: {}", screen.lines);
        let sequence = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
        assert_eq!(sequence.json()["high"], high, "{arguments}");
    }
}

#[tokio::test]
#[ignore = "needs script(1): run scripts/test-system"]
async fn widening_asks_for_confirmation_only_on_a_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    assert_eq!(run(&url, "sequence create p").0, 0);
    let program = env!("CARGO_BIN_EXE_highwater");

    for (arguments, reply, exit, next) in [
        ("int8", Some("\n"), 2, json!(1)),
        ("int8 < /dev/null", None, 4, json!(1)),
        ("int8 --dry-run", None, 4, json!(1)),
        ("int8", Some("y\n"), 0, json!("1")),
        ("js", None, 4, json!("1")),
    ] {
        let command = format!("'{program}' sequence alter --url {url} p --column {arguments}");
        let mut terminal = Terminal::run(&command, &[]);
        if reply.is_some() {
            terminal.wait_for("the question", |screen| {
                screen.lines.find("turns its ids into JSON strings")?;
                screen.lines.find("[y/N]")
            });
        }
        terminal.press(reply.unwrap_or("n\n"));
        let (status, screen) = terminal.ended();

        assert_eq!(status.code(), Some(exit), "{arguments}: {}", screen.lines);
        let sequence = send("GET", &format!("{url}/v1/sequences/p"), "", &[]).await;
        assert_eq!(sequence.json()["next"], next, "{arguments}");
    }
}

#[test]
#[ignore = "needs script(1): run scripts/test-system"]
fn reset_asks_for_confirmation_only_on_a_terminal() {
    let program = crate::support::settings::program().path;
    for (options, reply, exit) in [
        ("", Some("\n"), 2),
        ("", Some("y\n"), 0),
        ("--yes", None, 0),
        ("< /dev/null", None, 0),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let path = data_dir.to_str().unwrap();
        assert_eq!(highwater(&["init", "--data-dir", path]).exit, 0);

        let command = format!("{} reset --data-dir {path} {options}", program.display());
        let mut terminal = Terminal::run(&command, &[]);
        if let Some(reply) = reply {
            terminal.wait_for("the question", |screen| screen.lines.find("[y/N]"));
            terminal.press(reply);
        }
        let (status, screen) = terminal.ended();

        assert_eq!(status.code(), Some(exit), "{options}: {}", screen.lines);
        assert_eq!(data_dir.join("reset").exists(), exit == 0, "{options}");
    }
}
