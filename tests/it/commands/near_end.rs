//! Tests of the order of sequences that are near exhaustion, in the commands and in the API.

use highwater::chaos::ClusterSize;
use serde_json::{Value, json};

use crate::support::cli::highwater;
use crate::support::cluster::{program, send, start_cluster};

fn names(list: &Value) -> Vec<&str> {
    let sequences = list["sequences"].as_array().unwrap().iter();
    sequences
        .map(|sequence| sequence["sequence"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn worst_level_comes_first() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let url = cluster.url(1).unwrap();
    let run = |line: &str| {
        let output = highwater(&Vec::from_iter(line.split(' ').chain(["--url", &url])));
        assert_eq!(output.exit, 0, "{line}: {}", output.err);
        output
    };
    let list = |line: &str| serde_json::from_str::<Value>(&run(line).out).unwrap();
    // Only this sequence has a time left. It is 85% used.
    run("sequence create b-timed --time js");
    let advance = format!("{url}/v1/sequences/b-timed/advance");
    let target = json!({"to": (1_u64 << 53) / 100 * 85});
    let advanced = send("POST", &advance, &target.to_string(), &[]).await;
    assert_eq!(advanced.status, 200, "{}", advanced.text);
    let counters = json!([
        {"sequence": "a-fuller", "at_least": 900, "max_value": 1_000},
        {"sequence": "c-critical", "at_least": 993, "max_value": 1_000},
        {"sequence": "d-normal", "at_least": 1, "max_value": 1_000},
    ]);
    let sequences = format!("{url}/v1/sequences");
    let imported = send("POST", &sequences, &counters.to_string(), &[]).await;
    assert_eq!(imported.status, 200, "{}", imported.text);
    let worst_first = ["c-critical", "b-timed", "a-fuller"];

    let table = run("sequence list --near-end").out;
    let rows = table.lines().skip(1);
    let rows = rows.map(|row| row.split(' ').next().unwrap());
    assert_eq!(Vec::from_iter(rows), worst_first);
    assert_eq!(names(&list("sequence list --near-end --json")), worst_first);
    let ranking = format!("{sequences}?order=exhaustion&limit=3");
    let ranking = send("GET", &ranking, "", &[]).await.json();
    assert_eq!(names(&ranking), worst_first);

    // Pages still follow the names, so that none is skipped or repeated.
    let first = list("sequence list --near-end --json --limit 2");
    assert_eq!(names(&first), ["b-timed", "a-fuller"]);
    assert_eq!(first["next"], "b-timed");
    let rest = list("sequence list --near-end --json --after b-timed");
    assert_eq!(names(&rest), ["c-critical"]);
}

#[tokio::test]
async fn new_node_reports_pending_estimates_only_for_used_counters() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, program(), &[]).await;
    let url = cluster.url(1).unwrap();
    let run = |line: &str| highwater(&Vec::from_iter(line.split(' ').chain(["--url", &url])));

    for (change, is_pending) in [
        ("sequence create events --time js", false),
        ("lease events", false),
        ("sequence create orders", false),
        ("lease orders", true),
        ("sequence retire orders", false),
    ] {
        let changed = run(change);
        assert_eq!(changed.exit, 0, "{change}: {}", changed.err);

        let note = run("sequence list --near-end").err;

        assert_eq!(note.contains("still measuring"), is_pending, "{change}");
        assert_eq!(run("sequence list").err, "", "{change}");
    }
}
