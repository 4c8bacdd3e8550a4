//! Tests the interactive demo on a pseudo-terminal.

use rustix::process::{Pid, Signal, kill_process};

use crate::support::terminal::{Screen, Terminal};

const PROGRAM: &str = env!("CARGO_BIN_EXE_highwater");

/// Runs the demo on a terminal, and prints the terminal settings on a line before and after it.
fn demo(arguments: &str, environment: &[(&str, &str)]) -> Terminal {
    let demo = format!("sh -c 'echo pid $$; exec {PROGRAM} demo {arguments}'");
    let command = format!("stty -g; {demo}; code=$?; stty -g; exit $code");
    Terminal::run(&command, environment)
}

/// Returns the leader named at the top of the screen, if any.
fn leader(sight: &Screen) -> Option<u64> {
    let row = sight.row(" Node ")?;
    let (node, rest) = row.strip_prefix(" Node ")?.split_once(' ')?;
    rest.starts_with("leads").then(|| node.parse().unwrap())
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
fn guarantees_hold_while_user_kills_stops_and_restarts_nodes() {
    let mut terminal = demo("--duration 10m", &[]);
    // Pause immediately, so that the demo kills no node itself.
    terminal.wait_for("the screen", |sight| sight.row(" highwater demo"));
    terminal.press("p");
    terminal.wait_for("the pause", |sight| sight.row(" nodes ")?.find("paused"));
    terminal.wait_for("a leader", leader);

    terminal.press("k");
    let first = terminal.wait_for("the kill", |sight| {
        (1..=3).find(|node| row_contains(sight, *node, "killed by you: r").is_some())
    });
    let second = terminal.wait_for("another leader", |sight| {
        leader(sight).filter(|node| *node != first)
    });

    let follower = 6 - first - second;
    terminal.press(&format!("{follower}s"));
    terminal.wait_for("the stop", |sight| {
        row_contains(sight, follower, "stopped by you: r")
    });
    let nothing = " Nothing is granted: 1 of 3 nodes up, and a grant needs 2. Press r.";
    terminal.wait_for("that nothing is granted", |sight| sight.row(nothing));

    terminal.press("r");
    terminal.wait_for("the follower again", |sight| {
        row_contains(sight, follower, " up ")
    });
    terminal.wait_for("a leader of two", leader);
    // Selecting the node again deselects it, so `r` restarts every node that is down.
    terminal.press(&format!("{follower}r"));
    terminal.wait_for("the first again", |sight| {
        row_contains(sight, first, " up ")
    });
    terminal.wait_for("grants", |sight| {
        sight.screen().find("all unique, in order")
    });

    terminal.press("q");
    let (status, sight) = terminal.ended();

    assert_eq!(status.code(), Some(0), "{}", sight.lines);
    assert_terminal_restored(&sight);
    let summary = &sight.lines[sight.lines.find("holds\r\n").unwrap()..];
    assert!(summary.contains("leader kills        "), "{summary}");
    assert!(summary.contains("granted twice (I1)  0\r\n"), "{summary}");
}

#[test]
fn screen_is_redrawn_when_window_shrinks() {
    // An aborted run keeps its directory for inspection.
    let directory = tempfile::tempdir().unwrap();
    let within = [("TMPDIR", directory.path().to_str().unwrap())];
    let mut terminal = Terminal::run(&format!("tty; {PROGRAM} demo --duration 10m"), &within);
    let device = terminal.wait_for("the device", |sight| {
        let line = sight.lines.lines().next()?;
        sight.is_full_screen.then(|| line.to_owned())
    });

    let resized = std::process::Command::new("stty")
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
