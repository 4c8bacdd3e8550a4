//! The simulated operator. It transfers leadership on demand. After the fault phase it runs the
//! [`MinorityTest`], and checks that every node serves requests.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use highwater_common::sequence::RangeCount;
use tokio::time::Instant;

use super::minority::MinorityTest;
use super::observer::wait_ms;
use super::workers::{Worker, client, sequences};

const POLL_INTERVAL_MS: u64 = 10;

/// The operator's worker, its pending leadership transfers, and the timeout of its final checks.
#[derive(Debug)]
pub(super) struct Operator {
    pub(super) worker: Worker,
    pub(super) pending_transfers: Rc<Cell<u32>>,
    pub(super) timeout: Duration,
    pub(super) minority: MinorityTest,
}

impl Operator {
    pub(super) async fn run(self) -> turmoil::Result {
        let all = client(1..=self.worker.nodes);
        while !self.worker.stop.get() {
            wait_ms(POLL_INTERVAL_MS).await;
            if let Some(left) = self.pending_transfers.get().checked_sub(1) {
                self.pending_transfers.set(left);
                // Ignore the result: the nodes' roles show whether the transfer happened.
                drop(all.transfer_leader(None).await);
            }
        }
        self.minority.run(Instant::now() + self.timeout).await?;
        let deadline = Instant::now() + self.timeout;
        // Wait for the workers to stop, so that the final reads cover all their grants.
        while self.worker.at_work.get() > 0 {
            wait_ms(POLL_INTERVAL_MS).await;
        }
        let nodes = self.worker.intact_nodes().into_iter();
        for check in join_all(nodes.map(|node| self.check_node_serves(node, deadline))).await {
            check?;
        }
        for sequence in sequences() {
            while !self.worker.read_final(&all, &sequence).await {
                if deadline <= Instant::now() {
                    return Err(format!("timed out reading {sequence}").into());
                }
            }
        }
        Ok(())
    }

    /// Leases from every sequence at `node`, retrying until the deadline.
    async fn check_node_serves(&self, node: u64, deadline: Instant) -> turmoil::Result {
        let client = client([node].into_iter());
        for sequence in sequences() {
            while !self
                .worker
                .lease(&client, &sequence, RangeCount::ONE, None)
                .await
            {
                if deadline <= Instant::now() {
                    return Err(format!("node {node} is not serving requests").into());
                }
                wait_ms(POLL_INTERVAL_MS).await;
            }
        }
        Ok(())
    }
}
