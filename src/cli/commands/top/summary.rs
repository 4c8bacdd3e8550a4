//! The summary at the top of `highwater top`: leader, quorum, next exhaustion and disk health.

use highwater_common::exhaustion::{HORIZON_SECONDS, Level, Outlook, is_fully_reserved};
use highwater_common::wire::{
    ClusterBody, HealthProblemBody, HealthProblemKind, HealthVerdict, MemberDisk,
};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use super::{Dashboard, Sample};
use crate::cli::humanize::{duration_in_words, used_percent};
use crate::cli::screen::{Colours, fit};

/// An fsync that takes at least this long is shown as slow, as on the status page.
pub(super) const SYNC_SLOW_MS: f64 = 100.0;
/// Longest name shown inside a sentence. The rest of the sentence then fits in 80 columns.
pub(super) const NAME_CHARS_MAX: usize = 24;
/// Number of problems that get a line of their own. `highwater status` lists them all.
const PROBLEMS_MAX: usize = 3;

/// Returns the five summary lines.
pub(super) fn lines(
    sample: &Sample,
    dashboard: &Dashboard,
    colours: Colours,
) -> [Line<'static>; 5] {
    let cluster = &sample.status;
    let title = Line::from(vec![
        Span::styled(" highwater top  ", Modifier::BOLD),
        Span::raw(format!(
            "cluster {}, via node {}",
            cluster.cluster, cluster.node
        )),
    ]);
    if let Some(error) = &dashboard.last_error {
        let stale = Line::styled(" Refresh failed: the data below is stale.", colours.alarm());
        // The cause comes last, so spread the error over the lines that would show stale health.
        let mut parts = error.splitn(3, ": ");
        let mut part = || Line::raw(format!(" {}", parts.next().unwrap_or_default()));
        return [title, stale, part(), part(), part()];
    }
    let exhaustion = exhaustion_line(sample, colours);
    let [leader, quorum] = quorum_lines(&sample.status, colours);
    [
        title,
        leader,
        quorum,
        exhaustion,
        disk_health_line(cluster, colours),
    ]
}

/// Returns the lines that name the leader and show how many more nodes can fail.
fn quorum_lines(status: &ClusterBody, colours: Colours) -> [Line<'static>; 2] {
    let Ok(health) = status.health() else {
        let cause = format!(" Node {} runs a release before 0.10.0.", status.node);
        let fix = " Upgrade the nodes: see docs/operate/upgrade.md.".to_owned();
        return [cause, fix].map(|text| Line::styled(text, colours.alarm()));
    };
    let count = health.voters;
    let available = health.available_voters;
    let counts = if available == health.reachable_voters {
        format!(" Voters reachable: {available} of {count}.")
    } else {
        format!(" Voters that can write: {available} of {count}.")
    };
    let alarm = |text: String| Line::styled(text, colours.alarm());
    // A leader that has lost its quorum still reports itself as leader, so check the quorum first.
    if health.has(HealthProblemKind::QuorumLost) {
        return [
            alarm(" Quorum lost: the cluster cannot grant ids.".to_owned()),
            alarm(format!("{counts} A quorum needs {}.", health.quorum)),
        ];
    }
    let Some((leader, spare)) = status.leader.zip(health.tolerates_loss_of) else {
        let text = " No leader: the cluster cannot grant ids until one is elected.";
        // The counts would be wrong if it is unknown whether a member is reachable.
        let is_known = (status.members.iter()).all(|member| member.reachable.is_some());
        let counts = if is_known { counts } else { String::new() };
        return [alarm(text.to_owned()), Line::raw(counts)];
    };
    let tolerance = match spare {
        0 if count == 1 => {
            let text = format!("{counts} A single node has no fault tolerance.");
            Line::styled(text, colours.style(Color::Yellow))
        }
        0 => alarm(format!("{counts} One more failure loses the quorum.")),
        1 => Line::raw(format!("{counts} The cluster can tolerate 1 failure.")),
        _ => Line::raw(format!(
            "{counts} The cluster can tolerate {spare} failures."
        )),
    };
    let term = status.term;
    let verdict = health.verdict.name();
    let leader = format!(" Leader: node {leader}, term {term}. The cluster is {verdict}.");
    [
        Line::styled(leader, style(health.verdict, colours)),
        tolerance,
    ]
}

/// Returns a line for each of the first problems that the other lines and the members do not show.
pub(super) fn problem_lines(sample: &Sample, colours: Colours) -> Vec<Line<'static>> {
    let is_shown = |problem: &HealthProblemBody| {
        [
            HealthProblemKind::QuorumLost,
            HealthProblemKind::NoLeader,
            HealthProblemKind::Unreachable,
            HealthProblemKind::DiskStalled,
            HealthProblemKind::DiskFull,
        ]
        .iter()
        .any(|kind| problem.is(*kind))
    };
    let problems = sample
        .status
        .health
        .iter()
        .flat_map(|health| &health.problems);
    let problems = problems.filter(|problem| !is_shown(problem));
    let lines = problems.take(PROBLEMS_MAX).map(|problem| {
        let text = format!(" Warning: {}", problem.message);
        Line::styled(text, colours.style(Color::Yellow))
    });
    lines.collect()
}

fn style(verdict: HealthVerdict, colours: Colours) -> Style {
    match verdict {
        HealthVerdict::Healthy => colours.style(Color::Green),
        HealthVerdict::Degraded => colours.style(Color::Yellow),
        HealthVerdict::Unavailable => colours.alarm(),
    }
}

/// Returns the line about the sequence that is closest to exhaustion.
fn exhaustion_line(sample: &Sample, colours: Colours) -> Line<'static> {
    let Some(first) = sample.sequences.first() else {
        return Line::raw(" No sequences to show. Create one: highwater sequence create NAME");
    };
    let style = match Outlook::of(first).level() {
        Level::Critical => colours.alarm(),
        Level::Near => colours.style(Color::Yellow),
        Level::Normal if sample.estimates_pending => {
            return Line::raw(
                " Next exhaustion: unknown until the node has measured for 5 minutes.",
            );
        }
        Level::Normal => Style::new(),
    };
    let name = fit::name(first.sequence.as_str(), NAME_CHARS_MAX);
    let used = used_percent(first);
    let text = match first.exhausted_in_seconds {
        _ if is_fully_reserved(first) => {
            format!(" Sequence {name} is exhausted, except for any ids in the leader's cache.")
        }
        _ if first.next.is_none() => format!(" Sequence {name} is exhausted and rejects leases."),
        Some(seconds @ ..HORIZON_SECONDS) => {
            let time = duration_in_words(seconds);
            format!(" Next exhaustion: {name} in {time} ({used}% used).")
        }
        _ => format!(" Fullest sequence: {name} ({used}% used)."),
    };
    Line::styled(text, style)
}

fn disk_health_line(cluster: &ClusterBody, colours: Colours) -> Line<'static> {
    let members = || cluster.members.iter();
    let problems = members().filter_map(|member| match member.disk? {
        MemberDisk::Fit => None,
        MemberDisk::Full => Some(format!("full on node {}", member.id)),
        MemberDisk::Stuck => Some(format!("stalled on node {}", member.id)),
    });
    let problems: Vec<String> = problems.collect();
    if !problems.is_empty() {
        return Line::styled(format!(" Disk {}.", problems.join(", ")), colours.alarm());
    }
    let scope = match members().filter(|member| member.disk.is_some()).count() {
        0 => return Line::raw(" Disk health is unknown without a leader."),
        known if known < cluster.members.len() => " on the reachable nodes",
        _ => "",
    };
    let syncs = members().filter_map(|member| Some((member.sync_ms?, member.id)));
    match syncs.max_by(|(one, _), (other, _)| one.total_cmp(other)) {
        Some((ms @ SYNC_SLOW_MS.., node)) => Line::styled(
            format!(" Disk slow on node {node}: fsync takes {ms:.0} ms."),
            colours.style(Color::Yellow),
        ),
        Some((ms, node)) => Line::raw(format!(
            " Disks are healthy{scope}. Slowest fsync: {ms:.1} ms (node {node})."
        )),
        None => Line::raw(format!(" Disks are healthy{scope}.")),
    }
}
