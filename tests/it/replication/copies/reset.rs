//! Tests the guards of `highwater reset` and of a restore in place.

use super::*;
use crate::support::backup::run_restore;
use crate::support::backup::take_backup;
use crate::support::cli::{CliOutput, highwater};
use crate::support::node::start_on_ports;

const IGNORED: &str = "ignoring a listed host that runs another cluster";

impl Site {
    /// Starts a cluster, grants id 1, and takes a backup.
    async fn with_backup() -> Self {
        let mut site = Self::new();
        site.start(&ALL).await;
        site.lease(1, 1).await;
        take_backup(&site.url(1), &site.path("backup"));
        site
    }

    fn restore(&self, directory: impl ToString) {
        let restored = run_restore(
            &self.path("backup"),
            &self.path(directory),
            &["--no-advance"],
        );
        assert_eq!(restored.exit, 0, "{}", restored.err);
    }

    async fn stop_and_reset(&mut self, ids: &[u64]) {
        self.stop(ids).await;
        for id in ids {
            assert!(self.run(&["reset"], *id).await.status.success());
        }
    }

    fn cli(&self, id: u64, command: &str) -> CliOutput {
        let command = format!("{command} --url {}", self.url(id));
        highwater(&command.split(' ').collect::<Vec<_>>())
    }

    async fn wait_for_log(&self, id: u64, text: &str) {
        wait_until(text, async || self.running[&id].log().contains(text)).await;
    }

    /// Waits until a restored node reports this reason, and asserts that it does not serve.
    async fn assert_waits(&self, id: u64, reason: &str) {
        let lease = format!("{}/v1/sequences/photos/leases", self.url(id));
        wait_until(reason, async || {
            let response = send("POST", &lease, r#"{"count":1}"#, &[]).await;
            assert_eq!(response.status, 503, "{}", response.text);
            response.field("detail").contains(reason)
        })
        .await;
        let ready = send("GET", &format!("{}/readyz", self.url(id)), "", &[]).await;
        assert_eq!(ready.status, 503);
        assert_eq!(self.cli(id, "cluster status --check").exit, 8);
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn restore_on_every_host_grants_nothing_until_all_but_one_are_reset() {
    let mut site = Site::with_backup().await;
    site.stop_and_reset(&ALL).await;
    ALL.into_iter().for_each(|id| site.restore(id));

    site.start(&[1]).await;
    site.assert_waits(1, "majority of its 3 listed hosts, but has only 1")
        .await;
    site.start(&[2, 3]).await;

    for id in ALL {
        site.assert_waits(id, "a backup was also restored at").await;
    }
    let force = format!("{}/v1/cluster/force-quorum", site.url(1));
    assert_eq!(send("POST", &force, "", &[]).await.status, 409);
    site.stop_and_reset(&[2, 3]).await;
    // The rejected request has no later effect.
    site.assert_waits(1, "but has only 1").await;
    site.start(&[2]).await;
    assert_eq!(site.lease(2, 1).await.first(), 2);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn last_host_grants_after_force_quorum_and_a_second_restore_never_does() {
    let mut site = Site::with_backup().await;
    site.stop_and_reset(&ALL).await;
    site.restore(1);
    site.start(&[1]).await;
    site.stop(&[1]).await;
    site.start(&[1]).await;
    site.assert_waits(1, "but has only 1").await;
    assert_ne!(site.cli(1, "wait --ready --timeout 1s").exit, 0);

    assert!(
        site.cli(1, "cluster force-quorum")
            .out
            .contains("now grants ids")
    );

    assert_eq!(site.lease(1, 1).await.first(), 2);
    site.stop(&[1]).await;
    site.restore(2);
    site.start(&[2]).await;
    site.start(&[1]).await;
    let log = site.running.remove(&2).unwrap().wait_until_failed().await;
    let cause = format!("at {} was restored too", site.addresses(1)[0]);
    assert!(log.contains(&cause), "{log}");
    assert_eq!(site.lease(1, 1).await.first(), 3);
    assert!(
        site.cli(1, "cluster force-quorum")
            .out
            .contains("(unchanged)")
    );
    // Otherwise host 3 could give the second restore a majority.
    site.stop(&[1]).await;
    let log = site.spawn(2).wait_until_failed().await;
    assert!(log.contains("holds a restore that must not grant"), "{log}");

    // The advice for an unrelated cluster works while that cluster runs.
    assert!(log.contains("unrelated, remove its hosts"), "{log}");
    site.start(&[1]).await;
    let elsewhere = Site::new();
    let mut file = fs::read_to_string(site.path("cluster.toml")).unwrap();
    for (unrelated, own) in site.addresses(1).iter().zip(elsewhere.addresses(1)) {
        file = file.replace(unrelated, &own);
    }
    fs::write(site.path("cluster.toml"), file).unwrap();
    assert!(site.run(&["reset"], 2).await.status.success());
    site.restore(2);
    site.start(&[2]).await;
    site.assert_waits(2, "but has only 1").await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn corrupt_bootstrap_file_does_not_end_the_wait_of_a_restore() {
    let mut site = Site::with_backup().await;
    site.stop_and_reset(&ALL).await;
    site.restore(1);
    fs::write(site.path(1).join("bootstrap"), "").unwrap();

    let log = site.spawn(1).wait_until_failed().await;

    assert!(log.contains("bootstrap is corrupt"), "{log}");
    // The advice works.
    assert!(site.run(&["reset"], 1).await.status.success());
    site.restore(1);
    site.start(&[1]).await;
    site.assert_waits(1, "but has only 1").await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn restore_on_one_member_does_not_stop_the_running_quorum() {
    let mut site = Site::with_backup().await;
    site.stop_and_reset(&[3]).await;
    site.restore(3);

    site.start(&[3]).await;

    site.assert_waits(3, "runs another cluster").await;
    for id in [1, 2] {
        site.wait_for_log(id, IGNORED).await;
    }
    site.stop(&[2]).await;
    site.start(&[2]).await;
    assert_eq!(site.lease(1, 1).await.first(), 2);
    // The advice of the restored node works.
    site.stop_and_reset(&[3]).await;
    site.start(&[3]).await;
    assert_eq!(site.lease(3, 1).await.first(), 3);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn rehearsal_on_a_removed_host_stops_no_member_and_gains_none() {
    let mut site = Site::with_backup().await;
    site.client(1).members().remove(3).await.unwrap();
    site.running.remove(&3).unwrap().wait_until_failed().await;
    assert_eq!(site.lease(1, 1).await.first(), 2);
    site.restore("rehearsal");
    let data = site.path("rehearsal");
    let _rehearsal = start_on_ports(&site.ports[4..], &site.path("rehearsal.log"), &data);
    wait_until_ready(&data).await;

    site.stop(&[1, 2]).await;
    site.start(&[1, 2]).await;

    site.wait_for_log(1, IGNORED).await;
    assert_eq!(site.lease(1, 1).await.first(), 3);
    site.stop_and_reset(&[2]).await;
    let log = site.spawn(2).wait_until_failed().await;
    assert!(
        log.contains(&site.url(3)) && !log.contains("admitted"),
        "{log}"
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn nodes_that_missed_the_reset_exit_instead_of_reviving_the_old_cluster() {
    let (mut site, _, last) = Site::with_older_copy().await;
    site.restore_in_place(&[1]).await;
    site.start(&[1]).await;

    for node in [2, 3].map(|id| site.spawn(id)) {
        let log = node.wait_until_failed().await;
        let cause = format!("{} runs the restored cluster", site.addresses(1)[0]);
        assert!(log.contains(&cause), "{log}");
    }

    assert!(site.run(&["reset"], 2).await.status.success());
    site.start(&[2]).await;
    assert_eq!(site.lease(1, 1).await.first(), last + 1);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn backup_is_not_restored_again_after_the_restored_node_has_granted() {
    let (mut site, ..) = Site::with_older_copy().await;
    site.restore_in_place(&[1]).await;
    let file = site.path("all.backup");
    let again = [
        "restore",
        file.to_str().unwrap(),
        "--no-advance",
        "--old-cluster-is-stopped",
    ];
    // The node only waits for its hosts.
    site.start(&[1]).await;
    site.stop_and_reset(&[1]).await;
    assert!(site.run(&again, 1).await.status.success());
    site.start(&[1]).await;
    assert_eq!(site.cli(1, "cluster force-quorum").exit, 0);
    site.lease(1, 1).await;
    site.stop(&[1]).await;
    site.run(&["reset"], 1).await;

    let error = String::from_utf8(site.run(&again, 1).await.stderr).unwrap();

    assert!(error.contains("may have granted ids"), "{error}");
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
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
