//! The help overlay of the demo screen.

use highwater_harness::demo_view::DemoView;
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::widgets::{Block, Clear, Paragraph, Wrap};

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
    let block = Block::bordered().title_top(" help: any key goes back ");
    frame.render_widget(Clear, popup);
    let help = Paragraph::new(text).wrap(Wrap { trim: false });
    frame.render_widget(help.block(block), popup);
}

fn text(view: &DemoView) -> String {
    let nodes = view.nodes.len();
    let running = view.nodes.iter().find(|node| node.state.is_running());
    let url = running.map_or("", |node| &node.url);
    format!(
        "The nodes are real processes, and the workers lease from all of them over
HTTP. Every few seconds the leader is killed (kill -9) and comes back. No
value may be granted twice, and who asks later must get higher ones.

k    kill the leader, or the chosen node: it stays down until you press r
s    the same with SIGTERM: a leader hands over before it ends
r    restart the chosen node; without one, all that are down
1-{nodes}  choose a node; the same digit or Esc: none, which is the leader
p    pause the demo's own kills, or let them go on
q    end, with the checker's verdict, as Ctrl-C; again: at once, without
Each key gives you 20 s more.

unknown  leases whose answers were lost: gaps at worst, never a value twice
term     one more with every election
applied  how much of the log a node's state holds; lag: what it lacks

From another terminal, at any node:
curl -X POST {url}/v1/sequences/mine/leases"
    )
}
