//! Renders one frame of `highwater top`.

use std::collections::{BTreeSet, VecDeque};

use highwater_common::wire::{ClusterBody, MemberBody, MemberDisk, MemberRole, SequenceBody};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Cell, Paragraph, RenderDirection, Row, Sparkline, Table};

use super::{Dashboard, Load, Sample};
use crate::cli::output::or_dash;
use crate::cli::screen::Colours;

/// An fsync that takes at least this long is shown as slow, as on the status page.
const SYNC_SLOW_MS: f64 = 100.0;

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, dashboard: &Dashboard, colours: Colours) {
    let Some(sample) = &dashboard.sample else {
        let status = dashboard
            .last_error
            .as_deref()
            .unwrap_or("asking the nodes");
        let lines = vec![Line::raw(format!(" {status}")), keys()];
        frame.render_widget(Paragraph::new(lines), frame.area());
        return;
    };
    let lines = |count: usize| Constraint::Length(u16::try_from(count).unwrap_or(u16::MAX));
    let heights = [
        lines(5),
        lines(sample.cluster.members.len() + 2),
        Constraint::Min(3),
        lines(3),
        lines(dashboard.events.len() + 1),
        lines(1),
    ];
    let [top, members, sequences, charts, events, bottom] =
        Layout::vertical(heights).areas(frame.area());
    frame.render_widget(Paragraph::new(summary(sample, dashboard, colours)), top);
    draw_members(frame, members, &sample.cluster, colours);
    draw_sequences(frame, sequences, sample, colours);
    draw_charts(frame, charts, &dashboard.loads);
    draw_events(frame, events, &dashboard.events);
    frame.render_widget(keys(), bottom);
}

fn keys() -> Line<'static> {
    Line::from(vec![
        Span::styled(" q", Modifier::BOLD),
        Span::raw(" ends it"),
    ])
}

/// Returns the summary lines: leader, fault tolerance, next exhaustion and disk health.
fn summary(sample: &Sample, dashboard: &Dashboard, colours: Colours) -> Vec<Line<'static>> {
    let cluster = &sample.cluster;
    let ClusterBody { node, term, .. } = cluster;
    let title = match &dashboard.last_error {
        Some(error) => Span::styled(format!("what follows is old: {error}"), colours.alarm()),
        None => Span::raw(format!("cluster {}, seen by node {node}", cluster.cluster)),
    };
    let (style, leads) = match cluster.leader {
        Some(leader) => {
            let leads = format!(" Node {leader} leads, term {term}.");
            (colours.style(Color::Green), leads)
        }
        None => (
            colours.alarm(),
            " Nobody leads: nothing is granted.".to_owned(),
        ),
    };
    vec![
        Line::from(vec![
            Span::styled(" highwater top  ", Modifier::BOLD),
            title,
        ]),
        Line::styled(leads, style),
        fault_tolerance_line(cluster, colours),
        exhaustion_line(&sample.sequences, colours),
        disk_health_line(cluster, colours),
    ]
}

/// Returns the line that shows how many more nodes can fail.
fn fault_tolerance_line(cluster: &ClusterBody, colours: Colours) -> Line<'static> {
    let voters = || (cluster.members.iter()).filter(|member| member.role != MemberRole::Learner);
    let reachable = voters().filter(|member| member.reachable == Some(true));
    let counts = format!(
        "{} of {} voters answer",
        reachable.count(),
        voters().count()
    );
    match cluster.tolerates_loss_of {
        None => Line::styled(" No node may be lost now.", colours.alarm()),
        Some(0) => {
            let style = match voters().count() {
                1 => colours.style(Color::Yellow),
                _ => colours.alarm(),
            };
            Line::styled(format!(" No node may be lost now: {counts}."), style)
        }
        Some(1) => Line::raw(format!(" One node may be lost now: {counts}.")),
        Some(spare) => Line::raw(format!(" {spare} nodes may be lost now: {counts}.")),
    }
}

/// Returns the line that shows which sequence will be exhausted first, and when.
fn exhaustion_line(sequences: &[SequenceBody], colours: Colours) -> Line<'static> {
    let Some(first) = sequences.first() else {
        return Line::raw(" There is no sequence.");
    };
    let (name, used) = (&first.sequence, percent(first));
    match first.exhausted_in_seconds {
        _ if first.next.is_none() => {
            let text = format!(" {name} has no value left: leases are refused.");
            Line::styled(text, colours.alarm())
        }
        Some(seconds) => {
            let text = format!(
                " {name} ends first, in {}: {used} used.",
                format_duration(seconds)
            );
            match seconds {
                ..DAY => Line::styled(text, colours.alarm()),
                _ => Line::raw(text),
            }
        }
        None => Line::raw(format!(
            " No sequence ends at this pace. {name} is the fullest: {used} used."
        )),
    }
}

fn disk_health_line(cluster: &ClusterBody, colours: Colours) -> Line<'static> {
    let members = || cluster.members.iter();
    let unhealthy =
        members().filter(|member| member.disk.is_some_and(|disk| disk != MemberDisk::Fit));
    let unhealthy: Vec<String> = unhealthy.map(|member| member.id.to_string()).collect();
    if !unhealthy.is_empty() {
        let text = format!(" Look at the disk of node {}.", unhealthy.join(", "));
        return Line::styled(text, colours.alarm());
    }
    let syncs = members().filter_map(|member| Some((member.sync_ms?, member.id)));
    match syncs.max_by(|(one, _), (other, _)| one.total_cmp(other)) {
        Some((ms @ SYNC_SLOW_MS.., node)) => Line::styled(
            format!(" The disk of node {node} is slow: a sync takes {ms:.0} ms."),
            colours.style(Color::Yellow),
        ),
        Some((ms, node)) => Line::raw(format!(
            " The disks are well. The slowest sync takes {ms:.1} ms, at node {node}."
        )),
        None => Line::raw(" The disks are well."),
    }
}

fn section(title: &str) -> Block<'_> {
    Block::new().borders(Borders::TOP).title_top(title)
}

/// Builds a table with a titled top border and a header row.
fn table<'a, const N: usize>(
    title: &'a str,
    columns: [(&'a str, u16); N],
    rows: Vec<Row<'a>>,
) -> Table<'a> {
    let heading = Row::new(columns.map(|(name, _)| name)).style(Modifier::DIM);
    let widths = columns.map(|(_, width)| Constraint::Length(width));
    Table::new(rows, widths)
        .header(heading)
        .block(section(title))
}

fn draw_members(frame: &mut Frame<'_>, area: Rect, cluster: &ClusterBody, colours: Colours) {
    let ms = |ms: Option<f64>| or_dash(ms.map(|ms| format!("{ms:.1} ms")));
    let row = |member: &MemberBody| {
        let (role, style) = role(member, colours);
        Row::new([
            format!(" {}", member.id),
            role.to_owned(),
            or_dash(member.lag),
            disk(member).to_owned(),
            ms(member.sync_ms),
            or_dash(member.grants_per_second),
            ms(member.p99_ms),
            member.api.clone(),
        ])
        .style(style)
    };
    let columns = [
        (" NODE", 5),
        ("ROLE", 9),
        ("BEHIND", 6),
        ("DISK", 9),
        ("SYNC", 8),
        ("GRANTS/S", 8),
        ("P99", 8),
        ("API", 20),
    ];
    let rows = cluster.members.iter().map(row).collect();
    let versions = cluster
        .members
        .iter()
        .filter_map(|member| member.version.as_deref());
    let versions = Vec::from_iter(versions.collect::<BTreeSet<_>>());
    let title = format!(" members: highwater {} ", versions.join(" and "));
    frame.render_widget(table(&title, columns, rows), area);
}

fn role(member: &MemberBody, colours: Colours) -> (&'static str, Style) {
    match member.role {
        _ if member.reachable == Some(false) => ("no answer", colours.style(Color::Red)),
        MemberRole::Leader => ("leader", colours.style(Color::Green)),
        MemberRole::Follower => ("follower", Style::new()),
        MemberRole::Learner => ("learner", Style::new()),
    }
}

fn disk(member: &MemberBody) -> &'static str {
    match member.disk {
        None => "-",
        Some(MemberDisk::Fit) if Some(SYNC_SLOW_MS) <= member.sync_ms => "slow",
        Some(MemberDisk::Fit) => "ok",
        Some(MemberDisk::Full) => "full",
        Some(MemberDisk::Stuck) => "no answer",
    }
}

fn draw_sequences(frame: &mut Frame<'_>, area: Rect, sample: &Sample, colours: Colours) {
    let row = |sequence: &SequenceBody| {
        let style = match sequence.used_ratio {
            ..0.8 => Style::new(),
            0.8..0.95 => colours.style(Color::Yellow),
            _ => colours.style(Color::Red),
        };
        let pace = sequence.ids_per_second.map(|pace| format!("{pace:.1}"));
        Row::new([
            Cell::new(format!(" {}", sequence.sequence)),
            Cell::new(or_dash(sequence.exhausted_in_seconds.map(format_duration))),
            Cell::new(percent(sequence)).style(style),
            Cell::new(or_dash(pace)),
            Cell::new(sequence.remaining.to_string()),
        ])
    };
    let columns = [
        (" NAME", 29),
        ("ENDS IN", 11),
        ("USED", 9),
        ("VALUES/S", 10),
        ("LEFT", 17),
    ];
    let rows = sample.sequences.iter().map(row).collect();
    let title = " sequences: those that end first ";
    frame.render_widget(table(title, columns, rows), area);
}

/// Draws the rate and latency charts, with one column per refresh and the newest on the right.
fn draw_charts(frame: &mut Frame<'_>, area: Rect, loads: &VecDeque<Load>) {
    let [left, right] = Layout::horizontal([Constraint::Fill(1); 2])
        .spacing(2)
        .areas(area);
    let mut chart = |area: Rect, title: String, height: fn(&Load) -> u64| {
        let heights = loads.iter().take(area.width.into()).map(height);
        let chart = Sparkline::default().data(heights).block(section(&title));
        frame.render_widget(chart.direction(RenderDirection::RightToLeft), area);
    };
    let now = loads.front().copied().unwrap_or_default();
    let rate = format!(" grants/s: {} ", now.grants_per_second);
    chart(left, rate, |load| load.grants_per_second);
    let p99 = format!(" p99: {:.1} ms ", now.p99.as_secs_f64() * 1e3);
    chart(right, p99, |load| {
        u64::try_from(load.p99.as_micros()).unwrap_or(u64::MAX)
    });
}

fn draw_events(frame: &mut Frame<'_>, area: Rect, events: &VecDeque<String>) {
    let lines = events.iter().map(|event| Line::raw(format!(" {event}")));
    let list = Paragraph::new(lines.collect::<Vec<_>>());
    frame.render_widget(list.block(section(" events (UTC) ")), area);
}

fn percent(sequence: &SequenceBody) -> String {
    format!("{:.2} %", sequence.used_ratio * 100.0)
}

const DAY: u64 = 86_400;

/// Formats a duration in words, such as "5 days".
fn format_duration(seconds: u64) -> String {
    let units = [
        ("years", 365 * DAY),
        ("days", DAY),
        ("hours", 3_600),
        ("minutes", 60),
    ];
    let unit = units.into_iter().find(|(_, size)| 2 * size <= seconds);
    let (unit, size) = unit.unwrap_or(("seconds", 1));
    format!("{} {unit}", seconds / size)
}
