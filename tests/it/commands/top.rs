//! Tests of `highwater top`, on a terminal and in a pipe.

use std::process::Command;

use serde_json::Value;

use crate::support::cluster::{create_sequence, three_nodes};
use crate::support::terminal::Terminal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_highwater");

#[tokio::test]
async fn shows_live_changes_and_restores_terminal_on_quit() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let top = format!(
        "{PROGRAM} top --interval 200ms --url {}",
        cluster.urls().join(",")
    );
    let mut terminal = Terminal::run(
        &format!("stty -g; {top}; code=$?; stty -g; exit $code"),
        &[],
    );

    let leader = terminal.wait_for("who leads", |sight| {
        let row = sight.row(" Node ")?;
        let (node, _) = row.strip_prefix(" Node ")?.split_once(" leads, ")?;
        node.parse().ok()
    });
    terminal.wait_for("what may be lost", |sight| {
        sight.row(" One node may be lost now: 3 of 3 voters answer.")
    });
    cluster.kill(&[leader]).await.unwrap();
    terminal.wait_for("that there is one less", |sight| {
        sight.row(" No node may be lost now: 2 of 3 voters answer.")
    });
    terminal.wait_for("the event, from a node that is left", |sight| {
        let screen = sight.screen();
        let mut others = (1..=3).filter(|node| *node != leader);
        others.find(|node| screen.contains(&format!("  leader  leader={node}  term=")))
    });
    terminal.press("q");
    let (status, sight) = terminal.ended();

    assert_eq!(status.code(), Some(0), "{}", sight.lines);
    let settings = sight.lines.lines().filter(|line| line.contains(":0:"));
    let settings: Vec<&str> = settings.collect();
    assert_eq!(settings.len(), 2, "{}", sight.lines);
    assert_eq!(settings[0], settings[1]);
    assert!(!sight.is_full_screen && !sight.is_cursor_hidden);
}

#[tokio::test]
async fn json_prints_one_object_per_refresh_until_pipe_closes() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    for name in ["albums", "photos"] {
        create_sequence(&cluster, name).await;
    }
    let top = format!(
        "{PROGRAM} top --json --prefix ph --interval 100ms --url {}",
        cluster.urls()[0]
    );
    // After a linearizable read, the node's local state has both sequences.
    let listed = format!("{PROGRAM} sequence list --url {} >&2", cluster.urls()[0]);
    let script = format!("{listed}; {top} | head -n 2; exit ${{PIPESTATUS[0]}}");

    let said = Command::new("bash").args(["-c", &script]).output().unwrap();

    assert_eq!(said.status.code(), Some(0), "{said:?}");
    let text = String::from_utf8(said.stdout).unwrap();
    let looks = text.lines().map(serde_json::from_str);
    let looks: Vec<Value> = looks.map(Result::unwrap).collect();
    assert_eq!(looks.len(), 2);
    assert_eq!(looks[1]["cluster"]["tolerates_loss_of"], 1);
    assert_eq!(looks[1]["sequences"].as_array().unwrap().len(), 1);
    assert_eq!(looks[1]["sequences"][0]["sequence"], "photos");
}
