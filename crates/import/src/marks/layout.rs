//! The shape of a table, and the checks that a row's cells line up with its columns.

use std::ops::Range;

use super::columns::{Column, Field};
use super::lines;
use super::number::{is_digits, may_be_split};
use super::report::{Excerpt, Problem, Warning};
use super::systems::System;

/// The shape of the rows under one header.
pub(super) struct Layout {
    pub(super) separator: u8,
    pub(super) columns: Vec<Column>,
    /// The system whose table this is, or `None` for a list of marks.
    pub(super) system: Option<&'static System>,
    /// The positions of the dashes under the header of a space-aligned table.
    pub(super) rule: Vec<Range<usize>>,
}

impl Layout {
    /// Returns the layout of a floors file without a header.
    pub(super) fn headerless() -> Self {
        Self {
            separator: b',',
            columns: [Field::Sequence, Field::AtLeast].map(Column::Field).into(),
            system: None,
            rule: Vec::new(),
        }
    }

    pub(super) fn starts_with_name_and_mark(&self) -> bool {
        use Field::{AtLeast, Sequence};
        matches!(
            self.columns.as_slice(),
            [Column::Field(Sequence), Column::Field(AtLeast), ..]
        )
    }
}

/// Rejects a row that ends inside a quoted number or before its right border, as the last row of
/// a truncated file does.
pub(super) fn check_complete(layout: &Layout, text: &str) -> Result<(), Problem> {
    let text = lines::trim(text);
    let has_right_border =
        layout.separator != b'|' || layout.columns.last() == Some(&Column::Unnamed);
    if has_right_border && text.starts_with('|') && !text.ends_with('|') {
        return Err(Problem::new(
            format!("{} has no right border", Excerpt(text)),
            "check that the file is not truncated",
        ));
    }
    if let Some((before, after)) = text.rsplit_once('"')
        && before.matches('"').count().is_multiple_of(2)
        && before.ends_with(|character: char| {
            character == char::from(layout.separator) || "\t;| =".contains(character)
        })
        && after.starts_with(|character: char| character.is_ascii_digit())
    {
        return Err(lines::unclosed_quote());
    }
    Ok(())
}

/// Detects a mark such as `41,999` whose unquoted digit grouping has split it into several cells.
/// That is an error if the rest would be dropped, and a warning if it is read as a setting.
pub(super) fn check_grouping(
    layout: &Layout,
    text: &str,
    cells: &[String],
) -> Result<Option<Warning>, Problem> {
    let Layout {
        separator, columns, ..
    } = layout;
    let is_too_wide = columns.len() < cells.len();
    // No other separator also groups digits.
    if !matches!(separator, b',' | b' ') {
        return Ok(None);
    }
    // A database writes every cell of its rows, so a split number would make the row too wide.
    if layout.system.is_some() && !is_too_wide {
        return Ok(None);
    }
    for (at, pair) in cells.windows(2).enumerate() {
        let is_mark = columns.get(at) == Some(&Column::Field(Field::AtLeast));
        let [left, right] = pair else { continue };
        // The second group of an Indian number has two digits, and a later one has three.
        let mut later = cells.iter().skip(at + 2).skip_while(|cell| cell.len() == 2);
        let is_indian = right.len() == 2
            && is_digits(right)
            && later.next().is_some_and(|last| may_be_split(left, last));
        // Any number may have made a row too wide. In other rows, only the mark is checked.
        if !is_mark && !is_too_wide {
            continue;
        }
        if !may_be_split(left, right) && !is_indian {
            continue;
        }
        let joined = format!("{left}{}{right}", char::from(*separator));
        // Quotes or padding between the cells show that they are separate.
        if !text.contains(&joined) {
            continue;
        }
        if !is_too_wide && matches!(columns.get(at + 1), Some(Column::Field(_))) {
            return Ok(Some(Warning::Split(joined)));
        }
        return Err(Problem::new(
            format!(
                "{joined:?} in {} could be one number or two cells",
                Excerpt(text)
            ),
            "remove the digit grouping, or put the whole mark in double quotes",
        ));
    }
    Ok(None)
}

/// Requires a cell for each named column, and no number outside them except a row number.
pub(super) fn check_width(columns: &[Column], text: &str, cells: &[String]) -> Result<(), Problem> {
    let is_named = |column: &Column| *column != Column::Unnamed;
    let is_short = columns.iter().skip(cells.len()).any(is_named);
    let is_stray = |(at, cell): (usize, &String)| match columns.get(at) {
        Some(Column::Unnamed) => {
            at > 0 && cell.contains(|character: char| character.is_ascii_digit())
        }
        Some(_) => false,
        None => !cell.is_empty(),
    };
    if !is_short && !cells.iter().enumerate().any(is_stray) {
        return Ok(());
    }
    let count = columns.iter().filter(|column| is_named(column)).count();
    let amount = if is_short { "fewer" } else { "more" };
    Err(Problem::new(
        format!(
            "{} has {amount} cells than the {count} columns of the list",
            Excerpt(text)
        ),
        "give the line one cell per column, or delete it if it is not an entry; export as CSV if a \
         cell contains a separator or a line break",
    ))
}
