//! Renders one frame of the demo screen from a `DemoView`. It does not depend on the running
//! cluster.

mod help;
mod layout;
mod nodes;
#[cfg(test)]
mod tests;
mod workers;

use std::time::Duration;

use highwater_harness::demo_view::{DemoView, Event, KillStatus, Leader, Phase, StatsView};
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Sparkline};

use super::keys::InputState;
use crate::cli::screen::Colours;
use layout::ScreenLayout;

/// Width of the statistics to the left of the grant chart.
const STATS_WIDTH: u16 = 46;
/// Narrower terminals get shorter texts.
const FULL_TEXT_WIDTH_MIN: u16 = 76;
const ABORT_HINT: &str = "end at once, without a verdict";

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, view: &DemoView, input: InputState, colours: Colours) {
    let layout = ScreenLayout::of(frame.area(), view);
    let header = vec![
        title(view, colours),
        status(view, input, layout.header.width, colours),
    ];
    frame.render_widget(Paragraph::new(header), layout.header);
    let section = section(" nodes ").title_top(Line::from(kills(view)).right_aligned());
    let rows = nodes::rows(view, input, colours);
    frame.render_widget(Paragraph::new(rows).block(section), layout.nodes);
    draw_stats(frame, view, layout.stats, colours);
    let block = self::section(" workers: the last range, and the node that gave it ");
    let rows = workers::rows(&view.stats.workers, layout.workers.width, colours);
    frame.render_widget(Paragraph::new(rows).block(block), layout.workers);
    draw_events(frame, view, layout.events);
    frame.render_widget(keys(view, input, layout.keys.width), layout.keys);
    if input.help {
        help::draw(frame, view);
    }
}

/// Returns a block with a titled top border.
fn section(title: &str) -> Block<'_> {
    Block::new().borders(Borders::TOP).title_top(title)
}

fn title(view: &DemoView, colours: Colours) -> Line<'static> {
    let time = match view.phase {
        Phase::Starting => "starting".to_owned(),
        Phase::Running => {
            let (now, end) = (view.elapsed.as_secs(), view.duration.as_secs());
            format!("{now} s of {end} s")
        }
        Phase::Finishing => "finishing".to_owned(),
        Phase::Checking => "judging".to_owned(),
    };
    let (duplicates, order_violations) = (view.stats.duplicates, view.stats.order_violations);
    let (so_far, style) = if duplicates + order_violations == 0 {
        let none = "all unique, in order".to_owned();
        (none, colours.style(Color::Green))
    } else {
        let some = format!("VIOLATED: {duplicates} granted twice, {order_violations} out of order");
        (some, colours.alarm())
    };
    Line::from(vec![
        Span::styled(" highwater demo", Modifier::BOLD),
        Span::raw(format!("  {time}  so far: ")),
        Span::styled(so_far, style),
    ])
}

/// Returns the one-sentence status line.
fn status(view: &DemoView, input: InputState, width: u16, colours: Colours) -> Line<'static> {
    let (of, quorum) = (view.nodes.len(), view.quorum);
    let text = match (view.phase, view.leader) {
        (Phase::Checking, _) => " The checker judges all that the workers saw.".to_owned(),
        (Phase::Finishing, _) => {
            " All nodes are to serve once more, before the checker judges.".to_owned()
        }
        _ if input.quit_requested => " It ends as you asked, with its verdict.".to_owned(),
        (Phase::Starting, _) => " Real nodes are starting on this machine.".to_owned(),
        (Phase::Running, _) if !has_quorum(view) => {
            let running = running(view);
            let needs = if width < FULL_TEXT_WIDTH_MIN {
                format!("{quorum} needed")
            } else {
                format!("and a grant needs {quorum}")
            };
            let text =
                format!(" Nothing is granted: {running} of {of} nodes up, {needs}. Press r.");
            return Line::styled(text, colours.alarm());
        }
        (Phase::Running, Some(Leader { node, term })) => {
            let leader_view = view.nodes.iter().find(|one| one.id == node);
            let url = leader_view.map_or("", |leader_view| &leader_view.url);
            let from = if width < FULL_TEXT_WIDTH_MIN {
                ":"
            } else {
                ". From outside:"
            };
            format!(" Node {node} leads, term {term}{from} {url}/v1/cluster")
        }
        (Phase::Running, None) => " No node leads just now: one is being elected.".to_owned(),
    };
    Line::raw(text)
}

fn running(view: &DemoView) -> usize {
    view.nodes
        .iter()
        .filter(|node| node.state.is_running())
        .count()
}

/// Returns whether enough nodes are running to form a quorum.
fn has_quorum(view: &DemoView) -> bool {
    view.quorum <= running(view)
}

fn kills(view: &DemoView) -> String {
    match view.kills {
        _ if view.phase != Phase::Running => String::new(),
        KillStatus::Recovering => " what was killed comes back ".to_owned(),
        KillStatus::Next(wait) => format!(" next leader kill in {} s ", wait.as_secs() + 1),
        KillStatus::Paused => " kills are paused ".to_owned(),
        KillStatus::Unsafe => " no kills: one loss more would stop the grants ".to_owned(),
        KillStatus::Finished => " no more kills ".to_owned(),
    }
}

fn draw_stats(frame: &mut Frame<'_>, view: &DemoView, area: Rect, colours: Colours) {
    let StatsView {
        grants,
        rate,
        latency,
        trace,
        ..
    } = &view.stats;
    let latency = match latency {
        Some(latency) => format!(
            "p50 {}  p99 {}",
            format_latency(latency.p50),
            format_latency(latency.p99)
        ),
        None => String::new(),
    };
    let (unknown, kills) = (view.unknown, view.leader_kills);
    let lines = vec![
        Line::raw(format!(" {rate} grants/s  {latency}")),
        Line::raw(format!(
            " {grants} grants  {unknown} unknown  {kills} leader kills"
        )),
    ];
    let block = section(" grants ");
    let inner = block.inner(area);
    frame.render_widget(Paragraph::new(lines).block(block), area);
    let chart_area = Rect {
        x: inner.x.saturating_add(STATS_WIDTH),
        width: inner.width.saturating_sub(STATS_WIDTH + 1),
        ..inner
    };
    // A sparkline cuts off the end of its data, so drop the oldest points here instead.
    let hidden = trace.len().saturating_sub(chart_area.width.into());
    let shown = trace.get(hidden..).unwrap_or_default();
    let sparkline = Sparkline::default()
        .data(shown)
        .style(colours.style(Color::Cyan));
    frame.render_widget(sparkline, chart_area.intersection(frame.area()));
}

fn draw_events(frame: &mut Frame<'_>, view: &DemoView, area: Rect) {
    let block = section(" events ");
    let room = usize::from(block.inner(area).height);
    let hidden = view.events.len().saturating_sub(room);
    let line = |event: &Event| {
        let at = event.at.as_secs_f64();
        Line::raw(format!(" {at:>5.1} s  {}", event.text))
    };
    let lines: Vec<Line<'_>> = view.events.iter().skip(hidden).map(line).collect();
    frame.render_widget(Paragraph::new(lines).block(block), area);
}

fn keys(view: &DemoView, input: InputState, width: u16) -> Line<'static> {
    let nodes = view.nodes.len();
    let kill_label = match input.node {
        Some(node) => format!("kill node {node}"),
        None => "kill leader".to_owned(),
    };
    let pause = match view.kills {
        KillStatus::Paused => "go on",
        _ => "pause",
    };
    let digits = format!("1-{nodes}");
    let help = if width < FULL_TEXT_WIDTH_MIN {
        ""
    } else {
        "help"
    };
    let choose = match input.node {
        _ if width < FULL_TEXT_WIDTH_MIN => (digits, "node"),
        Some(_) => ("Esc".to_owned(), "the leader again"),
        None => (digits, "choose a node"),
    };
    let key = |key: String, text: &str| {
        [
            Span::styled(key, Modifier::BOLD),
            Span::raw(format!(" {text}")),
        ]
    };
    let keys = match view.phase {
        Phase::Checking => Vec::new(),
        Phase::Finishing => vec![key("q".to_owned(), ABORT_HINT)],
        _ if input.quit_requested => vec![key("q".to_owned(), ABORT_HINT)],
        Phase::Starting | Phase::Running => vec![
            key("k".to_owned(), &kill_label),
            key("s".to_owned(), "stop"),
            key("r".to_owned(), "restart"),
            key(choose.0, choose.1),
            key("p".to_owned(), pause),
            key("q".to_owned(), "end"),
            key("?".to_owned(), help),
        ],
    };
    let gap = if width < FULL_TEXT_WIDTH_MIN {
        " "
    } else {
        "  "
    };
    let mut spans = vec![Span::raw(" ")];
    for [key, text] in keys {
        spans.extend([key, text, Span::raw(gap)]);
    }
    Line::from(spans)
}

/// Formats a duration in at most 7 characters.
fn format_latency(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1e3;
    if ms < 100.0 {
        format!("{ms:.1} ms")
    } else if ms < 10_000.0 {
        format!("{ms:.0} ms")
    } else {
        format!("{:.0} s", ms / 1e3)
    }
}

/// Truncates `text` to at most `max_chars` characters, with an ellipsis.
fn truncate(text: &str, max_chars: usize) -> String {
    if text.chars().count() <= max_chars {
        return text.to_owned();
    }
    let kept = text.chars().take(max_chars.saturating_sub(1));
    kept.chain(['…']).collect()
}
