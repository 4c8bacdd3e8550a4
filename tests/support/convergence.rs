//! Waits until all nodes of a cluster have the same state.

use std::time::{Duration, Instant};

use highwater::wire::ClusterBody;
use tokio::time::sleep;

use super::timeouts::POLL_INTERVAL;

/// The state that all nodes have reached.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConvergedState {
    term: u64,
    applied_index: u64,
    pub(crate) hash: String,
}

/// Polls `status` until all nodes have applied the same entries, and asserts determinism (I8):
/// their state hashes must be equal.
pub(crate) async fn wait_until_converged<F: Future<Output = ClusterBody>>(
    within: Duration,
    status: impl Fn() -> F,
) -> ConvergedState {
    let deadline = Instant::now() + within;
    loop {
        let cluster = status().await;
        let (first, others) = cluster.members.split_first().unwrap();
        if let Some(applied_index) = first.applied_index
            && others
                .iter()
                .all(|other| other.applied_index == first.applied_index)
        {
            let mut hashes = others.iter().map(|other| &other.state_hash);
            assert!(
                hashes.all(|hash| *hash == first.state_hash),
                "I8: {cluster:#?}"
            );
            return ConvergedState {
                term: cluster.term,
                applied_index,
                hash: first.state_hash.clone().unwrap(),
            };
        }
        assert!(Instant::now() < deadline, "{cluster:#?}");
        sleep(POLL_INTERVAL).await;
    }
}
