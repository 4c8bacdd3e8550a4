//! Tests that a running node exits when its data directory, or an essential file in it, is deleted,
//! unmounted or replaced.

use std::fs;
use std::path::Path;

use highwater_common::isolation::isolated_command;

use crate::support::examples::run;
use crate::support::files::copy_tree;
use crate::support::mounts::{SmallDisk, enter_private_mounts};
use crate::support::node::{Node, lease_photos, serve_args, wait_until_ready};

async fn start_ready_node(data_dir: &Path) -> Node {
    let node = Node::start(&data_dir.with_extension("log"), serve_args(data_dir));
    wait_until_ready(data_dir).await;
    node
}

async fn assert_exits(node: Node, lost: &Path) {
    let log = node.wait_until_failed().await;
    let line = log.lines().last().unwrap();
    let names_it = line.starts_with(&format!("highwater: {}", lost.display()));
    assert!(
        names_it && line.contains(" was deleted, unmounted or replaced "),
        "{log}"
    );
}

fn delete(path: &Path) {
    // Renamed first, so that the node cannot create a file in a directory that is half deleted.
    let aside = path.with_extension("deleted");
    fs::rename(path, &aside).unwrap();
    fs::remove_dir_all(&aside)
        .or_else(|_| fs::remove_file(&aside))
        .unwrap();
}

fn replace_with_copy(path: &Path) {
    let copy = path.with_extension("copy");
    if path.is_dir() {
        copy_tree(path, &copy);
        fs::rename(path, path.with_extension("old")).unwrap();
    } else {
        fs::copy(path, &copy).unwrap();
    }
    fs::rename(copy, path).unwrap();
}

fn overwrite(path: &Path) {
    fs::write(path, "the identity of another node").unwrap();
}

#[tokio::test]
async fn node_exits_when_its_directory_or_an_essential_file_is_deleted_or_replaced() {
    let cases = [
        ("data", delete as fn(&Path)),
        ("data", replace_with_copy),
        ("data/identity", delete),
        ("data/identity", overwrite),
        ("data/superblock", replace_with_copy),
        ("data/sled", delete),
        ("data/sled/db", replace_with_copy),
        ("data/sled/conf", delete),
        ("data/snapshots", delete),
    ];
    let runs = cases.map(async |(name, damage)| {
        let root = tempfile::tempdir().unwrap();
        let node = start_ready_node(&root.path().join("data")).await;

        damage(&root.path().join(name));

        assert_exits(node, &root.path().join(name)).await;
    });
    futures::future::join_all(runs).await;
}

#[tokio::test]
async fn node_exits_when_its_current_snapshot_is_deleted() {
    let root = tempfile::tempdir().unwrap();
    let old = root.path().join("old");
    let restored = root.path().join("restored");
    let _old = start_ready_node(&old).await;
    let url = wait_until_ready(&old).await;
    lease_photos(std::slice::from_ref(&url)).await;
    let script = "highwater backup b && highwater restore b --data-dir restored --no-advance --old-cluster-is-stopped";
    run(root.path(), &url, script);
    let node = start_ready_node(&restored).await;
    let mut snapshots = fs::read_dir(restored.join("snapshots")).unwrap();
    let snapshot = snapshots.next().unwrap().unwrap().path();

    // These files are not essential, so the node must name the snapshot and not one of them.
    for name in ["ready.json", "ballast"] {
        fs::remove_file(restored.join(name)).ok();
    }
    fs::remove_file(&snapshot).unwrap();

    assert_exits(node, &snapshot).await;
}

#[tokio::test]
#[ignore = "needs a namespace: run scripts/test-system"]
async fn node_exits_when_its_volume_is_unmounted() {
    if !enter_private_mounts() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let data_dir = root.path().join("data");
    SmallDisk::mount(&data_dir, 256);
    let node = start_ready_node(&data_dir).await;

    let unmounted = isolated_command("umount")
        .arg("--lazy")
        .arg(&data_dir)
        .status();

    assert!(unmounted.unwrap().success());
    assert_exits(node, &data_dir).await;
}
