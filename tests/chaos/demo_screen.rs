//! Tests the interactive demo on a pseudo-terminal.

use highwater_common::isolation::isolated_command;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::terminal::{Screen, Terminal};

const PROGRAM: &str = env!("CARGO_BIN_EXE_highwater");

/// Runs the demo on a terminal, and prints the terminal settings on a line before and after it.
fn demo(arguments: &str, environment: &[(&str, &str)]) -> Terminal {
    let demo = format!("sh -c 'echo pid $$; exec \"$0\" demo {arguments}' '{PROGRAM}'");
    let command = format!("stty -g; {demo}; code=$?; stty -g; exit $code");
    Terminal::run(&command, environment)
}

/// Returns the leader named at the top of the screen, if any.
fn leader(sight: &Screen) -> Option<u64> {
    let row = sight.row(" Leader: ")?;
    let (node, _) = row.strip_prefix(" Leader: node ")?.split_once(',')?;
    node.parse().ok()
}

/// Returns `Some` if the node's row contains `text`, whether or not the row is selected.
fn row_contains(sight: &Screen, node: u64, text: &str) -> Option<()> {
    // The padding distinguishes the row from other lines that start with this number.
    let mut rows = [' ', '>'].into_iter();
    let row = rows.find_map(|mark| sight.row(&format!("{mark}{node}    ")))?;
    row.contains(text).then_some(())
}

/// Asserts that the terminal settings, screen mode and cursor were restored.
fn assert_terminal_restored(sight: &Screen) {
    let settings: Vec<&str> = sight
        .lines
        .lines()
        .filter(|line| line.split(':').count() > 10)
        .collect();
    assert_eq!(settings.len(), 2, "{}", sight.lines);
    assert_eq!(settings[0], settings[1]);
    assert!(!sight.is_full_screen && !sight.is_cursor_hidden);
}

#[test]
#[ignore = "needs script(1): run scripts/test-system"]
fn guarantees_hold_while_user_kills_stops_and_restarts_nodes() {
    let mut terminal = demo("--duration 10m", &[]);
    // Pause immediately, so that the demo kills no node itself.
    terminal.wait_for("the screen", |sight| sight.row(" highwater demo"));
    terminal.press("p");
    terminal.wait_for("the pause", |sight| sight.row(" nodes ")?.find("paused"));
    terminal.wait_for("a leader", leader);

    terminal.press("k");
    let first = terminal.wait_for("the kill", |sight| {
        (1..=3).find(|node| row_contains(sight, *node, "killed (press r)").is_some())
    });
    let second = terminal.wait_for("another leader", |sight| {
        leader(sight).filter(|node| *node != first)
    });

    let follower = 6 - first - second;
    terminal.press(&format!("{follower}s"));
    terminal.wait_for("the stop", |sight| {
        row_contains(sight, follower, "stopped (press r)")
    });
    let lost = " Quorum lost: 1 of 3 nodes up, 2 needed. Press r to restart.";
    terminal.wait_for("the lost quorum", |sight| sight.row(lost));

    terminal.press("r");
    terminal.wait_for("the restarted follower", |sight| {
        row_contains(sight, follower, " up ")
    });
    terminal.wait_for("a leader with 2 nodes up", leader);
    // Selecting the node again deselects it, so `r` restarts every node that is down.
    terminal.press(&format!("{follower}r"));
    terminal.wait_for("the restarted former leader", |sight| {
        row_contains(sight, first, " up ")
    });
    terminal.wait_for("grants", |sight| {
        sight.screen().find("all ids unique and in order")
    });

    terminal.press("q");
    let (status, sight) = terminal.ended();

    assert_eq!(status.code(), Some(0), "{}", sight.lines);
    assert_terminal_restored(&sight);
    let summary = &sight.lines[sight.lines.find("holds\r\n").unwrap()..];
    assert!(summary.contains("leader kills        "), "{summary}");
    for text in [
        "duplicates (I1)          0\r\n",
        "gaps in demo-time  ",
        "gaps in demo-cached  ",
        "gaps in demo (uncached)  ",
        "unexplained gaps         0\r\n",
        "Passed: no id was granted twice",
        "Gaps are ids that were skipped",
    ] {
        assert!(summary.contains(text), "{summary}");
    }
}

#[test]
#[ignore = "needs script(1): run scripts/test-system"]
fn screen_is_redrawn_when_window_shrinks() {
    // An aborted run keeps its directory for inspection.
    let directory = tempfile::tempdir().unwrap();
    let within = [("TMPDIR", directory.path().to_str().unwrap())];
    let mut terminal = Terminal::run(&format!("tty; '{PROGRAM}' demo --duration 10m"), &within);
    let device = terminal.wait_for("the device", |sight| {
        let line = sight.lines.lines().next()?;
        sight.is_full_screen.then(|| line.to_owned())
    });

    let resized = isolated_command("stty")
        .args(["-F", &device, "cols", "60", "rows", "15"])
        .status();
    assert!(resized.unwrap().success());

    terminal.wait_for("the keys in the last row", |sight| {
        let screen = sight.screen();
        let keys = screen.lines().nth(14)?.starts_with(" k kill leader s stop");
        (keys && screen.lines().count() == 15).then_some(())
    });
    terminal.press("qq");
    let (status, sight) = terminal.ended();
    // An aborted run has no verdict.
    assert_eq!(status.code(), Some(1), "{}", sight.lines);
}

#[test]
#[ignore = "needs script(1): run scripts/test-system"]
fn sigterm_restores_the_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let within = [("TMPDIR", directory.path().to_str().unwrap())];
    let mut terminal = demo("--duration 10m", &within);
    let pid = terminal.wait_for("a run", |sight| {
        let (_, pid) = sight.lines.split_once("pid ")?;
        sight.row(" highwater demo")?;
        pid.lines().next()?.parse().ok()
    });

    kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();

    let (status, sight) = terminal.ended();
    assert_eq!(status.code(), Some(1), "{}", sight.lines);
    assert_terminal_restored(&sight);
    assert!(sight.lines.contains("interrupted"), "{}", sight.lines);
}

#[test]
#[ignore = "needs script(1): run scripts/test-system"]
fn dumb_terminal_plain_and_json_use_line_output() {
    let wanted = [
        demo("--duration 2s", &[("TERM", "dumb")]),
        demo("--duration 2s --plain", &[]),
        demo("--duration 2s --json", &[]),
    ];

    for mut terminal in wanted {
        let (status, sight) = terminal.ended();
        assert_eq!(status.code(), Some(0), "{}", sight.lines);
        assert_eq!(sight.screen(), "");
        assert!(
            sight
                .lines
                .contains("8 workers are leasing ids from all nodes for 2s")
        );
        assert!(sight.lines.contains("holds"), "{}", sight.lines);
    }
}
