//! Upgrades three nodes one at a time and rolls them back, using every feature of the older
//! version at each step.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Instant;

use highwater::chaos::{ClusterSize, LocalCluster, Program};
use highwater::client::{Client, IdempotencyKey, Run, Spread};
use highwater::history::{GapRule, Verdict};
use highwater::wire::{AlterBody, ImportBody};
use highwater::{RangeCount, SequenceName, TimeLayout, TokenSecret};
use highwater_common::isolation::isolated_command;
use highwater_harness::RecordedRun;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::load::{CACHED, PLAIN, lease, start_workers};
use super::older;
use crate::support::client::client_builder;
use crate::support::settings::program;
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};
use crate::test_cluster::{TestCluster, wait_for_convergence};

/// A node keeps 10% of this many entries below its snapshot.
const SNAPSHOT_ENTRIES: u64 = 100;

fn body<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn client(fixture: &TestCluster, token: TokenSecret) -> Client {
    let builder = client_builder(fixture.cluster.urls()).token(token);
    let builder = builder.spread(Spread::RoundRobin);
    builder.build().unwrap()
}

/// Selects the binary and options of the nodes that start next.
pub(super) fn configure(fixture: &mut TestCluster, program: Program, options: &[&str]) {
    let token = fixture.directory.path().join("admin.token");
    let entries = SNAPSHOT_ENTRIES.to_string();
    let token = ["--admin-token-file", token.to_str().unwrap()];
    let options = [&token[..], &["--snapshot-entries", &entries], options].concat();
    fixture.cluster.start_by(program);
    fixture.cluster.serve_with(&options);
}

/// Starts a cluster that requires tokens, and returns it with an admin's client.
pub(super) async fn start(version: Program, options: &[&str]) -> (TestCluster, Client) {
    let directory = tempfile::tempdir().unwrap();
    let token = TokenSecret::generate();
    let file = directory.path().join("admin.token");
    fs::write(&file, token.reveal()).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let cluster = LocalCluster::create(directory.path(), ClusterSize::Three, program()).unwrap();
    let mut fixture = TestCluster { cluster, directory };
    fixture.cluster.show_token(&token).unwrap();
    configure(&mut fixture, version, options);
    fixture.restart().await;
    let admin = client(&fixture, token);
    (fixture, admin)
}

pub(super) async fn create_token(admin: &Client, name: &str, scope: &str) -> TokenSecret {
    let token = TokenSecret::generate();
    let hash = blake3::hash(token.reveal().as_bytes()).to_string();
    let settings = body(json!({"hash": hash, "scopes": [scope]}));
    let name = name.parse().unwrap();
    admin.tokens().put(&name, &settings).await.unwrap();
    token
}

/// Sends one of each command of feature levels 1 and 2 under a new name, including rejected ones and
/// ones that change nothing.
async fn send_level_2_commands(admin: &Client, name: &str) {
    let sequence: SequenceName = name.parse().unwrap();
    let settings = body(json!({"cache": 100, "max_value": 10_000, "max_lease": 20_000}));
    for _ in 0..2 {
        admin.create_sequence(&sequence, &settings).await.unwrap();
        lease(admin, &sequence, Some(&IdempotencyKey::random())).await;
    }
    for count in [15_000, 25_000].map(RangeCount::constant) {
        let rejected = admin.lease(&sequence, count).await.unwrap_err();
        assert!(rejected.problem().is_some(), "{rejected}");
        lease(admin, &sequence, None).await;
    }
    let both = vec![(sequence.clone(), RangeCount::ONE); 2];
    admin.lease_all(&both).await.unwrap();
    let changes: AlterBody = body(json!({"max_lease": 50}));
    admin.alter_sequence(&sequence, &changes).await.unwrap();
    admin.advance(&sequence, 5_000).await.unwrap();
    admin.import(&[ImportBody::new(name, 6_000)]).await.unwrap();
    admin.retire_sequence(&sequence).await.unwrap();
    create_token(admin, name, "lease:*").await;
    admin.tokens().revoke(&name.parse().unwrap()).await.unwrap();
}

/// Limits a backup token's sequences, and widens and purges sequences under a new name.
async fn send_level_4_commands(admin: &Client, name: &str) {
    let token = format!("{name}-backup");
    create_token(admin, &token, "backup").await;
    let token = token.parse().unwrap();
    admin.sequence_limit(&token, Some(5)).await.unwrap();
    let [purged, kept]: [SequenceName; 2] =
        [20_191_231, 20_200_101].map(|day| format!("{name}:{day}").parse().unwrap());
    let settings = body(json!({"cache": 100}));
    let wide = body(json!({"max_value": u64::MAX}));
    for sequence in [&purged, &kept] {
        admin.create_sequence(sequence, &settings).await.unwrap();
        lease(admin, sequence, None).await;
        admin.widen_sequence(sequence, &wide).await.unwrap();
        lease(admin, sequence, Some(&IdempotencyKey::random())).await;
    }
    let names = body(json!({"prefix": format!("{name}:"), "before": kept}));
    let changes = admin.changes(Run::Real);
    changes.purge_sequences(&names).await.unwrap();
    let rejected = admin.lease(&purged, RangeCount::ONE).await.unwrap_err();
    assert_eq!(rejected.problem().unwrap().code, "retired");
}

/// Creates a time-based sequence under a new name, and leases from it.
async fn send_level_5_commands(admin: &Client, name: &str) {
    let sequence: SequenceName = format!("{name}-time").parse().unwrap();
    let changes = admin.changes(Run::Real);
    let settings = body(json!({"time": TimeLayout::JS}));
    changes.create_sequence(&sequence, &settings).await.unwrap();
    lease(admin, &sequence, None).await;
    lease(admin, &sequence, Some(&IdempotencyKey::random())).await;
}

/// Waits until the node reports the version of `program`, which shows that it runs that binary.
async fn wait_until_node_runs(admin: &Client, node: u64, program: &Program) {
    let printed = isolated_command(&program.path).arg("--version").output();
    let printed = String::from_utf8(printed.unwrap().stdout).unwrap();
    let expected = printed.trim().strip_prefix("highwater ").unwrap();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let members = admin.cluster().await.unwrap().members;
        let member = members.iter().find(|member| member.id == node).unwrap();
        if member.version.as_deref() == Some(expected) {
            return;
        }
        assert!(Instant::now() < deadline, "not {expected}: {member:#?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a member reports the highest feature level that it supports, and returns that level.
async fn wait_for_supported_level(admin: &Client) -> u32 {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let members = admin.cluster().await.unwrap().members;
        if let Some(level) = members.iter().find_map(|member| member.feature_level_max) {
            return level;
        }
        assert!(Instant::now() < deadline, "{members:#?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the running nodes have purged entries that the stopped node lacks, so that it needs
/// a snapshot.
async fn wait_until_log_is_purged(admin: &Client, stopped: u64) {
    let mut deadline = Instant::now() + WAIT_TIMEOUT;
    let mut first_missing = None;
    let mut last_applied = None;
    loop {
        let mut members = admin.cluster().await.unwrap().members;
        members.retain(|member| member.id != stopped);
        let applied = members.iter().filter_map(|member| member.applied_index);
        let applied = applied.max();
        first_missing = first_missing.or(applied);
        // A slow machine may take any time to write the entries that lead to the next snapshots.
        let enough = first_missing.map(|missing| missing + 2 * SNAPSHOT_ENTRIES);
        if applied > last_applied && applied <= enough {
            last_applied = applied;
            deadline = Instant::now() + WAIT_TIMEOUT;
        }
        let snapshots = members.iter().map(|member| member.snapshot_index);
        // `None` sorts first, so this is `None` until every member has a snapshot.
        let oldest_snapshot = snapshots.min().flatten();
        if let Some(missing) = first_missing
            && let Some(snapshot) = oldest_snapshot
            && missing + SNAPSHOT_ENTRIES / 2 < snapshot
        {
            return;
        }
        assert!(Instant::now() < deadline, "{members:#?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Transfers leadership. The cluster rejects the transfer while the node is catching up.
async fn wait_until_leader_is(admin: &Client, node: u64) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while let Err(error) = admin.transfer_leader(Some(node)).await {
        assert!(Instant::now() < deadline, "{error}");
        sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn rolling_upgrade_and_rollback_keep_every_guarantee() {
    upgrade_and_roll_back(&[]).await;
}

/// A cluster stays at its feature level until it uses a later feature.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn rolling_upgrade_and_rollback_at_level_2_keep_every_guarantee() {
    upgrade_and_roll_back(&["--feature-level-max", "2"]).await;
}

async fn upgrade_and_roll_back(old_options: &[&str]) {
    let (mut fixture, admin) = start(older(), old_options).await;
    let level = wait_for_supported_level(&admin).await;
    let worker = client(&fixture, create_token(&admin, "worker", "lease:*").await);
    let sequences: [SequenceName; 2] = [PLAIN, CACHED].map(|name| name.parse().unwrap());
    let first_key = IdempotencyKey::random();
    let history = fixture.directory.path().join("history.ndjson");
    let run = RecordedRun::start(&history, |_| ()).unwrap();
    for (sequence, cache) in sequences.iter().zip([0, 200]) {
        let settings = body(json!({"cache": cache}));
        admin.create_sequence(sequence, &settings).await.unwrap();
        let line = lease(&worker, sequence, Some(&first_key)).await;
        run.lines.send(line).await.unwrap();
    }

    for (direction, version, options) in [
        ("upgrade", program(), &[][..]),
        ("rollback", older(), old_options),
    ] {
        configure(&mut fixture, version.clone(), options);
        for node in 1..=3 {
            eprintln!("{direction} of node {node}");
            start_workers(&run, &worker);
            let exits = fixture
                .cluster
                .terminate(&[node], WAIT_TIMEOUT)
                .await
                .unwrap();
            assert!(exits.iter().all(std::process::ExitStatus::success));
            wait_until_log_is_purged(&admin, node).await;
            fixture.restart().await;
            wait_until_node_runs(&admin, node, &version).await;
            // While the cluster is mixed, these two nodes run different versions.
            for leader in [node, 3] {
                wait_until_leader_is(&admin, leader).await;
                let name = format!("{direction}-{node}-{}", rand::random::<u32>());
                send_level_2_commands(&admin, &name).await;
                if level >= 4 {
                    send_level_4_commands(&admin, &name).await;
                }
                if level >= 5 {
                    send_level_5_commands(&admin, &name).await;
                }
            }
            run.stop_workers().await.unwrap();
            for sequence in &sequences {
                let line = lease(&worker, sequence, Some(&first_key)).await;
                run.lines.send(line).await.unwrap();
            }
            wait_for_convergence(&admin, WAIT_TIMEOUT).await;
            // The older version's features must not raise the cluster above its level.
            assert!(admin.cluster().await.unwrap().feature_level <= level);
        }
    }

    let report = run.finish(GapRule::Allowed).await.unwrap();
    assert_eq!(report.verdict(), Verdict::Holds, "{report:#?}");
    assert!(report.replays > 0);
}
