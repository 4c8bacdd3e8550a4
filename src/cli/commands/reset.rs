//! `highwater reset`: sets a stopped node's data aside, so that its machine starts as a new node.

use std::path::{Path, PathBuf};

use highwater_server::offline::{InspectError, UnreadData, reset, unread_data_advice};
use serde_json::json;

use super::backup;
use crate::cli::confirmation;
use crate::cli::diagnostic::{Diagnostic, one_line};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Format, Output};

const EXAMPLES: &str = "\
Examples:
  highwater reset --data-dir /var/lib/highwater
  highwater reset --data-dir /var/lib/highwater --backup > node-2.backup

Reset one node to replace it. Reset all nodes to restore a backup on the same
machines. The data moves to DIR/reset/N, where no node can start from it.

The node keeps its configuration. It joins the nodes in its cluster file or
--join list under a new id, and manages its membership as with --auto-join.

On a terminal, the command asks for confirmation.

Exit codes: 0 reset, 10 reset, but the old data is lost (corrupt or missing
files, or a read error of the disk), 2 you declined, 1 any other failure, such
as a denied permission. After exit code 1, the old data may be intact, so fix
the cause and repeat the command.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Data directory of the stopped node; created if it does not exist
    #[arg(long, value_name = "DIR", env = "HIGHWATER_DATA_DIR")]
    data_dir: PathBuf,
    /// Write a backup of the data that was last set aside, if any, to standard output
    #[arg(long)]
    backup: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    if args.backup {
        backup::reject_terminal()?;
    }
    let data_dir = args.data_dir.display().to_string();
    if !args.yes && confirmation::has_terminal() {
        confirmation::ask(
            format_args!(
                "This sets aside all sequences and tokens in {data_dir}.\n\
                 The node can then start only by joining a running cluster, or after a restore."
            ),
            Diagnostic::new(format!("{data_dir} was not reset"))
                .hint("reply y, or pass --yes to skip the confirmation"),
            output,
        )?;
    }
    let copy = reset(&args.data_dir).map_err(InspectError::from)?;
    let old_data = copy.as_ref().map(|copy| copy.display().to_string());
    let text = match &old_data {
        Some(copy) => format!("{data_dir} is reset; its old data is in {copy}"),
        None => format!(
            "{data_dir} is reset; it had no data: if it should have, check the path and the mount"
        ),
    };
    let result = json!({ "data_dir": data_dir, "old_data": old_data });
    match (args.backup, output.format()) {
        (false, _) => output.data(text, &result)?,
        (true, Format::Text) => output.note(text),
        (true, Format::Json) => output.note(result),
    }
    if let Some(copy) = copy.filter(|_| args.backup) {
        write_backup(&copy, output)?;
    }
    Ok(Exit::Ok)
}

/// Writes a backup of the data that was set aside to standard output.
fn write_backup(copy: &Path, output: &Output) -> Result<(), CliError> {
    match backup::write_stdout(backup::Source::Directory(copy), output) {
        Err(CliError::Inspect(error)) => Err(unread_error(copy, error.into())),
        written => written,
    }
}

/// Returns an error whose exit code lets a restore continue only if the data is lost.
fn unread_error(copy: &Path, data: UnreadData) -> CliError {
    match data {
        UnreadData::Lost(cause) => CliError::ResetWithoutBackup {
            source: Box::new(cause.into()),
        },
        UnreadData::MayBeIntact(cause) => CliError::AfterChange {
            diagnostic: Diagnostic::new("the directory is reset, but no backup was written")
                .because(one_line(&cause))
                .hint(unread_data_advice(copy)),
            cause: Box::new(cause.into()),
        },
    }
}
