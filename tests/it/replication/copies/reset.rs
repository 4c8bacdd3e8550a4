//! Tests the guards of `highwater reset` and of a restore in place.

use super::*;

#[tokio::test]
async fn nodes_that_missed_the_reset_exit_instead_of_reviving_the_old_cluster() {
    let (mut site, _, last) = Site::with_older_copy().await;
    site.restore_in_place(&[1]).await;
    site.start(&[1]).await;

    for node in [2, 3].map(|id| site.spawn(id)) {
        let log = node.wait_until_failed().await;
        assert!(log.contains("belong to the restored cluster"), "{log}");
    }

    assert_eq!(site.lease(1, 1).await.first(), last + 1);
}

#[tokio::test]
async fn backup_is_not_restored_again_after_the_restored_node_has_run() {
    let (mut site, ..) = Site::with_older_copy().await;
    site.restore_in_place(&[1]).await;
    let file = site.path("all.backup");
    let again = [
        "restore",
        file.to_str().unwrap(),
        "--no-advance",
        "--old-cluster-is-stopped",
    ];
    site.run(&["reset"], 1).await;
    assert!(site.run(&again, 1).await.status.success());
    site.start(&[1]).await;
    site.stop(&[1]).await;
    site.run(&["reset"], 1).await;

    let error = String::from_utf8(site.run(&again, 1).await.stderr).unwrap();

    assert!(error.contains("may have granted ids"), "{error}");
}

#[tokio::test]
async fn reset_needs_a_stopped_node_and_never_leads_to_an_empty_cluster() {
    let mut site = Site::new();
    site.start(&ALL).await;
    assert_eq!(site.run(&["reset"], 1).await.status.code(), Some(1));
    site.lease(1, 1).await;
    site.stop(&ALL).await;

    assert!(site.run(&["reset"], 1).await.status.success());

    let serve = ["serve", "--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0"];
    for arguments in [&["init"][..], &serve] {
        let error = String::from_utf8(site.run(arguments, 1).await.stderr).unwrap();
        assert!(error.contains("cannot start a new cluster"), "{error}");
    }
    fs::rename(site.path("1/reset/1"), site.path("old")).unwrap();
    let arguments = member_args(&site.path("cluster.toml"), 1, &site.path("old"));
    let log = Node::start(&site.path("old.log"), arguments)
        .wait_until_failed()
        .await;
    assert!(log.contains("no node can start from it"), "{log}");
}
