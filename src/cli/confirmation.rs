//! Asks the user at a terminal to confirm a change that cannot be undone.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};

use super::diagnostic::Diagnostic;
use super::error::CliError;
use super::output::Output;

/// Returns whether a user is at a terminal.
pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Confirms a change for which the user has not passed `--yes`. Asks as [`ask`] does, and fails
/// without a terminal. `unchanged` reports that the change was not made.
pub(super) fn require(
    effect: impl Display,
    unchanged: impl Display,
    output: &Output,
) -> Result<(), CliError> {
    if !has_terminal() {
        return Err(CliError::Input {
            code: "undecided",
            diagnostic: Diagnostic::new(effect).hint("pass --yes to confirm; it cannot be undone"),
        });
    }
    let declined =
        Diagnostic::new(unchanged).hint("reply y, or pass --yes to skip the confirmation");
    ask(effect, declined, output)
}

/// Prints the change's `effect`, and fails with `declined` unless the user replies yes.
pub(super) fn ask(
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
