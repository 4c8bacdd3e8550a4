//! Runs Python with the client and the packages that scripts/test-system installs.

use std::path::Path;

use highwater_common::isolation::isolated_command;
use tokio::process::Command;

pub(crate) const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python");
/// The programs of the virtual environment that scripts/test-system installs.
pub(crate) const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools/python/bin");

/// Builds a `python3` command that can import the client, and that runs in `directory` against
/// `urls`.
pub(crate) fn python(directory: &Path, urls: &str, arguments: &[&str]) -> Command {
    let mut command = Command::from(isolated_command(Path::new(TOOLS).join("python3")));
    command.args(arguments).current_dir(directory);
    command.env("PYTHONPATH", CLIENT).env("HIGHWATER_URL", urls);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command.kill_on_drop(true);
    command
}
