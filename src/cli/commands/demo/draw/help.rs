//! The help overlay of the demo screen.

use highwater_harness::demo_view::DemoView;
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::text::Line;
use ratatui::widgets::{Block, Clear};

use crate::cli::screen::fit;

const WIDTH: u16 = 78;

/// Draws the help in the center of the frame, over the other content.
pub(super) fn draw(frame: &mut Frame<'_>, view: &DemoView) {
    let text = text(view);
    let area = frame.area();
    let width = WIDTH.min(area.width);
    let height = u16::try_from(text.lines().count() + 2).unwrap_or(u16::MAX);
    let height = height.min(area.height);
    let popup = Rect {
        x: area.x + (area.width - width) / 2,
        y: area.y + (area.height - height) / 2,
        width,
        height,
    };
    let block = Block::bordered().title_top(" help: press Esc to close ");
    // Clear whole rows, so that no part of a number remains visible beside the popup.
    frame.render_widget(
        Clear,
        Rect {
            x: area.x,
            width: area.width,
            ..popup
        },
    );
    let lines = text.lines().map(|line| Line::raw(line.to_owned()));
    let help = fit::paragraph(lines, width.saturating_sub(2));
    frame.render_widget(help.block(block), popup);
}

fn text(view: &DemoView) -> String {
    let nodes = view.nodes.len();
    let running = view.nodes.iter().find(|node| node.state.is_running());
    let url = running.map_or("", |node| &node.url);
    format!(
        "Each node is a real process, and workers lease ids from all of them over
HTTP. Every few seconds the demo kills the leader and restarts it. No id may
be granted twice, and a later request must always get higher ids.

k    Kill the selected node or the leader (SIGKILL) until you press r
s    Stop it gracefully (SIGTERM); a leader transfers leadership first
r    Restart the selected node, or all nodes that are down
1-{nodes}  Select a node; press the same digit or Esc to deselect it
p    Pause or resume the automatic kills
q    Quit and print the verdict (also Ctrl-C); press again to abort
A key press keeps the demo running for at least 20 more seconds.

unknown  Requests that got no response: may leave a gap, never a duplicate
term     Raft term, which increases with every election
applied  Last log entry that the node applied; lag: entries it is behind

Lease an id yourself from another terminal:
curl -X POST {url}/v1/sequences/mine/leases"
    )
}
