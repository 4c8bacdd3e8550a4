//! Tests a Raft core that is blocked on its disk for long enough that ticks would fill its queue.

use openraft::{Config, Raft, ServerState};

use super::stored::cluster;
use super::*;
use crate::consensus::ticks::pause_ticks_while_blocked;
use crate::store::{DataDir, Store};
use crate::table::FeatureLevel;

#[tokio::test(flavor = "multi_thread")]
async fn core_recovers_from_a_disk_stall_that_would_fill_its_queue_with_ticks() {
    let cluster = cluster(1).await;
    let slot = &cluster.slots[0];
    let dir = DataDir::open(&slot.path).unwrap();
    let store = Store::open_with(&dir, FeatureLevel::LATEST, slot.disk.io_hook()).unwrap();
    // Ticks fill this queue in about a second.
    let config = Config {
        heartbeat_interval: 10,
        notification_channel_size: Some(256),
        ..Config::default()
    };
    let config = Arc::new(config.validate().unwrap());
    let caller = Caller::new();
    let network = caller.peers.network(None);
    let raft = Raft::new(slot.node, config, network, store.log, store.machine);
    let raft = raft.await.unwrap();
    let interval = Duration::from_millis(10);
    caller
        .tasks
        .spawn(pause_ticks_while_blocked(raft.clone(), interval));

    slot.disk.hang();
    let mut election = std::pin::pin!(async {
        raft.initialize(cluster.members.clone()).await.unwrap();
        let wait = raft.wait(None);
        wait.state(ServerState::Leader, "elected").await.unwrap();
    });
    let stalled = tokio::time::timeout(Duration::from_secs(3), &mut election).await;
    slot.disk.resume();

    assert!(stalled.is_err(), "a vote must wait for the disk");
    with_timeout(election).await;
    raft.shutdown().await.unwrap();
}
