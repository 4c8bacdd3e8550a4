//! Imports that leave a margin, fail in part or are ahead of the clock, and the warning about
//! caches.

use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::lists::backup;
use crate::support::cli::{CliOutput, highwater, highwater_with_stdin};
use crate::support::examples::run;
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};
use crate::support::protocols::{Server, address};
use crate::support::redis::Wire;

pub(super) struct Fixture {
    pub(super) url: String,
    _node: Node,
    _directory: TempDir,
}

impl Fixture {
    pub(super) async fn start() -> Self {
        Self::start_after(async |_| {}).await
    }

    /// Starts a node on a data directory that `prepare` may create.
    pub(super) async fn start_after(prepare: impl AsyncFnOnce(&Path)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("node");
        prepare(&data_dir).await;
        Self {
            _node: Node::start(&directory.path().join("node.log"), serve_args(&data_dir)),
            url: wait_until_ready(&data_dir).await,
            _directory: directory,
        }
    }

    #[track_caller]
    pub(super) fn run(&self, words: &str, input: &str, exit: i32) -> CliOutput {
        let words: Vec<&str> = words.split(' ').chain(["--url", &self.url]).collect();
        let output = highwater_with_stdin(&words, input);
        assert_eq!(output.exit, exit, "{}{}", output.out, output.err);
        output
    }

    pub(super) fn next(&self, name: &str) -> u64 {
        self.run(&format!("next {name}"), "", 0)
            .out
            .trim()
            .parse()
            .unwrap()
    }
}

fn list(value: u64) -> String {
    format!("sequence,at_least\np,{value}")
}

#[tokio::test]
async fn margin_ends_at_the_first_id_whatever_the_mark() {
    let node = Fixture::start().await;
    let check = |value, exit| {
        let output = node.run("sequence check - --margin --json", &list(value), exit);
        serde_json::from_str::<Value>(&output.out).unwrap()
    };
    node.run("sequence import - --margin 100 --dry-run", &list(50), 0);
    assert_eq!(check(50, 10)["findings"][0]["finding"], "unknown_sequence");

    node.run("sequence import - --margin 100", &list(50), 0);

    assert_eq!(node.run("lease p 500", "", 0).out, "151 650\n");
    let margins = json!([{"sequence": "p", "at_least": 60, "limit": 150, "left": 90}]);
    assert_eq!(check(60, 0)["margins"], margins);
    assert_eq!(check(150, 0)["margins"][0]["left"], 0);
    assert_eq!(check(151, 10)["findings"][0]["finding"], "above_limit");
    let stored = node.run("sequence check -", &list(650), 0);
    assert!(stored.err.contains("pass --margin"), "{}", stored.err);
    let dump = "CREATE SEQUENCE p; SELECT setval('p', 60);";
    node.run("sequence import - --margin 10", dump, 2);
    let rejected = node.run("sequence check - --margin", dump, 2);
    assert!(
        rejected.err.contains("only the counters"),
        "{}",
        rejected.err
    );
}

#[tokio::test]
async fn margin_is_repeatable_but_cannot_grow() {
    let node = Fixture::start().await;
    node.run("sequence import - --margin 100", &list(50), 0);
    assert_eq!(node.next("p"), 151);

    node.run("sequence import - --margin 100", &list(50), 0);
    node.run("sequence import - --margin 101", &list(50), 2);
    let later = node.run("sequence import - --margin 100", &list(51), 2);

    assert!(later.err.contains("granted ids from 151"), "{}", later.err);
    assert_eq!(node.next("p"), 152);
}

#[tokio::test]
async fn time_based_sequence_gets_a_margin_only_after_it_is_created_again() {
    let node = Fixture::start().await;
    node.run("sequence create p --time js", "", 0);

    node.run("sequence import - --margin 100", &list(50), 2);

    node.run("sequence retire p", "", 0);
    let counter = "--start 151 --increment 1 --column js --cache 0 --max-lease 1000000";
    node.run(&format!("sequence create p {counter}"), "", 0);
    node.run("sequence import - --margin 100", &list(50), 0);
    assert_eq!(node.next("p"), 151);
}

#[tokio::test]
async fn margin_keeps_the_stride_and_follows_the_highest_mark() {
    let node = Fixture::start().await;
    let marks = "sequence,at_least,start,increment\np,13,3,10\np,53,,";

    for _ in 0..2 {
        node.run("sequence import - --margin 105", marks, 0);
    }
    let out_of_step = "sequence,at_least,start\np,53,4";
    node.run("sequence import - --margin 105", out_of_step, 4);

    assert_eq!([node.next("p"), node.next("p")], [173, 183]);
}

#[tokio::test]
async fn margin_leaves_room_for_a_block_above_its_limit() {
    let node = Fixture::start().await;
    let marks = |name, mark| format!("sequence,at_least,increment\n{name},{mark},50");

    for (name, mark, size, limit) in [
        ("in-step", 1001, 1000, 2001),
        ("large", 1000, 1000, 2001),
        ("small", 1020, 10, 1051),
    ] {
        let import = format!("sequence import - --margin {size}");
        node.run(&import, &marks(name, mark), 0);

        node.run("sequence check - --margin", &marks(name, limit), 0);
        node.run("sequence check - --margin", &marks(name, limit + 1), 10);
        assert_eq!(node.next(name), limit + 50);
    }

    for (name, start, exit) in [("low", 1049, 2), ("high", 1050, 0)] {
        let create = format!("sequence create {name} --start {start} --increment 50");
        node.run(&create, "", 0);
        node.run("sequence import - --margin 10", &marks(name, 990), exit);
    }
}

#[tokio::test]
async fn margin_takes_at_most_half_of_the_remaining_ids() {
    let node = Fixture::start().await;
    let marks = "sequence,at_least,column\nwide,5,\np,767,smallint";

    for size in [0, 16_001, 32_000, u64::MAX] {
        node.run(&format!("sequence import - --margin {size}"), marks, 2);
    }

    node.run("sequence show wide", "", 3);
    node.run("sequence import - --margin 16000", marks, 0);
    assert_eq!(node.next("p"), 16_768);
}

/// Returns the flag that an error's hint suggests adding, with its value.
fn suggested_flag(errors: &str) -> String {
    let (_, advice) = errors.split_once("add --").expect(errors);
    let words: Vec<_> = advice.split_whitespace().take(2).collect();
    format!("--{}", words.join(" "))
}

#[tokio::test]
async fn hints_for_narrow_columns_lead_to_the_largest_margins_that_fit() {
    let node = Fixture::start().await;
    let marks = "sequence,at_least,increment,column\nwide,5,,int\npublic.p,767,,smallserial\n\
        sparse,1,10000,smallint\nlast,19001,10000,smallint\nfull,32766,,smallint";
    let mut command = "sequence import - --margin 1000000".to_owned();

    for expected in [
        "--margin-for last=1000,public.p=16000,sparse=11383",
        "--skip full",
    ] {
        let flag = suggested_flag(&node.run(&command, marks, 2).err);
        assert_eq!(flag, expected);
        node.run("sequence show wide", "", 3);
        command = format!("{command} {flag}");
    }
    for (largest, larger) in [
        ("last=1000", "last=1001"),
        ("=16000", "=16001"),
        ("=11383", "=11384"),
    ] {
        let error = node.run(&command.replace(largest, larger), marks, 2).err;
        assert!(error.contains("in place of any earlier margin"), "{error}");
    }
    for _ in 0..2 {
        node.run(&command, marks, 0);
    }

    let first_ids = ["wide", "public.p", "sparse", "last"].map(|name| node.next(name));
    assert_eq!(first_ids, [1_000_006, 16_768, 30_001, 30_001]);
    node.run("next last", "", 5);
}

#[tokio::test]
async fn invalid_margin_for_one_sequence_imports_nothing() {
    let node = Fixture::start().await;

    for (flags, message) in [
        ("--margin-for p=10", "--margin <N>"),
        ("--margin 100 --margin-for typo=10", "not in the import"),
        ("--margin 100 --margin-for p=0", "a margin of 1 or more"),
        (
            "--margin 100 --margin-for p=5 --margin-for p=6",
            "two margins, 5 and 6",
        ),
        (
            "--margin 100 --margin-for p=5,public.p=6",
            "two margins, 5 and 6",
        ),
        ("--margin 100 --margin-for p", "a margin of 1 or more"),
    ] {
        let output = node.run(&format!("sequence import - {flags}"), &list(50), 2);
        assert!(output.err.contains(message), "{}", output.err);
    }

    node.run("sequence show p", "", 3);
    node.run(
        "sequence import - --margin 100 --margin-for p=5,p=5",
        &list(50),
        0,
    );
}

#[tokio::test]
async fn new_value_with_a_plus_sign_is_rejected() {
    let node = Fixture::start().await;
    node.run("sequence create p", "", 0);

    for command in [
        "advance p",
        "alter p --max-value",
        "alter p --cache",
        "alter p --max-lease",
    ] {
        let error = node.run(&format!("sequence {command} +1000"), "", 2).err;
        assert!(error.contains("not an increase"), "{error}");
    }

    assert_eq!(node.run("lease p +2", "", 0).out, "1 2\n");
}

#[tokio::test]
async fn list_shows_100_percent_only_for_an_exhausted_sequence() {
    let node = Fixture::start().await;
    let marks = "sequence,at_least,max_value\np,999990,1000000\nq,5,5";
    node.run("sequence import -", marks, 0);

    assert!(
        node.run("sequence list --prefix p", "", 0)
            .out
            .contains(" 99.99 %")
    );
    assert!(
        node.run("sequence list --prefix q", "", 0)
            .out
            .contains(" 100.00 %")
    );
}

/// Writes one dump for each last value of `orders`, whose increment is 4, and returns their paths.
/// Each also has `blocks`, with the same remainder in all.
fn shard_dumps(directory: &Path, last_values: &[u64]) -> String {
    let paths = last_values.iter().map(|last| {
        let path = directory.join(format!("{last}.sql"));
        let dump = format!(
            "CREATE SEQUENCE public.orders AS integer INCREMENT BY 4;\n\
             SELECT pg_catalog.setval('public.orders', {last}, true);\n\
             CREATE SEQUENCE public.blocks INCREMENT BY 50;\n\
             SELECT pg_catalog.setval('public.blocks', 51, true);\n"
        );
        std::fs::write(&path, dump).unwrap();
        path.display().to_string()
    });
    Vec::from_iter(paths).join(" ")
}

#[tokio::test]
async fn hint_for_interleaved_shards_leads_to_consecutive_ids() {
    // A sequence that is created again leaves room for its old increment.
    for (first_run, ids) in [("", "909\n910\n"), (" --dry-run", "906\n907\n")] {
        let node = Fixture::start().await;
        let directory = tempfile::tempdir().unwrap();
        let import = format!(
            "sequence import {}",
            shard_dumps(directory.path(), &[101, 902, 103, 104])
        );

        let warning = node.run(&format!("{import}{first_run}"), "", 0).err;

        assert_eq!(
            warning.matches("has interleaved shards").count(),
            1,
            "{warning}"
        );
        if let Some(command) = warning.split('`').nth(1) {
            run(directory.path(), "", command);
        }
        let (_, flag) = warning.split_once("repeat the import with ").unwrap();
        let flag = flag.lines().next().unwrap();
        let merged = node.run(&format!("{import} {flag}"), "", 0);
        assert!(!merged.err.contains("interleaved"), "{}", merged.err);
        assert_eq!(node.run("next orders 2", "", 0).out, ids);
        assert_eq!(node.next("blocks"), 101);
        assert!(
            node.run("sequence show orders", "", 0)
                .out
                .contains("2147483647")
        );
    }
}

#[tokio::test]
async fn shards_with_one_remainder_are_not_interleaved() {
    for (last_values, next) in [(&[101][..], 105), (&[101, 905], 909)] {
        let node = Fixture::start().await;
        let directory = tempfile::tempdir().unwrap();
        let import = format!(
            "sequence import {}",
            shard_dumps(directory.path(), last_values)
        );

        node.run(&format!("{import} --merge-shards"), "", 2);
        let notes = node.run(&import, "", 0).err;

        assert!(!notes.contains("interleaved"), "{notes}");
        assert_eq!(node.next("orders"), next);
    }
}

#[tokio::test]
async fn same_sequences_rejects_a_missing_name_but_not_another_order_or_spelling() {
    let node = Fixture::start().await;
    let directory = tempfile::tempdir().unwrap();
    let first = directory.path().join("first.csv");
    std::fs::write(&first, "sequence,at_least\nalbums,5\nphotos,7").unwrap();
    let import = format!("sequence import --same-sequences {} -", first.display());

    for (rows, missing) in [
        ("albums,6", "photos is missing from standard input"),
        ("albums,6\nphotos,9\nphotos1,9", "photos1 is missing from"),
    ] {
        let list = format!("sequence,at_least\n{rows}");
        let errors = node.run(&import, &list, 2).err;
        assert!(errors.contains(missing), "{errors}");
        node.run("sequence show albums", "", 3);
    }

    node.run(&import, "sequence,at_least\npublic.photos,9\nalbums,6", 0);
    assert_eq!([node.next("albums"), node.next("photos")], [7, 10]);
}

#[tokio::test]
async fn same_sequences_rejects_other_settings_until_they_are_set_as_hinted() {
    let node = Fixture::start().await;
    let import = "sequence import --same-sequences -";
    let list = |rows: &str| format!("sequence,at_least,start,increment,max_value\n{rows}");

    for (rows, problem) in [
        ("p,5,1,1,900\np,51,1,50,900", "another increment"),
        ("p,5,1,50,900\np,51,1,50,800", "another max_value"),
        ("p,5,1,50,900\np,52,2,50,900", "another remainder"),
    ] {
        let errors = node.run(import, &list(rows), 2).err;
        assert!(errors.contains(problem), "{errors}");
        node.run("sequence show p", "", 3);
    }

    node.run(import, &list("p,5,,50,800\np,52,,50,800"), 0);
    assert_eq!([node.next("p"), node.next("p")], [151, 201]);
}

#[tokio::test]
async fn partial_import_creates_no_sequence_below_a_listed_mark() {
    let node = Fixture::start().await;
    let rejected = "sequence,at_least,max_value\np,5,100\np,200,\nq,5,100\nq,50,999";
    // The last line fails a later request than the one that creates its sequence.
    let others = "other,1,\n".repeat(highwater::IMPORT_PARTS_MAX);
    let interrupted = format!("sequence,at_least,cache\nr,5,\n{others}r,70,4294967296");

    let errors = node.run("sequence import -", rejected, 4).err;
    assert!(errors.contains("p is still below 200"), "{errors}");
    node.run("sequence import -", &interrupted, 2);

    node.run("sequence show p", "", 3);
    assert_eq!([node.next("q"), node.next("r")], [51, 71]);
}

#[tokio::test]
async fn partial_import_covers_its_marks_while_a_restore_is_pending() {
    let node = Fixture::start_after(async |data_dir| {
        let backup = backup(data_dir.parent().unwrap()).await;
        let target = format!("--data-dir={}", data_dir.display());
        let stopped = "--old-cluster-is-stopped";
        let restored = highwater(&["restore", &backup, &target, "--advance-by=1000", stopped]);
        assert_eq!(restored.exit, 0, "{}", restored.err);
    })
    .await;
    node.run("sequence create q --max-value 5000", "", 0);
    // The restore's advance leaves no id above 4500, and `photos` has another maximum.
    let marks = "sequence,at_least,max_value\np,5,5000\np,4500,5000\nq,4500,\nphotos,70000,99999";

    let imported = node.run("sequence import -", marks, 5);

    node.run("sequence show p", "", 3);
    assert_eq!(node.next("photos"), 71_001);
    assert!(
        imported.err.contains("q is still below 4500"),
        "{}",
        imported.err
    );
    assert!(
        !imported.err.contains("photos is still"),
        "{}",
        imported.err
    );
}

#[tokio::test]
async fn rehearsal_warns_of_a_mark_far_ahead_of_the_clock() {
    let node = Fixture::start().await;
    node.run("sequence create p --time snowflake", "", 0);
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs() * 1_000;
    let warns = |lead_ms: u64| {
        let mark = (now + lead_ms - 1_288_834_974_657) << 22;
        let output = node.run("sequence import - --dry-run", &list(mark), 0);
        output.err.contains("ahead of the clock")
    };

    assert!(warns(3_600_000));
    assert!(!warns(30_000));
}

#[tokio::test]
async fn warning_counts_the_names_beyond_its_limit() {
    let node = Fixture::start().await;
    let rows = Vec::from_iter((10..32).map(|number| format!("s{number},1000,50")));
    let marks = format!("sequence,at_least,cache\n{}", rows.join("\n"));
    node.run("sequence import -", &marks, 0);

    let notes = node.run("sequence check -", &marks, 0).err;

    assert!(notes.contains("s28, s29 and 2 more;"), "{notes}");
}

#[tokio::test]
async fn check_warns_of_a_cache_and_the_suggested_import_skips_it() {
    let node = Fixture::start().await;
    node.run("sequence create p --cache 1000", "", 0);
    assert_eq!(node.next("p"), 1);

    let checked = node.run("sequence check -", &list(500), 0);

    assert!(checked.err.contains("import this list"), "{}", checked.err);
    node.run("sequence import -", &list(500), 0);
    assert_eq!(node.next("p"), 1_001);
}

#[tokio::test]
async fn set_below_a_cached_mark_skips_no_restore_advance() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("node");
    let backup = backup(directory.path()).await;
    let target = format!("--data-dir={}", data_dir.display());
    let stopped = "--old-cluster-is-stopped";
    highwater(&["restore", &backup, &target, "--advance-by=100000", stopped]);
    let arguments = with_args(serve_args(&data_dir), &["--redis-listen=127.0.0.1:0"]);
    let _node = Node::start(&directory.path().join("node.log"), arguments);
    let url = wait_until_ready(&data_dir).await;
    highwater(&["sequence", "create", "p", "--cache=1000", "--url", &url]);
    let mut redis = Wire::connect(address(&data_dir, "redis")).await;

    let exchanges = [
        ("INCR p", ":100001"),
        ("SET p 100001", "+OK"),
        ("INCR p", ":100002"),
    ];
    redis.expect(&exchanges).await;
}

#[tokio::test]
async fn sequence_without_a_last_value_can_be_skipped_in_an_export_with_added_names() {
    let server = Server::start(&[]).await;
    let url = format!("http://{}", server.address("api"));
    let export = "sequence,schemaname,sequencename,max_value,increment_by,cycle,last_value\n\
        shop.used,public,used,99,1,f,7\nshop.idle,public,idle,99,1,f,\n";
    let import = |options: &[&str]| {
        let arguments = ["sequence", "import", "-", "--url", &url];
        highwater_with_stdin(&[&arguments[..], options].concat(), export)
    };

    let rejected = import(&[]);
    let skipped = import(&["--skip", "shop.idle"]);

    for part in ["not readable: \"shop.idle\"", "--skip NAME"] {
        assert!(rejected.err.contains(part), "{}", rejected.err);
    }
    assert_eq!(skipped.exit, 0, "{}", skipped.err);
    assert_eq!(server.cli("next shop.used").await, "8");
}
