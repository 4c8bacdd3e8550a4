//! The exit codes of `highwater reset --backup`, by which a script continues a restore or stops.

use std::fs::{self, File};
use std::path::Path;

use highwater_common::isolation::isolated_command;

use crate::support::command::{BINARY, wait_for_output};
use crate::support::node::{Node, populated_data_dir, serve_args, wait_until_ready};

/// Resets a directory, and returns the exit code and whether its data was set aside.
fn reset(data_dir: &Path, backup: &Path) -> (i32, bool) {
    let mut command = isolated_command(BINARY);
    command.args(["reset", "--backup", "--yes", "--data-dir"]);
    command.arg(data_dir).stdout(File::create(backup).unwrap());
    let output = wait_for_output(command.spawn().unwrap());
    let is_reset = data_dir.join("reset").exists();
    (output.status.code().unwrap(), is_reset)
}

#[tokio::test]
async fn only_a_directory_that_is_reset_and_unreadable_gives_exit_code_10() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let backup = path.join("backup");
    let has_backup = || fs::metadata(&backup).unwrap().len() > 0;

    assert_eq!(reset(&path.join("lost"), &backup), (0, true));
    assert!(!has_backup());

    let intact = populated_data_dir(path, "intact").await;
    let node = Node::start(&path.join("log"), serve_args(&intact));
    wait_until_ready(&intact).await;
    assert_eq!(reset(&intact, &backup), (1, false));
    node.terminate().await;
    // The backup is lost if the script continues, and a repeat writes it.
    assert_eq!(reset(&intact, Path::new("/dev/full")), (1, true));
    assert_eq!(reset(&intact, &backup), (0, true));
    assert!(has_backup());

    let corrupt = populated_data_dir(path, "corrupt").await;
    fs::write(corrupt.join("sled/conf"), "corrupt").unwrap();
    fs::write(corrupt.join("sled/db"), "corrupt").unwrap();
    assert_eq!(reset(&corrupt, &backup), (10, true));
    assert!(!has_backup());
}
