//! Disasters that lose every copy of a mark. A time-based sequence repeats no id afterwards, and a
//! counter does.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures::future::join_all;
use highwater::chaos::LocalCluster;
use highwater::history::{GapRule, ViolationKind};
use highwater::{RangeCount, TimeLayout};
use highwater_harness::RecordedRun;
use highwater_server::offline::{Backup, MarkGrowth};
use serde_json::{Value, json};

use crate::support::backup::run_restore;
use crate::support::backup::take_backup;
use crate::support::cli::{highwater, highwater_with_stdin};
use crate::support::cluster::{FAST_ELECTIONS, WAIT_TIMEOUT, three_nodes};
use crate::support::files::copy_tree;
use crate::support::node::{Node, serve_args, wait_until, wait_until_ready};

const NODES: [u64; 3] = [1, 2, 3];
const SEQUENCES: [&str; 2] = ["counter", "time"];
/// About 250 ms of ids. A few such leases put the mark as far past the clock as load can.
const LARGE: RangeCount = RangeCount::constant(1_000_000);
const HOUR_OF_IDS: u64 = 3_600_000 << 12;

fn now_ms() -> u64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    since_1970.as_millis().try_into().unwrap()
}

/// Runs a subcommand against these nodes, and asserts that it succeeds.
fn run(urls: &[String], arguments: &[&str]) {
    let output = highwater(&[arguments, &["--url", &urls.join(",")]].concat());
    assert_eq!(output.exit, 0, "{arguments:?}: {}", output.err);
}

fn create_sequences(urls: &[String]) {
    run(urls, &["sequence", "create", "counter"]);
    run(urls, &["sequence", "create", "time", "--time", "js"]);
}

/// A cluster with both sequences, and a history that outlives it.
struct Disaster {
    cluster: LocalCluster,
    history: RecordedRun,
    directory: tempfile::TempDir,
}

impl Disaster {
    async fn prepare() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = three_nodes(directory.path()).await;
        create_sequences(&cluster.urls());
        let history = RecordedRun::start(&directory.path().join("history.ndjson"), |_| ());
        let disaster = Self {
            cluster,
            history: history.unwrap(),
            directory,
        };
        disaster
            .lease(&disaster.cluster.urls(), RangeCount::ONE)
            .await;
        disaster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Leases twice from each sequence through each node, and then reads the marks. The clients are
    /// new, so they cannot detect a repeat. Returns the mark of the time-based sequence.
    async fn lease(&self, urls: &[String], count: RangeCount) -> u64 {
        let nodes = (1..).zip(urls);
        let pairs = nodes.flat_map(|node| SEQUENCES.map(|sequence| (node, sequence)));
        let marks = pairs.map(async |((node, url), sequence)| {
            let name = format!("w{node}");
            let sequence = sequence.parse().unwrap();
            let worker = self.history.worker(name, node, &[url], &sequence).unwrap();
            for _ in 0..2 {
                wait_until("a grant", async || worker.lease(count).await.is_ok()).await;
            }
            let mut high = None;
            wait_until("a read", async || {
                high = worker.read().await.ok().and_then(|mark| mark.high);
                high.is_some()
            })
            .await;
            high
        });
        // The counter's mark is far lower.
        join_all(marks).await.into_iter().flatten().max().unwrap()
    }

    /// Grants the ids that the disaster loses and kills all nodes. The outage lasts until the clock
    /// has passed the lost mark.
    async fn strike(&mut self) {
        let lost = self.lease(&self.cluster.urls(), LARGE).await;
        self.cluster.kill(&NODES).await.unwrap();
        let lost_ms = TimeLayout::JS.unix_ms(lost);
        wait_until("the clock passes the mark", async || lost_ms < now_ms()).await;
    }

    async fn restart(&mut self) {
        self.cluster.serve_with(&[FAST_ELECTIONS]);
        self.cluster.start_all().unwrap();
        self.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }

    /// Leases from the recovered nodes, and checks the whole history.
    async fn assert_only_counter_repeats(self, urls: &[String]) {
        self.lease(urls, LARGE).await;
        let report = self.history.finish(GapRule::MustBeExplained).await.unwrap();
        let kinds = |sequence: &str| {
            let all = report.violations.iter();
            let own = all.filter(|found| found.sequence.as_str() == sequence);
            own.map(|found| found.kind).collect::<Vec<_>>()
        };
        assert_eq!(kinds("time"), [], "{report:#?}");
        for kind in [ViolationKind::Overlap, ViolationKind::Order] {
            assert!(kinds("counter").contains(&kind), "{report:#?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rollback_of_all_disks_repeats_only_counter_ids() {
    let mut disaster = Disaster::prepare().await;
    let data_dirs = NODES.map(|node| disaster.cluster.data_dir(node).unwrap().to_owned());
    disaster.cluster.kill(&NODES).await.unwrap();
    for data_dir in &data_dirs {
        copy_tree(data_dir, &data_dir.with_extension("old"));
    }
    disaster.restart().await;

    disaster.strike().await;
    for data_dir in &data_dirs {
        fs::remove_dir_all(data_dir).unwrap();
        fs::rename(data_dir.with_extension("old"), data_dir).unwrap();
    }
    disaster.restart().await;

    let urls = disaster.cluster.urls();
    disaster.assert_only_counter_repeats(&urls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_without_advance_repeats_only_counter_ids() {
    let mut disaster = Disaster::prepare().await;
    let file = disaster.path("backup");
    let data_dir = disaster.path("restored");
    take_backup(&disaster.cluster.urls().join(","), &file);

    disaster.strike().await;
    let restored = run_restore(&file, &data_dir, &["--no-advance"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);
    let _node = Node::start(&disaster.path("restored.log"), serve_args(&data_dir));

    let urls = [wait_until_ready(&data_dir).await];
    disaster.assert_only_counter_repeats(&urls).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn total_loss_repeats_only_counter_ids() {
    let mut disaster = Disaster::prepare().await;

    disaster.strike().await;
    let directory = tempfile::tempdir().unwrap();
    let new_cluster = three_nodes(directory.path()).await;
    let urls = new_cluster.urls();
    create_sequences(&urls);

    disaster.assert_only_counter_repeats(&urls).await;
}

/// Backs up a counter, a time-based sequence, and one that is a day ahead of the clock.
async fn backup_with_sequence_ahead(directory: &Path) -> PathBuf {
    let data_dir = directory.join("data");
    let file = directory.join("backup");
    let _node = Node::start(&directory.join("node.log"), serve_args(&data_dir));
    let urls = [wait_until_ready(&data_dir).await];
    create_sequences(&urls);
    run(&urls, &["lease", "time", "1"]);
    run(&urls, &["sequence", "create", "ahead", "--time", "js"]);
    let tomorrow = TimeLayout::JS.floor(now_ms() + 24 * 60 * 60 * 1_000);
    let tomorrow = tomorrow.to_string();
    run(&urls, &["sequence", "advance", "ahead", &tomorrow, "--yes"]);
    take_backup(&urls[0], &file);
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_advances_and_warns_about_a_time_based_sequence_only_if_it_is_ahead() {
    let guard = tempfile::tempdir().unwrap();
    let file = backup_with_sequence_ahead(guard.path()).await;
    let restore = |name, choices: &[&str]| run_restore(&file, &guard.path().join(name), choices);
    // The rows are in the order ahead, counter, time.
    let column = |output: &Value, field: &str| {
        [0, 1, 2].map(|row| output["sequences"][row][field].as_u64().unwrap_or(0))
    };
    let started_ms = now_ms();

    let preview = restore("preview", &["--json"]);
    let suggested = restore("suggested", &["--advance-suggested", "--yes", "--json"]);
    let unraised = restore("unraised", &["--no-advance"]);
    let too_far = restore("too-far", &["--advance-by", "1000000000000", "--json"]);

    let preview = serde_json::from_str::<Value>(&preview.out).unwrap();
    let suggested = serde_json::from_str::<Value>(&suggested.out).unwrap();
    let too_far = serde_json::from_str::<Value>(&too_far.out).unwrap();
    let advances = column(&preview, "suggested_advance");
    assert_eq!(advances.map(|advance| advance > 0), [true, true, false]);
    assert_eq!(advances[0], HOUR_OF_IDS);
    let high = column(&suggested, "high");
    let next = column(&suggested, "next");
    assert_eq!(next[0], high[0] + advances[0] + 1);
    assert!(started_ms <= TimeLayout::JS.unix_ms(next[2]), "{suggested}");
    assert_eq!(suggested["ahead"], json!(["ahead"]));
    assert_eq!(too_far["ahead"], json!(["ahead", "time"]));
    let warning = "these time-based sequences are ahead of the clock: ahead\n";
    assert!(unraised.err.contains(warning), "{}", unraised.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn lower_bound_keeps_the_advance_of_a_sequence_that_was_ahead_in_its_backup() {
    const HOUR_MS: u64 = 3_600_000;
    let guard = tempfile::tempdir().unwrap();
    let file = backup_with_sequence_ahead(guard.path()).await;
    let original = Backup::read(fs::File::open(&file).unwrap(), &file).unwrap();
    let name = "time".parse().unwrap();
    let bound = original.table.get(&name).unwrap().high.unwrap() + 1;
    let log = guard.path().join("grants");
    let grant = format!("{{\"at\":\"t\",\"sequence\":\"time\",\"last\":{bound}}}\n");
    fs::write(&log, grant).unwrap();

    // An earlier time puts the mark ahead of the backup's clock, but not of today's.
    for (age_hours, growth, expected_hours) in [(0, HOUR_OF_IDS, 0), (5, 0, 1), (5, HOUR_OF_IDS, 5)]
    {
        let mut backup = original.clone();
        backup.taken_ms -= age_hours * HOUR_MS;
        backup.growth = MarkGrowth {
            window_ms: HOUR_MS,
            by_name: [(name.clone(), growth)].into(),
        };
        backup.write(fs::File::create(&file).unwrap()).unwrap();
        let floors = ["--floors", log.to_str().unwrap()];
        let others = [
            "--floor=counter=9",
            "--floor=ahead=9",
            "--dry-run",
            "--json",
        ];

        let output = run_restore(
            &file,
            &guard.path().join("new"),
            &[&floors[..], &others].concat(),
        );

        let preview: Value = serde_json::from_str(&output.out).unwrap();
        let margin = preview["floors"][2]["margin"].as_u64().unwrap();
        assert_eq!(margin / HOUR_OF_IDS, expected_hours, "{preview}");
        let next = preview["sequences"][2]["next"].as_u64().unwrap();
        assert!(bound + margin < next, "{preview}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_stores_its_time_and_no_redone_change_skips_years() {
    let guard = tempfile::tempdir().unwrap();
    let file = backup_with_sequence_ahead(guard.path()).await;
    let data_dir = guard.path().join("restored");
    let restored = run_restore(
        &file,
        &data_dir,
        &["--advance-suggested", "--yes", "--json"],
    );
    let _node = Node::start(&guard.path().join("restored.log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let sequence = |command: &str, input: &str| {
        let command = format!("sequence {command} --json --url {url}");
        highwater_with_stdin(&command.split(' ').collect::<Vec<_>>(), input)
    };
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let mark = || {
        parse(&sequence("show time", "").out)["high"]
            .as_u64()
            .unwrap()
    };
    assert_eq!(parse(&restored.out)["sequences"][2]["next"], mark() + 1);

    let target = mark() + HOUR_OF_IDS;
    for _ in 0..2 {
        let list = format!("sequence,at_least\ncounter,5\ntime,{target}\nnew,5\n");
        let imported = parse(&sequence("import -", &list).out);
        assert_eq!(imported["sequences"][1]["high"], target + HOUR_OF_IDS);
        assert_eq!(imported["sequences"][2]["high"], 900_719_925_474_104_u64);
    }
    sequence(&format!("advance time {}", target + 1), "");
    assert_eq!(mark(), target + 1 + HOUR_OF_IDS);

    let widen = |name| {
        sequence(
            &format!("alter {name} --column bigint --allow-string-ids"),
            "",
        )
    };
    assert!(widen("time").err.contains("years ahead"));
    assert_eq!(sequence("alter time --max-lease 5", "").exit, 0);
    assert_eq!(sequence("create punctual --time js", "").exit, 0);
    assert_eq!(widen("punctual").exit, 0);
}
