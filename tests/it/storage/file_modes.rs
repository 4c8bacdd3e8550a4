//! Tests that other users cannot read a node's files, whatever the umask and the mode of the data
//! directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::Path;

use highwater_common::isolation::isolated_command;
use tokio::process::Command;

use crate::support::examples::run;
use crate::support::node::{
    Node, lease_photos, populated_data_dir, read_tree, serve_args, wait_until, wait_until_ready,
    with_args, wrapped_command,
};

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// Creates a directory that every user can read, as a mount point usually is.
fn create_mount_point(path: &Path) {
    fs::create_dir(path).unwrap();
    set_mode(path, 0o755);
}

/// Runs a shell command with a umask that restricts nothing.
fn run_without_umask(directory: &Path, command: &str) {
    let command = format!("umask 0 && {command} && echo succeeded");
    let (out, err) = run(directory, "http://127.0.0.1:1", &command);
    assert!(out.ends_with("succeeded\n"), "{out}{err}");
}

/// Starts a node with a umask that restricts nothing, and returns it with its URL.
async fn start_without_umask(data_dir: &Path, more: &[&str]) -> (Node, String) {
    let shell = ["sh", "-c", r#"umask 0 && exec "$@""#, "sh"].map(String::from);
    let mut command = wrapped_command(&shell, with_args(serve_args(data_dir), more));
    let node = Node::spawn(&mut command, &data_dir.with_extension("log"));
    (node, wait_until_ready(data_dir).await)
}

/// Asserts that each file has mode 600 and each subdirectory 700, and that `expected` are among them.
fn assert_private(data_dir: &Path, expected: &[&str]) {
    for path in read_tree(data_dir).keys().filter(|path| *path != data_dir) {
        let private = if path.is_dir() { 0o700 } else { 0o600 };
        assert_eq!(mode(path), private, "{}", path.display());
    }
    for name in expected {
        assert!(data_dir.join(name).exists(), "{name}");
    }
}

fn has_snapshot(data_dir: &Path) -> bool {
    fs::read_dir(data_dir.join("snapshots")).unwrap().count() > 0
}

#[tokio::test]
async fn new_files_are_private_in_a_directory_that_existed() {
    let root = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| root.path().join(name));
    create_mount_point(&first);
    create_mount_point(&second);

    run_without_umask(root.path(), "highwater init --data-dir first");
    assert_private(&first, &["identity", "bootstrap"]);

    let (node, url) = start_without_umask(&first, &["--snapshot-entries=100"]).await;
    let urls = [url];
    wait_until("the node writes a snapshot", async || {
        lease_photos(&urls).await;
        has_snapshot(&first)
    })
    .await;
    let (joined, _) = start_without_umask(&second, &["--join", &urls[0]]).await;
    joined.kill().await;
    node.kill().await;

    for data_dir in [first, second] {
        assert_private(
            &data_dir,
            &["superblock", "sled/db", "ballast", "ready.json"],
        );
        assert_eq!(mode(&data_dir), 0o755);
    }
}

#[tokio::test]
async fn restored_files_are_private_before_the_first_start() {
    let root = tempfile::tempdir().unwrap();
    populated_data_dir(root.path(), "old").await;
    let restored = root.path().join("restored");
    create_mount_point(&restored);

    run_without_umask(
        root.path(),
        "highwater reset --data-dir old --backup >backup",
    );
    let restore =
        "highwater restore backup --data-dir restored --no-advance --old-cluster-is-stopped";
    run_without_umask(root.path(), restore);

    assert_private(&restored, &["superblock", "sled/db"]);
    assert!(has_snapshot(&restored));
}

#[tokio::test]
async fn start_and_reset_restrict_existing_files() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(root.path(), "data").await;
    let open_all = "touch data/ready.json.new data/bootstrap.new && chmod -R go+rX data";

    run_without_umask(root.path(), open_all);
    let (node, url) = start_without_umask(&data_dir, &[]).await;
    assert!(lease_photos(&[url]).await.first() > 1);
    node.kill().await;
    assert_private(&data_dir, &["identity", "superblock", "sled/conf"]);

    run_without_umask(root.path(), open_all);
    run_without_umask(root.path(), "highwater reset --data-dir data");
    assert_private(&data_dir, &["reset/1/superblock"]);
}

#[tokio::test]
async fn files_of_the_operator_keep_their_modes() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(root.path(), "data").await;
    let others = [data_dir.join("ca.crt"), root.path().join("linked")];
    for file in &others {
        fs::write(file, "").unwrap();
        set_mode(file, 0o644);
    }
    fs::create_dir(data_dir.join("removed")).unwrap();
    symlink(&others[1], data_dir.join("removed/link")).unwrap();

    let _node = start_without_umask(&data_dir, &[]).await;

    assert_eq!(others.map(|file| mode(&file)), [0o644; 2]);
    assert_eq!(mode(&data_dir.join("removed")), 0o700);
}

#[tokio::test]
#[ignore = "needs root: run scripts/test-system"]
async fn node_of_the_directory_owner_starts_after_an_init_by_root() {
    const NOBODY: u32 = 65_534;
    let root = tempfile::tempdir().unwrap();
    set_mode(root.path(), 0o755);
    // That user may have no access to the build directory.
    let program = root.path().join("highwater");
    fs::copy(env!("CARGO_BIN_EXE_highwater"), &program).unwrap();
    let data_dir = root.path().join("data");
    create_mount_point(&data_dir);
    chown(&data_dir, Some(NOBODY), Some(NOBODY)).unwrap();

    run_without_umask(root.path(), "highwater init --data-dir data");
    let mut serve = Command::from(isolated_command(program));
    serve.args(serve_args(&data_dir)).uid(NOBODY).gid(NOBODY);
    let _node = Node::spawn(serve.kill_on_drop(true), &root.path().join("log"));

    lease_photos(&[wait_until_ready(&data_dir).await]).await;
}
