//! Tests of startup and shutdown in a bad environment. A node that cannot start prints one line
//! with the problem, its location and the fix, exits with the right code, and changes nothing.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use highwater::chaos::{HarnessError, LocalCluster};
use highwater_common::isolation::isolated_command;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::storage::inspect::inspect_json;
use crate::support::cluster::{
    WAIT_TIMEOUT, send, three_nodes, three_nodes_with_fast_elections, wait_for_node_exit,
};
use crate::support::files::copy_tree;
use crate::support::node::{
    ExpectedFailure, Node, assert_fails_with, assert_unchanged, cluster_file, highwater_command,
    lease_photos, member_args, os_args, populated_data_dir, read_tree, run_to_exit,
    runtime_failure, serve_args, usage_failure, wait_until, wait_until_ready, with_args,
    wrapped_command,
};

const RECOVERY_HINT: &str = "put back the data directory exactly as the node left \
    it, or replace the node with a new one; see docs/operate/troubleshoot.md#recovery";

// --- Data directory

#[tokio::test]
async fn missing_directory_is_created_with_parents() {
    let directory = tempfile::tempdir().unwrap();

    let data_dir = populated_data_dir(directory.path(), "some/where/else").await;

    assert!(data_dir.join("identity").is_file());
}

// An operator's mistake gets an error that names the path, not a panic (spacejam/sled#823).
#[tokio::test]
async fn non_directory_path_is_rejected() {
    let guard = tempfile::tempdir().unwrap();
    let file = guard.path().join("file");
    let link = guard.path().join("link");
    fs::write(&file, "mine").unwrap();
    // The error stays on one line even if the path contains a newline.
    let two_lines = guard.path().join("two\nlines");
    fs::write(&two_lines, "mine").unwrap();
    let target = guard.path().join("not-mounted");
    symlink(&target, &link).unwrap();
    let before = read_tree(guard.path());

    let no_directory = |path: &Path| {
        let path = path.display().to_string().replace('\n', " ");
        format!("{path} is not a directory; check the path and the mount")
    };
    let leads_nowhere = format!(
        "{} is a symlink to {}, which does not exist; mount its disk, and create the target \
         only for a new node",
        link.display(),
        target.display()
    );
    for (data_dir, line) in [
        (file.clone(), no_directory(&file)),
        (file.join("below"), no_directory(&file)),
        (two_lines.clone(), no_directory(&two_lines)),
        (link.clone(), leads_nowhere.clone()),
        (link.join("below/it"), leads_nowhere),
    ] {
        let refusal = runtime_failure("directory_refused", line);
        assert_fails_with(
            |more| highwater_command(with_args(serve_args(&data_dir), more)),
            &refusal,
        )
        .await;
        assert_unchanged(guard.path(), &before);
    }
}

/// Returns a wrapper command that makes file permissions apply. For root, it drops the capabilities
/// that bypass them.
pub(super) fn without_capabilities() -> Vec<String> {
    if !geteuid().is_root() {
        return Vec::new();
    }
    ["setpriv", "--bounding-set=-all", "--inh-caps=-all"]
        .map(Into::into)
        .to_vec()
}

#[tokio::test]
async fn permission_error_names_the_path() {
    let guard = tempfile::tempdir().unwrap();
    let whole = populated_data_dir(guard.path(), "whole").await;
    let cause = "Permission denied (os error 13); give this node's user access to it";

    // Columns: the path to restrict, its mode, the data directory, and the action and path that the
    // error names.
    for (restricted, mode, data_dir, what, refused) in [
        ("data", 0o000, "data", "open the data directory", "data"),
        ("data", 0o500, "data", "write", "data"),
        ("data/sled", 0o500, "data", "write", "data/sled"),
        ("data/sled/db", 0o400, "data", "write", "data/sled/db"),
        ("data/superblock", 0o400, "data", "write", "data/superblock"),
        ("data/snapshots", 0o500, "data", "write", "data/snapshots"),
        ("data/identity", 0o000, "data", "read", "data/identity"),
        (
            "data",
            0o500,
            "data/new",
            "create the data directory",
            "data/new",
        ),
    ] {
        let copy = tempfile::tempdir().unwrap();
        copy_tree(&whole, &copy.path().join("data"));
        let before = read_tree(copy.path());
        let restricted = copy.path().join(restricted);
        let allowed = fs::metadata(&restricted).unwrap().permissions();
        fs::set_permissions(&restricted, Permissions::from_mode(mode)).unwrap();

        let path = copy.path().join(refused);
        let refusal = runtime_failure(
            "directory_refused",
            format!("cannot {what} {}: {cause}", path.display()),
        );
        let arguments = serve_args(&copy.path().join(data_dir));
        let wrapper = without_capabilities();
        assert_fails_with(
            |more| wrapped_command(&wrapper, with_args(arguments.clone(), more)),
            &refusal,
        )
        .await;

        fs::set_permissions(&restricted, allowed).unwrap();
        assert_unchanged(copy.path(), &before);
    }
}

/// Returns a wrapper command that runs a program with `directory` mounted read-only. It uses a
/// mount namespace, inside a user namespace unless it runs as root.
fn on_read_only_disk(directory: &Path) -> Vec<String> {
    let ways: [&[&str]; 2] = [
        &["unshare", "--mount"],
        &["unshare", "--user", "--map-root-user", "--mount"],
    ];
    let works = |way: &&&[&str]| {
        let tried = isolated_command(way[0])
            .args(&way[1..])
            .arg("true")
            .output();
        tried.is_ok_and(|tried| tried.status.success())
    };
    let way = ways.iter().find(works);
    let way =
        way.expect("this test needs mount namespaces: run it as root, or allow user namespaces");
    let script = "mount --bind \"$0\" \"$0\" && mount -o remount,bind,ro \"$0\" || exit 98
        if touch \"$0/new\" 2>/dev/null; then exit 99; fi
        exec \"$@\"";
    let mut words: Vec<String> = way.iter().map(|&word| word.to_owned()).collect();
    words.extend(["sh", "-c", script].map(Into::into));
    words.push(directory.display().to_string());
    words
}

#[tokio::test]
#[ignore = "needs a namespace: run scripts/test-system"]
async fn read_only_file_system_is_rejected() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let before = read_tree(guard.path());
    let advice = "Read-only file system (os error 30); mount the file system read-write \
        (under systemd, add it to ReadWritePaths)";

    for (data_dir, what) in [
        (data_dir.clone(), "write"),
        (guard.path().join("new/data"), "create the data directory"),
    ] {
        let line = format!("cannot {what} {}: {advice}", data_dir.display());
        let refusal = runtime_failure("directory_refused", line);
        let wrapper = on_read_only_disk(guard.path());
        let command =
            |more: &[&str]| wrapped_command(&wrapper, with_args(serve_args(&data_dir), more));
        assert_fails_with(command, &refusal).await;
        assert_unchanged(guard.path(), &before);
    }
}

#[tokio::test]
async fn directory_of_other_node_or_cluster_is_rejected_unchanged() {
    let guard = tempfile::tempdir().unwrap();
    let own = populated_data_dir(guard.path(), "own").await;
    let other = populated_data_dir(guard.path(), "other").await;
    let file = guard.path().join("cluster.toml");
    let _ports = cluster_file(&file, &[1, 2, 3]);
    let mixed = guard.path().join("mixed");
    copy_tree(&own, &mixed);
    fs::copy(other.join("superblock"), mixed.join("superblock")).unwrap();
    // Combine one directory's store with the identity of a node that has not joined a cluster yet.
    let unformed = guard.path().join("unformed");
    let node = Node::start(&guard.path().join("log"), member_args(&file, 1, &unformed));
    node.wait_until_logged("waiting for a member", 2).await;
    node.kill().await;
    let incarnation_of = |dir: &Path| {
        let identity = &inspect_json(dir)["identity"];
        identity["incarnation"].as_str().unwrap().to_owned()
    };
    let new = incarnation_of(&unformed);
    let identity = fs::read(unformed.join("identity")).unwrap();
    copy_tree(&own, &unformed);
    fs::write(unformed.join("identity"), identity).unwrap();
    let cluster_of = |dir: &Path| {
        inspect_json(dir)["identity"]["cluster"]
            .as_str()
            .unwrap()
            .to_owned()
    };

    let superblock = mixed.join("superblock");
    let unformed_superblock = unformed.join("superblock");
    for (arguments, data_dir, code, line) in [
        (
            member_args(&file, 2, &own),
            &own,
            "cluster_refused",
            "this data directory belongs to node 1, not node 2: restart it with --node 1 or \
             --join as before, or use a separate data directory for node 2"
                .to_owned(),
        ),
        (
            serve_args(&mixed),
            &mixed,
            "directory_refused",
            format!(
                "{} belongs to cluster {}, but the identity file has cluster {}; {RECOVERY_HINT}",
                superblock.display(),
                cluster_of(&other),
                cluster_of(&own)
            ),
        ),
        (
            serve_args(&unformed),
            &unformed,
            "directory_refused",
            format!(
                "{} belongs to incarnation {}, but the identity file has incarnation {new}; \
                 {RECOVERY_HINT}",
                unformed_superblock.display(),
                incarnation_of(&own)
            ),
        ),
    ] {
        let before = read_tree(data_dir);
        let refusal = runtime_failure(code, line);
        assert_fails_with(
            |more| highwater_command(with_args(arguments.clone(), more)),
            &refusal,
        )
        .await;
        assert_unchanged(data_dir, &before);
    }
}

/// Returns `frame` as the next format version would write it: increments the last byte of its magic
/// and recomputes the checksum.
fn with_next_version(frame: &[u8], mark_length: usize) -> Vec<u8> {
    let (mark, rest) = frame.split_at(mark_length);
    let mut mark = mark.to_vec();
    *mark.last_mut().unwrap() += 1;
    let body = &rest[4..];
    let sum = crc32c::crc32c_append(crc32c::crc32c(&mark), body);
    [&mark, &sum.to_le_bytes()[..], body].concat()
}

/// Opens a node's sled database with the node's own settings.
fn database(data_dir: &Path) -> sled::Db {
    let config = sled::Config::new().path(data_dir.join("sled"));
    let config = config.segment_size(8 * 1024 * 1024).flush_every_ms(None);
    // A process that has just exited may still hold the lock briefly.
    config.open().unwrap()
}

fn contents(database: &sled::Db) -> Vec<(sled::IVec, sled::IVec)> {
    ["log", "meta"]
        .iter()
        .flat_map(|tree| database.open_tree(tree).unwrap().iter().map(Result::unwrap))
        .collect()
}

// An older version never modifies data that a newer version wrote.
#[tokio::test]
async fn newer_format_is_rejected_unchanged() {
    let guard = tempfile::tempdir().unwrap();
    let whole = populated_data_dir(guard.path(), "whole").await;

    for newer in ["identity", "superblock", "log", "meta"] {
        let data_dir = guard.path().join(newer);
        copy_tree(&whole, &data_dir);
        let file = match newer {
            "identity" | "superblock" => data_dir.join(newer),
            _ => data_dir.join("sled"),
        };
        let mut before = Vec::new();
        if file.is_dir() {
            let database = database(&data_dir);
            let tree = database.open_tree(newer).unwrap();
            let (key, value) = tree.last().unwrap().unwrap();
            tree.insert(key, with_next_version(&value, 1)).unwrap();
            database.flush().unwrap();
            before = contents(&database);
        } else {
            let bytes = fs::read(&file).unwrap();
            let (frame, rest) = bytes.split_at(bytes.len().min(4096));
            fs::write(&file, [&with_next_version(frame, 8), rest].concat()).unwrap();
        }
        let files = read_tree(&data_dir);

        let line = format!(
            "{} was written by a newer version of highwater; run that version, or {RECOVERY_HINT}",
            file.display()
        );
        let refusal = runtime_failure("directory_refused", line);
        assert_fails_with(
            |more| highwater_command(with_args(serve_args(&data_dir), more)),
            &refusal,
        )
        .await;

        // sled changes its own files whenever it is opened.
        let outside = |(path, _): &(PathBuf, _)| !file.is_dir() || !path.starts_with(&file);
        let after = read_tree(&data_dir);
        assert!(
            after
                .into_iter()
                .filter(outside)
                .eq(files.into_iter().filter(outside))
        );
        if file.is_dir() {
            assert_eq!(contents(&database(&data_dir)), before);
        }
    }
}

#[tokio::test]
async fn directory_in_use_is_rejected_and_its_node_unaffected() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let before = lease_photos(std::slice::from_ref(&url)).await;

    let line = format!(
        "{} is in use by another process; check the path, or stop that process first",
        data_dir.display()
    );
    let refusal = runtime_failure("directory_refused", line);
    assert_fails_with(
        |more| highwater_command(with_args(serve_args(&data_dir), more)),
        &refusal,
    )
    .await;

    assert_eq!(wait_until_ready(&data_dir).await, url);
    assert_eq!(lease_photos(&[url]).await.first(), before.last() + 1);
    assert!(node.terminate().await.success());
}

#[tokio::test]
async fn foreign_directory_is_rejected_when_peers_are_running() {
    let guard = tempfile::tempdir().unwrap();
    let foreign = populated_data_dir(guard.path(), "foreign").await;
    let mut cluster = three_nodes(guard.path()).await;
    lease_photos(&cluster.urls()).await;
    let own = inspect_json(&foreign)["identity"]["cluster"]
        .as_str()
        .unwrap()
        .to_owned();
    let url = format!("{}/v1/cluster", cluster.urls()[1]);
    let other = send("GET", &url, "", &[]).await.field("cluster");
    cluster.kill(&[1]).await.unwrap();
    let data_dir = cluster.data_dir(1).unwrap().to_path_buf();
    fs::remove_dir_all(&data_dir).unwrap();
    copy_tree(&foreign, &data_dir);
    let before = read_tree(&data_dir);
    let log = guard.path().join("node-1.log");
    fs::write(&log, "").unwrap();

    cluster.start(&[1]).unwrap();
    let refused = wait_until_died(&mut cluster).await;

    assert!(
        matches!(refused, HarnessError::Died { node: 1, .. }),
        "{refused}"
    );
    let output = fs::read_to_string(&log).unwrap();
    // The other nodes may have dialed before this node probed them. It then logs their rejection as
    // well.
    let output: Vec<&str> = output
        .lines()
        .filter(|line| !line.contains("peer rejected"))
        .collect();
    assert_eq!(
        output,
        [format!(
            "highwater: this data directory belongs to cluster {own}, but the nodes in the \
             cluster file belong to cluster {other}: start node 1 with the matching data \
             directory or cluster file"
        )]
    );
    assert_unchanged(&data_dir, &before);
    // The other two nodes stay available.
    lease_photos(&cluster.urls()[1..]).await;
}

#[tokio::test]
async fn foreign_directory_is_rejected_when_peers_start_later() {
    let guard = tempfile::tempdir().unwrap();
    let foreign = populated_data_dir(guard.path(), "foreign").await;
    fs::remove_file(foreign.join("ready.json")).unwrap();
    let mut cluster = three_nodes_with_fast_elections(guard.path()).await;
    lease_photos(&cluster.urls()).await;
    cluster.stop_all(WAIT_TIMEOUT).await.unwrap();
    let data_dir = cluster.data_dir(1).unwrap().to_path_buf();
    fs::remove_dir_all(&data_dir).unwrap();
    copy_tree(&foreign, &data_dir);

    // Started alone, the node is a one-node cluster, and no peer contradicts it.
    cluster.start(&[1]).unwrap();
    wait_until_ready(&data_dir).await;
    cluster.start(&[2, 3]).unwrap();
    let ended = wait_for_node_exit(&mut cluster).await;

    assert_eq!((ended.node, ended.code), (1, Some(1)), "{ended:?}");
    let line = "but the nodes in the cluster file belong to cluster";
    assert!(ended.last_line.contains(line), "{ended:?}");
    lease_photos(&cluster.urls()[1..]).await;
}

async fn wait_until_died(cluster: &mut LocalCluster) -> HarnessError {
    let mut died = None;
    wait_until("a node exits", async || {
        died = cluster.check_alive().err();
        died.is_some()
    })
    .await;
    died.unwrap()
}

/// Resets a directory to what a crash leaves between adopting the bootstrap record and the first
/// durable Raft state: only the identity file, which does not yet record that a store exists.
fn reset_to_bootstrap_record(data_dir: &Path) {
    let identity = fs::read(data_dir.join("identity")).unwrap();
    fs::remove_dir_all(data_dir).unwrap();
    fs::create_dir(data_dir).unwrap();
    let mark = &identity[..8];
    let body = &identity[12..];
    let mut body = body.to_vec();
    assert_eq!(
        body.pop(),
        Some(1),
        "the last field records that a store exists"
    );
    body.push(0);
    let sum = crc32c::crc32c_append(crc32c::crc32c(mark), &body);
    fs::write(
        data_dir.join("identity"),
        [mark, &sum.to_le_bytes()[..], &body].concat(),
    )
    .unwrap();
}

// A cluster that cannot finish bootstrapping logs the cause and how to start over.
#[tokio::test]
async fn bootstrap_blocked_by_wiped_member_logs_recovery_steps() {
    let guard = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(guard.path()).await;
    cluster.stop_all(WAIT_TIMEOUT).await.unwrap();
    for node in [1, 2] {
        reset_to_bootstrap_record(cluster.data_dir(node).unwrap());
    }
    fs::remove_dir_all(cluster.data_dir(3).unwrap()).unwrap();
    for node in 1..=3 {
        fs::write(guard.path().join(format!("node-{node}.log")), "").unwrap();
    }

    cluster.start_all().unwrap();
    let refused = wait_until_died(&mut cluster).await;
    let log = guard.path().join("node-1.log");
    let line = "waiting for a member to form the cluster node=3 error=\"unreachable: start the \
     node; if it lost its data directory, see docs/operate/troubleshoot.md#recovery\"";
    wait_until("node 1 logs that node 3 is unreachable", async || {
        fs::read_to_string(&log).unwrap().contains(line)
    })
    .await;
    assert!(
        refused.to_string().contains("node 3 has lost its data"),
        "{refused}"
    );

    // The suggested recovery works.
    cluster.stop_all(WAIT_TIMEOUT).await.unwrap();
    for node in 1..=3 {
        fs::remove_dir_all(cluster.data_dir(node).unwrap()).unwrap();
    }
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    lease_photos(&cluster.urls()).await;
}

// --- Addresses

// The process exits, and the error names the address and the listener.
#[tokio::test]
async fn port_in_use_fails_before_creating_files() {
    let guard = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();

    for (what, flag, other) in [
        ("API", "--listen", "--peer-listen"),
        ("peer", "--peer-listen", "--listen"),
    ] {
        let mut arguments = os_args(&["serve", flag, &address, other, "127.0.0.1:0", "--data-dir"]);
        arguments.push(guard.path().join("data").into());
        let line = format!(
            "cannot listen on {what} address {address}: Address already in use (os error 98); \
             stop the process that is using it, or set another address with {flag} or in the \
             cluster file"
        );
        let refusal = runtime_failure("cannot_listen", line);
        assert_fails_with(
            |more| highwater_command(with_args(arguments.clone(), more)),
            &refusal,
        )
        .await;
        assert_eq!(fs::read_dir(guard.path()).unwrap().count(), 0);
    }
}

#[tokio::test]
#[ignore = "needs a namespace: run scripts/test-system"]
async fn unusable_address_fails_before_creating_files() {
    let guard = tempfile::tempdir().unwrap();
    // Inject the error with strace, because some systems let any user bind ports below 1024.
    let denied = "strace -f -qq -e trace=bind -e inject=bind:error=EACCES -o /dev/null";
    let denied: Vec<String> = denied.split(' ').map(Into::into).collect();

    for (wrapper, address, exit, code, line) in [
        (
            &denied[..],
            "127.0.0.1:443",
            1,
            "cannot_listen",
            "cannot listen on peer address 127.0.0.1:443: Permission denied (os error 13); grant \
             CAP_NET_BIND_SERVICE for a port below 1024, or set another address with \
             --peer-listen or in the cluster file",
        ),
        (
            &[],
            // The node waits for a name that does not resolve, but this one never can.
            "[node]:7201",
            2,
            "invalid_config",
            "invalid address [node]:7201 for --peer-listen: the host is not a valid name or \
             unicast IP address",
        ),
    ] {
        let mut arguments = os_args(&["serve", "--insecure", "--listen", "127.0.0.1:0"]);
        arguments.extend(os_args(&["--peer-listen", address, "--data-dir"]));
        arguments.push(guard.path().join("data").into());

        let line = line.to_owned();
        let refusal = ExpectedFailure { exit, code, line };
        assert_fails_with(
            |more| wrapped_command(wrapper, with_args(arguments.clone(), more)),
            &refusal,
        )
        .await;
        assert_eq!(fs::read_dir(guard.path()).unwrap().count(), 0);
    }
}

// systemd never restarts a node after exit code 2.
#[tokio::test]
#[ignore = "needs strace: run scripts/test-system"]
async fn temporary_failure_to_read_a_file_exits_with_code_1() {
    let guard = tempfile::tempdir().unwrap();
    let file = guard.path().join("file");
    fs::write(&file, "").unwrap();
    let file = file.to_str().unwrap();

    for flags in [
        &["--config"][..],
        &["--node", "1", "--cluster"],
        &["--admin-token-file"],
        &["--cluster-secret-file"],
        &["--tls-key", file, "--tls-cert"],
        &["--join", "https://127.0.0.1:9", "--ca-cert"],
    ] {
        for (errno, exit) in [("EIO", 1), ("ENFILE", 1), ("EACCES", 2)] {
            let strace =
                format!("strace -f -qq -o /dev/null -P {file} -e inject=openat:error={errno}");
            let strace: Vec<String> = strace.split(' ').map(Into::into).collect();
            let arguments = with_args(serve_args(&guard.path().join("data")), flags);

            let output = run_to_exit(wrapped_command(&strace, with_args(arguments, &[file]))).await;

            let stderr = String::from_utf8(output.stderr).unwrap();
            assert!(stderr.contains("(os error "), "{flags:?}: {stderr}");
            assert_eq!(output.status.code(), Some(exit), "{flags:?}: {stderr}");
        }
    }
}

// --- Cluster file and flags

#[tokio::test]
async fn invalid_cluster_file_fails_before_creating_files() {
    let guard = tempfile::tempdir().unwrap();
    let file = guard.path().join("cluster.toml");
    let path = file.display();
    let node = |id: u64, api: u64, peer: u64| {
        format!("[[node]]\nid = {id}\napi = \"127.0.0.1:{api}\"\npeer = \"127.0.0.1:{peer}\"\n")
    };
    let head = "[cluster]\nname = \"local\"\n".to_owned();
    let two = head.clone() + &node(1, 7101, 7201) + &node(2, 7102, 7202);
    let ten: String = (1..=10).map(|id| node(id, 7100 + id, 7200 + id)).collect();
    let help = "(see highwater serve --help for an example cluster file)";

    for (text, line) in [
        (
            None,
            format!(
                "cannot read the cluster file {path} (set by --cluster): No such file or \
                 directory (os error 2)"
            ),
        ),
        (
            Some("cluster: local".to_owned()),
            format!(
                "{path}: line 1: this is YAML, but the file must be TOML; write key = \"value\" \
                 instead of key: value {help}"
            ),
        ),
        (
            Some(two.replace("id = 2", "id = 2\nrack = 7")),
            format!(
                "{path}: line 9: unknown key \"rack\"; this section takes id, api, peer, redis, sentinel, mysql, postgres, leaf, tinyid {help}"
            ),
        ),
        (
            Some(head.clone() + &node(1, 7101, 7201) + &node(1, 7102, 7202)),
            format!("{path}: duplicate node id 1; give each node a unique id"),
        ),
        (
            Some(head.clone() + &node(1, 7101, 7201) + &node(2, 7101, 7202)),
            format!(
                "{path}: duplicate address 127.0.0.1:7101; give each listener a unique address"
            ),
        ),
        (
            Some(head.clone() + &node(1, 7101, 7201) + &node(2, 7102, 7101)),
            format!(
                "{path}: duplicate address 127.0.0.1:7101; give each listener a unique address"
            ),
        ),
        (
            Some(head.clone() + &node(1, 7101, 7101)),
            format!(
                "{path}: duplicate address 127.0.0.1:7101; give each listener a unique address"
            ),
        ),
        (
            Some(head.clone() + &node(0, 7101, 7201)),
            format!("{path}: node id 0 is not valid; node ids start at 1"),
        ),
        (
            Some(head.clone() + &node(1, 0, 7201)),
            format!(
                "{path}: address 127.0.0.1:0 has port 0; set a fixed port so that other nodes can \
                 connect"
            ),
        ),
        (
            Some(head.clone()),
            format!("{path}: the cluster file lists 0 nodes; list 1 to 9 (3 or 5 are recommended)"),
        ),
        (
            Some(head.clone() + &ten),
            format!(
                "{path}: the cluster file lists 10 nodes; list 1 to 9 (3 or 5 are recommended)"
            ),
        ),
        (
            Some(head + &node(2, 7102, 7202) + &node(3, 7103, 7203)),
            "node 1 is not in the cluster file, which lists 2, 3; correct --node or the \
             file"
                .to_owned(),
        ),
    ] {
        if let Some(text) = &text {
            fs::write(&file, text).unwrap();
        }
        let before = read_tree(guard.path());

        let refusal = usage_failure("invalid_config", &line);
        let command = |more: &[&str]| {
            let mut command =
                highwater_command(with_args(os_args(&["serve", "--node", "1"]), more));
            command
                .arg("--cluster")
                .arg(&file)
                .current_dir(guard.path());
            command
        };
        assert_fails_with(command, &refusal).await;
        assert_unchanged(guard.path(), &before);
    }
}

#[tokio::test]
async fn invalid_configuration_fails_before_creating_files() {
    let guard = tempfile::tempdir().unwrap();
    let no_node = "--cluster requires --node, the id of this node in the cluster file (see --help)";
    let no_cluster = "--node requires --cluster, the file that lists the nodes (see --help)";
    let config_file = guard.path().join("settings.toml");
    fs::write(config_file, "node = 1\nlisten = 7101\n").unwrap();

    for (arguments, environment, code, line) in [
        (&["--cluster", "c.toml"][..], None, "usage", no_node),
        (&["--node", "1"], None, "usage", no_cluster),
        (&[], Some(("HIGHWATER_NODE", "1")), "usage", no_cluster),
        (
            &[
                "--listen",
                "127.0.0.1:7301",
                "--peer-listen",
                "127.0.0.1:7301",
            ],
            None,
            "invalid_config",
            "duplicate address 127.0.0.1:7301; give each listener a unique address",
        ),
        (
            &["--heartbeat-ms", "5"],
            None,
            "invalid_config",
            "heartbeat interval 5 ms is out of range; use 10 to 10000 ms",
        ),
        (
            &["--listen", "7101"],
            None,
            "usage",
            "invalid --listen: \"7101\" is not a valid address; use host:port, for example \
             127.0.0.1:7101",
        ),
        (
            &["--node", "1", "--node", "2"],
            None,
            "usage",
            "the argument '--node <N>' cannot be used multiple times (see --help)",
        ),
        (
            &[],
            Some(("HIGHWATER_INSECURE", "perhaps")),
            "usage",
            "invalid value \"perhaps\" for HIGHWATER_INSECURE: use true or false",
        ),
        (
            &["--config", "nothing.toml"],
            None,
            "cannot_open",
            "cannot open nothing.toml: No such file or directory (os error 2)",
        ),
        (
            &["--config", "settings.toml"],
            None,
            "usage",
            "settings.toml: line 2: invalid listen: \"7101\" is not a valid address; use \
             host:port, for example 127.0.0.1:7101",
        ),
    ] {
        let before = read_tree(guard.path());

        let refusal = usage_failure(code, line);
        let command = |more: &[&str]| {
            let mut command =
                highwater_command(with_args(with_args(os_args(&["serve"]), arguments), more));
            command.current_dir(guard.path()).envs(environment);
            command
        };
        assert_fails_with(command, &refusal).await;
        assert_unchanged(guard.path(), &before);
    }
}

// --- Conditions that a node tolerates

#[tokio::test]
async fn only_even_cluster_size_logs_warning() {
    for (nodes, warning) in [
        (1_u64, None),
        (
            2,
            Some("2 nodes tolerate no more failures than 1 (failures tolerated: 0)"),
        ),
        (
            4,
            Some("4 nodes tolerate no more failures than 3 (failures tolerated: 1)"),
        ),
    ] {
        let guard = tempfile::tempdir().unwrap();
        let file = guard.path().join("cluster.toml");
        let _ports = cluster_file(&file, &(1..=nodes).collect::<Vec<_>>());
        let data_dir = |node: u64| guard.path().join(node.to_string());
        let running: Vec<Node> = (1..=nodes)
            .map(|node| {
                let log = guard.path().join(format!("{node}.log"));
                Node::start(&log, member_args(&file, node, &data_dir(node)))
            })
            .collect();

        let mut urls = Vec::new();
        for node in 1..=nodes {
            urls.push(wait_until_ready(&data_dir(node)).await);
        }
        lease_photos(&urls).await;

        for node in running {
            let output = node.log();
            assert_eq!(
                output.matches("even number of nodes").count(),
                usize::from(warning.is_some()),
                "{output}"
            );
            assert!(output.contains(warning.unwrap_or_default()), "{output}");
            node.kill().await;
        }
    }
}

// A signal interrupts the wait for the other members.
#[tokio::test]
async fn bootstrapping_node_exits_0_on_sigterm_and_sigint() {
    for signal in [Signal::TERM, Signal::INT] {
        let guard = tempfile::tempdir().unwrap();
        let file = guard.path().join("cluster.toml");
        let _ports = cluster_file(&file, &[1, 2, 3]);
        let node = Node::start(
            &guard.path().join("log"),
            member_args(&file, 1, &guard.path().join("1")),
        );
        node.wait_until_logged("waiting for a member to form the cluster", 2)
            .await;

        assert_eq!(node.stop_with(signal).await.code(), Some(0), "{signal:?}");
    }
}

#[tokio::test]
async fn serving_node_exits_0_on_sigterm_and_sigint() {
    for signal in [Signal::TERM, Signal::INT] {
        let guard = tempfile::tempdir().unwrap();
        let data_dir = guard.path().join("data");
        let node = Node::start(&guard.path().join("log"), serve_args(&data_dir));
        lease_photos(&[wait_until_ready(&data_dir).await]).await;

        assert_eq!(node.stop_with(signal).await.code(), Some(0), "{signal:?}");
    }
}

// A graceful shutdown waits for in-flight requests, but a second signal ends the wait.
#[tokio::test]
async fn second_signal_skips_draining() {
    let guard = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(guard.path()).await;
    lease_photos(&cluster.urls()).await;
    cluster.kill(&[2, 3]).await.unwrap();
    let pid = Pid::from_raw(cluster.pid(1).unwrap().try_into().unwrap()).unwrap();
    let address = cluster.urls()[0].replace("http://", "");
    let mut stream = TcpStream::connect(address).await.unwrap();
    // Without a quorum, the lease stays in flight until its deadline. The response to `/livez`
    // shows that the node has read both requests.
    let requests = "GET /livez HTTP/1.1\r\nHost: node\r\n\r\n\
         POST /v1/sequences/photos/leases?timeout=4s HTTP/1.1\r\nHost: node\r\n\r\n";
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut answered = vec![0; 4096];
    let length = stream.read(&mut answered).await.unwrap();
    assert!(answered[..length].starts_with(b"HTTP/1.1 200"));

    kill_process(pid, Signal::TERM).unwrap();
    let log = guard.path().join("node-1.log");
    wait_until("the node is stopping", async || {
        let output = fs::read_to_string(&log).unwrap();
        output.lines().any(|line| line.ends_with("stopping"))
    })
    .await;
    kill_process(pid, Signal::TERM).unwrap();
    let mut rest = Vec::new();
    let ended = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut rest)).await;

    // The connection may end with EOF or a reset. Either way, the lease got no response.
    drop(ended.expect("the node closes the connection"));
    let rest = String::from_utf8_lossy(&rest);
    assert!(
        !rest.contains("HTTP/1.1"),
        "the lease must get no response: {rest}"
    );
    let ended = wait_for_node_exit(&mut cluster).await;
    assert_eq!((ended.node, ended.code), (1, Some(0)), "{ended:?}");
}

#[tokio::test]
async fn ready_json_has_node_id_pid_and_addresses() {
    let guard = tempfile::tempdir().unwrap();
    let file = guard.path().join("cluster.toml");
    let _ports = cluster_file(&file, &[7]);
    let alone = guard.path().join("alone");
    let of_seven = guard.path().join("seven");

    for (data_dir, arguments, id) in [
        (&alone, serve_args(&alone), 1),
        (&of_seven, member_args(&file, 7, &of_seven), 7),
    ] {
        let node = Node::start(&guard.path().join("log"), arguments);
        let url = wait_until_ready(data_dir).await;

        let ready = fs::read_to_string(data_dir.join("ready.json")).unwrap();
        let ready: serde_json::Value = serde_json::from_str(&ready).unwrap();
        assert_eq!(ready["node"], id, "{ready}");
        assert_eq!(ready["pid"], node.child.id().unwrap(), "{ready}");
        let shown = send("GET", &format!("{url}/v1/cluster"), "", &[]).await;
        let member = &shown.json()["members"][0];
        assert_eq!(
            (&ready["api"], &ready["peer"]),
            (&member["api"], &member["peer"])
        );
        assert!(node.terminate().await.success());
    }
}

#[tokio::test]
async fn node_serves_and_exits_0_with_unwritable_stderr() {
    let reader_gone = || {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        Stdio::from(writer)
    };
    let disk_full = || Stdio::from(fs::File::options().write(true).open("/dev/full").unwrap());
    for stderr in [&reader_gone as &dyn Fn() -> Stdio, &disk_full] {
        let guard = tempfile::tempdir().unwrap();
        let data_dir = guard.path().join("data");
        let mut command = highwater_command(serve_args(&data_dir));
        command.env("HIGHWATER_LOG", "debug").stderr(stderr());
        let node = Node {
            child: command.spawn().unwrap(),
            stderr: guard.path().join("nowhere"),
        };

        lease_photos(&[wait_until_ready(&data_dir).await]).await;

        assert_eq!(node.terminate().await.code(), Some(0));
    }
}
