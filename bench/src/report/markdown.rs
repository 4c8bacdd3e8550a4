//! Formats Markdown tables.

use std::fmt::Write as _;

use super::figures::{Spread, number};

/// Formats a table whose first row is the header. Returns an empty string if there are no other
/// rows.
pub(super) fn table(rows: &[Vec<String>]) -> String {
    let [head, body @ ..] = rows else {
        return String::new();
    };
    if body.is_empty() {
        return String::new();
    }
    let mut text = String::new();
    let mut add = |cells: &[String]| {
        let _infallible = writeln!(text, "| {} |", cells.join(" | "));
    };
    add(head);
    add(&vec!["---".to_owned(); head.len()]);
    for row in body {
        add(row);
    }
    text
}

/// Formats a table with a paragraph above it. Returns an empty string if it has only a header.
pub(super) fn captioned(caption: &str, rows: &[Vec<String>]) -> String {
    let table = table(rows);
    if table.is_empty() {
        return table;
    }
    format!("{caption}\n\n{table}")
}

pub(super) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}

/// Formats a figure as `median (min..max)`, or as an empty cell if it was not measured.
pub(super) fn cell(spread: Option<Spread>) -> String {
    spread.map_or_else(String::new, |spread| spread.written(number))
}
