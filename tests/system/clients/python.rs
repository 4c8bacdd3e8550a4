//! Runs the Python client's tests, including those against a real cluster, and a multithreaded
//! workload during which leaders are killed.

use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::support::cluster::{WAIT_TIMEOUT, create_sequence, rounds, three_nodes};
use crate::support::python::{CLIENT, python};
use crate::support::settings;

/// The tests that are written in Python, and their helpers.
pub(crate) const TESTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/clients/packages");

/// Runs the client's test files that match `pattern`.
async fn assert_unit_tests_pass(pattern: &str) {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;

    let arguments = ["-m", "unittest", "discover", "--pattern", pattern];
    let mut tests = python(Path::new(CLIENT), "", &arguments);
    tests.env("HIGHWATER_TEST_URL", cluster.urls().join(","));
    // Some files need 30 seconds of CPU time, so only nextest limits their time.
    let output = tests.output().await.unwrap();

    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    assert!(!report.contains("skipped="), "{report}");
    assert!(!report.contains("Ran 0 tests"), "{report}");
}

// The four patterns cover every file, and their tests run in parallel.
#[tokio::test]
async fn unit_test_files_before_h_pass() {
    assert_unit_tests_pass("test_[a-g]*.py").await;
}

#[tokio::test]
async fn unit_test_files_of_h_pass() {
    assert_unit_tests_pass("test_h*.py").await;
}

#[tokio::test]
async fn unit_test_files_of_i_pass() {
    assert_unit_tests_pass("test_i*.py").await;
}

#[tokio::test]
async fn unit_test_files_after_i_pass() {
    assert_unit_tests_pass("test_[!a-i]*.py").await;
}

#[tokio::test]
async fn python_threads_survive_leader_kills_without_duplicates_or_gaps() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_sequence(&cluster, "photos").await;
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/system/python_workers.py"
    );
    let mut workers = python(directory.path(), &cluster.urls().join(","), &[script]);
    workers.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut workers = workers.spawn().unwrap();
    let mut stdin = workers.stdin.take().unwrap();
    let stdout = workers.stdout.take();
    let mut lines = BufReader::new(stdout.unwrap()).lines();
    let line = timeout(WAIT_TIMEOUT, lines.next_line())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(line.as_deref(), Some("begun"));

    for _ in 0..rounds("HIGHWATER_TEST_PYTHON_KILLS", 1) {
        let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
        cluster.kill(&[leader]).await.unwrap();
        cluster.leader(WAIT_TIMEOUT).await.unwrap();
        cluster.start(&[leader]).unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }
    stdin.write_all(b"stop\n").await.unwrap();

    let line = timeout(WAIT_TIMEOUT, lines.next_line())
        .await
        .unwrap()
        .unwrap();
    let taken: u64 = line
        .expect("the script must print its id count")
        .parse()
        .unwrap();
    assert!(workers.wait().await.unwrap().success());
    assert!(taken > 100, "{taken} ids");
}

/// Runs the named Python integration tests, which start their own nodes.
pub(crate) async fn assert_passes(tests: &str) {
    assert_unittest_passes(Path::new(TESTS), tests, &[]).await;
}

/// Runs the named tests of a folder with additional environment variables. The tests can import the
/// helpers in `TESTS`.
pub(crate) async fn assert_unittest_passes(folder: &Path, tests: &str, variables: &[(&str, &str)]) {
    let mut command = python(folder, "", &["-m", "unittest", "-v", tests]);
    command.env("PYTHONPATH", format!("{CLIENT}:{TESTS}"));
    command.envs(variables.iter().copied());
    command.env("HIGHWATER_TEST_PROGRAM", settings::program().path);

    // Some of these compile a client first, so only nextest limits their time.
    let output = command.output().await.unwrap();

    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
    assert!(!report.contains("Ran 0 tests"), "{report}");
}

/// Runs a script of a folder against the binary under test. The script must limit its own time.
pub(crate) async fn assert_script_passes(folder: &Path, arguments: &[&str]) {
    let mut command = python(folder, "", arguments);
    command.env("HIGHWATER_TEST_PROGRAM", settings::program().path);

    let output = command.output().await.unwrap();

    let report = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}{errors}");
}

#[tokio::test]
async fn ranges_shrink_to_fit_limits() {
    assert_passes("test_sequences.Limits").await;
}

#[tokio::test]
async fn buffer_follows_sequence_changes() {
    assert_passes("test_sequences.Changes").await;
}

#[tokio::test]
async fn client_uses_only_one_cluster() {
    assert_passes("test_clusters").await;
}

#[tokio::test]
async fn prefork_workers_get_distinct_ids() {
    assert_passes("test_runtimes.PreforkServers").await;
}

#[tokio::test]
#[ignore = "extends the test with TLS: run scripts/test-release"]
async fn client_works_under_gevent_without_tls() {
    assert_passes("test_runtimes.Gevent.test_without_tls").await;
}

#[tokio::test]
async fn client_works_under_gevent_with_tls() {
    assert_passes("test_runtimes.Gevent.test_with_tls").await;
}

#[tokio::test]
#[ignore = "extends the gevent tests: run scripts/test-release"]
async fn client_works_under_eventlet_without_tls() {
    assert_passes("test_runtimes.Eventlet.test_without_tls").await;
}

#[tokio::test]
#[ignore = "extends the gevent tests: run scripts/test-release"]
async fn client_works_under_eventlet_with_tls() {
    assert_passes("test_runtimes.Eventlet.test_with_tls").await;
}
