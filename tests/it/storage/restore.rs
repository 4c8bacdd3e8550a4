//! Tests of `highwater restore`. A restored cluster continues above the old one, and nodes and
//! clients can distinguish the two.

use std::fs;
use std::path::{Path, PathBuf};

use highwater::chaos::ClaimedPort;
use highwater::client::{Client, ClientError, FenceReason, Grant};
use highwater::{RangeCount, SequenceName};
use highwater_common::isolation::isolated_command;
use serde_json::Value;

use super::inspect::inspect_json;
use crate::support::backup::take_backup;
use crate::support::backup::{back_up_directory, run_restore};
use crate::support::cli::highwater;
use crate::support::client::client_builder;
use crate::support::cluster::{send, three_nodes};
use crate::support::files::copy_tree;
use crate::support::node::{
    Node, assert_fails_with, assert_unchanged, highwater_command, lease_photos, member_args,
    os_args, populated_data_dir, read_tree, runtime_failure, serve_args, start_on_ports,
    usage_failure, wait_until, wait_until_ready,
};

fn photos() -> SequenceName {
    "photos".parse().unwrap()
}

/// Restores a backup and asserts that the command succeeds.
fn assert_restores(file: &Path, data_dir: &Path, choices: &[&str]) {
    let output = run_restore(file, data_dir, choices);
    assert_eq!(output.exit, 0, "{}", output.err);
}

// A restore without an advance could repeat ids granted after the backup, so the operator must
// choose explicitly.
#[tokio::test(flavor = "multi_thread")]
async fn restore_requires_advance_and_stop_confirmation() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let file = guard.path().join("photos.backup");
    back_up_directory(&data_dir, &file);
    let cluster = inspect_json(&data_dir)["identity"]["cluster"].clone();
    let target = guard.path().join("restored");
    let restore = |choices: &[&str]| {
        let arguments = ["restore", file.to_str().unwrap(), "--data-dir"];
        let to = [target.to_str().unwrap()];
        highwater(&[&arguments, &to[..], choices].concat())
    };
    let how_far = "how far to raise the marks (--advance-suggested, --advance-by N, \
        --floor NAME=VALUE or --floors FILE; --no-advance only if no ids were granted after \
        the backup)";
    let stopped = "that the old cluster is stopped (--old-cluster-is-stopped)";

    for (choices, missing) in [
        (&[][..], format!("{how_far}, and {stopped}")),
        (&["--advance-by", "5"], stopped.to_owned()),
        (&["--no-advance"], stopped.to_owned()),
        (&["--old-cluster-is-stopped"], how_far.to_owned()),
    ] {
        let output = restore(choices);

        assert_eq!(output.exit, 2, "{choices:?}");
        assert_eq!(
            output.err,
            format!("highwater: nothing was restored: specify {missing}\n")
        );
        let lines: Vec<&str> = output.out.lines().collect();
        let first = format!(
            "backup of cluster {}, epoch 1, up to log entry 5, ",
            cluster.as_str().unwrap()
        );
        assert!(lines[0].starts_with(&first), "{}", output.out);
        assert_eq!(
            lines[2],
            "SEQUENCE  LAST IN BACKUP  NEXT  RETIRED  SUGGESTED ADVANCE"
        );
        let next = if choices.contains(&"5") { 9 } else { 4 };
        assert_eq!(
            lines[3],
            format!("photos    3               {next}     no       900719925474099")
        );
        assert!(
            lines[6].starts_with("It is an estimate: 10% of"),
            "{}",
            output.out
        );
    }
    let both = restore(&[
        "--no-advance",
        "--advance-by",
        "5",
        "--old-cluster-is-stopped",
    ]);
    assert_eq!(both.exit, 2, "{}", both.out);
    assert!(!target.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_restore_arguments_create_nothing() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let file = guard.path().join("photos.backup");
    back_up_directory(&data_dir, &file);
    let csv = guard.path().join("floors.csv");
    fs::write(&csv, "photos,9\nphotos\n").unwrap();
    let csv = csv.to_str().unwrap();
    let target = guard.path().join("restored");
    let empty = guard.path().join("empty.csv");
    fs::write(&empty, "sequence,at_least\n").unwrap();
    let empty = empty.to_str().unwrap();

    for (choices, exit, code, line) in [
        (
            &["--floors", empty][..],
            2,
            "usage",
            format!(
                "{empty}:1: invalid list of floors: the file has no floors; check that the export succeeded and includes the counters"
            ),
        ),
        (
            &["--floors", csv],
            2,
            "usage",
            format!(
                "{csv}:2: invalid list of floors: \"photos\" has fewer cells than the 2 columns of the list; give the line one cell per column, or delete it if it is not an entry; export as CSV if a cell contains a separator or a line break"
            ),
        ),
        (
            &["--floors", "/nowhere.csv"],
            2,
            "cannot_open",
            "cannot open /nowhere.csv: No such file or directory (os error 2)".to_owned(),
        ),
        (
            &["--no-advance", "--listen", "127.0.0.1:0"],
            2,
            "invalid_config",
            "address 127.0.0.1:0 has port 0; set a fixed port so that other nodes can connect"
                .to_owned(),
        ),
    ] {
        let command = |more: &[&str]| {
            let mut arguments = os_args(&["restore", "--old-cluster-is-stopped", "--data-dir"]);
            arguments.extend([target.clone().into(), file.clone().into()]);
            arguments.extend(os_args(choices).into_iter().chain(os_args(more)));
            highwater_command(arguments)
        };
        let refusal = crate::support::node::ExpectedFailure { exit, code, line };
        assert_fails_with(command, &refusal).await;
        assert!(!target.exists(), "{choices:?}");
    }

    let before = read_tree(&data_dir);
    let onto_a_node = run_restore(&file, &data_dir, &["--no-advance"]);
    assert_eq!(onto_a_node.exit, 4, "{}", onto_a_node.err);
    assert_unchanged(&data_dir, &before);
}

/// Leases 10 values, or returns the reason why the client fenced the grant.
async fn lease_or_fence_reason(client: &Client) -> Result<Grant, FenceReason> {
    match client.lease(&photos(), RangeCount::constant(10)).await {
        Ok(grant) => Ok(grant),
        Err(ClientError::Fenced { reason, .. }) => Err(reason),
        Err(error) => panic!("{error}"),
    }
}

// A client that leased from the old cluster rejects values that a restored cluster grants again.
#[tokio::test(flavor = "multi_thread")]
async fn client_fences_repeated_ids_old_epoch_and_other_cluster() {
    let guard = tempfile::tempdir().unwrap();
    let at = |name: &str| guard.path().join(name);
    let ports = ClaimedPort::claim(2).unwrap();
    let url = format!("http://{}", ports[0].address());
    let start = async |name: &str| {
        let node = start_on_ports(&ports, &at("log"), &at(name));
        assert_eq!(wait_until_ready(&at(name)).await, url);
        node
    };
    let client = client_builder([&url]).build().unwrap();
    let file = at("photos.backup");

    // The old cluster grants after the backup.
    let node = start("old").await;
    lease_photos(std::slice::from_ref(&url)).await;
    take_backup(&url, &file);
    let known = lease_or_fence_reason(&client).await.unwrap();
    assert_eq!((known.first(), known.epoch()), (4, 1));
    assert!(node.terminate().await.success());

    // Restored without an advance, the cluster grants 4 to 13 again.
    assert_restores(&file, &at("too-low"), &["--no-advance"]);
    let node = start("too-low").await;
    assert_eq!(
        lease_or_fence_reason(&client).await.unwrap_err(),
        FenceReason::NotAbove { highest: 13 }
    );
    assert!(node.terminate().await.success());

    // After a restore with a floor at the client's highest value, only a new client accepts grants.
    assert_restores(&file, &at("restored"), &["--floor", "photos=13"]);
    let node = start("restored").await;
    assert_eq!(
        lease_or_fence_reason(&client).await.unwrap_err(),
        FenceReason::NotAbove { highest: 13 }
    );
    let client = client_builder([&url]).build().unwrap();
    let next = lease_or_fence_reason(&client).await.unwrap();
    assert_eq!(next.first(), 14);
    assert_ne!(next.cluster(), known.cluster());
    let seen = next.epoch();
    assert!(seen > 1_700_000_000, "{seen}");
    assert!(node.terminate().await.success());

    // The old cluster comes back.
    let node = start("old").await;
    assert_eq!(
        lease_or_fence_reason(&client).await.unwrap_err(),
        FenceReason::OldEpoch { seen }
    );
    assert!(node.terminate().await.success());

    // A client of the old epoch also rejects a newly bootstrapped cluster.
    let other = client_builder([&url]).build().unwrap();
    let node = start("old").await;
    let old = lease_or_fence_reason(&other).await.unwrap();
    assert!(node.terminate().await.success());
    let _node = start("new").await;
    lease_photos(std::slice::from_ref(&url)).await;
    let seen = old.cluster().to_owned();
    assert_eq!(
        lease_or_fence_reason(&other).await.unwrap_err(),
        FenceReason::OtherCluster { seen }
    );
}

/// Commands that the old cluster runs before its backup.
const SETUP_COMMANDS: &[&[&str]] = &[
    &["sequence", "create", "photos"],
    &["lease", "photos", "100"],
    &[
        "sequence",
        "create",
        "even",
        "--start",
        "2",
        "--increment",
        "2",
    ],
    &["lease", "even", "3"],
    &[
        "sequence",
        "create",
        "wide",
        "--max-value",
        "18446744073709551615",
    ],
    &["sequence", "advance", "wide", "9007199254740993"],
    &["sequence", "create", "gone"],
    &["lease", "gone", "5"],
    &["sequence", "retire", "gone"],
    &["sequence", "create", "small", "--max-value", "8"],
];

// A restore creates a separate, one-node cluster.
#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_settings_and_applies_advance_and_floors() {
    let guard = tempfile::tempdir().unwrap();
    let at = |name: &str| guard.path().join(name);
    let node = Node::start(&at("log"), serve_args(&at("old")));
    let url = wait_until_ready(&at("old")).await;
    for arguments in SETUP_COMMANDS {
        let output = highwater(&[arguments, &["--url", &url][..]].concat());
        assert_eq!(output.exit, 0, "{arguments:?}: {}", output.err);
    }
    let file = at("all.backup");
    take_backup(&url, &file);
    assert!(node.terminate().await.success());
    fs::write(at("floors.csv"), "photos,500\neven,7\n").unwrap();

    let csv = at("floors.csv");
    let choices = [
        "--advance-by",
        "10",
        "--floors",
        csv.to_str().unwrap(),
        "--floor",
        "photos=400",
    ];
    let output = run_restore(&file, &at("new"), &choices);

    assert_eq!(output.exit, 0, "{}", output.err);
    let (table, last) = output.out.split_once("\n\n").unwrap();
    assert_eq!(
        table,
        "SEQUENCE  LAST IN BACKUP    NEXT              RETIRED\n\
         even      6                 18                no\n\
         gone      5                 16                yes\n\
         photos    100               501               no\n\
         small     -                 -                 no\n\
         wide      9007199254740993  9007199254741004  no"
    );
    let serves = format!(
        ": highwater serve --data-dir {} --cluster-id ",
        at("new").display()
    );
    assert!(
        last.contains("\nrestored as cluster ") && last.contains(&serves),
        "{last}"
    );
    let _node = Node::start(&at("log"), serve_args(&at("new")));
    let url = wait_until_ready(&at("new")).await;
    let show = |arguments: &[&str]| highwater(&[arguments, &["--url", &url]].concat());
    assert_eq!(show(&["lease", "even", "2"]).out, "18 20\n");
    assert_eq!(show(&["lease", "photos"]).out, "501 501\n");
    assert_eq!(
        show(&["lease", "wide", "1"]).out,
        "9007199254741004 9007199254741004\n"
    );
    assert_eq!(show(&["lease", "gone"]).exit, 4);
    assert_eq!(show(&["lease", "small"]).exit, 5);
    let status: Value = serde_json::from_str(&show(&["cluster", "status", "--json"]).out).unwrap();
    assert_eq!(status["members"].as_array().unwrap().len(), 1);
    assert_eq!(status["tolerates_loss_of"], 0);
}

// A killed restore leaves a directory that is either complete or rejected by both the next start
// and the next restore.
#[tokio::test(flavor = "multi_thread")]
async fn killed_restore_leaves_complete_or_rejected_directory() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let file = guard.path().join("photos.backup");
    back_up_directory(&data_dir, &file);
    for (round, part) in ["", "snapshots", "sled", "sled/db", "superblock", "identity"]
        .into_iter()
        .enumerate()
    {
        let target = guard.path().join(format!("restored-{round}"));
        let mut arguments = os_args(&["restore", "--old-cluster-is-stopped", "--no-advance"]);
        arguments.extend([
            file.clone().into(),
            "--data-dir".into(),
            target.clone().into(),
        ]);
        let mut process = highwater_command(arguments).spawn().unwrap();
        wait_until(part, async || target.join(part).exists()).await;
        process.kill().await.unwrap();

        let output = if fs::read_dir(&target).unwrap().next().is_none() {
            continue;
        } else {
            inspect_json(&target)
        };

        if target.join("identity").exists() {
            assert_eq!(output["verdict"], "starts", "{output:#}");
            continue;
        }
        let line = output["reason"].as_str().unwrap().to_owned();
        assert!(
            line.contains("identity is missing, but the directory contains node data"),
            "{line}"
        );
        let command =
            |more: &[&str]| highwater_command(serve_args(&target).into_iter().chain(os_args(more)));
        assert_fails_with(command, &runtime_failure("directory_refused", line)).await;
        let again = run_restore(&file, &target, &["--no-advance"]);
        assert_eq!(again.exit, 4, "{}", again.err);
    }
}

/// Writes a cluster file with an API port and a peer port for each node.
fn write_cluster_file(path: &Path, ports: &[&[ClaimedPort]]) {
    let mut text = "[cluster]\nname = \"local\"\n".to_owned();
    for (id, ports) in (1..).zip(ports) {
        let api = ports[0].address();
        let peer = ports[1].address();
        text.push_str(&format!(
            "[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n"
        ));
    }
    fs::write(path, text).unwrap();
}

/// Takes three backups from a running node at different times, and restores each into its own
/// directory.
async fn restore_three_backups(directory: &Path) -> Vec<PathBuf> {
    let at = |name: String| directory.join(name);
    let node = Node::start(&at("old.log".to_owned()), serve_args(&at("old".to_owned())));
    let url = wait_until_ready(&at("old".to_owned())).await;
    let mut run_restore = Vec::new();
    for number in 1..=3 {
        lease_photos(std::slice::from_ref(&url)).await;
        let file = at(format!("{number}.backup"));
        let target = at(format!("restored-{number}"));
        take_backup(&url, &file);
        assert_restores(&file, &target, &["--advance-by", "10"]);
        run_restore.push(target);
    }
    assert!(node.terminate().await.success());
    run_restore
}

// Directories restored from different backups do not form one cluster.
#[tokio::test(flavor = "multi_thread")]
async fn separately_restored_nodes_do_not_form_one_cluster() {
    let guard = tempfile::tempdir().unwrap();
    let at = |name: &str| guard.path().join(name);
    let directories = restore_three_backups(guard.path()).await;
    let ports = ClaimedPort::claim(6).unwrap();
    let ports: Vec<&[ClaimedPort]> = ports.chunks(2).collect();
    write_cluster_file(&at("cluster.toml"), &ports);
    let clusters: Vec<Value> = directories
        .iter()
        .map(|directory| inspect_json(directory)["identity"]["cluster"].clone())
        .collect();
    assert!(clusters[0] != clusters[1] && clusters[1] != clusters[2]);

    // They cannot start under their old node ids, because each is node 1 of its own cluster.
    for (id, directory) in (2..).zip(&directories[1..]) {
        let command = |more: &[&str]| {
            let arguments = member_args(&at("cluster.toml"), id, directory);
            highwater_command(arguments.into_iter().chain(os_args(more)))
        };
        let line = format!(
            "this data directory belongs to node 1, not node {id}: restart it with --node 1 or --join as before, or use a separate data directory for node {id}"
        );
        assert_fails_with(command, &runtime_failure("cluster_refused", line)).await;
    }

    // Started as node 1, each is a separate cluster, whichever cluster file it is given.
    write_cluster_file(&at("other.toml"), &[ports[1], ports[0], ports[2]]);
    let mut nodes = Vec::new();
    let mut urls = Vec::new();
    for (place, file) in ["cluster.toml", "other.toml"].into_iter().enumerate() {
        // A start without a list of hosts ends the wait for them.
        let unlisted = start_on_ports(ports[place], &at("log"), &directories[place]);
        let url = wait_until_ready(&directories[place]).await;
        let status = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
        unlisted.terminate().await;
        let mut arguments = member_args(&at(file), 1, &directories[place]);
        // Without the id, the node that was restored first would exit.
        arguments.extend(os_args(&["--cluster-id", &status.field("cluster")]));
        nodes.push(Node::start(&at(&format!("log-{place}")), arguments));
        let url = wait_until_ready(&directories[place]).await;
        let shown = send("GET", &format!("{url}/v1/cluster"), "", &[])
            .await
            .json();
        assert_eq!(shown["cluster"], clusters[place]);
        assert_eq!(shown["members"].as_array().unwrap().len(), 1, "{shown:#}");
        // The node warns that its cluster file lists nodes that are not members.
        let alone = "because they are not members: 2, 3; add each with serve --join";
        nodes[place].wait_until_logged(alone, 1).await;
        urls.push(url);
    }
    // A client rejects a node list that mixes both clusters.
    let client = client_builder(urls).build().unwrap();
    let rejected = client.lease(&photos(), RangeCount::ONE).await.unwrap_err();
    assert_eq!(rejected.problem().unwrap().code, "cluster_mismatch");
    for node in nodes {
        assert!(node.terminate().await.success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn most_recent_directory_restores_cluster_after_quorum_loss() {
    let guard = tempfile::tempdir().unwrap();
    let at = |name: &str| guard.path().join(name);
    fs::create_dir(at("cluster")).unwrap();
    let mut cluster = three_nodes(&at("cluster")).await;
    let grant = lease_photos(&cluster.urls()).await;
    let client = client_builder(cluster.urls()).build().unwrap();
    for _ in 0..20 {
        client
            .lease(&photos(), RangeCount::constant(7))
            .await
            .unwrap();
    }
    cluster.kill(&[1, 2, 3]).await.unwrap();
    let survivors = cluster.ids().into_iter().map(|id| {
        let copy = at(&format!("survivor-{id}"));
        copy_tree(cluster.data_dir(id).unwrap(), &copy);
        copy
    });
    // Pick the directory with the most up-to-date log, according to `inspect`.
    let best = survivors
        .max_by_key(|survivor| {
            let last = inspect_json(survivor)["log"]["last"].clone();
            (last["term"].as_u64(), last["index"].as_u64())
        })
        .unwrap();
    let before = read_tree(&best);
    let file = at("last.backup");

    back_up_directory(&best, &file);
    assert_restores(&file, &at("restored"), &["--no-advance"]);

    assert_unchanged(&best, &before);
    let _node = Node::start(&at("log"), serve_args(&at("restored")));
    let url = wait_until_ready(&at("restored")).await;
    let next = lease_photos(&[url]).await;
    assert_eq!(next.first(), grant.last() + 20 * 7 + 1);
    assert_ne!(next.cluster(), grant.cluster());
}

// A restore cannot overwrite the marks of a running node.
#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_directory_in_use() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let _node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let first = lease_photos(std::slice::from_ref(&url)).await;
    let file = guard.path().join("photos.backup");
    take_backup(&url, &file);

    let refused = run_restore(&file, &data_dir, &["--no-advance"]);

    assert_eq!(refused.exit, 1);
    let in_use = format!("{} is in use by another process", data_dir.display());
    assert!(refused.err.contains(&in_use), "{}", refused.err);
    assert_eq!(lease_photos(&[url]).await.first(), first.last() + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_backup_rejects_in_use_or_empty_directory() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let _node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
    wait_until_ready(&data_dir).await;
    let file = guard.path().join("a.backup");
    let command = |from: &Path, more: &[&str]| {
        let mut arguments = os_args(&["backup", "--from-dir"]);
        arguments.extend([from.into(), file.clone().into()]);
        highwater_command(arguments.into_iter().chain(os_args(more)))
    };
    let empty = guard.path().join("empty");
    fs::create_dir(&empty).unwrap();

    let in_use = format!(
        "{} is in use by another process; check the path, or stop that process first",
        data_dir.display()
    );
    assert_fails_with(
        |more| command(&data_dir, more),
        &runtime_failure("not_inspected", in_use),
    )
    .await;
    let nothing = format!(
        "{} is not a data directory: it has never stored any data",
        empty.display()
    );
    assert_fails_with(
        |more| command(&empty, more),
        &usage_failure("not_inspected", &nothing),
    )
    .await;
    assert!(!file.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_command_serves_at_the_given_addresses() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let old = Node::start(&at("old.log"), serve_args(&at("old")));
    take_backup(&wait_until_ready(&at("old")).await, &at("backup"));
    old.kill().await;
    let ports = ClaimedPort::claim(2).unwrap();
    let api = ports[0].address().to_string();
    let peer = ports[1].address().to_string();
    let choices = ["--no-advance", "--listen", &api, "--peer-listen", &peer];
    let data_dir = at("the operator's data");

    let output = run_restore(&at("backup"), &data_dir, &choices);

    let (_, arguments) = output.out.rsplit_once(": highwater ").unwrap();
    let program = env!("CARGO_BIN_EXE_highwater");
    let mut shell = tokio::process::Command::from(isolated_command("sh"));
    shell.args(["-c", &format!("exec \"$0\" {arguments}"), program]);
    let node = Node::spawn(shell.kill_on_drop(true), &at("new.log"));
    assert_eq!(wait_until_ready(&data_dir).await, format!("http://{api}"));
    assert!(
        node.log().contains(&format!(" peer={peer}")),
        "{}",
        node.log()
    );
}
