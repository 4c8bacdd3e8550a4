//! Tests of the manual's section on scaling out: two clusters that partition the sequences, and a sequence that
//! moves from one to the other.

use std::path::Path;

use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::cluster::send;
use crate::support::examples::{assert_prints, console_examples, read_section, run};
use crate::support::node::{Node, serve_args, wait_until, wait_until_ready};

const PAGE: &str = "docs/operate/capacity.md";

/// Starts a one-node cluster and returns the node with its URL.
async fn cluster(directory: &Path, name: &str) -> (Node, String) {
    let data_dir = directory.join(name);
    let node = Node::start(
        &directory.join(format!("{name}.log")),
        serve_args(&data_dir),
    );
    (node, wait_until_ready(&data_dir).await)
}

/// Parses the first and last value from the output of `highwater lease`.
fn range(printed: &str) -> Option<(u64, u64)> {
    let (first, last) = printed.trim_end().split_once(' ')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

#[tokio::test]
async fn scaling_out_page_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let (_one, one_url) = cluster(directory.path(), "one").await;
    let (_other, other_url) = cluster(directory.path(), "other").await;
    let here = |text: &str| {
        let text = text.replace("http://127.0.0.1:7101", &one_url);
        text.replace("http://127.0.0.1:7111", &other_url)
    };

    let printing = console_examples(read_section(PAGE, "Scale out"));

    assert_eq!(printing.len(), 8, "unexpected number of commands");
    let mut highest = 0;
    for (command, output) in printing {
        assert_prints(directory.path(), "", &here(&command), &here(&output));
        if command.starts_with("highwater lease orders.id 3") {
            let (first, last) = range(&output).unwrap();
            assert!(highest < first, "I1, I2: {first} is not above {highest}");
            highest = last;
        }
    }
    assert_eq!(highest, 1_003, "the examples must lease from both clusters");
}

#[tokio::test]
async fn documented_move_keeps_the_settings_of_a_sequence() {
    let directory = tempfile::tempdir().unwrap();
    let (_new, new_url) = cluster(directory.path(), "new").await;
    let (_old, old_url) = cluster(directory.path(), "old").await;
    let settings = json!({"start": 2, "increment": 50, "max_value": 2_147_483_647, "cache": 100});
    let old = format!("{old_url}/v1/sequences/orders.id");
    send("PUT", &old, &settings.to_string(), &[]).await;
    send("POST", &format!("{old}/leases"), "", &[]).await;
    let section = read_section(PAGE, "Scale out");
    let (_, steps) = section.split_once("### Move a sequence").unwrap();
    let steps = steps.replace("http://127.0.0.1:7101", &new_url);
    let steps = steps.replace("http://127.0.0.1:7111", &old_url);

    let mut leases = Vec::new();
    for (command, _) in console_examples(&steps) {
        let (stdout, _) = run(directory.path(), "", &command);
        leases.extend(range(&stdout));
    }

    // The old cluster had reserved the 100 ids from 2 to 4,952.
    assert_eq!(leases, [(5_002, 5_102)]);
    let new = format!("{new_url}/v1/sequences/orders.id");
    let moved = send("GET", &new, "", &[]).await.json();
    for (name, value) in settings.as_object().unwrap() {
        assert_eq!(moved[name], *value, "{name}");
    }
}

/// Leases single values from the cluster that the routing table names, until 20 have come from
/// `second`.
async fn lease_via_routing_table(mut table: watch::Receiver<String>, second: String) -> Vec<u64> {
    let mut values = Vec::new();
    let mut of_second = 0;
    while of_second < 20 {
        let url = table.borrow_and_update().clone();
        let leased = send("POST", &format!("{url}/v1/sequences/p/leases"), "", &[]).await;
        if leased.status == 410 {
            table.changed().await.unwrap();
            continue;
        }
        assert_eq!(leased.status, 201, "{}", leased.text);
        values.push(leased.json()["first"].as_u64().unwrap());
        of_second += u32::from(url == second);
    }
    values
}

#[tokio::test]
async fn moving_sequence_under_load_keeps_uniqueness_and_order() {
    for cache in [0, 50] {
        let directory = tempfile::tempdir().unwrap();
        let (_first, first_url) = cluster(directory.path(), "first").await;
        let (_second, second_url) = cluster(directory.path(), "second").await;
        let sequence = format!("{first_url}/v1/sequences/p");
        let settings = json!({ "cache": cache }).to_string();
        send("PUT", &sequence, &settings, &[]).await;
        let (table, seen) = watch::channel(first_url.clone());
        let mut workers = JoinSet::new();
        for _ in 0..4 {
            workers.spawn(lease_via_routing_table(seen.clone(), second_url.clone()));
        }
        wait_until("the mark is above 20", async || {
            let shown = send("GET", &sequence, "", &[]).await;
            shown.json()["high"].as_u64().is_some_and(|high| high > 20)
        })
        .await;

        let retired = send("DELETE", &sequence, "", &[]).await.json();
        let mark = retired["high"].as_u64().unwrap();
        let list = json!([{"sequence": "p", "cache": cache, "at_least": mark}]).to_string();
        let imported = send("POST", &format!("{second_url}/v1/sequences"), &list, &[]).await;
        assert_eq!(imported.status, 200, "{}", imported.text);
        table.send_replace(second_url);

        let mut values = Vec::new();
        for of_worker in workers.join_all().await {
            assert!(of_worker.is_sorted(), "I2");
            values.extend(of_worker);
        }
        values.sort_unstable();
        assert!(
            values.is_sorted_by(|one, next| one < next),
            "I1: {values:?}"
        );
        let above = values.iter().filter(|value| mark < **value).count();
        assert_eq!(above, 80, "only the second cluster grants above the mark");
    }
}
