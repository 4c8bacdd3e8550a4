//! Renders one frame of `highwater top`.

use std::collections::{BTreeSet, VecDeque};

use highwater_common::exhaustion::{Level, Outlook, is_fully_reserved};
use highwater_common::health::{Failure, Members};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{ClusterBody, MemberBody, MemberDisk, SequenceBody};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, RenderDirection, Sparkline, Wrap};

use super::summary::{self, SYNC_SLOW_MS};
use super::{Dashboard, Load, first_with_match, grant_rate};
use crate::cli::commands::sequence::time::layout_and_end;
use crate::cli::health::Role;
use crate::cli::humanize::{duration_in_words, used_percent};
use crate::cli::output::or_dash;
use crate::cli::screen::Colours;
use crate::cli::screen::fit::{self, Column, Content};

/// Height of a table's border and heading.
const TABLE_HEADER_LINES: usize = 2;
const CHART_LINES: usize = 3;
/// Number of events that stay visible when the sequences need the space.
const EVENTS_MIN: usize = 2;

const MEMBER_COLUMNS: [Column; 8] = [
    Column::new(" NODE", Content::Text, 0),
    Column::new("ROLE    ", Content::Text, 1),
    Column::new("LAG", Content::Number, 3),
    Column::new("DISK", Content::Text, 2),
    Column::new("   FSYNC", Content::Number, 6),
    Column::new("GRANTS/S", Content::Number, 4),
    Column::new("     P99", Content::Number, 5),
    Column::new("API", Content::Text, 7),
];
const SEQUENCE_COLUMNS: [Column; 6] = [
    Column::new(" NAME", Content::Name(20), 0),
    Column::new("HIGH-WATER MARK", Content::Number, 5),
    Column::new("REMAINING", Content::Number, 3),
    Column::new("USED", Content::Number, 1),
    Column::new("IDS/S", Content::Number, 4),
    Column::new("EXHAUSTED IN", Content::Number, 2),
];

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, dashboard: &Dashboard, colours: Colours) {
    let area = frame.area();
    let Some(sample) = &dashboard.sample else {
        let status = match &dashboard.last_error {
            Some(error) => format!(" Retrying. Last error: {error}"),
            None => " Connecting to the cluster…".to_owned(),
        };
        let text = Paragraph::new(vec![Line::raw(status), keys()]);
        frame.render_widget(text.wrap(Wrap { trim: false }), area);
        return;
    };
    let mut summary = Vec::from(summary::lines(sample, dashboard, colours));
    if let Some(pinned) = dashboard.pin.mismatch(&sample.status.cluster) {
        let text = format!(" This is not the pinned cluster, {pinned}.");
        summary.insert(1, Line::styled(text, colours.alarm()));
    }
    summary.extend(summary::problem_lines(sample, colours));
    let members = sample.status.members.len() + TABLE_HEADER_LINES;
    let sequences = sample.sequences.len() + TABLE_HEADER_LINES;
    // The border of the events and the key help take one line each.
    let taken = summary.len() + members + sequences + CHART_LINES + 2;
    let events = usize::from(area.height).saturating_sub(taken);
    let lines = |count: usize| Constraint::Length(u16::try_from(count).unwrap_or(u16::MAX));
    let heights = [
        lines(summary.len()),
        lines(members),
        Constraint::Min(3),
        lines(CHART_LINES),
        lines(events.max(EVENTS_MIN).min(dashboard.events.len()) + 1),
        lines(1),
    ];
    let [top, members, sequences, charts, events, bottom] = Layout::vertical(heights).areas(area);
    frame.render_widget(fit::paragraph(summary, area.width), top);
    draw_members(frame, members, &sample.status, dashboard, colours);
    let prefix = dashboard.prefix.as_ref();
    draw_sequences(frame, sequences, &sample.sequences, prefix, colours);
    draw_charts(frame, charts, &dashboard.loads);
    let lines = dashboard
        .events
        .iter()
        .map(|event| Line::raw(format!(" {event}")));
    draw_section(frame, events, "events (UTC)", lines);
    frame.render_widget(keys(), bottom);
}

fn keys() -> Line<'static> {
    Line::from(vec![Span::styled(" q", Modifier::BOLD), Span::raw(" quit")])
}

fn draw_section(
    frame: &mut Frame<'_>,
    area: Rect,
    title: &str,
    lines: impl IntoIterator<Item = Line<'static>>,
) {
    let block = fit::section(title, area.width);
    frame.render_widget(fit::paragraph(lines, area.width).block(block), area);
}

fn draw_members(
    frame: &mut Frame<'_>,
    area: Rect,
    status: &ClusterBody,
    dashboard: &Dashboard,
    colours: Colours,
) {
    let ms = |ms: Option<f64>| or_dash(ms.map(|ms| format!("{ms:.1} ms")));
    let row = |member: &MemberBody| {
        let id = format!(" {}", member.id);
        if dashboard.last_error.is_some() {
            let cells = [&id, "unknown", "-", "-", "-", "-", "-", &member.api];
            return (cells.map(str::to_owned), Style::new());
        }
        let (role, style) = role(member, Members::of(status), colours);
        let cells = [
            id,
            role.to_owned(),
            or_dash(member.lag),
            disk(member).to_owned(),
            ms(member.sync_ms),
            or_dash(grant_rate(status, member).map(format_rate)),
            ms(member.p99_ms),
            member.api.clone(),
        ];
        (cells, style)
    };
    let lines = fit::table(MEMBER_COLUMNS, status.members.iter().map(row), area.width);
    let members = status.members.iter();
    let versions = members.filter_map(|member| member.version.as_deref());
    let mut versions = Vec::from_iter(versions.collect::<BTreeSet<_>>());
    // As text, 0.10.0 would come before 0.9.0.
    versions.sort_by_key(|version| Vec::from_iter(version.split('.').map(|it| (it.len(), it))));
    let title = match versions.as_slice() {
        [] => "members".to_owned(),
        _ => format!("members (highwater {})", versions.join(" and ")),
    };
    draw_section(frame, area, &title, lines);
}

fn role(member: &MemberBody, members: Members<'_>, colours: Colours) -> (&'static str, Style) {
    // Unlike `status`, this table has no column for reachability.
    if members.failure(member) == Some(Failure::Unreachable) {
        return ("unreachable", colours.style(Color::Red));
    }
    let role = Role::of(member, members);
    let style = match role {
        Role::Leader => colours.style(Color::Green),
        Role::LeaderWithoutQuorum => colours.style(Color::Red),
        Role::Follower | Role::Learner => Style::new(),
    };
    (role.text(), style)
}

fn disk(member: &MemberBody) -> &'static str {
    let is_slow = member.sync_ms.is_some_and(|ms| ms >= SYNC_SLOW_MS);
    match member.disk {
        None => "-",
        Some(MemberDisk::Fit) if is_slow => "slow",
        Some(MemberDisk::Fit) => "ok",
        Some(MemberDisk::Full) => "full",
        Some(MemberDisk::Stuck) => "stalled",
    }
}

fn draw_sequences(
    frame: &mut Frame<'_>,
    area: Rect,
    sequences: &[SequenceBody],
    prefix: Option<&SequenceName>,
    colours: Colours,
) {
    let row = |sequence: &SequenceBody| {
        let style = match Outlook::of(sequence).level() {
            Level::Critical => colours.style(Color::Red),
            Level::Near => colours.style(Color::Yellow),
            Level::Normal => Style::new(),
        };
        let exhausted_in = match (sequence.next, layout_and_end(sequence)) {
            (None, _) if is_fully_reserved(sequence) => "fully reserved".to_owned(),
            (None, _) => "exhausted".to_owned(),
            (Some(_), Some((layout, end))) => format!("{end} ({layout})"),
            (Some(_), None) => or_dash(sequence.exhausted_in_seconds.map(duration_in_words)),
        };
        let cells = [
            format!(" {}", sequence.sequence),
            or_dash(sequence.high),
            sequence.remaining.to_string(),
            format!("{}%", used_percent(sequence)),
            or_dash(sequence.ids_per_second.map(|rate| format!("{rate:.1}"))),
            exhausted_in,
        ];
        (cells, style)
    };
    let visible = usize::from(area.height).saturating_sub(TABLE_HEADER_LINES);
    let title = if visible < sequences.len() {
        "sequences, nearest to exhaustion first (enlarge the window to see more)"
    } else {
        "sequences, nearest to exhaustion first"
    };
    let rows = first_with_match(sequences, visible, prefix).map(row);
    draw_section(
        frame,
        area,
        title,
        fit::table(SEQUENCE_COLUMNS, rows, area.width),
    );
}

/// Draws the rate and latency charts, with one column per refresh and the newest on the right.
fn draw_charts(frame: &mut Frame<'_>, area: Rect, loads: &VecDeque<Load>) {
    let [left, right] = Layout::horizontal([Constraint::Fill(1); 2])
        .spacing(2)
        .areas(area);
    let mut chart = |area: Rect, title: String, height: fn(&Load) -> u64| {
        let heights = loads.iter().take(area.width.into()).map(height);
        let block = fit::section(&title, area.width);
        let chart = Sparkline::default().data(heights).block(block);
        frame.render_widget(chart.direction(RenderDirection::RightToLeft), area);
    };
    let now = loads.front().copied().unwrap_or_default();
    let rate = format!("grants/s: {}", format_rate(now.grants_per_second));
    chart(left, rate, |load| thousandths(load.grants_per_second));
    let p99 = format!("p99 latency: {:.1} ms", now.p99.as_secs_f64() * 1e3);
    chart(right, p99, |load| {
        u64::try_from(load.p99.as_micros()).unwrap_or(u64::MAX)
    });
}

/// Formats a rate, with a decimal if it is low.
fn format_rate(rate: f64) -> String {
    let decimals = usize::from(0.0 < rate && rate < 10.0);
    format!("{rate:.decimals$}")
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate is not negative, and the cast saturates on overflow"
)]
fn thousandths(rate: f64) -> u64 {
    (rate * 1e3) as u64
}
