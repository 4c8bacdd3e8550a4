//! Repeatedly kills all nodes at once with SIGKILL under load, then checks the combined history for
//! uniqueness, ordering, durability, idempotency and linearizable reads (I1 to I4, I6).

use std::time::Duration;

use highwater::chaos::{Recorder, Worker};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::support::cluster::{self, WAIT_TIMEOUT, three_nodes};
use crate::support::load::{check_history, initial_read};

const WORKERS: usize = 6;
/// Number of times that all nodes are killed. `HIGHWATER_TEST_LIVES` overrides it.
const CRASHES: u64 = 4;
/// Number of grants required before each kill.
const GRANTS_PER_CRASH: u64 = 150;

// A node always restarts without manual repair (spacejam/sled#1533).
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_grants_survive_repeated_cluster_crashes() {
    let lives = cluster::rounds("HIGHWATER_TEST_LIVES", CRASHES);
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let sequence = cluster::create_sequence(&cluster, "photos").await;
    let path = directory.path().join("history.ndjson");
    let (recorder, lines) = Recorder::create(&path).unwrap();
    lines.try_send(initial_read(&sequence)).unwrap();
    let progress = recorder.progress();
    let mut recording = JoinSet::new();
    recording.spawn(recorder.run());
    let stop = CancellationToken::new();
    let urls = cluster.urls();
    let mut workers = JoinSet::new();
    for number in 0..WORKERS {
        let worker = Worker::new(format!("w{number}"), (1, &urls), &sequence, &lines).unwrap();
        workers.spawn(worker.run(stop.clone()));
    }

    for life in 1..=lives {
        let enough = life * GRANTS_PER_CRASH;
        let grown = async {
            while progress.grants() < enough {
                tokio::task::yield_now().await;
            }
        };
        timeout(WAIT_TIMEOUT, grown)
            .await
            .expect("grants go on in every life");
        cluster.kill(&[1, 2, 3]).await.unwrap();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    }
    stop.cancel();
    for ended in workers.join_all().await {
        ended.unwrap();
    }
    let last = Worker::new("last".to_owned(), (1, &urls), &sequence, &lines).unwrap();
    last.read_finally().await.unwrap();
    drop((last, lines));
    recording.join_next().await.unwrap().unwrap().unwrap();

    let report = check_history(&path);
    assert!(lives * GRANTS_PER_CRASH <= report.grants + report.replays);
    assert!(report.violations.is_empty(), "{report:#?}");
    cluster.stop_all(Duration::from_secs(10)).await.unwrap();
}
