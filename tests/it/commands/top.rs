//! Tests of `highwater top`, on a terminal and in a pipe.

use highwater_common::isolation::isolated_command;
use serde_json::Value;

use crate::support::cli::{highwater, highwater_with_stdin};
use crate::support::cluster::{create_sequence, three_nodes};
use crate::support::command::output_of;
use crate::support::node::{Node, serve_args, wait_until_ready};
use crate::support::terminal::Terminal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_highwater");

#[tokio::test]
#[ignore = "needs script(1): run scripts/test-system"]
async fn shows_live_changes_and_restores_terminal_on_quit() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let top = format!(
        "'{PROGRAM}' top --interval 200ms --url {}",
        cluster.urls().join(",")
    );
    let mut terminal = Terminal::run(
        &format!("stty -g; {top}; code=$?; stty -g; exit $code"),
        &[],
    );

    let leader = terminal.wait_for("the leader", |sight| {
        let row = sight.row(" Leader: ")?;
        let (node, _) = row.strip_prefix(" Leader: node ")?.split_once(", ")?;
        node.parse().ok()
    });
    terminal.wait_for("the fault tolerance", |sight| {
        sight.row(" Voters reachable: 3 of 3. The cluster can tolerate 1 failure.")
    });
    cluster.kill(&[leader]).await.unwrap();
    terminal.wait_for("the failed node", |sight| {
        sight.row(" Voters reachable: 2 of 3. One more failure loses the quorum.")
    });
    terminal.wait_for("the election event", |sight| {
        let screen = sight.screen();
        let mut others = (1..=3).filter(|node| *node != leader);
        others.find(|node| screen.contains(&format!("  leader elected  leader={node}  term=")))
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
#[ignore = "needs script(1): run scripts/test-system"]
async fn shows_whole_numbers_and_lost_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let create = format!(
        "sequence create wide --start 4 --column bigint --url {}",
        cluster.urls().join(",")
    );
    let top = format!(
        "'{PROGRAM}' top --interval 200ms --url {}",
        cluster.urls()[0]
    );
    let mut terminal = Terminal::run(&top, &[]);

    // `top` learns the other members after its first refresh. The sequence appears in a later one.
    terminal.wait_for("the first refresh", |sight| {
        sight.row(" Leader: ").map(drop)
    });
    let created = highwater(&create.split(' ').collect::<Vec<_>>());
    assert_eq!(created.exit, 0, "{}", created.err);
    terminal.wait_for("the whole number of remaining ids", |sight| {
        sight.row(" wide ")?.find(" 9223372036854775804 ")
    });
    let leader: u64 = terminal.wait_for("the leader", |sight| {
        let row = sight.row(" Leader: ")?;
        row.strip_prefix(" Leader: node ")?
            .split_once(", ")?
            .0
            .parse()
            .ok()
    });
    // Leave one follower, which cannot report on the other members.
    let victims = [leader, if leader == 2 { 3 } else { 2 }];
    cluster.kill(&victims).await.unwrap();

    terminal.wait_for("the lost quorum", |sight| {
        sight.row(" Quorum lost: ")?;
        sight.row(" Voters reachable: 1 of 3. A quorum needs 2.")?;
        let is_unreachable = |node| sight.row(&format!(" {node}     unreachable")).is_some();
        victims.into_iter().all(is_unreachable).then_some(())
    });
    terminal.press("q");
    assert_eq!(terminal.ended().0.code(), Some(0));
}

#[tokio::test]
async fn json_prints_one_object_per_refresh_until_pipe_closes() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    for name in ["albums", "photos"] {
        create_sequence(&cluster, name).await;
    }
    let top = format!(
        "'{PROGRAM}' top --json --prefix ph --interval 100ms --url {}",
        cluster.urls()[0]
    );
    // After a linearizable read, the node's local state has both sequences.
    let listed = format!("'{PROGRAM}' sequence list --url {} >&2", cluster.urls()[0]);
    let script = format!("{listed}; {top} | head -n 2; exit ${{PIPESTATUS[0]}}");

    let output = output_of(isolated_command("bash").args(["-c", &script]));

    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let samples = text.lines().map(serde_json::from_str);
    let samples: Vec<Value> = samples.map(Result::unwrap).collect();
    assert_eq!(samples.len(), 2);
    assert_eq!(samples[1]["cluster"]["tolerates_loss_of"], 1);
    assert_eq!(samples[1]["sequences"].as_array().unwrap().len(), 1);
    assert_eq!(samples[1]["sequences"][0]["sequence"], "photos");
}

#[tokio::test]
async fn ranking_covers_the_sequences_beyond_the_first_page() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("node");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let tenants = (0..1_100).map(|number| format!("tenant-{number},5,integer\n"));
    let list = format!(
        "sequence,at_least,column\n{}users,1600000000,integer\ntenant-z,900,integer\n",
        String::from_iter(tenants)
    );
    let imported = highwater_with_stdin(&["sequence", "import", "-", "--url", &url], &list);
    assert_eq!(imported.exit, 0, "{}", imported.err);

    for (flags, first) in [("", "users"), ("--prefix tenant", "tenant-z")] {
        let script =
            format!("'{PROGRAM}' top --json --interval 100ms {flags} --url {url} | head -n 1");
        let output = output_of(isolated_command("bash").args(["-c", &script]));

        let sample: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(sample["sequences"][0]["sequence"], first);
        assert_eq!(sample["sequences"].as_array().unwrap().len(), 100);
    }
}
