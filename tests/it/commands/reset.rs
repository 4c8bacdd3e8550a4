//! The exit codes of `highwater reset --backup`, by which a script continues a restore or stops,
//! and the other commands that open a temporary copy of a database.

mod unreadable_data;

use std::fs;
use std::path::PathBuf;

use highwater::chaos::{DiskAction, DiskFault, FaultyDisk, compile_faults};
use highwater_common::isolation::isolated_command;
use rustix::io::Errno;
use tempfile::TempDir;

use super::startup_errors::without_capabilities;
use crate::support::cli::highwater;
use crate::support::command::{BINARY, output_of};
use crate::support::examples::{examples, read_section};
use crate::support::manual::read_page;
use crate::support::node::{Node, populated_data_dir, serve_args, wait_until_ready};

const RESET: &str = "highwater reset --data-dir data --backup >backup";
const RESTORE: &str = "highwater restore --old-cluster-is-stopped --advance-suggested";
/// A prefix for a command that the site's disk faults affect.
const FAULTY: &str = "LD_PRELOAD=$faults";

/// A working directory with the data directory `data` of a stopped node.
struct Site {
    library: PathBuf,
    disk: FaultyDisk,
    directory: TempDir,
}

impl Site {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        populated_data_dir(directory.path(), "data").await;
        Self {
            library: compile_faults(directory.path()).unwrap(),
            disk: FaultyDisk::new(directory.path().join("fault")),
            directory,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs a script, asserts its exit code, and returns its standard error. File permissions apply
    /// to `highwater` even if the tests run as root.
    #[track_caller]
    fn sh(&self, script: &str, exit: i32) -> String {
        let mut command = isolated_command("bash");
        let wrapper = without_capabilities().join(" ");
        command.args([
            "-c",
            &format!("highwater() {{ {wrapper} \"$hw\" \"$@\"; }}\n{script}"),
        ]);
        command.env("hw", BINARY).env("faults", &self.library);
        command.envs([self.disk.variable()]);
        let output = output_of(command.current_dir(&self.directory));
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(exit), "{script}: {error}");
        error
    }

    /// Starts a node, runs the commands and stops the node. Returns the last output.
    async fn serve(&self, data_dir: &str, commands: &[&str]) -> String {
        let data_dir = self.path(data_dir);
        let node = Node::start(&self.path("log"), serve_args(&data_dir));
        let url = wait_until_ready(&data_dir).await;
        let mut printed = String::new();
        for command in commands {
            let output = highwater(&Vec::from_iter(command.split(' ').chain(["--url", &url])));
            assert_eq!(output.exit, 0, "{command}: {}", output.err);
            printed = output.out;
        }
        assert!(node.terminate().await.success());
        printed
    }

    /// Plants a fault in the `nth` such call on the files of a temporary copy.
    fn break_copy(&self, call: &str, nth: u32, action: DiskAction) {
        let path = "/highwater-inspect-";
        let fault = DiskFault {
            call,
            path,
            nth,
            action,
        };
        self.disk.plant(fault).unwrap();
    }

    /// Follows the manual's last resort for the data that `error` names.
    fn continue_without_data(&self, error: &str) {
        assert!(error.contains("recovery.md#unreadable-data"), "{error}");
        let (_, rest) = error.split_once("the data in ").unwrap();
        let (data, _) = rest.split_once(' ').unwrap();
        let page = read_page("docs/reference/recovery.md");
        let (_, section) = page.split_once("# Unreadable data\n").unwrap();
        let rename = examples(section).remove(0).command;
        self.sh(&format!("DATA={data}\n{rename}"), 0);
    }

    fn has_backup(&self) -> bool {
        fs::metadata(self.path("backup")).unwrap().len() > 0
    }
}

#[tokio::test]
async fn only_a_directory_that_is_reset_and_has_lost_its_data_gives_exit_code_10() {
    let site = Site::new().await;
    let node = Node::start(&site.path("log"), serve_args(&site.path("data")));
    wait_until_ready(&site.path("data")).await;
    site.sh(RESET, 1);
    assert!(!site.path("data/reset").exists());
    node.terminate().await;
    site.sh("mv data intact", 0);

    for (damage, exit, has_backup) in [
        (":", 0, true),
        ("rm -r ../data/*", 0, false),
        ("echo corrupt | tee sled/conf >sled/db", 10, false),
        (": >sled/db", 10, false),
        (": >superblock", 10, false),
        ("rm identity", 10, false),
        ("rm sled/db", 10, false),
        ("rm sled/db && mkdir sled/db", 10, false),
        // This file opens, but a read fails as on a bad sector.
        ("ln -s /proc/self/mem sled/snap.0", 10, false),
    ] {
        site.sh(&format!("cp -a intact data && cd data && {damage}"), 0);

        site.sh(&format!("# {damage}\n{RESET}"), exit);

        assert!(site.path("data/reset").exists(), "{damage}");
        assert_eq!(site.has_backup(), has_backup, "{damage}");
        // Data that gives no backup must not prevent the restore either.
        if has_backup {
            site.sh("mv backup saved", 0);
        }
        site.sh(&format!("{RESTORE} saved --data-dir data && rm -r data"), 0);
    }
}

#[tokio::test]
async fn failure_outside_the_data_gives_exit_code_1_and_a_repeat_saves_the_data() {
    let site = Site::new().await;
    site.sh("highwater backup intact --from-dir data", 0);

    for script in [
        format!("TMPDIR=missing {RESET}"),
        format!("TMPDIR=intact {RESET}"),
        // No user can create a directory there.
        format!("TMPDIR=/proc {RESET}"),
        format!("trap '' XFSZ; ulimit -f 64; {RESET}"),
        format!("{RESET} >/dev/full"),
    ] {
        site.sh(&script, 1);

        assert!(!site.has_backup(), "{script}");
    }
    let other_process = fs::File::open(site.path("data/reset/1")).unwrap();
    other_process.lock().unwrap();
    site.sh(RESET, 1);
    other_process.unlock().unwrap();
    site.sh(&format!("{RESET} && cmp backup intact"), 0);
}

#[tokio::test]
async fn no_command_calls_the_data_corrupt_if_a_write_of_its_copy_fails() {
    let site = Site::new().await;
    site.sh(
        &format!("cp -a data stopped && {RESET} && mv backup saved"),
        0,
    );
    let full = DiskAction::FailAll(Errno::NOSPC.raw_os_error());

    // `write` fails while the files are copied, and the other calls while the store opens them.
    for call in ["write", "pwrite", "fsync"] {
        for command in [
            RESET.to_owned(),
            "highwater inspect stopped".to_owned(),
            "highwater backup new --from-dir stopped".to_owned(),
            format!("{RESTORE} saved --data-dir data"),
        ] {
            site.break_copy(call, 1, full);

            let error = site.sh(&format!("{FAULTY} {command}"), 1);

            assert!(error.contains("set TMPDIR"), "{call}, {command}: {error}");
        }
    }
}

// Depending on the moment, sled returns the error, returns a copy without its code, or panics.
#[tokio::test]
async fn reset_never_gives_exit_code_10_whenever_the_temporary_directory_becomes_full() {
    let site = Site::new().await;
    site.sh("highwater backup intact --from-dir data", 0);
    let full = DiskAction::FailAll(Errno::NOSPC.raw_os_error());

    for call in ["pwrite", "fsync"] {
        let first_unused = (1..100).find(|nth| {
            site.break_copy(call, *nth, full);
            site.sh(
                &format!("{FAULTY} {RESET}; [ $? = 1 ] || cmp backup intact"),
                0,
            );
            !site.disk.is_hit()
        });

        assert!(first_unused > Some(1), "{call}: {first_unused:?}");
    }
}

#[tokio::test]
async fn copy_that_does_not_open_in_time_gives_exit_code_1() {
    let site = Site::new().await;
    site.break_copy("pwrite", 1, DiskAction::Hang);

    let error = site.sh(&format!("{FAULTY} {RESET}"), 1);

    assert!(error.contains("did not open within"), "{error}");
    site.continue_without_data(&error);
    site.sh(&format!("{FAULTY} {RESET}"), 10);
}

#[tokio::test]
async fn backup_is_not_restored_twice_for_lack_of_a_temporary_directory() {
    let site = Site::new().await;
    site.sh("highwater backup saved --from-dir data && rm -r data", 0);
    let restore = format!("{RESTORE} saved --data-dir data");
    site.sh(&restore, 0);
    site.serve("data", &["next photos"]).await;
    site.sh(RESET, 0);

    let error = site.sh(&format!("TMPDIR=missing {restore}"), 1);

    assert!(error.contains("set TMPDIR"), "{error}");
    let error = site.sh(&restore, 1);
    assert!(error.contains("may have granted ids"), "{error}");
}

/// A stand-in for `ssh root@HOST runuser -u highwater -- COMMAND`, which uses the directory `HOST`.
const SSH: &str = r#"ssh() {
    local host=${1#root@}
    shift 5
    TMPDIR=$host-tmp "${@/#\/var\/lib\/highwater/$host}"
}"#;

#[tokio::test]
async fn runbook_stops_until_it_has_saved_the_only_surviving_disk() {
    let site = Site::new().await;
    site.sh("highwater backup hourly.backup --from-dir data", 0);
    site.serve("data", &["sequence create late", "lease late 1000"])
        .await;
    // The first disk is lost and the second is corrupt. The third host has no temporary directory.
    site.sh("mkdir 10.0.0.{1,2}-tmp && mv data 10.0.0.3", 0);
    site.sh("cp -a 10.0.0.3 10.0.0.2 && : >10.0.0.2/sled/db", 0);
    let steps = examples(read_section("docs/operate/backup.md", "Restore"));
    let step = |word| {
        let found = steps.iter().find(|step| step.command.contains(word));
        format!("{SSH}\n{}", found.unwrap().command)
    };

    site.sh(&step("highwater reset"), 1);
    site.sh("mkdir 10.0.0.3-tmp", 0);
    site.sh(&step("highwater reset"), 0);
    site.sh(&step("--old-cluster-is-stopped"), 0);

    let next = site.serve("10.0.0.1", &["next late"]).await;
    assert!(next.trim().parse::<u64>().unwrap() > 1000, "{next}");
}
