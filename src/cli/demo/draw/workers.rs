//! The worker section of the demo screen: each worker's latest grant, in as many columns as fit.

use std::time::Duration;

use highwater_harness::demo_view::WorkerView;
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};

use super::truncate;
use crate::cli::screen::Colours;

const COLUMN_WIDTH: u16 = 40;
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
    let (name, sequence) = (truncate(&worker.name, 3), truncate(&worker.sequence, 11));
    let (range, from, style) = match worker.last {
        None => ("-".to_owned(), String::new(), Style::new()),
        Some(last) => {
            let range = if last.first == last.last {
                last.first.to_string()
            } else {
                format!("{}..{}", last.first, last.last)
            };
            if STALE_AGE <= last.age {
                (range, format_age(last.age), colours.style(Color::Yellow))
            } else {
                let from = last
                    .node
                    .map_or(String::new(), |node| format!("node {node}"));
                (range, from, Style::new())
            }
        }
    };
    let (range, from) = (truncate(&range, 14), truncate(&from, 8));
    let text = format!(" {name:<3} {sequence:<11} {range:<14} {from:<8}");
    Span::styled(text, style)
}

/// Formats an age in at most 8 characters, for ages of up to a few hours.
fn format_age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ ..100 => format!("{seconds} s ago"),
        seconds => format!("{} min", seconds / 60),
    }
}
