//! Repeatedly kills all nodes at once with SIGKILL under load, then checks the combined history for
//! uniqueness, ordering, durability, idempotency and linearizable reads (I1 to I4, I6).

use std::time::Duration;

use crate::support::cluster::{self, WAIT_TIMEOUT, three_nodes_with_fast_elections};
use crate::support::node::wait_until;
use crate::support::recorded_load::RecordedLoad;

const WORKERS: usize = 6;
/// Number of times that all nodes are killed. `HIGHWATER_TEST_LIVES` overrides it.
const CRASHES: u64 = 4;
/// Number of grants required before each kill.
const GRANTS_PER_CRASH: u64 = 150;

// A node always restarts without manual repair (spacejam/sled#1533).
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-faults"]
async fn acknowledged_grants_survive_repeated_cluster_crashes() {
    let lives = cluster::rounds("HIGHWATER_TEST_LIVES", CRASHES);
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "photos").await;
    let load = RecordedLoad::start(&cluster, &sequence, WORKERS, directory.path());

    for life in 1..=lives {
        let enough = life * GRANTS_PER_CRASH;
        wait_until("grants resume", async || enough <= load.granted()).await;
        cluster.kill(&[1, 2, 3]).await.unwrap();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }

    let report = load.verify(&cluster).await;
    assert!(lives * GRANTS_PER_CRASH <= report.grants + report.replays);
    cluster.stop_all(Duration::from_secs(10)).await.unwrap();
}
