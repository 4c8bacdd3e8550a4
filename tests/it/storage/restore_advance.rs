//! Tests that a restore does not repeat the ids of sequences that were created or changed after the
//! backup.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::support::backup::run_restore;
use crate::support::backup::take_backup;
use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{send, wait_for_convergence};
use crate::support::node::{
    Node, form_at_level_1, serve_args, wait_until, wait_until_ready, with_args,
};
use crate::support::terminal::Terminal;

const MILLION: [&str; 2] = ["--advance-by", "1000000"];

/// One node with auto-create, which each restore replaces.
struct Drill {
    directory: tempfile::TempDir,
    node: Option<Node>,
    url: String,
    restores: u32,
}

impl Drill {
    /// Starts a node, runs these commands and takes a backup.
    async fn with_backup_after(commands: &[&str]) -> Self {
        Self::with_backup_in(tempfile::tempdir().unwrap(), commands).await
    }

    async fn with_backup_in(directory: tempfile::TempDir, commands: &[&str]) -> Self {
        let mut drill = Self {
            directory,
            node: None,
            url: String::new(),
            restores: 0,
        };
        drill.start().await;
        for command in commands {
            drill.run(command);
        }
        drill.back_up();
        drill
    }

    fn path(&self, name: &str) -> PathBuf {
        let name = format!("{name}-{}", self.restores);
        self.directory.path().join(name)
    }

    async fn start(&mut self) {
        let arguments = with_args(serve_args(&self.path("data")), &["--auto-create"]);
        self.node = Some(Node::start(&self.path("log"), arguments));
        self.url = wait_until_ready(&self.path("data")).await;
    }

    async fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            assert!(node.terminate().await.success());
        }
    }

    fn back_up(&self) {
        take_backup(&self.url, &self.path("backup"));
    }

    async fn restore(&mut self, choices: &[&str]) -> CliOutput {
        self.stop().await;
        let backup = self.path("backup");
        self.restores += 1;
        let output = run_restore(&backup, &self.path("data"), choices);
        assert_eq!(output.exit, 0, "{}", output.err);
        self.start().await;
        output
    }

    fn try_run(&self, command: &str) -> CliOutput {
        let arguments: Vec<&str> = command.split(' ').chain(["--url", &self.url]).collect();
        highwater(&arguments)
    }

    fn run(&self, command: &str) -> String {
        let output = self.try_run(command);
        assert_eq!(output.exit, 0, "{command}: {}", output.err);
        output.out
    }

    fn next(&self, name: &str) -> u64 {
        let range = self.run(&format!("lease {name}"));
        range.split(' ').next().unwrap().parse().unwrap()
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{command} --json"))).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn advance_and_floor_are_not_cut_at_the_max_value_of_the_backup() {
    let mut drill = Drill::with_backup_after(&[
        "sequence create advanced --max-value 100",
        "lease advanced 90",
        "sequence create floored --max-value 100",
    ])
    .await;

    drill
        .restore(&["--advance-by", "1000", "--floor", "floored=5000"])
        .await;

    assert_eq!(drill.try_run("lease advanced").exit, 5);
    let too_low = drill.try_run("sequence alter advanced --max-value 500");
    assert!(too_low.err.contains("1090"), "{}", too_low.err);
    for (name, next) in [("advanced", 1_091), ("floored", 5_001)] {
        drill.run(&format!("sequence alter {name} --max-value 9000"));
        assert_eq!(drill.next(name), next);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn advance_counts_from_start_if_the_mark_is_below_it() {
    let mut drill = Drill::with_backup_after(&[
        "lease moved 5",
        "sequence retire moved",
        "sequence create moved --start 5000001",
    ])
    .await;

    drill.restore(&MILLION).await;

    assert_eq!(drill.next("moved"), 6_000_001);
}

#[tokio::test(flavor = "multi_thread")]
async fn sequence_recreated_with_other_settings_is_advanced_from_its_new_start() {
    let mut drill = Drill::with_backup_after(&["lease moved 5"]).await;

    drill.restore(&MILLION).await;
    drill.run("sequence retire moved");
    drill.run("sequence create moved --start 5000001 --increment 2");

    assert_eq!(drill.next("moved"), 6_000_001);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_create_a_sequence_applies_the_advance_until_the_restore_is_finished() {
    let mut drill = Drill::with_backup_after(&[]).await;
    drill.restore(&MILLION).await;
    let marks = json!([{"sequence": "imported", "at_least": 7}]);

    drill.run("sequence create put");
    let import = format!("{}/v1/sequences", drill.url);
    assert_eq!(
        send("POST", &import, &marks.to_string(), &[]).await.status,
        200
    );
    let small = format!("{}/v1/sequences/small", drill.url);
    let rejected = send("PUT", &small, r#"{"max_value":99}"#, &[]).await;

    for name in ["put", "auto-created"] {
        assert_eq!(drill.next(name), 1_000_001, "{name}");
    }
    assert_eq!(drill.next("imported"), 1_000_008);
    assert_eq!(rejected.field("code"), "exhausted");
    let status = drill.run("cluster status");
    assert!(
        status.contains("restore pending: new sequences are advanced by 1000000 until"),
        "{status}"
    );
    let health = drill.try_run("status --check");
    assert_eq!(
        (health.exit, &*health.out),
        (10, "degraded: a restore is pending\n")
    );
    assert_eq!(drill.json("cluster finish-restore")["changed"], true);
    assert_eq!(drill.json("cluster finish-restore")["changed"], false);
    assert_eq!(drill.run("status --check"), "healthy\n");
    assert_eq!(drill.json("cluster status")["restore"], Value::Null);
    drill.run("sequence create small --max-value 99");
    assert_eq!(drill.next("small"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_import_is_advanced_once_from_its_own_mark() {
    let mut drill = Drill::with_backup_after(&["lease known"]).await;
    drill.restore(&MILLION).await;
    let url = format!("{}/v1/sequences", drill.url);
    let marks = json!([
        {"sequence": "known", "at_least": 900_000},
        {"sequence": "new", "at_least": 5_000_000},
    ]);

    for _ in 0..2 {
        assert_eq!(
            send("POST", &url, &marks.to_string(), &[]).await.status,
            200
        );
    }

    assert_eq!(drill.next("known"), 1_900_001);
    assert_eq!(drill.next("new"), 6_000_001);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_closes_a_window_that_holds_ids_below_its_margin() {
    // The margin ends above the first window, and inside the second.
    let caches = [
        "sequence create small --cache 100",
        "sequence create large --cache 5000",
    ];
    let mut drill = Drill::with_backup_after(&caches).await;
    drill.restore(&["--advance-by", "1000"]).await;
    let url = format!("{}/v1/sequences", drill.url);
    // The command line sends an idempotency key, and such a lease does not rely on the window alone.
    let lease = async |name| {
        let grant = send("POST", &format!("{url}/{name}/leases"), "", &[]).await;
        grant.json()["first"].as_u64().unwrap()
    };

    for name in ["small", "large"] {
        assert_eq!(lease(name).await, 1_001);
        let marks = json!([{"sequence": name, "at_least": 900}]).to_string();
        assert_eq!(send("POST", &url, &marks, &[]).await.status, 200);
    }

    let next = [lease("small").await, lease("large").await];
    assert!(next.iter().all(|next| *next > 1_900), "{next:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn advance_adds_the_margin_until_the_restore_is_finished() {
    let mut drill = Drill::with_backup_after(&["sequence create p --max-value 9000"]).await;
    drill.restore(&["--advance-by", "1000"]).await;
    let url = format!("{}/v1/sequences/p/advance", drill.url);
    let advance = async |query: &str, to: u64, headers: &[&str]| {
        let body = json!({"to": to}).to_string();
        send("POST", &format!("{url}{query}"), &body, headers)
            .await
            .json()
    };
    let keyed = ["Idempotency-Key: k"];

    assert_eq!(advance("?dry_run=true", 900, &[]).await["high"], 1_900);
    assert_eq!(advance("", 900, &[]).await["high"], 1_900);
    assert_eq!(advance("", 900, &[]).await["changed"], false);
    assert_eq!(advance("", 5_000, &keyed).await["high"], 6_000);
    assert_eq!(advance("", 8_500, &[]).await["code"], "exhausted");
    assert_eq!(drill.next("p"), 6_001);

    drill.run("cluster finish-restore");
    assert_eq!(advance("", 5_000, &keyed).await["high"], 6_000);
    assert_eq!(advance("", 8_500, &[]).await["high"], 8_500);
}

#[tokio::test(flavor = "multi_thread")]
async fn retired_sequence_gets_a_higher_max_value_only_with_a_margin() {
    // A lease would give the backup a rate, and the suggested advance would then depend on time.
    let full = [
        "sequence create p --max-value 1000",
        "sequence advance p 1000 --yes",
    ];
    let mut drill = Drill::with_backup_after(&full).await;
    drill.restore(&["--advance-suggested", "--yes"]).await;
    drill.run("sequence retire p");

    let rejected = drill.try_run("sequence create p --max-value 2000");

    assert!(
        rejected.err.contains("max_value above 1000"),
        "{}",
        rejected.err
    );
    drill.run("sequence create p --max-value 1000");
    drill.run("sequence alter p --max-value 2000");
    assert_eq!(drill.next("p"), 1_101);
}

#[tokio::test(flavor = "multi_thread")]
async fn widening_after_a_suggested_advance_skips_a_percentage_of_the_new_range() {
    let mut drill = Drill::with_backup_after(&["sequence create tickets --max-value 1000"]).await;
    drill.restore(&["--advance-suggested", "--yes"]).await;

    for _ in 0..2 {
        drill.run("sequence alter tickets --max-value 1000100");
    }

    assert_eq!(drill.next("tickets"), 100_101);
    // The skipped ids must not count as a rate: the next suggestion would exhaust the sequence.
    let rate = || drill.json("sequence show tickets")["ids_per_second"].as_f64();
    wait_until("the node has measured a rate", async || rate().is_some()).await;
    assert!(rate().unwrap() <= 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn widening_to_int8_skips_ids_in_a_pending_restore_and_is_backed_up() {
    let mut drill = Drill::with_backup_after(&["sequence create p"]).await;
    let widen = "sequence alter p --column int8 --allow-string-ids";
    drill.run(widen);
    drill.run("sequence advance p 9007199254740991");
    let lost = drill.next("p");
    drill.restore(&["--advance-suggested"]).await;
    assert!(drill.json("lease p")["first"].is_u64());

    drill.run(widen);

    let next = drill.next("p");
    assert!(lost < next, "{next}");
    drill.back_up();
    drill.restore(&["--no-advance"]).await;
    assert_eq!(drill.json("lease p")["first"], (next + 1).to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn purged_names_do_not_restart_after_restoring_an_older_or_a_newer_backup() {
    let purge = "sequence purge --prefix d --before d20260101 --yes";
    let mut drill = Drill::with_backup_after(&["lease d20251229 5"]).await;
    for name in ["d20251229", "d20251230", "d20251231", "d20260101"] {
        drill.next(name);
    }
    drill.run(purge);

    drill
        .restore(&["--advance-by", "1000", "--floor", "d20251228=7"])
        .await;

    assert_eq!(drill.next("d20251229"), 1_006);
    assert_eq!(drill.next("d20251230"), 1_001);
    // The restored cluster has no name as late as the purge's date.
    drill.run(purge);
    assert_eq!(drill.json("cluster finish-restore")["unused_floors"], 0);
    drill.back_up();

    let restored = drill
        .restore(&["--advance-by", "1000", "--floor", "d20251230=5000"])
        .await;

    assert!(!restored.err.contains("d20251230"), "{}", restored.err);
    assert_eq!(drill.json("cluster finish-restore")["unused_floors"], 0);
    for name in ["d20251229", "d20251230", "d20251231"] {
        let refused = drill.try_run(&format!("lease {name}"));
        assert!(refused.err.contains("purged"), "{}", refused.err);
    }
    drill.stop().await;
    let inspected = highwater(&["inspect", drill.path("data").to_str().unwrap()]);
    assert!(
        inspected.out.contains("purged ranges"),
        "{}{}",
        inspected.out,
        inspected.err
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_advance_survives_a_restart_a_join_and_further_restores() {
    let mut drill = Drill::with_backup_after(&[]).await;
    drill
        .restore(&["--advance-by", "100", "--floor", "floored=5000"])
        .await;

    drill.stop().await;
    drill.start().await;
    let joins = with_args(serve_args(&drill.path("joined")), &["--join", &drill.url]);
    let joined = Node::start(&drill.path("joined.log"), joins);
    wait_until_ready(&drill.path("joined")).await;
    assert_eq!(drill.next("first"), 101);
    wait_for_convergence(&drill.url).await;
    joined.kill().await;

    drill.back_up();
    drill.restore(&["--advance-by", "20"]).await;
    drill.stop().await;
    let backup = drill.path("backup");
    let data = drill.path("data");
    let saved = highwater(&[
        "backup",
        backup.to_str().unwrap(),
        "--from-dir",
        data.to_str().unwrap(),
    ]);
    assert_eq!(saved.exit, 0, "{}", saved.err);
    drill.restore(&["--no-advance"]).await;

    assert_eq!(drill.next("second"), 121);
    assert_eq!(drill.next("floored"), 5_021);
}

#[tokio::test(flavor = "multi_thread")]
async fn floor_of_an_unknown_name_is_reported_and_applies_when_the_name_is_created() {
    let mut drill = Drill::with_backup_after(&["lease photos"]).await;

    let floors = [
        "--floor",
        "photos=9",
        "--floor",
        "albums=500",
        "--floor",
        "phtos=9",
    ];
    let output = drill.restore(&floors).await;

    assert!(
        output
            .err
            .contains("no sequence for these floors: albums, phtos\n"),
        "{}",
        output.err
    );
    drill.run("sequence create albums --increment 2");
    assert_eq!(drill.next("albums"), 503);
    drill.run("sequence create unlisted --max-value 1000");
    assert_eq!(drill.next("unlisted"), 101);
    assert_eq!(
        drill.json("cluster finish-restore")["unused_floor_names"],
        json!(["phtos"])
    );
    assert_eq!(drill.next("phtos"), 10);
    assert_eq!(drill.json("cluster status")["restore"], Value::Null);

    let lines: Vec<String> = (0..300).map(|number| format!("f{number},1")).collect();
    let file = drill.path("floors");
    fs::write(&file, lines.join("\n")).unwrap();
    drill.back_up();
    drill
        .restore(&["--advance-by", "0", "--floors", file.to_str().unwrap()])
        .await;
    let finished = drill.json("cluster finish-restore");
    assert_eq!(finished["unused_floors"], 300);
    assert_eq!(
        finished["unused_floor_names"].as_array().unwrap().len(),
        100
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_names_every_sequence_that_it_exhausts() {
    let mut drill = Drill::with_backup_after(&["lease large"]).await;
    let names: Vec<String> = (100..160).map(|number| format!("s{number}")).collect();
    for name in &names {
        let url = format!("{}/v1/sequences/{name}", drill.url);
        assert_eq!(
            send("PUT", &url, r#"{"max_value":99}"#, &[]).await.status,
            201
        );
    }
    let backup = drill.path("backup");
    fs::remove_file(&backup).unwrap();
    drill.back_up();

    let text = drill.restore(&MILLION).await;
    let json = run_restore(
        &backup,
        &drill.path("json"),
        &[&MILLION[..], &["--json"]].concat(),
    );

    let line = format!("warning: this restore exhausts: {}\n", names.join(", "));
    assert!(text.err.starts_with(&line), "{}", text.err);
    let report: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(report["exhausted"], json!(names));
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_advance_skips_a_share_of_each_sequence() {
    let mut drill = Drill::with_backup_after(&[
        "sequence create photos",
        "sequence create even --start 2 --increment 2 --max-value 2000",
        "sequence create full --max-value 1000",
        "sequence advance full 900 --yes",
    ])
    .await;

    let output = drill.restore(&["--advance-suggested", "--yes"]).await;

    assert!(
        output.err.contains("suggested advance of: even, full\n"),
        "{}",
        output.err
    );
    assert_eq!(drill.next("even"), 202);
    assert_eq!(drill.next("full"), 911);
    for name in ["photos", "new"] {
        assert_eq!(drill.next(name), 900_719_925_474_101, "{name}");
    }
    // The skipped ids must not count as a rate: the next suggestion would exhaust the sequence.
    let rate = || drill.json("sequence show new")["ids_per_second"].as_f64();
    wait_until("the node has measured a rate", async || rate().is_some()).await;
    assert!(rate().unwrap() < 1e6);
}

/// Takes a backup with a default sequence, a nearly full one and a small daily counter.
async fn drill_with_low_estimates() -> Drill {
    Drill::with_backup_after(&[
        "lease photos",
        "sequence create orders --column int4",
        "sequence advance orders 2000000000 --yes",
        "sequence create day:20261225 --max-value 99999 --max-lease 10",
        "sequence advance day:20261225 30000",
    ])
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_without_a_terminal_accepts_low_estimates_only_with_yes() {
    let drill = drill_with_low_estimates().await;
    let backup = drill.path("backup");
    let floors = "--advance-suggested --floor orders=2100000000 --floor day:20261225=40000";
    let both = &["day:20261225", "orders"][..];

    // Columns: the options, the exit code, and the sequences and prefixes with low estimates.
    let cases = [
        ("--advance-by 1000", 0, &[][..], &[][..]),
        ("--no-advance", 0, &[], &[]),
        (&format!("{floors} --all-sequences-known"), 0, &[], &[]),
        ("--advance-suggested --dry-run", 0, both, &["day:"]),
        ("--advance-suggested --yes", 0, both, &["day:"]),
        (&format!("{floors} --yes"), 0, &[], &["day:"]),
        ("--advance-suggested", 2, both, &["day:"]),
        (floors, 2, &[], &["day:"]),
    ];
    for (number, (options, exit, sequences, prefixes)) in cases.into_iter().enumerate() {
        let data = drill.path(&format!("case{number}"));
        let words: Vec<_> = options.split(' ').chain(["--json"]).collect();

        let output = run_restore(&backup, &data, &words);

        assert_eq!(output.exit, exit, "{options}: {}", output.err);
        assert_eq!(data.exists(), exit == 0 && !options.contains("--dry-run"));
        let json: Value = serde_json::from_str(&output.out).unwrap();
        assert_eq!(json["low_estimates"], json!(sequences), "{options}");
        assert_eq!(json["low_estimate_prefixes"], json!(prefixes), "{options}");
        if exit != 0 {
            let error: Value = serde_json::from_str(&output.err).unwrap();
            assert_eq!(error["error"]["code"], "undecided");
        }
    }
    let text = run_restore(&backup, &drill.path("text"), &["--advance-suggested"]);
    for line in [
        "advance of: day:20261225, orders\n",
        "under: day:*\n",
        "docs/operate/backup.md#low-estimates\n",
    ] {
        assert!(text.err.contains(line), "{}", text.err);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_advance_keeps_small_ids_of_a_wide_sequence_below_2_to_the_53() {
    let mut drill = Drill::with_backup_after(&[
        "sequence create tickets --column bigint",
        "sequence advance tickets 500000",
        "sequence create blocks --column bigint --increment 50",
        "sequence create large --column bigint",
        "sequence advance large 9007199254740992",
    ])
    .await;

    let output = drill.restore(&["--advance-suggested"]).await;

    assert_eq!(output.err, "");
    assert_eq!(drill.next("tickets"), 900_719_925_924_101);
    assert_eq!(drill.next("blocks"), 900_719_925_474_101);
    assert!(drill.next("large") > 900_000_000_000_000_000);
    // The runbook redoes imports and advances while the restore is pending.
    let list = drill.directory.path().join("marks.csv");
    fs::write(&list, "sequence,at_least\ntickets,500000\nblocks,0\n").unwrap();
    let imported = drill.run(&format!("sequence import {}", list.display()));
    assert_eq!(imported.trim(), "0 created, 0 advanced, 2 unchanged");
    drill.run("sequence advance tickets 600000");
    assert_eq!(drill.next("tickets"), 900_719_926_014_101);
    drill.back_up();
    drill.restore(&["--advance-suggested"]).await;
    for name in ["tickets", "blocks"] {
        assert!(drill.next(name) < 1 << 53, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script(1): run scripts/test-system"]
async fn low_estimates_need_confirmation_on_a_terminal() {
    let drill = drill_with_low_estimates().await;
    let program = env!("CARGO_BIN_EXE_highwater");
    let floors = "--floor orders=2100000000 --floor day:20261225=40000";

    let cases = [
        ("", Some("\n"), 2),
        ("--json", Some("\n"), 2),
        (floors, Some("y\n"), 0),
        ("--yes", None, 0),
        (&format!("{floors} --all-sequences-known"), None, 0),
    ];
    for (number, (options, reply, exit)) in cases.into_iter().enumerate() {
        let backup = drill.path("backup");
        let data = drill.path(&format!("case{number}"));
        let command = format!(
            "'{program}' restore {} --data-dir {} --advance-suggested --old-cluster-is-stopped {options}",
            backup.display(),
            data.display()
        );
        let mut terminal = Terminal::run(&command, &[]);
        if reply.is_some() {
            terminal.wait_for("the question", |screen| {
                screen.lines.find("day:*")?;
                screen.lines.find("[y/N]")
            });
        }
        terminal.press(reply.unwrap_or("n\n"));
        let (status, screen) = terminal.ended();

        assert_eq!(status.code(), Some(exit), "{options}: {}", screen.lines);
        assert_eq!(data.exists(), exit == 0, "{options}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_with_all_sequences_known_keeps_the_feature_level() {
    let directory = tempfile::tempdir().unwrap();
    form_at_level_1(&directory.path().join("data-0")).await;
    let mut drill = Drill::with_backup_in(directory, &["lease photos"]).await;

    drill
        .restore(&["--advance-by", "100", "--all-sequences-known"])
        .await;

    assert_eq!((drill.next("photos"), drill.next("new")), (102, 1));
    assert_eq!(drill.json("cluster finish-restore")["changed"], false);
    assert_eq!(drill.json("cluster status")["feature_level"], 1);
}
