//! Fits text and tables into the width of a terminal.
//!
//! Invariant: a number is shown whole or not at all. Ratatui clips silently at the edge of an area,
//! which turns a number into a smaller one, so all text on a screen goes through this module.

use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph};

/// The space between table columns.
const GAP: &str = "  ";

/// Truncates a name to at most `max_chars` characters, with an ellipsis.
pub(in crate::cli) fn name(text: &str, max_chars: usize) -> String {
    if text.chars().count() <= max_chars {
        return text.to_owned();
    }
    let kept = text.chars().take(max_chars.saturating_sub(1));
    kept.chain(['…']).collect()
}

/// Shortens a line to `width`. An ellipsis replaces the words that do not fit.
pub(in crate::cli) fn line(mut line: Line<'static>, width: u16) -> Line<'static> {
    let text = line.to_string();
    if text.trim_end().chars().count() <= width.into() {
        return line;
    }
    let visible: String = text.chars().take(width.into()).collect();
    let mut bytes_left = visible.rfind(' ').unwrap_or(0);
    for span in &mut line.spans {
        let kept = bytes_left.min(span.content.len());
        span.content.to_mut().truncate(kept);
        bytes_left -= kept;
    }
    line.push_span(Span::raw("…"));
    line
}

/// Builds a paragraph in which every line fits into `width`.
pub(in crate::cli) fn paragraph(
    lines: impl IntoIterator<Item = Line<'static>>,
    width: u16,
) -> Paragraph<'static> {
    Paragraph::new(Vec::from_iter(
        lines.into_iter().map(|one| line(one, width)),
    ))
}

/// Returns a block with a titled top border.
pub(in crate::cli) fn section(title: &str, width: u16) -> Block<'static> {
    let title = line(Line::raw(format!(" {title} ")), width);
    Block::new().borders(Borders::TOP).title_top(title)
}

/// A table column.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) struct Column {
    heading: &'static str,
    content: Content,
    /// If the table is too wide, the column with the highest rank is dropped first.
    rank: u8,
}

/// What a column holds, which decides its alignment and whether it can shrink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Content {
    /// Left-aligned, and truncated to no fewer than this many characters.
    Name(usize),
    /// Left-aligned and never truncated.
    Text,
    /// Right-aligned and never truncated.
    Number,
}

impl Column {
    pub(in crate::cli) const fn new(heading: &'static str, content: Content, rank: u8) -> Self {
        Self {
            heading,
            content,
            rank,
        }
    }
}

/// Lays out a heading and rows. Truncates names, and then drops whole columns, to fit `width`.
pub(in crate::cli) fn table<const N: usize>(
    columns: [Column; N],
    rows: impl IntoIterator<Item = ([String; N], Style)>,
    width: u16,
) -> Vec<Line<'static>> {
    let heading = (
        columns.map(|column| column.heading.to_owned()),
        Style::from(Modifier::DIM),
    );
    let rows: Vec<_> = std::iter::once(heading).chain(rows).collect();
    let mut widest = [0; N];
    for (cells, _) in &rows {
        for (widest, cell) in widest.iter_mut().zip(cells) {
            *widest = cell.chars().count().max(*widest);
        }
    }
    let widths = column_widths(&columns, &widest, width.into());
    let format_row = |(cells, style): ([String; N], Style)| {
        let cells = cells.iter().zip(&columns).zip(&widths);
        let cells = cells.filter_map(|((cell, column), width)| {
            let width = (*width)?;
            Some(match column.content {
                Content::Name(_) | Content::Text => format!("{:<width$}", name(cell, width)),
                Content::Number => format!("{cell:>width$}"),
            })
        });
        Line::styled(Vec::from_iter(cells).join(GAP), style)
    };
    rows.into_iter().map(format_row).collect()
}

/// Returns the width of each column, or `None` for a dropped column.
fn column_widths(columns: &[Column], widest: &[usize], available: usize) -> Vec<Option<usize>> {
    let narrowest = |(column, widest): (&Column, &usize)| match column.content {
        Content::Name(least) => Some(least.min(*widest)),
        Content::Text | Content::Number => Some(*widest),
    };
    let mut widths: Vec<_> = columns.iter().zip(widest).map(narrowest).collect();
    let total = |widths: &[Option<usize>]| {
        let padded = widths.iter().flatten().map(|width| width + GAP.len());
        padded.sum::<usize>().saturating_sub(GAP.len())
    };
    while available < total(&widths) {
        let kept = widths
            .iter_mut()
            .zip(columns)
            .filter(|(width, _)| width.is_some());
        if let Some((width, _)) = kept.max_by_key(|(_, column)| column.rank) {
            *width = None;
        }
    }
    let mut spare = available - total(&widths);
    for (width, widest) in widths.iter_mut().zip(widest) {
        if let Some(width) = width {
            let extra = spare.min(widest - *width);
            *width += extra;
            spare -= extra;
        }
    }
    widths
}

/// Asserts that a screen shows no number at any width that it does not show at the widest.
#[cfg(test)]
pub(in crate::cli) fn assert_numbers_are_whole(render: impl Fn(u16) -> String) {
    fn numbers(text: &str) -> impl Iterator<Item = &str> {
        text.split(|c: char| !c.is_ascii_digit() && c != '.')
            .map(|number| number.trim_matches('.'))
    }
    let widest = render(400);
    for width in 1..=200 {
        let screen = render(width);
        for number in numbers(&screen) {
            let is_whole = numbers(&widest).any(|whole| whole == number);
            assert!(is_whole, "{number} is cut at width {width}:\n{screen}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_drops_whole_words() {
        let at = |width| line(Line::from_iter(["é term ", "12345 ok"]), width).to_string();

        assert_eq!(at(15), "é term 12345 ok");
        assert_eq!(at(13), "é term 12345…");
        assert_eq!(at(12), "é term…");
        assert_eq!(at(1), "…");
    }

    #[test]
    fn table_truncates_names_and_then_drops_columns() {
        let at = |width| {
            let columns = [
                Column::new("NAME", Content::Name(5), 0),
                Column::new("A", Content::Number, 2),
                Column::new("B", Content::Number, 1),
            ];
            let row = (["invoices", "123", "4567"].map(str::to_owned), Style::new());
            table(columns, [row], width)[1].to_string()
        };

        assert_eq!(at(19), "invoices  123  4567");
        assert_eq!(at(16), "invo…  123  4567");
        assert_eq!(at(15), "invoices  4567");
        assert_eq!(at(10), "invoices");
    }
}
