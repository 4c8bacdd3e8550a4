//! Takes and restores backups with the command line.

use std::path::Path;

use serde_json::Value;

use super::cli::{CliOutput, highwater};

/// Takes a backup from the node at `url` and returns the command's JSON output.
pub(crate) fn take_backup(url: &str, file: &Path) -> Value {
    let file = file.to_str().unwrap();
    let output = highwater(&["backup", file, "--url", url, "--json"]);
    assert_eq!(
        (output.exit, output.err.as_str()),
        (0, ""),
        "{}",
        output.out
    );
    serde_json::from_str(&output.out).unwrap()
}

/// Runs `highwater restore` with `--old-cluster-is-stopped` and these flags.
pub(crate) fn run_restore(file: &Path, data_dir: &Path, choices: &[&str]) -> CliOutput {
    let mut arguments = vec!["restore", file.to_str().unwrap(), "--data-dir"];
    arguments.extend([data_dir.to_str().unwrap(), "--old-cluster-is-stopped"]);
    arguments.extend(choices);
    highwater(&arguments)
}

/// Backs up a stopped node's data directory to `file`.
pub(crate) fn back_up_directory(data_dir: &Path, file: &Path) {
    let file = file.to_str().unwrap();
    let from = data_dir.to_str().unwrap();
    let output = highwater(&["backup", file, "--from-dir", from]);
    assert_eq!(output.exit, 0, "{}", output.err);
}
