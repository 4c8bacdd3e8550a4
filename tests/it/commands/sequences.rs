//! Tests of the `highwater sequence` subcommands against real nodes.

use highwater::chaos::LocalCluster;
use serde_json::{Value, json};

use super::lossy_proxy::{Loss, LossyProxy};
use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{
    follower_url, program, send, three_nodes_with, wait_for_convergence,
};

/// A three-node cluster with auto-create, and helpers that run the CLI against a follower.
struct Shell {
    cluster: LocalCluster,
    _directory: tempfile::TempDir,
    url: String,
}

impl Shell {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = three_nodes_with(directory.path(), program(), &["--auto-create"]).await;
        let url = follower_url(&mut cluster).await;
        Self {
            cluster,
            _directory: directory,
            url,
        }
    }

    /// Runs `highwater` with these space-separated arguments.
    fn run(&self, words: &str) -> CliOutput {
        let words: Vec<&str> = words.split(' ').chain(["--url", &self.url]).collect();
        highwater(&words)
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn out(&self, words: &str) -> String {
        let output = self.run(words);
        assert_eq!((output.exit, output.err.as_str()), (0, ""), "{words}");
        output.out
    }

    /// Runs a command that must fail with code `exit`, and returns its standard error.
    fn err(&self, words: &str, exit: i32) -> String {
        let output = self.run(words);
        assert_eq!(
            (output.exit, output.out.as_str()),
            (exit, ""),
            "{words}: {}",
            output.err
        );
        output.err
    }

    /// Runs a command that the cluster must reject, and returns the reason.
    fn rejection_reason(&self, words: &str, exit: i32) -> String {
        let output = self.err(words, exit);
        let [what, why, hint] = output.lines().collect::<Vec<_>>()[..] else {
            panic!("{words}: {output}")
        };
        let refused = "the request was rejected and not applied";
        assert!(what.ends_with(refused), "{words}: {what}");
        assert!(hint.starts_with("  hint: "), "{words}: {hint}");
        why.strip_prefix("  cause: ").unwrap().to_owned()
    }

    fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.out(&format!("{words} --json"))).unwrap()
    }
}

/// Splits a printed table into rows of cells.
fn cells(table: &str) -> Vec<Vec<&str>> {
    let rows = table.lines().map(|row| row.split("  ").map(str::trim));
    rows.map(|row| row.filter(|cell| !cell.is_empty()).collect())
        .collect()
}

#[tokio::test]
async fn list_is_sorted_and_paginated() {
    let shell = Shell::start().await;
    shell.out("sequence create small --max-value 4");
    shell.out("lease small 3");
    shell.out("sequence create eu.gone");
    shell.out("sequence retire eu.gone");
    shell.out("sequence create wide --start 9007199254740993 --max-value 18446744073709551615");

    let all = shell.out("sequence list");
    let json = shell.json("sequence list");
    let prefix = shell.out("sequence list --prefix eu.");
    let first = shell.run("sequence list --limit 1");
    let rest = shell.out("sequence list --after eu.gone --local");

    let heading = ["NAME", "HIGH", "NEXT", "REMAINING", "USED", "RETIRED"];
    let gone = ["eu.gone", "-", "1", "9007199254740991", "0.00 %", "yes"];
    let small = ["small", "3", "4", "1", "75.00 %", "no"];
    let wide = [
        "wide",
        "-",
        "9007199254740993",
        "18437736874454810623",
        "0.00 %",
        "no",
    ];
    assert_eq!(cells(&all), [heading, gone, small, wide]);
    assert_eq!(json["sequences"][2]["next"], json!("9007199254740993"));
    assert_eq!(
        (&json["sequences"][1]["high"], &json["next"]),
        (&json!(3), &json!(null))
    );
    assert_eq!(cells(&prefix), [heading, gone]);
    assert_eq!(cells(&first.out), [heading, gone]);
    assert_eq!(
        first.err,
        "more sequences follow; continue with --after eu.gone\n"
    );
    assert_eq!(cells(&rest), [heading, small, wide]);

    for page in 0..4 {
        let lease = |name| json!({ "sequence": format!("page.{page}.{name:03}") });
        let body = Value::Array((0..256).map(lease).collect()).to_string();
        let granted = send("POST", &format!("{}/v1/leases", shell.url), &body, &[]).await;
        assert_eq!(granted.status, 201, "{}", granted.text);
    }
    let many = shell.out("sequence list --prefix page.");
    let some = shell.run("sequence list --prefix page. --limit 1001 --json");

    let names: Vec<&str> = cells(&many).iter().skip(1).map(|row| row[0]).collect();
    assert_eq!(
        (names.len(), names[0], names[1_023]),
        (1_024, "page.0.000", "page.3.255")
    );
    assert!(names.is_sorted());
    let note = format!(
        "more sequences follow; continue with --after {}\n",
        names[1_000]
    );
    assert_eq!((some.exit, some.err), (0, note));
    let some: Value = serde_json::from_str(&some.out).unwrap();
    assert_eq!(some["sequences"].as_array().unwrap().len(), 1_001);
    assert_eq!(some["next"], json!(names[1_000]));
}

#[tokio::test]
async fn alter_changes_settings_but_not_below_mark() {
    let shell = Shell::start().await;
    shell.out("sequence create p --max-value 100");
    shell.out("lease p 10");
    shell.out("sequence create wide --max-value 18446744073709551615");

    let altered = shell.out("sequence alter p --max-value 50 --max-lease 5");
    let json = shell.json("sequence alter p --max-value 40");
    let wide = shell.out("sequence alter wide --max-value 9007199254740993");
    let narrow = shell.json("sequence create narrow --column int4");

    assert_eq!(altered, "p altered: max_value 50, cache 0, max_lease 5\n");
    assert_eq!(
        (&json["max_value"], &json["next"]),
        (&json!(40), &json!(11))
    );
    assert_eq!(narrow["max_value"], 2_147_483_647);
    assert_eq!(
        wide,
        "wide altered: max_value 9007199254740993, cache 0, max_lease 1000000\n"
    );
    assert_eq!(
        shell.rejection_reason("sequence alter p --max-value 9", 4),
        "max_value 9 is below the high-water mark: use 10 or more"
    );
    assert_eq!(
        shell.rejection_reason("sequence alter p --max-value 9007199254740993", 4),
        "cannot change max_value to 9007199254740993: the sequence's ids are JSON numbers, so \
         max_value must stay at or below 2^53 - 1"
    );
    assert_eq!(
        shell.rejection_reason("sequence alter none --max-lease 5", 3),
        "the sequence does not exist"
    );
    assert_eq!(
        shell.err("sequence alter p", 2),
        "highwater: the following required arguments were not provided: <--max-value <N>|--column <TYPE>|--cache <N>|--max-lease <N>|--time <LAYOUT>>\n  \
         hint: usage: highwater sequence alter [OPTIONS] <NAME>; see --help\n"
    );
    assert_eq!(shell.out("lease p 5"), "11 15\n");
}

#[tokio::test]
async fn retired_sequence_rejects_leases_and_resumes_when_recreated() {
    let shell = Shell::start().await;
    shell.out("sequence create p");
    shell.out("lease p 10");
    shell.out("sequence create unused");

    let retired = shell.out("sequence retire p");
    let again = shell.out("sequence retire p");
    let unused = shell.out("sequence retire unused");

    assert_eq!(
        retired,
        "p is retired; if you create it again, it continues above 10\n"
    );
    assert_eq!(again, retired);
    assert_eq!(unused, "unused is retired; it never granted an id\n");
    let hint = shell.err("lease p", 4);
    assert!(hint.contains("`highwater errors retired`"), "{hint}");
    let is_retired = "the sequence is retired";
    assert_eq!(shell.rejection_reason("lease p", 4), is_retired);
    assert_eq!(
        shell.rejection_reason("sequence advance p 20", 4),
        is_retired
    );
    assert_eq!(
        shell.rejection_reason("sequence create p --max-value 9", 4),
        "max_value 9 is below the high-water mark: use 10 or more"
    );
    assert_eq!(
        shell.rejection_reason("sequence retire none", 3),
        "the sequence does not exist"
    );
    assert_eq!(shell.json("sequence show p")["retired"], json!(true));
    assert_eq!(shell.out("sequence create p"), "p created\n");
    assert_eq!(shell.out("lease p"), "11 11\n");
}

#[tokio::test]
async fn advance_past_half_of_the_remaining_ids_needs_yes_without_a_terminal() {
    let shell = Shell::start().await;
    shell.out("sequence create p --max-value 1000");

    // Each case continues from the mark of the one before it.
    for (arguments, exit, high) in [
        ("500", 0, 500),
        ("500", 0, 500),
        ("751 --dry-run", 0, 500),
        ("1001", 4, 500),
        ("751", 2, 500),
        ("751 --yes", 0, 751),
        ("751", 0, 751),
    ] {
        let output = shell.run(&format!("sequence advance p {arguments}"));

        assert_eq!(output.exit, exit, "{arguments}: {}", output.err);
        assert_eq!(output.err.contains("pass --yes"), exit == 2, "{arguments}");
        assert_eq!(shell.json("sequence show p")["high"], high, "{arguments}");
    }
}

#[tokio::test]
async fn dry_run_previews_and_changes_nothing() {
    let shell = Shell::start().await;
    shell.out("sequence create p --max-value 100");
    shell.out("lease p 10");
    let before = shell.out("sequence list");
    let would = |words: &str| {
        let output = shell.run(&format!("{words} --dry-run"));
        assert_eq!(output.exit, 0, "{words}: {}", output.err);
        assert_eq!(output.err, "dry run: nothing was changed\n");
        output.out
    };

    let created = would("sequence create q --start 5");
    let altered = would("sequence alter p --max-value 50");
    let retired = would("sequence retire p");
    let advanced = would("sequence advance p 20");
    let stays = would("sequence advance p 5");

    assert_eq!(
        cells(&created)[..3],
        [["sequence", "q"], ["high", "-"], ["next", "5"]]
    );
    assert!(
        cells(&altered).contains(&vec!["max_value", "50"]),
        "{altered}"
    );
    assert!(
        cells(&retired).contains(&vec!["retired", "yes"]),
        "{retired}"
    );
    assert_eq!(advanced, "p would advance from 10 to 20\n");
    assert_eq!(stays, "p stays at 10\n");
    assert_eq!(
        shell.rejection_reason("sequence alter p --max-value 9 --dry-run", 4),
        "max_value 9 is below the high-water mark: use 10 or more"
    );
    assert_eq!(shell.out("sequence list"), before);
}

// A node's local state may be stale, so without a quorum it is shown only with `--local` (I6,
// linearizable reads; I11, no grant without a quorum).
#[tokio::test]
async fn reads_without_quorum_require_local_flag() {
    let mut shell = Shell::start().await;
    shell.out("sequence create p --max-value 40");
    shell.out("lease p 10");
    wait_for_convergence(&shell.url).await;
    let urls = shell.cluster.urls();
    let others: Vec<u64> = (1..)
        .zip(urls)
        .filter(|(_, url)| *url != shell.url)
        .map(|(id, _)| id)
        .collect();

    shell.cluster.kill(&others).await.unwrap();

    assert_eq!(shell.json("sequence show p --local")["high"], json!(10));
    let list = shell.out("sequence list --local");
    assert_eq!(cells(&list)[1], ["p", "10", "11", "30", "25.00 %", "no"]);
    for verb in ["show p", "list"] {
        let line = shell.err(&format!("sequence {verb} --timeout 1s"), 8);
        assert!(line.contains("was not applied\n  cause: http"), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_reports_whether_a_command_changed_the_sequence() {
    let shell = Shell::start().await;
    let changed = |command: &str| {
        let output = shell.run(&format!("sequence {command} --json"));
        assert_eq!(output.exit, 0, "{command}: {}", output.err);
        serde_json::from_str::<Value>(&output.out).unwrap()["changed"].clone()
    };

    for command in [
        "create a",
        "alter a --cache 10",
        "alter a --max-lease 5",
        "alter a --max-value 1000",
        "alter a --column bigint --allow-string-ids",
        "create b --max-lease 5",
        "alter b --time js",
        "create c",
        "retire c",
        "create c",
    ] {
        let dry_run = format!("{command} --dry-run");
        let runs = [&dry_run, command, &dry_run, command].map(changed);

        assert_eq!(runs, [true, true, false, false], "{command}");
    }
    shell.err("sequence retire unknown --json", 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn json_does_not_hide_a_change_whose_response_was_lost() {
    let shell = Shell::start().await;

    for (command, field) in [
        ("create a", "uncertain"),
        ("alter a --max-lease 5", "changed"),
        ("retire a", "changed"),
    ] {
        let proxy = LossyProxy::start(&shell.url, Loss::FirstResponse).await;
        let line = format!("sequence {command} --json --url {}", proxy.url);

        let output = highwater(&line.split(' ').collect::<Vec<_>>());

        assert!(proxy.has_lost(), "{command}");
        let result: Value = serde_json::from_str(&output.out).unwrap();
        assert_eq!(result[field], true, "{command}: {result}");
    }
}
