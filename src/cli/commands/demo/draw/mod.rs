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
use ratatui::widgets::Sparkline;

use super::keys::InputState;
use crate::cli::screen::Colours;
use crate::cli::screen::fit::{self, section};
use layout::ScreenLayout;

/// Minimum width of the statistics to the left of the grant chart.
const STATS_WIDTH: u16 = 46;
/// Narrower terminals get shorter texts.
const FULL_TEXT_WIDTH_MIN: u16 = 76;
const ABORT_HINT: &str = "abort without a verdict";

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, view: &DemoView, input: InputState, colours: Colours) {
    let layout = ScreenLayout::of(frame.area(), view);
    let header = vec![
        title(view, colours),
        status(view, input, layout.header.width, colours),
    ];
    let width = frame.area().width;
    frame.render_widget(fit::paragraph(header, width), layout.header);
    let mut block = section("nodes", width);
    let kills = Line::from(kills(view)).right_aligned();
    if kills.width() + " nodes ".len() <= width.into() {
        block = block.title_top(kills);
    }
    let rows = nodes::rows(view, input, width, colours);
    frame.render_widget(fit::paragraph(rows, width).block(block), layout.nodes);
    draw_stats(frame, view, layout.stats, colours);
    let block = section("workers: latest range and the node that returned it", width);
    let rows = workers::rows(&view.stats.workers, width, colours);
    frame.render_widget(fit::paragraph(rows, width).block(block), layout.workers);
    draw_events(frame, view, layout.events);
    frame.render_widget(fit::line(keys(view, input, width), width), layout.keys);
    if input.help {
        help::draw(frame, view);
    }
}

fn title(view: &DemoView, colours: Colours) -> Line<'static> {
    let time = match view.phase {
        Phase::Starting => "starting".to_owned(),
        Phase::Running => {
            let now = view.elapsed.as_secs();
            let end = view.duration.as_secs();
            format!("{now} s of {end} s")
        }
        Phase::Finishing => "finishing".to_owned(),
        Phase::Checking => "checking".to_owned(),
    };
    let duplicates = view.stats.duplicates;
    let order_violations = view.stats.order_violations;
    let (so_far, style) = if duplicates + order_violations == 0 {
        let none = "all ids unique and in order so far".to_owned();
        (none, colours.style(Color::Green))
    } else {
        let some = format!("VIOLATED: duplicates {duplicates}, out of order {order_violations}");
        (some, colours.alarm())
    };
    Line::from(vec![
        Span::styled(" highwater demo", Modifier::BOLD),
        Span::raw(format!("  {time}  ")),
        Span::styled(so_far, style),
    ])
}

/// Returns the one-sentence status line.
fn status(view: &DemoView, input: InputState, width: u16, colours: Colours) -> Line<'static> {
    let of = view.nodes.len();
    let quorum = view.quorum;
    let text = match (view.phase, view.leader) {
        (Phase::Checking, _) => " Checking the history of all requests.".to_owned(),
        (Phase::Finishing, _) => " Checking that every node still grants ids.".to_owned(),
        _ if input.quit_requested => " Stopping the workers. The verdict follows.".to_owned(),
        (Phase::Starting, _) => " Starting the node processes on this machine.".to_owned(),
        (Phase::Running, _) if !has_quorum(view) => {
            let running = running(view);
            let text = format!(
                " Quorum lost: {running} of {of} nodes up, {quorum} needed. Press r to restart."
            );
            return Line::styled(text, colours.alarm());
        }
        (Phase::Running, Some(Leader { node, term })) => {
            let leader_view = view.nodes.iter().find(|one| one.id == node);
            let url = leader_view.map_or("", |leader_view| &leader_view.url);
            if width < FULL_TEXT_WIDTH_MIN {
                format!(" Leader: node {node}, term {term}, at {url}")
            } else {
                format!(" Leader: node {node}, term {term}. Status page: {url}/")
            }
        }
        (Phase::Running, None) => " No leader: an election is in progress.".to_owned(),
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
        KillStatus::Recovering => " restarting killed nodes ".to_owned(),
        KillStatus::Next(wait) => format!(" next leader kill in {} s ", wait.as_secs() + 1),
        KillStatus::Paused => " automatic kills paused ".to_owned(),
        KillStatus::Unsafe => " kills on hold: no node to spare ".to_owned(),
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
    let unknown = view.unknown;
    let kills = view.leader_kills;
    let lines = vec![
        Line::raw(format!(" {rate} grants/s  {latency}")),
        Line::raw(format!(
            " {grants} grants  {unknown} unknown  {kills} leader kills"
        )),
    ];
    let widest = lines.iter().map(|line| line.width() + 1).max().unwrap_or(0);
    let text_width = u16::try_from(widest).unwrap_or(u16::MAX).max(STATS_WIDTH);
    let block = section("grants (not a benchmark)", area.width);
    let inner = block.inner(area);
    frame.render_widget(fit::paragraph(lines, area.width).block(block), area);
    let chart_area = Rect {
        x: inner.x.saturating_add(text_width),
        width: inner.width.saturating_sub(text_width).saturating_sub(1),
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
    let block = section("events", area.width);
    let room = usize::from(block.inner(area).height);
    let hidden = view.events.len().saturating_sub(room);
    let line = |event: &Event| {
        let at = event.at.as_secs_f64();
        Line::raw(format!(" {at:>5.1} s  {}", event.text))
    };
    let lines: Vec<Line<'_>> = view.events.iter().skip(hidden).map(line).collect();
    frame.render_widget(fit::paragraph(lines, area.width).block(block), area);
}

fn keys(view: &DemoView, input: InputState, width: u16) -> Line<'static> {
    let nodes = view.nodes.len();
    let kill_label = match input.node {
        Some(node) => format!("kill node {node}"),
        None => "kill leader".to_owned(),
    };
    let pause = match view.kills {
        KillStatus::Paused => "resume",
        _ => "pause",
    };
    let digits = format!("1-{nodes}");
    let help = if width < FULL_TEXT_WIDTH_MIN {
        ""
    } else {
        "help"
    };
    let (choose_key, choose_label) = match input.node {
        _ if width < FULL_TEXT_WIDTH_MIN => (digits, "node"),
        Some(_) => ("Esc".to_owned(), "deselect"),
        None => (digits, "select node"),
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
            key(choose_key, choose_label),
            key("p".to_owned(), pause),
            key("q".to_owned(), "quit"),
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
