//! Tests that a node survives the problems of its host, and that `status` names them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use highwater::chaos::{ClusterSize, DiskAction, DiskFault, LocalCluster};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::support::cli::highwater;
use crate::support::cluster::{WAIT_TIMEOUT, program, send, start_cluster, wait_for_log};
use crate::support::node::{
    Node, highwater_command, lease_photos, serve_args, wait_for, wait_until, wait_until_ready,
    with_args,
};
use crate::support::preload::FaultInjector;

/// Waits until `status --check` exits with this code and prints this text.
async fn wait_for_check(url: &str, exit: i32, text: &str) {
    wait_for(async || {
        let check = highwater(&["status", "--check", "--url", url]);
        let is_expected = check.exit == exit && check.out.contains(text);
        is_expected.then_some(()).ok_or(check.out + &check.err)
    })
    .await;
}

fn write_secret(path: &Path) {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(path).unwrap();
    file.write_all(&[b'a'; 32]).unwrap();
}

/// Creates a named pipe. Opening it blocks until its other end is open, as on a hung volume.
fn create_pipe(path: &Path) {
    mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).unwrap();
}

#[tokio::test]
async fn warnings_of_all_members_degrade_the_status_with_and_without_a_leader() {
    let guard = tempfile::tempdir().unwrap();
    let secret = guard.path().join("secret");
    let pipe = guard.path().join("pipe");
    write_secret(&secret);
    let flags = ["--cluster-secret-file", secret.to_str().unwrap()];
    let mut cluster = start_cluster(guard.path(), ClusterSize::Three, program(), &flags).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.url(leader % 3 + 1).unwrap();
    let warning = |node| format!("node {node}: a certificate, key or secret file does not respond");

    create_pipe(&pipe);
    fs::rename(&pipe, &secret).unwrap();

    for node in 1..=3 {
        wait_for_check(&url, 10, &warning(node)).await;
    }
    let can_stop = highwater(&["status", "--can-stop", "1", "--url", &url]);
    assert_eq!(can_stop.exit, 0, "{}", can_stop.out);
    let ready = send("GET", &format!("{url}/readyz"), "", &[]).await;
    assert_eq!(ready.status, 200);

    // The followers start no election before their long timeout.
    cluster.signal(leader, Signal::STOP).unwrap();
    wait_for_check(&url, 8, &warning((leader + 1) % 3 + 1)).await;
}

/// A named pipe that the test reads only on demand.
struct UnreadPipe(File);

impl UnreadPipe {
    fn create(path: &Path) -> Self {
        create_pipe(path);
        let file = rustix::fs::open(path, OFlags::RDWR | OFlags::NONBLOCK, Mode::empty());
        Self(file.unwrap().into())
    }

    fn fill(&mut self) {
        for size in [4096, 1] {
            let mut writes = (0..1 << 20).map(|_| self.0.write(&vec![b'\n'; size]));
            assert!(writes.any(|written| written.is_err()));
        }
    }

    /// Returns the text that the pipe holds.
    fn drain(&mut self) -> String {
        let mut bytes = Vec::new();
        let error = self.0.read_to_end(&mut bytes).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

#[tokio::test]
async fn node_serves_and_stops_while_nothing_reads_its_log_or_its_notifications() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let log = guard.path().join("log");
    let notify = guard.path().join("notify");
    let mut pipe = UnreadPipe::create(&log);
    pipe.fill();
    let _socket = UnixDatagram::bind(&notify).unwrap();
    // The queue of the socket counts messages, and each sender can fill only its own buffer.
    let mut sends = (0..1 << 16).map(|_| {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to(b"", &notify)
    });
    assert!(sends.any(|sent| sent.is_err()));
    let mut command = highwater_command(with_args(serve_args(&data_dir), &["--log-level=info"]));
    let node = Node::spawn(command.env("NOTIFY_SOCKET", &notify), &log);
    let url = wait_until_ready(&data_dir).await;

    wait_for_check(&url, 10, "node 1: its standard error is not being read").await;
    wait_for_check(&url, 10, "node 1: its service manager does not read").await;
    lease_photos(&[url]).await;

    assert!(node.terminate().await.success());
}

#[tokio::test]
async fn node_counts_dropped_log_lines_and_prints_its_error_once_the_reader_is_back() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let log = guard.path().join("log");
    let mut pipe = UnreadPipe::create(&log);
    let mut command = highwater_command(serve_args(&data_dir));
    let mut node = Node::spawn(command.env("HIGHWATER_LOG", "info,traces=debug"), &log);
    let url = wait_until_ready(&data_dir).await;
    pipe.fill();

    // Each traced request logs its path.
    let long = format!("{url}/{}", "x".repeat(12_000));
    let traced = ["traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"];
    wait_until("the node drops a line", async || {
        for _ in 0..20 {
            send("GET", &long, "", &traced).await;
        }
        let metrics = send("GET", &format!("{url}/metrics"), "", &[]).await.text;
        !metrics.contains("\nhighwater_stderr_lines_dropped_total 0\n")
    })
    .await;

    let mut text = String::new();
    let mut wait_for_text = async |part: &str| {
        let is_read = async || {
            text.push_str(&pipe.drain());
            text.contains(part)
        };
        wait_until(part, is_read).await;
    };
    wait_for_text("dropped log lines that standard error did not accept lines=").await;
    fs::remove_dir_all(&data_dir).unwrap();
    wait_for_text("\nhighwater: ").await;
    assert_eq!(node.wait_for_exit().await.code(), Some(1));
}

/// Starts a node with both logs, applies `action` to their `call`, and writes a record to each.
async fn break_logs(root: &Path, call: &str, action: DiskAction) -> (LocalCluster, FaultInjector) {
    let faults = FaultInjector::new(root);
    let audit = format!("--audit-log={}/records.audit", root.display());
    let grants = format!("--grant-log={}/records.grants", root.display());
    let program = faults.program(&[]);
    let cluster = start_cluster(root, ClusterSize::One, program, &[&audit, &grants]).await;
    faults.inject(DiskFault {
        call,
        path: "/records.",
        nth: 1,
        action,
    });
    lease_photos(&cluster.urls()).await;
    (cluster, faults)
}

// The audit log waits for its fsync in the writer, and the grant log on a second thread.
#[tokio::test]
async fn hung_logs_are_reported_in_the_status_and_at_shutdown() {
    let guard = tempfile::tempdir().unwrap();
    let (mut cluster, _faults) = break_logs(guard.path(), "fdatasync", DiskAction::Hang).await;
    let url = cluster.url(1).unwrap();

    for log in ["audit log", "grant log"] {
        let warning = format!("node 1: the {log} is not being written: its file does not respond");
        wait_for_check(&url, 10, &warning).await;
    }

    let ended = cluster.terminate_all(WAIT_TIMEOUT).await.unwrap();
    assert!(ended[0].success());
    wait_for_log(
        &cluster,
        1,
        "last log records are written log=\"grant-log\"",
    )
    .await;
}

#[tokio::test]
async fn warning_about_a_failing_log_ends_without_a_new_record() {
    let guard = tempfile::tempdir().unwrap();
    let no_space = DiskAction::FailAll(Errno::NOSPC.raw_os_error());
    let (cluster, faults) = break_logs(guard.path(), "write", no_space).await;
    let url = cluster.url(1).unwrap();
    wait_for_check(
        &url,
        10,
        "the grant log is not being written: No space left",
    )
    .await;

    faults.clear();

    wait_for_check(&url, 0, "healthy").await;
    let grants = fs::read_to_string(guard.path().join("records.grants")).unwrap();
    assert!(grants.contains(r#""missing":1"#), "{grants}");
}

#[tokio::test]
async fn starting_node_names_the_file_that_it_waits_for_and_obeys_sigterm() {
    let guard = tempfile::tempdir().unwrap();
    let secret = guard.path().join("secret");
    create_pipe(&secret);
    let flags = ["--cluster-secret-file", secret.to_str().unwrap()];
    let arguments = with_args(serve_args(&guard.path().join("data")), &flags);

    let node = Node::start(&guard.path().join("log"), arguments);

    node.wait_until_logged("cluster secret file does not respond", 1)
        .await;
    assert!(node.terminate().await.success());
}

#[tokio::test]
async fn node_that_cannot_start_threads_builds_snapshots_and_names_the_cause() {
    let guard = tempfile::tempdir().unwrap();
    let faults = FaultInjector::new(guard.path());
    let flags = ["--snapshot-entries=100"];
    let cluster = start_cluster(guard.path(), ClusterSize::One, faults.program(&[]), &flags).await;
    let url = cluster.url(1).unwrap();
    lease_photos(&cluster.urls()).await;

    faults.inject(DiskFault {
        call: "pthread_create",
        path: "/",
        nth: 1,
        action: DiskAction::FailAll(Errno::AGAIN.raw_os_error()),
    });

    wait_until("the node has a snapshot", async || {
        let lease = send(
            "POST",
            &format!("{url}/v1/sequences/photos/leases"),
            "",
            &[],
        )
        .await;
        assert_eq!(lease.status, 201, "{}", lease.text);
        let status = send("GET", &format!("{url}/v1/cluster"), "", &[])
            .await
            .json();
        status["members"][0]["snapshot_index"].as_u64() > Some(50)
    })
    .await;
    wait_for_check(&url, 10, "node 1: it cannot start a thread").await;
    faults.clear();
    wait_for_check(&url, 0, "healthy").await;
}
