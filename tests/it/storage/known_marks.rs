//! Tests that `restore` and `backup --force` never ignore a higher mark that they can read.

use std::fs;

use tempfile::TempDir;

use super::restore_floors::shell;
use crate::support::cli::highwater;
use crate::support::node::{Node, serve_args, wait_until_ready};

/// The data directory. Its space tests the quoting of a suggested command.
const DATA: &str = "the data";
const RESET: &str = "highwater reset --data-dir 'the data'";
const RESTORE: &str = "highwater restore --data-dir 'the data' --old-cluster-is-stopped --yes";

/// A stopped node, with a backup `old.backup` and a copy `old` of its directory from before its
/// last changes.
struct Site(TempDir);

impl Site {
    /// Creates a site whose backup has `photos` at 100, and runs `changes` after the backup.
    async fn with_changes(changes: &[&str]) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        site.serve(&[
            "sequence create photos --column integer",
            "lease photos 100",
            "sequence create day:20200101",
            "lease day:20200101",
            "sequence create day:20200102",
            "sequence create events --time js",
        ])
        .await;
        site.sh("highwater backup old.backup --from-dir 'the data'", 0);
        site.sh("cp -a 'the data' old", 0);
        site.serve(changes).await;
        site
    }

    /// Starts the node, runs the commands and stops the node. Returns the last output.
    async fn serve(&self, commands: &[&str]) -> String {
        let data = self.0.path().join(DATA);
        let node = Node::start(&self.0.path().join("log"), serve_args(&data));
        let url = wait_until_ready(&data).await;
        let mut last = String::new();
        for command in commands {
            let words: Vec<&str> = command.split(' ').chain(["--url", &url]).collect();
            let output = highwater(&words);
            assert_eq!(output.exit, 0, "{command}: {}", output.err);
            last = output.out;
        }
        assert!(node.terminate().await.success());
        last
    }

    /// Runs a script, and returns its standard error.
    fn sh(&self, script: &str, exit: i32) -> String {
        let script = format!("highwater() {{ \"$hw\" \"$@\"; }}\n{script}");
        shell(self.0.path(), &script, exit).1
    }

    /// Replaces the node's store with the copy `old`, as a rollback does.
    fn roll_back(&self) {
        self.sh("cp -a old/. 'the data'", 0);
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }
}

const GRANTS: [&str; 6] = [
    "lease photos 900",
    "sequence create late --start 5001",
    "lease late 2000",
    "sequence create later --time js",
    // The clock passes these marks.
    "lease events",
    "lease later",
];

/// The options of a restore after [`GRANTS`], and the mark that they leave uncovered.
const RESTORES: [(&str, Option<&str>); 9] = [
    ("--advance-suggested", None),
    ("--advance-by 2000", None),
    ("--advance-by 900 --floor late=7000", None),
    ("--advance-by 0 --floor photos=1000 --floor late=7000", None),
    ("--advance-by 899 --floor late=7000", Some("photos")),
    ("--advance-by 1999", Some("late")),
    ("--advance-by 900 --floor late=6999", Some("late")),
    ("--advance-suggested --all-sequences-known", Some("late")),
    ("--no-advance", Some("late")),
];

#[tokio::test(flavor = "multi_thread")]
async fn restore_must_continue_above_each_mark_that_was_set_aside() {
    let site = Site::with_changes(&GRANTS).await;

    for (options, uncovered) in RESTORES {
        // After a successful case, the marks are no longer in the latest copy.
        site.sh(RESET, 0);
        let exit = if uncovered.is_some() { 4 } else { 0 };
        for dry_run in ["--dry-run", ""] {
            let error = site.sh(&format!("{RESTORE} old.backup {options} {dry_run}"), exit);

            let reason = uncovered.map(|name| format!("sequence {name} would repeat ids"));
            assert!(reason.is_none_or(|it| error.contains(&it)), "{error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_continues_above_the_marks_after_the_command_in_its_error() {
    let site = Site::with_changes(&["sequence advance photos 500000000"]).await;
    // The latest copy is of the same cluster, but has the lower marks.
    site.sh(RESET, 0);
    site.roll_back();
    site.sh(RESET, 0);
    let restore = format!("{RESTORE} *.backup --advance-suggested");

    let error = site.sh(&restore, 4);
    site.sh(error.split('`').nth(1).unwrap(), 0);
    site.sh(&restore, 0);

    let next = site.serve(&["next photos"]).await;
    assert!(next.trim().parse::<u64>().unwrap() > 500_000_000, "{next}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_ignores_only_data_that_is_corrupt_or_of_another_cluster() {
    let site = Site::with_changes(&["lease photos 900"]).await;
    let other = Site::with_changes(&[]).await;
    fs::write(site.0.path().join("other"), other.read("old.backup")).unwrap();
    site.sh(RESET, 0);
    let restore = format!("{RESTORE} old.backup --no-advance");

    site.sh(&format!("{RESTORE} other --no-advance && {RESET}"), 0);
    site.sh(&restore, 4);
    let error = site.sh(&format!("TMPDIR=missing {restore}"), 1);
    assert!(error.contains("set TMPDIR"), "{error}");
    site.sh(&format!(": >'the data/reset/1/superblock'; {restore}"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_restored_cluster_replaces_a_file_only_if_it_covers_each_mark() {
    let site = Site::with_changes(&GRANTS).await;
    site.sh("highwater backup new.backup --from-dir 'the data'", 0);

    for (options, uncovered) in RESTORES {
        let script = format!(
            "restore old.backup {options} && mv restored successor
            cp new.backup latest
            highwater backup latest --force --from-dir successor
            code=$?; rm -r successor; exit $code"
        );
        let error = site.sh(&script, if uncovered.is_some() { 4 } else { 0 });

        let reason = uncovered.map(|name| format!("sequence {name} has the mark"));
        assert!(reason.is_none_or(|it| error.contains(&it)), "{error}");
        let is_kept = site.read("latest") == site.read("new.backup");
        assert_eq!(is_kept, uncovered.is_some(), "{options}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_rolled_back_node_keeps_the_file_until_the_marks_are_repaired() {
    let site = Site::with_changes(&[
        "lease photos 900",
        "sequence retire photos",
        "sequence purge --prefix day: --before day:20200102 --yes",
        "sequence create unused",
    ])
    .await;
    let backup = "highwater backup old.backup --force --from-dir 'the data'";
    // A purge and a retirement lose no mark.
    site.sh(backup, 0);
    let before = site.read("old.backup");
    site.sh("rm -r 'the data'", 0);
    site.roll_back();

    let error = site.sh(backup, 4);

    assert!(error.contains("photos has the mark 1000"), "{error}");
    assert!(error.contains("clients.md#fenced-refills"), "{error}");
    assert_eq!(site.read("old.backup"), before);
    site.serve(&["sequence advance photos 1000"]).await;
    site.sh(backup, 0);
}
