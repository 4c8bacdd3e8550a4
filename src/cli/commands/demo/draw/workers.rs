//! The worker section of the demo screen: each worker's latest grant, in as many columns as fit.

use std::time::Duration;

use highwater_harness::demo_view::WorkerView;
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};

use crate::cli::humanize::short_duration;
use crate::cli::screen::{Colours, fit};

const COLUMN_WIDTH: u16 = 40;
const RANGE_WIDTH: usize = 16;
/// A grant at least this old is highlighted with its age. A leader change takes less time, so the
/// worker is stalled for another reason.
const STALE_AGE: Duration = Duration::from_secs(2);

/// Returns the number of lines needed for this many workers.
pub(super) fn lines(workers: usize, width: u16) -> usize {
    workers.div_ceil(columns(width))
}

/// Returns the rows, with the workers arranged column by column.
pub(super) fn rows(workers: &[WorkerView], width: u16, colours: Colours) -> Vec<Line<'static>> {
    let lines = lines(workers.len(), width);
    let row = |line: usize| {
        let row = workers.iter().skip(line).step_by(lines.max(1));
        Line::from_iter(row.map(|worker| cell(worker, colours)))
    };
    (0..lines).map(row).collect()
}

fn columns(width: u16) -> usize {
    usize::from(width / COLUMN_WIDTH).max(1)
}

fn cell(worker: &WorkerView, colours: Colours) -> Span<'static> {
    let name = fit::name(&worker.name, 2);
    let sequence = fit::name(&worker.sequence, 11);
    let (range, from, style) = match worker.last {
        None => ("-".to_owned(), String::new(), Style::new()),
        Some(last) => {
            let range = format_range(last.first, last.last);
            if last.age >= STALE_AGE {
                let age = format!("{} ago", short_duration(last.age.as_secs()));
                (range, age, colours.style(Color::Yellow))
            } else {
                let from = last
                    .node
                    .map_or(String::new(), |node| format!("node {node}"));
                (range, from, Style::new())
            }
        }
    };
    let from = fit::line(Line::raw(from), 7).to_string();
    let text = format!(" {name:<2} {sequence:<11} {range:<RANGE_WIDTH$} {from:<7}");
    Span::styled(text, style)
}

/// Formats a range in at most `RANGE_WIDTH` characters. Omits the last id if necessary, and then
/// rounds the first.
fn format_range(first: u64, last: u64) -> String {
    let forms = if first == last {
        vec![first.to_string()]
    } else {
        vec![
            format!("{first}..{last}"),
            format!("{first}..…"),
            format!("{first}+"),
        ]
    };
    let fitting = forms
        .into_iter()
        .find(|form| form.chars().count() <= RANGE_WIDTH);
    fitting.unwrap_or_else(|| format!("~{first:.3e}"))
}
