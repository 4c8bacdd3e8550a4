//! The only place that prints. Data goes to standard output, everything else to standard error.

use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, IsTerminal as _, StdoutLock, Write};

use clap::ColorChoice;
use serde::Serialize;
use serde_json::json;

use super::error::CliError;
use super::told::{Diagnostic, one_line};

/// How data is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// For people and for `read FIRST LAST`.
    Text,
    /// For programs: one JSON value, or one a line.
    Json,
}

/// How an error is told to a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorStyle {
    /// What is the matter, why, and what to do, each on its line.
    MultiLine,
    /// All on one line: of a node and its directory, whose lines go into logs and pages.
    SingleLine,
}

/// Whether somebody reads what is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PipeState {
    Open,
    Closed,
}

/// Where a verb puts what it has to say.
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

    /// Writes the verb's data, in the form asked for.
    pub(super) fn data(&self, text: impl Display, value: &impl Serialize) -> Result<(), CliError> {
        let text = match self.format {
            Format::Text => text.to_string(),
            Format::Json => json(value).map_err(|source| CliError::Output { source })?,
        };
        write_stdout(|stdout| writeln!(stdout, "{}", text.trim_end())).map(drop)
    }

    /// Writes one of many JSON values, which come one after another.
    pub(super) fn line(&self, value: &impl Serialize) -> Result<PipeState, CliError> {
        write_stdout(|stdout| writeln!(stdout, "{}", json(value)?))
    }

    /// Writes data that is many of one kind, each on a line of its own.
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

    /// Tells people how it goes.
    pub(super) fn note(&self, text: impl Display) {
        print_stderr(text);
    }

    /// Tells how far it is, over what was told before, where a person watches.
    pub(super) fn progress(&self, text: impl Display) {
        if self.is_interactive() {
            // The rest of an earlier, longer line goes.
            drop(write!(io::stderr().lock(), "\r{text}\x1b[K"));
        }
    }

    /// Says why the verb did not do what was asked.
    pub(super) fn error(&self, error: &CliError) {
        let Diagnostic { what, why, hint } = error.diagnostic();
        match (self.format, self.error_style) {
            (Format::Json, _) => print_stderr(json!({"error": {
                "code": error.code(),
                "exit": error.exit().code(),
                "outcome": error.outcome(),
                "text": one_line(error),
                "what": what,
                "why": why,
                "hint": hint,
            }})),
            (Format::Text, ErrorStyle::SingleLine) => {
                print_stderr(format_args!(
                    "{} {}",
                    highlight("highwater:"),
                    one_line(error)
                ));
            }
            (Format::Text, ErrorStyle::MultiLine) => {
                print_stderr(format_args!("{} {what}", highlight("highwater:")));
                for (name, part) in [("why:", why), ("do:", hint)] {
                    if let Some(part) = part {
                        print_stderr(format_args!("  {} {part}", highlight(name)));
                    }
                }
            }
        }
    }

    /// How data is written.
    pub(super) fn format(&self) -> Format {
        self.format
    }

    /// Whether a person watches, on a terminal where what was told can be told over.
    pub(super) fn is_interactive(&self) -> bool {
        io::stderr().is_terminal() && !is_dumb()
    }
}

/// Whether a terminal is shown colours, in errors and in help alike. Left to itself, clap colours the help of a dumb terminal
/// where `CI` is set.
pub(super) fn colours() -> ColorChoice {
    let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    if is_unwanted || is_dumb() {
        ColorChoice::Never
    } else {
        ColorChoice::Auto
    }
}

/// The name of a part, so that it stands out where a terminal can show that.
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

/// Writes to standard output, all of it.
fn write_stdout(
    write: impl FnOnce(&mut BufWriter<StdoutLock<'_>>) -> io::Result<()>,
) -> Result<PipeState, CliError> {
    let mut stdout = BufWriter::new(io::stdout().lock());
    match write(&mut stdout).and_then(|()| stdout.flush()) {
        // Who stopped reading has what they wanted.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            // What is left is not tried again when the buffer goes.
            drop(stdout.into_parts());
            Ok(PipeState::Closed)
        }
        Ok(()) => Ok(PipeState::Open),
        Err(source) => Err(CliError::Output { source }),
    }
}

fn print_stderr(text: impl Display) {
    // Where standard error is closed there is nobody to tell.
    drop(writeln!(io::stderr().lock(), "{text}"));
}

/// Columns of text, each as wide as its widest cell.
#[derive(Debug)]
pub(super) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// A table without a heading.
    pub(super) fn new() -> Self {
        Self { rows: Vec::new() }
    }

    /// Adds a row.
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

/// A value, or a dash where there is none.
pub(super) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// About how long, in the largest unit of which there are two.
pub(super) fn format_duration(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("m", 60)];
    let found = units
        .iter()
        .find(|(_, length)| 2 * length <= seconds + length / 2);
    match found {
        Some((unit, length)) => format!("{}{unit}", (seconds + length / 2) / length),
        None => format!("{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_uses_largest_unit_with_at_least_two() {
        for (seconds, text) in [
            (0, "0s"),
            (89, "89s"),
            (90, "2m"),
            (3_600, "60m"),
            (7_200, "2h"),
            (86_400, "24h"),
            (90 * 86_400 - 1, "90d"),
        ] {
            assert_eq!(format_duration(seconds), text);
        }
    }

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
