//! Tests the detection of a rollback through a grant log.

use super::*;
use crate::support::examples::{Example, examples, read_section, run};

/// Returns a stopped cluster whose disks are all rolled back from mark 1100 to mark 100. Only node 1
/// has a grant log.
async fn rolled_back_with_grant_log(ids: &[u64]) -> Site {
    let mut site = Site::new();
    let copy = Site::new();
    site.ports = cluster_file(&site.path("cluster.toml"), ids);
    site.logging = vec![1];
    site.start(ids).await;
    site.lease(1, 100).await;
    site.stop(ids).await;
    copy.copy_from(&site, ids);
    site.start(ids).await;
    for _ in 0..20 {
        site.lease(1, 50).await;
    }
    site.stop(ids).await;
    site.copy_from(&copy, ids);
    site
}

async fn assert_reports_lost_grant(site: &Site, ids: &[u64], mark: u64) {
    site.wait_until_halted(ids).await;
    for id in ids {
        let url = format!("{}/v1/sequences/photos/leases", site.url(*id));
        let response = send("POST", &url, r#"{"count":1}"#, &[]).await;
        let detail = response.field("detail");
        assert!(
            detail.contains("photos granted ids up to 1100,"),
            "{detail}"
        );
        assert!(detail.contains(&format!("its mark is {mark},")), "{detail}");
        assert!(response.field("hint").ends_with("#history-conflict"));
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn grant_log_halts_a_rolled_back_single_node_until_it_is_restored() {
    let mut site = rolled_back_with_grant_log(&[1]).await;
    fs::rename(site.path("1.grants"), site.path("1.grants.1")).unwrap();

    site.start(&[1]).await;

    assert_reports_lost_grant(&site, &[1], 100).await;
    site.stop(&[1]).await;
    let log = site.spawn(1).wait_until_failed().await;
    assert!(log.contains("records a history conflict"), "{log}");
    assert_eq!(site.stored_mark(1).await, 100);
    fs::remove_dir_all(site.path(1)).unwrap();
    let mut restore = highwater_command(["restore", "--advance-by", "5", "--floors"]);
    restore.arg(site.path("1.grants.1")).arg("--data-dir");
    restore.arg(site.path(1)).arg(site.path("1.backup"));
    let [api, peer] = site.addresses(1);
    restore.args(["--listen", &api, "--peer-listen", &peer]);
    restore.arg("--old-cluster-is-stopped");
    assert!(run_to_exit(restore).await.status.success());
    site.start(&[1]).await;
    assert_eq!(site.lease(1, 1).await.first(), 1_106);
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn one_grant_log_halts_all_rolled_back_nodes() {
    let mut site = rolled_back_with_grant_log(&ALL).await;

    site.start(&ALL).await;

    assert_reports_lost_grant(&site, &ALL, 100).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn grant_log_halts_nodes_that_have_granted_past_the_lost_mark() {
    let mut site = rolled_back_with_grant_log(&ALL).await;
    site.start(&[2, 3]).await;
    let mark = site.lease(2, 5_000).await.last();

    site.start(&[1]).await;

    assert_reports_lost_grant(&site, &ALL, mark).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn grant_log_halts_a_longer_history_of_a_later_term() {
    let mut site = rolled_back_with_grant_log(&[1]).await;
    site.logging.clear();
    for leases in [1, 25] {
        site.start(&[1]).await;
        for _ in 0..leases {
            site.lease(1, 100).await;
        }
        site.stop(&[1]).await;
    }
    site.logging.push(1);

    site.start(&[1]).await;

    assert_reports_lost_grant(&site, &[1], 2_700).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn grant_log_does_not_halt_an_intact_or_a_new_cluster() {
    let mut site = Site::new();
    site.logging = ALL.to_vec();
    site.start(&ALL).await;
    site.lease(3, 1).await;
    for command in [
        "sequence create cached --cache 1000",
        "lease cached --key k",
        "lease cached",
        "lease cached --key k",
        "sequence create again",
        "lease again",
        "sequence retire again",
        "sequence create again",
        "sequence create day:20200101",
        "lease day:20200101",
        "sequence create day:20200102",
        "lease day:20200102",
        "sequence purge --prefix day: --before day:20200102 --yes",
    ] {
        let mut command = highwater_command(command.split(' '));
        command.args(["--url", &site.url(1)]);
        let output = run_to_exit(command).await;
        assert!(output.status.success(), "{output:?}");
    }
    site.stop(&[3]).await;
    site.lease(1, 1).await;
    site.stop(&[1, 2]).await;
    // Like a replaced node, node 3 starts with a grant log that is ahead of its data.
    fs::copy(site.path("1.grants"), site.path("3.grants")).unwrap();

    site.start(&[3]).await;
    site.start(&[1, 2]).await;
    site.assert_serves_above(1).await;

    site.stop(&ALL).await;
    for id in ALL {
        fs::remove_dir_all(site.path(id)).unwrap();
    }
    site.start(&ALL).await;
    site.assert_serves_above(0).await;
}

/// Returns a running cluster without node 3, whose log shows 300 for a grant that ended at 100.
async fn with_flipped_bit() -> Site {
    let mut site = Site::new();
    site.logging = vec![3];
    site.start(&ALL).await;
    site.lease(3, 100).await;
    site.stop(&[3]).await;
    replace_in(&site.path("3.grants"), r#""last":1"#, r#""last":3"#);
    site
}

fn replace_in(file: &std::path::Path, old: &str, new: &str) {
    fs::write(file, fs::read_to_string(file).unwrap().replace(old, new)).unwrap();
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn flipped_bit_in_a_grant_log_halts_no_node_and_is_not_a_floor() {
    let mut site = with_flipped_bit().await;

    site.start(&[3]).await;

    wait_until_ready(&site.path(3)).await;
    site.assert_serves_above(100).await;
    assert!(site.running[&3].log().contains("ignoring corrupt lines"));
    let preview =
        "highwater backup saved && highwater restore saved --data-dir new --floors 3.grants";
    let (_, warnings) = run(site.directory.path(), &site.url(1), preview);
    assert!(
        warnings.contains("corrupt lines that were skipped: 1;"),
        "{warnings}"
    );
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn single_line_without_a_checksum_halts_only_its_node_which_keeps_voting() {
    let mut site = with_flipped_bit().await;
    replace_in(&site.path("3.grants"), "checksum", "ignored");

    site.start(&[3]).await;

    wait_for_readyz(&site.url(3), 503, "history conflict\n").await;
    site.stop(&[2]).await;
    assert_eq!(site.lease(1, 1).await.first(), 101);
    assert!(site.reports_halt(3).await && !site.reports_halt(1).await);
    let advice = "move that grant log aside";
    wait_until(advice, async || site.running[&3].log().contains(advice)).await;
    site.stop(&[3]).await;
    fs::rename(site.path("3.grants"), site.path("aside")).unwrap();
    site.start(&[2, 3]).await;
    site.assert_serves_above(101).await;
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn several_lines_without_a_checksum_halt_all_rolled_back_nodes() {
    let mut site = rolled_back_with_grant_log(&ALL).await;
    replace_in(&site.path("1.grants"), "checksum", "ignored");

    site.start(&ALL).await;

    assert_reports_lost_grant(&site, &ALL, 100).await;
}

// A copy of the cluster that writes to a member's grant log leaves the same files as a rollback.
#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn runbook_clears_a_halt_that_one_line_from_a_copy_caused() {
    let mut site = rolled_back_with_grant_log(&ALL).await;
    let lines = fs::read_to_string(site.path("1.grants")).unwrap();
    fs::write(site.path("1.grants"), lines.lines().last().unwrap()).unwrap();
    site.start(&ALL).await;
    site.wait_until_halted(&ALL).await;

    site.stop(&ALL).await;
    let log = site.spawn(2).wait_until_failed().await;
    let error = log.lines().last().unwrap();
    let heading = "Clear a mistaken halt";
    assert!(
        error.contains("grant log of node 1")
            && error.ends_with("troubleshoot.md#history-conflict"),
        "{log}"
    );
    let section = read_section("docs/operate/troubleshoot.md", heading);
    let [move_log, delete_record] = &examples(section)[..] else {
        panic!("the section must have 2 commands");
    };
    let follow = |step: &Example, variable: &str, value: String| {
        assert!(section.contains(&format!("set `{variable}` to")));
        let command = format!("{variable}={value}\n{}", step.command);
        assert_eq!(run(site.directory.path(), "", &command).1, "");
    };
    follow(move_log, "GRANT_LOG", "1.grants".to_owned());
    for id in ALL {
        follow(delete_record, "DATA_DIR", id.to_string());
    }
    site.start(&ALL).await;

    site.assert_serves_above(100).await;
}
