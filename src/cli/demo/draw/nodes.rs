//! The node table of the demo screen.

use highwater_harness::demo_view::{DemoView, NodeState, NodeView};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;

use super::super::keys::InputState;
use super::{has_quorum, truncate};
use crate::cli::output::or_dash;
use crate::cli::screen::Colours;

/// Returns the heading and one row per node.
pub(super) fn rows(view: &DemoView, input: InputState, colours: Colours) -> Vec<Line<'static>> {
    let heading = line(
        " ",
        ["NODE", "STATE", "ROLE", "TERM", "APPLIED", "LAG", "API"].map(str::to_owned),
    );
    let mut lines = vec![Line::styled(heading, Modifier::DIM)];
    for node in &view.nodes {
        let is_selected = input.node == Some(node.id);
        let status = node.status;
        let text = line(
            if is_selected { ">" } else { " " },
            [
                node.id.to_string(),
                state(node.state).to_owned(),
                role(node, view).to_owned(),
                or_dash(status.map(|status| status.term)),
                or_dash(status.and_then(|status| status.applied)),
                or_dash(status.and_then(|status| status.lag)),
                node.url.trim_start_matches("http://").to_owned(),
            ],
        );
        let mut style = style(node, colours);
        if is_selected {
            style = style.add_modifier(Modifier::REVERSED);
        }
        lines.push(Line::styled(text, style));
    }
    lines
}

fn line(mark: &str, [id, state, role, term, applied, lag, api]: [String; 7]) -> String {
    let (state, role) = (truncate(&state, 20), truncate(&role, 9));
    format!("{mark}{id:<5}{state:<21}{role:<10}{term:>6}{applied:>10}{lag:>6}  {api}")
}

fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Starting => "starting",
        NodeState::Ready => "up",
        NodeState::Stopping => "stopping",
        NodeState::Down => "killed, comes back",
        NodeState::KilledByUser => "killed by you: r",
        NodeState::StoppedByUser => "stopped by you: r",
    }
}

fn role(node: &NodeView, view: &DemoView) -> &'static str {
    match (node.status, view.leader) {
        (None, _) => "-",
        // A leader that has lost its quorum still reports itself as leader.
        (Some(_), _) if !has_quorum(view) => "no quorum",
        (Some(status), _) if status.is_leader => "leader",
        (Some(_), Some(_)) => "follower",
        (Some(_), None) => "no leader",
    }
}

fn style(node: &NodeView, colours: Colours) -> Style {
    match node.state {
        NodeState::Ready if node.status.is_some_and(|status| status.is_leader) => {
            colours.style(Color::Green).add_modifier(Modifier::BOLD)
        }
        NodeState::Ready => Style::new(),
        NodeState::Starting | NodeState::Stopping => colours.style(Color::Yellow),
        NodeState::Down | NodeState::KilledByUser | NodeState::StoppedByUser => {
            colours.style(Color::Red)
        }
    }
}
