//! Asks the user at a terminal to confirm a change that cannot be undone.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};

use super::Change;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Returns whether a user is at a terminal and the change is not a dry run.
pub(super) fn is_possible(change: &Change) -> bool {
    !change.dry_run && has_terminal()
}

/// Returns whether a user is at a terminal.
pub(in crate::cli) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints the change's `effect`, and fails with `declined` unless the user replies yes.
pub(in crate::cli) fn ask(
    effect: impl Display,
    declined: Diagnostic,
    output: &Output,
) -> Result<(), CliError> {
    output.note(format_args!(
        "{effect}\nThis cannot be undone. Continue? [y/N]"
    ));
    let mut reply = String::new();
    let read = io::stdin().read_line(&mut reply);
    if read.is_ok() && matches!(reply.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(CliError::Input {
        code: "undecided",
        diagnostic: declined,
    })
}
