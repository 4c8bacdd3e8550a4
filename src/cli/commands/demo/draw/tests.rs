use std::time::Duration;

use highwater_harness::demo_view::{
    LastGrant, Latency, NodeState, NodeStatus, NodeView, WorkerView,
};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::Buffer;

use super::*;

/// Builds a view 12.7 seconds into a run: node 2 is the leader, and node 3 is down.
fn view() -> DemoView {
    let node = |id, state, lag| NodeView {
        id,
        url: format!("http://127.0.0.1:{}", 20_000 + id),
        state,
        status: (state == NodeState::Ready).then_some(NodeStatus {
            is_leader: id == 2,
            term: 7,
            applied: Some(1_941 - lag),
            lag: Some(lag),
        }),
    };
    let worker = |number: u64| WorkerView {
        name: format!("w{number}"),
        sequence: if number % 2 == 1 {
            "demo"
        } else {
            "demo-cached"
        }
        .to_owned(),
        last: (number != 8).then_some(LastGrant {
            first: number * 100,
            last: number * 110 - 10,
            node: Some(1),
            age: Duration::from_secs(if number == 4 { 3 } else { 0 }),
        }),
    };
    let event = |ms, text: &str| Event {
        at: Duration::from_millis(ms),
        text: text.to_owned(),
    };
    DemoView {
        phase: Phase::Running,
        elapsed: Duration::from_millis(12_700),
        duration: Duration::from_secs(20),
        nodes: vec![
            node(1, NodeState::Ready, 1),
            node(2, NodeState::Ready, 0),
            node(3, NodeState::Down, 0),
        ],
        quorum: 2,
        leader: Some(Leader { node: 2, term: 7 }),
        kills: KillStatus::Recovering,
        leader_kills: 3,
        unknown: 8,
        stats: StatsView {
            grants: 8_452,
            rate: 423,
            latency: Some(Latency {
                p50: Duration::from_micros(11_830),
                p99: Duration::from_micros(143_200),
            }),
            trace: (0..60).map(|slice| slice % 9 * 50).collect(),
            workers: (1..=8).map(worker).collect(),
            duplicates: 0,
            order_violations: 0,
        },
        events: (0..9)
            .map(|second| event(second * 1_000, "all nodes are ready again"))
            .chain([event(12_345, "killed node 3 (leader)")])
            .collect(),
    }
}

/// Renders the view into a buffer of the given size.
fn render(
    (width, height): (u16, u16),
    view: &DemoView,
    input: InputState,
    colours: Colours,
) -> Buffer {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    let render = terminal.draw(|frame| draw(frame, view, input, colours));
    render.unwrap().buffer.clone()
}

/// Returns the buffer's text, line by line.
fn text(buffer: &Buffer) -> String {
    let width = usize::from(buffer.area.width);
    let lines = buffer.content.chunks(width).map(|cells| {
        let line: String = cells.iter().map(ratatui::buffer::Cell::symbol).collect();
        line.trim_end().to_owned() + "\n"
    });
    lines.collect()
}

fn render_text(size: (u16, u16), view: &DemoView) -> String {
    text(&render(size, view, InputState::default(), Colours::Enabled))
}

/// Returns the first line that starts with `prefix`.
fn line<'a>(text: &'a str, prefix: &str) -> &'a str {
    let line = text.lines().find(|line| line.starts_with(prefix));
    line.unwrap_or_else(|| panic!("no line starts with {prefix:?}:\n{text}"))
}

#[test]
fn renders_all_sections_at_80x24() {
    assert_eq!(render_text((80, 24), &view()), include_str!("80x24.txt"));
}

#[test]
fn renders_main_sections_at_60x15() {
    assert_eq!(render_text((60, 15), &view()), include_str!("60x15.txt"));
}

#[test]
fn five_nodes_fit_in_80x24() {
    let mut view = view();
    for id in [4, 5] {
        let like = view.nodes[0].clone();
        view.nodes.push(NodeView { id, ..like });
    }

    let text = render_text((80, 24), &view);

    assert_eq!(line(&text, " 5 ").split_whitespace().nth(1), Some("up"));
    assert!(line(&text, " w4 ").contains("w8"));
    assert!(text.contains("killed node 3 (leader)"));
    assert!(line(&text, " k kill leader").contains("1-5 select node"));
}

#[test]
fn rendering_does_not_panic_at_any_size() {
    let help = InputState {
        help: true,
        ..InputState::default()
    };
    for width in (0..90).step_by(3).chain([1, 45, 46, 47, 500]) {
        for height in (0..26).chain([200]) {
            render((width, height), &view(), help, Colours::Enabled);
            render(
                (width, height),
                &DemoView::default(),
                help,
                Colours::Disabled,
            );
        }
    }
}

#[test]
fn renders_correctly_after_resize() {
    let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
    for (width, height) in [(80, 24), (60, 15), (20, 3), (120, 50), (80, 24)] {
        terminal.backend_mut().resize(width, height);
        terminal
            .draw(|frame| draw(frame, &view(), InputState::default(), Colours::Enabled))
            .unwrap();
    }

    let text = text(terminal.backend().buffer());
    assert_eq!(text, include_str!("80x24.txt"));
}

#[test]
fn status_distinguishes_election_from_lost_quorum() {
    let mut view = view();
    view.leader = None;
    for node in &mut view.nodes {
        node.status = node.status.map(|status| NodeStatus {
            is_leader: false,
            applied: None,
            lag: None,
            ..status
        });
    }
    let text = render_text((80, 24), &view);
    assert!(text.contains("\n No leader: an election is in progress.\n"));
    assert_eq!(
        line(&text, " 1 "),
        " 1     up                  no leader     7        -      -  127.0.0.1:20001"
    );

    view.nodes[0].state = NodeState::KilledByUser;
    let text = render_text((80, 24), &view);
    let nothing = " Quorum lost: 1 of 3 nodes up, 2 needed. Press r to restart.";
    assert!(text.contains(nothing), "{text}");
    assert!(line(&text, " 1 ").contains("killed (press r)"));
    // A leader that has lost its quorum still reports itself as leader.
    assert!(line(&text, " 2 ").contains(" no quorum "), "{text}");
}

#[test]
fn renders_with_all_nodes_down() {
    let mut view = view();
    view.leader = None;
    view.kills = KillStatus::Unsafe;
    for node in &mut view.nodes {
        node.state = NodeState::StoppedByUser;
        node.status = None;
    }

    let text = render_text((80, 24), &view);

    assert!(text.contains("0 of 3 nodes up, 2 needed"));
    assert!(text.contains(" kills on hold: no node to spare\n"));
    assert_eq!(text.matches("stopped (press r)").count(), 3);
}

#[test]
fn long_values_are_truncated_to_their_columns() {
    let mut view = view();
    view.nodes[0].url = "http://a-very-long-name.of-a.host.example:65535".to_owned();
    let worker = &mut view.stats.workers[0];
    worker.name = "worker-1".to_owned();
    worker.sequence = "a-sequence-with-a-long-name".to_owned();
    worker.last = Some(LastGrant {
        first: 9_007_199_254_740_990,
        last: 9_007_199_254_740_991,
        node: Some(123_456),
        age: Duration::ZERO,
    });

    let text = render_text((80, 24), &view);

    assert_eq!(
        line(&text, " w… "),
        " w… a-sequence… ~9.007e15        node…   w5 demo        500..540         node 1"
    );
    let all = text.lines().map(|line| line.chars().count());
    assert!(all.max() <= Some(80));
}

#[test]
fn numbers_are_never_cut_at_any_width() {
    let mut view = view();
    view.leader = Some(Leader {
        node: 2,
        term: 123_456_789,
    });
    view.kills = KillStatus::Next(Duration::from_secs(4_320));
    view.nodes[0].status.as_mut().unwrap().applied = Some(9_223_372_036_854_775_804);
    view.stats.grants = 18_446_744_073_709_551_615;
    view.stats.duplicates = 987_654_321;
    view.leader_kills = 76_543;
    let last = view.stats.workers[0].last.as_mut().unwrap();
    (last.first, last.last) = (123_456_780, 123_456_799);

    for help in [false, true] {
        let input = InputState {
            help,
            ..InputState::default()
        };
        // The screen is tall enough that the popup covers no workers at any width.
        let render = |width| text(&render((width, 100), &view, input, Colours::Enabled));
        fit::assert_numbers_are_whole(render);
    }

    let text = render_text((80, 24), &view);
    assert!(text.contains(" 123456780..… "), "{text}");
    assert!(text.contains(" 76543 leader kills "), "{text}");
}

#[test]
fn violations_appear_in_title() {
    let mut view = view();
    view.stats.duplicates = 1;
    view.stats.order_violations = 2;

    let text = render_text((80, 24), &view);

    let first = " highwater demo  12 s of 20 s  VIOLATED: duplicates 1, out of order 2";
    assert_eq!(text.lines().next(), Some(first));
}

#[test]
fn key_hints_follow_current_state() {
    let render_text =
        |view: &DemoView, input| text(&render((80, 24), view, input, Colours::Enabled));
    let chosen = InputState {
        node: Some(3),
        ..InputState::default()
    };
    let ends = InputState {
        quit_requested: true,
        ..InputState::default()
    };
    let mut view = view();
    view.kills = KillStatus::Paused;

    let text = render_text(&view, chosen);
    assert!(line(&text, ">3 ").contains("killed by the demo"));
    let keys = " k kill node 3  s stop  r restart  Esc deselect  p resume  q quit  ? help";
    assert_eq!(text.lines().last(), Some(keys));
    let text = render_text(&view, ends);
    let keys = " q abort without a verdict";
    assert_eq!(text.lines().last(), Some(keys));
    assert!(text.contains(" Stopping the workers. The verdict follows."));
    view.phase = Phase::Finishing;
    assert_eq!(render_text(&view, chosen).lines().last(), Some(keys));
    view.phase = Phase::Checking;
    assert_eq!(render_text(&view, ends).lines().last(), Some(""));
}

#[test]
fn help_fits_in_80x24() {
    let help = InputState {
        help: true,
        ..InputState::default()
    };

    let text = text(&render((80, 24), &view(), help, Colours::Enabled));

    assert!(text.contains("│Each node is a real process"), "{text}");
    let last = "│curl -X POST http://127.0.0.1:20001/v1/sequences/mine/leases";
    assert!(text.contains(last), "{text}");
}

#[test]
fn disabling_colours_keeps_the_same_text() {
    let colours = |colours| {
        let buffer = render((80, 24), &view(), InputState::default(), colours);
        let is_coloured = |cell: &ratatui::buffer::Cell| cell.fg != Color::Reset;
        buffer
            .content
            .iter()
            .filter(|cell| is_coloured(cell))
            .count()
    };

    assert!(colours(Colours::Enabled) > 0);
    assert_eq!(colours(Colours::Disabled), 0);
    let coloured = render((80, 24), &view(), InputState::default(), Colours::Enabled);
    let plain = render((80, 24), &view(), InputState::default(), Colours::Disabled);
    assert_eq!(text(&coloured), text(&plain));
}
