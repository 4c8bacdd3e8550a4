//! Tests that a node survives the problems of its host, and that `status` names them.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use highwater::chaos::ClusterSize;
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::process::Signal;

use crate::support::cli::highwater;
use crate::support::cluster::{WAIT_TIMEOUT, program, send, start_cluster};
use crate::support::node::wait_for;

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
