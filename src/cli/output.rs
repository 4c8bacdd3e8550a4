//! All printing by the command line. Data goes to standard output. Errors, notes and progress go to
//! standard error.

use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, IsTerminal as _, StdoutLock, Write};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::ColorChoice;
use highwater_client::ChangeStatus;
use highwater_client::Setback;
use highwater_common::secrets::redact;
use highwater_server::telemetry::stderr;
use rustix::io::Errno;
use serde::Serialize;
use serde_json::json;

use super::diagnostic::{Diagnostic, one_line};
use super::error::CliError;

/// Whether the cursor may be at the end of a progress line.
static HAS_PROGRESS: AtomicBool = AtomicBool::new(false);

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// Text, for users and for shell commands such as `read FIRST LAST`.
    Text,
    /// One JSON value, or one value per line.
    Json,
}

/// The layout of an error in text output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorStyle {
    /// The problem, its cause and the fix, each on its own line.
    MultiLine,
    /// A single line. Used by subcommands that run a node or work on its directory, whose errors
    /// end up in logs and runbooks.
    SingleLine,
}

/// Whether standard output still has a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PipeState {
    Open,
    Closed,
}

/// The destination for a subcommand's output.
#[derive(Debug)]
pub(super) struct Output {
    format: Format,
    error_style: ErrorStyle,
}

impl Output {
    pub(super) fn new(format: Format, error_style: ErrorStyle) -> Self {
        Self {
            format,
            error_style,
        }
    }

    /// Prints the subcommand's result: `text` or `value`, depending on the format.
    pub(super) fn data(&self, text: impl Display, value: &impl Serialize) -> Result<(), CliError> {
        self.write_data(text, value).map(drop)
    }

    /// Prints a result that cannot be requested again, so a closed pipe is an error.
    pub(super) fn secret(&self, text: &str, value: &impl Serialize) -> Result<(), CliError> {
        match self.write_data(text, value)? {
            PipeState::Open => Ok(()),
            PipeState::Closed => Err(CliError::Output {
                source: Errno::PIPE.into(),
            }),
        }
    }

    fn write_data(
        &self,
        text: impl Display,
        value: &impl Serialize,
    ) -> Result<PipeState, CliError> {
        let text = match self.format {
            Format::Text => text.to_string(),
            Format::Json => json(value).map_err(|source| CliError::Output { source })?,
        };
        write_stdout(|stdout| writeln!(stdout, "{}", text.trim_end()))
    }

    /// Prints the result of a change. Its JSON object gets the field `uncertain` if the command
    /// cannot know whether it made the change.
    pub(super) fn change(
        &self,
        text: impl Display,
        value: &impl Serialize,
        status: ChangeStatus,
    ) -> Result<(), CliError> {
        #[derive(Serialize)]
        struct Marked<T> {
            #[serde(flatten)]
            value: T,
            uncertain: bool,
        }
        let uncertain = status == ChangeStatus::Uncertain;
        if uncertain {
            return self.data(text, &Marked { value, uncertain });
        }
        self.data(text, value)
    }

    /// Calls [`Self::change`] for a value that lacks the field `changed`, and adds that field.
    pub(super) fn with_changed(
        &self,
        text: impl Display,
        value: &impl Serialize,
        status: ChangeStatus,
    ) -> Result<(), CliError> {
        #[derive(Serialize)]
        struct Marked<T> {
            changed: bool,
            #[serde(flatten)]
            value: T,
        }
        let changed = status.is_made();
        self.change(text, &Marked { changed, value }, status)
    }

    /// Prints one JSON value of a stream, on its own line.
    pub(super) fn line(&self, value: &impl Serialize) -> Result<PipeState, CliError> {
        write_stdout(|stdout| writeln!(stdout, "{}", json(value)?))
    }

    /// Prints a part of a result that is too large to build in memory, in either format.
    pub(super) fn fragment(&self, text: &str) -> Result<PipeState, CliError> {
        write_stdout(|stdout| stdout.write_all(text.as_bytes()))
    }

    /// Prints each item on its own line, as text or JSON.
    pub(super) fn lines<L: Display + Serialize>(
        &self,
        lines: impl IntoIterator<Item = L>,
    ) -> Result<(), CliError> {
        write_stdout(|stdout| {
            lines.into_iter().try_for_each(|line| match self.format {
                Format::Text => writeln!(stdout, "{line}"),
                Format::Json => writeln!(stdout, "{}", json(&line)?),
            })
        })
        .map(drop)
    }

    /// Prints a message to standard error.
    pub(super) fn note(&self, text: impl Display) {
        print_stderr(text);
    }

    /// Overwrites the progress line, if standard error is a terminal.
    pub(super) fn progress(&self, text: impl Display) {
        if self.is_interactive() {
            HAS_PROGRESS.store(true, Ordering::Relaxed);
            // The escape sequence clears the rest of a longer previous line.
            drop(write!(io::stderr().lock(), "\r{text}\x1b[K"));
        }
    }

    /// Prints an error to standard error.
    pub(super) fn error(&self, error: &CliError) {
        let Diagnostic { what, why, hint } = error.diagnostic();
        match (self.format, self.error_style) {
            (Format::Json, _) => {
                let mut fields = json!({
                    "code": error.code(),
                    "exit": error.exit().code(),
                    "outcome": error.outcome(),
                    "text": one_line(error),
                    "what": what,
                    "why": why,
                    "hint": hint,
                });
                if let (CliError::Shard { problems, .. }, Some(fields)) =
                    (error, fields.as_object_mut())
                {
                    fields.insert("problems".to_owned(), json!(problems));
                }
                print_stderr(json!({"error": fields}));
            }
            (Format::Text, ErrorStyle::SingleLine) => {
                print_stderr(format_args!(
                    "{} {}",
                    highlight("highwater:"),
                    one_line(error)
                ));
            }
            (Format::Text, ErrorStyle::MultiLine) => {
                print_stderr(format_args!("{} {what}", highlight("highwater:")));
                for (name, part) in [("cause:", why), ("hint:", hint)] {
                    if let Some(part) = part {
                        print_stderr(format_args!("  {} {part}", highlight(name)));
                    }
                }
            }
        }
    }

    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Returns whether standard error is a terminal that can overwrite a line.
    pub(super) fn is_interactive(&self) -> bool {
        io::stderr().is_terminal() && !is_dumb()
    }
}

/// Prints the cause of the process's first retry, if standard error is a terminal.
pub(super) fn note_retry(cause: &Setback) {
    static FIRST: Once = Once::new();
    FIRST.call_once(|| {
        if io::stderr().is_terminal() {
            let has_progress = HAS_PROGRESS.load(Ordering::Relaxed);
            let clear = if has_progress { "\r\x1b[K" } else { "" };
            print_stderr(format_args!("{clear}highwater: retrying: {cause}"));
        }
    });
}

/// Returns whether errors and help use colors. By default, clap colors the help on a dumb terminal
/// if `CI` is set.
pub(super) fn colours() -> ColorChoice {
    let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    if is_unwanted || is_dumb() {
        ColorChoice::Never
    } else {
        ColorChoice::Auto
    }
}

/// Highlights a label, if the terminal supports colors.
fn highlight(name: &str) -> String {
    if colours() == ColorChoice::Never || !io::stderr().is_terminal() {
        name.to_owned()
    } else {
        format!("\x1b[1;31m{name}\x1b[0m")
    }
}

fn is_dumb() -> bool {
    std::env::var_os("TERM").is_none_or(|name| name == "dumb")
}

fn json(value: &impl Serialize) -> io::Result<String> {
    Ok(serde_json::to_string(value)?)
}

/// Writes to standard output and flushes it.
fn write_stdout(
    write: impl FnOnce(&mut BufWriter<StdoutLock<'_>>) -> io::Result<()>,
) -> Result<PipeState, CliError> {
    let mut stdout = BufWriter::new(io::stdout().lock());
    match write(&mut stdout).and_then(|()| stdout.flush()) {
        // A closed pipe is not an error: the reader has all it wanted.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            // Discard the buffer, so that dropping the writer does not retry the write.
            drop(stdout.into_parts());
            Ok(PipeState::Closed)
        }
        Ok(()) => Ok(PipeState::Open),
        Err(source) => Err(CliError::Output { source }),
    }
}

/// Prints a line without the secrets that it repeats from the user's input.
fn print_stderr(text: impl Display) {
    stderr::print(&redact(&format!("{text}\n")));
}

/// A text table. Each column is as wide as its widest cell.
#[derive(Debug)]
pub(super) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates an empty table.
    pub(super) fn new() -> Self {
        Self { rows: Vec::new() }
    }

    pub(super) fn row<C: Display>(mut self, cells: impl IntoIterator<Item = C>) -> Self {
        self.rows
            .push(cells.into_iter().map(|cell| cell.to_string()).collect());
        self
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut widths: Vec<usize> = Vec::new();
        for row in &self.rows {
            widths.resize(widths.len().max(row.len()), 0);
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }
        for row in &self.rows {
            let cells = row.iter().zip(&widths);
            let line: Vec<String> = cells
                .map(|(cell, width)| format!("{cell:width$}"))
                .collect();
            writeln!(f, "{}", line.join("  ").trim_end())?;
        }
        Ok(())
    }
}

/// Formats a value, or a dash for `None`.
pub(super) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let table = Table::new()
            .row(["ID", "ROLE", "API"])
            .row(["10", "leader", "127.0.0.1:7101"]);

        assert_eq!(
            table.to_string(),
            "ID  ROLE    API\n10  leader  127.0.0.1:7101\n"
        );
    }
}
