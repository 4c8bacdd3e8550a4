//! Tests restores from several backups, and floors from the evidence that outlives a cluster.

use std::fs;
use std::path::Path;

use highwater_common::isolation::isolated_command;
use highwater_server::offline::Backup;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::backup::back_up_directory;
use crate::support::backup::take_backup;
use crate::support::cli::highwater;
use crate::support::command::output_of;
use crate::support::node::{Node, populated_data_dir, serve_args, wait_until_ready, with_args};

fn run(url: &str, command: &str) -> String {
    let arguments: Vec<&str> = command.split(' ').chain(["--url", url]).collect();
    let output = highwater(&arguments);
    assert_eq!(output.exit, 0, "{command}: {}", output.err);
    output.out
}

/// Returns a directory with the backup `old`, in which `p` is at 10 of 1,000. In the backup `new`,
/// the directory `data` and the log `grants`, `p` is at 500 and `late` is at 200.
async fn lost_cluster() -> TempDir {
    let guard = tempfile::tempdir().unwrap();
    let at = |name| guard.path().join(name);
    let grants = at("grants").display().to_string();
    let arguments = with_args(serve_args(&at("data")), &["--grant-log", &grants]);
    // Backups of a directory have no rates, so the suggested advance does not depend on time.
    for (commands, backup) in [
        ("sequence create p --max-value 1000,lease p 10", "old"),
        ("lease p 490,sequence create late,lease late 200", "new"),
    ] {
        let node = Node::start(&at("log"), arguments.clone());
        let url = wait_until_ready(&at("data")).await;
        for command in commands.split(',') {
            run(&url, command);
        }
        assert!(node.terminate().await.success());
        back_up_directory(&at("data"), &at(backup));
    }
    guard
}

/// Runs a script in which `restore` creates the directory `restored`. Returns the standard output
/// and the standard error.
pub(super) fn shell(directory: &Path, script: &str, exit: i32) -> (String, String) {
    let prelude = r#"rm -rf restored
        restore() { "$hw" restore --data-dir restored --old-cluster-is-stopped --yes "$@"; }"#;
    let output = output_of(
        isolated_command("bash")
            .args(["-c", &format!("{prelude}\n{script}")])
            .env("hw", env!("CARGO_BIN_EXE_highwater"))
            .current_dir(directory),
    );
    let out = String::from_utf8(output.stdout).unwrap();
    let err = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(exit), "{script}: {out}{err}");
    assert!(exit == 0 || !directory.join("restored").exists());
    (out, err)
}

pub(super) fn report(directory: &Path, script: &str) -> Value {
    let (stdout, _) = shell(directory, &format!("{script} --json"), 0);
    serde_json::from_str(&stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn several_backups_give_every_sequence_its_highest_mark() {
    let guard = lost_cluster().await;
    let directory = guard.path();

    let (text, _) = shell(directory, "cat old new old | restore - --no-advance", 0);
    assert!(text.contains("ENTRY\nstandard input (2 of 3) "), "{text}");
    let exact = report(
        directory,
        "cat old new | restore - --floor p=501 --floor late=0",
    );
    assert_eq!(exact["sequences"][1]["next"], 502);
    // A floor below the mark cannot cover every leased id.
    assert_eq!(exact["low_estimates"], json!(["late"]));

    // This backup has a higher epoch and a lower mark, and only a floor for `late`.
    shell(directory, "restore old --floor p=10 --floor late=300", 0);
    back_up_directory(&directory.join("restored"), &directory.join("later"));
    let raised = report(directory, "cat new later > all; restore all --advance-by 7");
    assert_eq!(raised["backups"][0]["source"], "all (2 of 2)");
    assert_eq!(raised["sequences"][0]["next"], 308);
    assert_eq!(raised["sequences"][1]["next"], 508);
    let (_, error) = shell(directory, "restore all", 2);
    assert!(error.contains("specify how far"), "{error}");
    let (_, error) = shell(directory, "restore all --floor late=1", 2);
    assert!(error.contains("mark for sequence p;"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_corrupt_and_unrelated_backups_restore_nothing() {
    let guard = lost_cluster().await;
    let at = |name| guard.path().join(name);
    let other = populated_data_dir(guard.path(), "other").await;
    let _node = Node::start(&at("log"), serve_args(&other));
    take_backup(&wait_until_ready(&other).await, &at("unrelated"));
    fs::write(at("empty"), "").unwrap();

    for (input, exit, text) in [
        ("cat empty", 1, "the input is empty"),
        ("head -c -1 old; cat new", 1, "corrupt or truncated"),
        (
            "cat old; head -c -1 new",
            1,
            "backup 2: the backup is corrupt",
        ),
        ("cat old new; echo", 1, "corrupt or truncated"),
        ("tar cf - empty", 1, "empty: the input is empty"),
        (
            "head -c -1 old >cut; tar cf - new cut",
            1,
            "cut: the backup is corrupt",
        ),
        ("tar cf - old grants", 2, "add --floors grants"),
        ("tar cf - old new | head -c 1024", 1, "archive is truncated"),
        ("tar cf - old; cat new", 1, "other data follows"),
        (
            "ln -s new link; tar cf - old link",
            1,
            "link is not a regular file",
        ),
        ("cat old unrelated new", 2, "(2 of 3) is of cluster"),
    ] {
        let script = format!("({input}) | restore - --no-advance");
        let (_, error) = shell(guard.path(), &script, exit);
        assert!(error.contains(text), "{input}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn floor_applies_to_the_spelling_that_exists() {
    let guard = lost_cluster().await;

    let report = report(guard.path(), "restore old --floor public.p=700");

    assert_eq!(report["sequences"][0]["next"], 701);
    assert_eq!(report["unknown_floors"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn preview_names_each_file_and_shows_the_ids_that_the_restore_gives() {
    let guard = lost_cluster().await;
    let pack = ">lost; echo p,700 >list; tar cf archive old new lost list; mv list moved";
    shell(guard.path(), pack, 0);

    for files in ["- --floors list <archive", "old new lost --floors moved"] {
        let restore = format!("restore {files} --advance-by 7");
        let (text, _) = shell(guard.path(), &format!("{restore} --dry-run"), 0);

        assert!(!guard.path().join("restored").exists());
        for part in [
            "\nnew   at least ",
            "\nold   at least ",
            "\nlost  empty",
            " 208 ",
            " 701 ",
            "final",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let rows = &report(guard.path(), &restore)["sequences"];
        assert_eq!([&rows[0]["next"], &rows[1]["next"]], [208, 701]);
    }
    shell(guard.path(), "restore new --floor p=700 --dry-run", 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_backup_does_not_hide_the_rate_of_a_busy_one() {
    let guard = lost_cluster().await;
    for (name, rise) in [("old", 1_000), ("new", 0)] {
        let path = guard.path().join(name);
        let mut backup = Backup::from_bytes(&fs::read(&path).unwrap(), &path).unwrap();
        backup.taken_ms -= 60_000;
        backup.growth.window_ms = 60_000;
        backup.growth.by_name.insert("p".parse().unwrap(), rise);
        backup.write(fs::File::create(path).unwrap()).unwrap();
    }

    let report = report(guard.path(), r#"cat old new >all; "$hw" inspect all"#);

    let advance = report["sequences"][1]["suggested_advance"].as_u64();
    assert!(Some(10_000) <= advance, "{report}");
}

const VECTOR: &str = r#"{"status":"success","data":{"resultType":"vector","result":[
    {"metric":{"sequence":"p"},"value":[1.5,"500"]}]}}"#;
const MATRIX: &str = r#"[{"metric":{"sequence":"p"},"values":[[1,"499.5"],[2,"20"]]}]"#;
const DUMP: &str = "CREATE SEQUENCE public.p;
CREATE SEQUENCE public.ring CYCLE;
SELECT pg_catalog.setval('public.p', 500, true);
";
/// A dump that has stored ids, but not the position of their counter.
const ROWS: &str = "CREATE TABLE t (id int DEFAULT nextval('p')); INSERT INTO t VALUES (500);";

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_evidence_gets_the_same_margin_and_keeps_the_warning() {
    let guard = lost_cluster().await;
    for (name, text) in [
        ("vector", VECTOR),
        ("matrix", MATRIX),
        ("dump", DUMP),
        ("rows", ROWS),
    ] {
        fs::write(guard.path().join(name), text).unwrap();
    }

    for (source, kind) in [
        ("grants", "grant_log"),
        ("new", "backup"),
        ("data", "directory"),
        ("vector", "prometheus"),
        ("matrix", "prometheus"),
        ("dump", "dump"),
        ("rows", "dump"),
    ] {
        for (options, margin, next, low) in [
            ("", 50, 551, json!(["p"])),
            ("--advance-suggested", 50, 551, json!(["p"])),
            ("--advance-by 7", 7, 508, json!([])),
            ("--floor p=400", 50, 551, json!(["p"])),
            ("--floors <(echo p,600)", 50, 601, json!([])),
        ] {
            let script = format!("restore old --floors {source} --floors - {options} < old");
            let report = report(guard.path(), &script);

            assert_eq!(report["sequences"][0]["next"], next, "{script}");
            assert_eq!(report["low_estimates"], low, "{script}");
            assert_eq!(
                report["floors"].as_array().unwrap().last().unwrap(),
                &json!({"sequence": "p", "value": 500, "kind": kind, "source": source, "margin": margin})
            );
        }
    }
    let script = r#"(head -c 9 grants; cat grants; echo '{"missing":3}') | restore old --floors - --floors dump"#;
    let (_, warnings) = shell(guard.path(), script, 0);
    for text in [
        "invalid lines: 1;",
        "not logged: 3;",
        "ring\" gives no floor",
    ] {
        assert!(warnings.contains(text), "{warnings}");
    }
}

/// Splits the grant log among 4 hosts, of which 1 and 4 have served no lease. Only host 3 has logged
/// the highest id of `p`.
const SPLIT_LOG: &str =
    ">1.grants; head -n 1 grants >2.grants; tail -n +2 grants >3.grants; >4.grants";

#[tokio::test(flavor = "multi_thread")]
async fn one_floors_option_reads_every_grant_log_and_names_the_empty_ones() {
    let guard = lost_cluster().await;
    let directory = guard.path();
    shell(directory, SPLIT_LOG, 0);
    shell(directory, "mkdir host; tar cf archive old *.grants", 0);
    let expanded = "--floors 1.grants 2.grants 3.grants 4.grants";

    for script in [
        "restore old --floors *.grants".to_owned(),
        "restore --floors *.grants old".to_owned(),
        "restore archive --floors 2.grants".to_owned(),
        format!("cd host; rm -rf restored; restore - {expanded} <../archive"),
        format!("cd host; rm -rf restored; restore {expanded} - <../archive"),
    ] {
        let report = report(directory, &script);
        let (text, warnings) = shell(directory, &format!("{script} --dry-run"), 0);

        assert_eq!(report["sequences"][0]["next"], 551, "{script}");
        assert_eq!(report["empty_files"], json!(["1.grants", "4.grants"]));
        let log = &report["grant_logs"][1];
        assert_eq!(log["source"], "3.grants", "{script}");
        let last_grant = log["last_grant"].as_str().unwrap();
        for row in [
            format!("\n3.grants  2       {last_grant}\n"),
            "\n1.grants  0       empty file\n".to_owned(),
        ] {
            assert!(text.contains(&row), "{script}: {text}");
        }
        for name in ["1.grants", "4.grants"] {
            let warning = format!("{name}: warning: the file is empty");
            assert!(warnings.contains(&warning), "{script}: {warnings}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_file_is_listed_with_the_files_that_have_its_extension() {
    let guard = lost_cluster().await;
    let directory = guard.path();
    shell(directory, SPLIT_LOG, 0);
    shell(directory, "cp old 1.backup; >2.backup; >3.copy", 0);

    for script in [
        "restore *.backup 3.copy --floors *.grants",
        "tar cf - *.backup 3.copy *.grants | restore - --floors *.grants",
    ] {
        let (text, warnings) = shell(directory, &format!("{script} --dry-run"), 0);

        let (backups, logs) = text.split_once("LAST GRANT").unwrap();
        for (name, is_backup, is_log) in [
            ("2.backup", true, false),
            ("4.grants", false, true),
            ("3.copy", true, true),
        ] {
            assert_eq!(backups.contains(name), is_backup, "{name}: {text}");
            assert_eq!(logs.contains(name), is_log, "{name}: {text}");
            assert_eq!(warnings.contains(name), is_log, "{name}: {warnings}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_copy_or_export_of_floors_restores_nothing() {
    let guard = lost_cluster().await;
    shell(guard.path(), SPLIT_LOG, 0);

    for (command, exit, text) in [
        ("restore old --floors 1.grants", 2, "has no floors"),
        ("restore old --floors [14].grants", 2, "has no floors"),
        ("restore old --floors grants gone", 2, "cannot open gone"),
        ("restore --floors [23].grants", 2, "name a backup"),
        ("restore old grants", 1, "grants: "),
        (
            "tail -c +2 new >cut; restore old --floors grants cut",
            1,
            "cut: ",
        ),
        (
            "tar cf - old grants | head -c 1700 | restore - --floors grants",
            1,
            "standard input",
        ),
    ] {
        let script = format!("{command} --advance-suggested");
        let (_, error) = shell(guard.path(), &script, exit);
        assert!(error.contains(text), "{command}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn name_that_is_only_in_the_evidence_gets_the_margin_when_it_is_created() {
    let guard = lost_cluster().await;
    let restored = guard.path().join("restored");

    for (options, range) in [
        ("--all-sequences-known", "281 281\n"),
        ("--advance-by 7", "208 208\n"),
    ] {
        shell(
            guard.path(),
            &format!("restore old --floors grants {options}"),
            0,
        );
        let node = Node::start(&guard.path().join("log"), serve_args(&restored));
        let url = wait_until_ready(&restored).await;
        run(&url, "cluster finish-restore");
        run(&url, "sequence create late --max-value 1000");

        assert_eq!(run(&url, "lease late"), range);
        assert!(node.terminate().await.success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn age_of_a_copied_directory_is_a_lower_bound() {
    let guard = lost_cluster().await;
    let script = r#"cp -r data copy; "$hw" backup copied --from-dir copy"#;
    shell(guard.path(), script, 0);

    for (script, exit) in [("restore copied", 2), (r#""$hw" inspect copied"#, 0)] {
        let (text, _) = shell(guard.path(), script, exit);
        assert!(text.contains("with data that is at least "), "{text}");
    }
    let report = report(guard.path(), r#""$hw" inspect copied"#);
    assert_eq!(report["age_is_lower_bound"], true);
    assert_eq!(report["sequences"][1]["high"], 500);
    shell(
        guard.path(),
        r#"truncate -s -1 copied; "$hw" inspect copied"#,
        1,
    );
}
