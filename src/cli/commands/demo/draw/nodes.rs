//! The node table of the demo screen.

use highwater_harness::demo_view::{DemoView, NodeState, NodeView};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;

use super::super::keys::InputState;
use super::has_quorum;
use crate::cli::output::or_dash;
use crate::cli::screen::Colours;
use crate::cli::screen::fit::{self, Column, Content};

/// The padding in the headings keeps the columns still when a node's state changes.
const COLUMNS: [Column; 7] = [
    Column::new(" NODE", Content::Text, 0),
    Column::new("STATE             ", Content::Text, 1),
    Column::new("ROLE     ", Content::Text, 2),
    Column::new("TERM", Content::Number, 3),
    Column::new("APPLIED", Content::Number, 4),
    Column::new("  LAG", Content::Number, 5),
    Column::new("API", Content::Text, 6),
];

/// Returns the heading and one row per node.
pub(super) fn rows(
    view: &DemoView,
    input: InputState,
    width: u16,
    colours: Colours,
) -> Vec<Line<'static>> {
    let row = |node: &NodeView| {
        let (mark, style) = if input.node == Some(node.id) {
            ('>', style(node, colours).add_modifier(Modifier::REVERSED))
        } else {
            (' ', style(node, colours))
        };
        let status = node.status;
        let cells = [
            format!("{mark}{}", node.id),
            state(node.state).to_owned(),
            role(node, view).to_owned(),
            or_dash(status.map(|status| status.term)),
            or_dash(status.and_then(|status| status.applied)),
            or_dash(status.and_then(|status| status.lag)),
            node.url.trim_start_matches("http://").to_owned(),
        ];
        (cells, style)
    };
    fit::table(COLUMNS, view.nodes.iter().map(row), width)
}

fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Starting => "starting",
        NodeState::Ready => "up",
        NodeState::Stopping => "stopping",
        NodeState::Down => "killed by the demo",
        NodeState::KilledByUser => "killed (press r)",
        NodeState::StoppedByUser => "stopped (press r)",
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
