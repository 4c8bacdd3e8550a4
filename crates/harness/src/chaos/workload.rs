//! The client workload of a chaos run. Each node has its own workers, and those of the HTTP API
//! reach it through a proxy that can drop responses.
//!
//! The workers of other protocols connect directly. A proxy accepts connections while its node is
//! down, so they would record many leases with an unknown outcome, which could explain any gap.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use highwater_common::sequence::SequenceName;
use highwater_history::Line;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::protocol_check::WorkerWatch;
use crate::protocols::{Protocol, ProtocolWorker, WorkerStats};
use crate::proxy::Proxy;
use crate::worker::Worker;
use crate::{FlowFault, HarnessError};

/// The workers of all nodes. A worker's fatal error is sent to `failures`.
#[derive(Debug)]
pub(super) struct Workload {
    sequences: Vec<SequenceName>,
    nodes: RefCell<BTreeMap<u64, NodeWorkers>>,
    /// The workers of other protocols, including those of removed nodes.
    protocol_workers: RefCell<Vec<WorkerWatch>>,
    tasks: RefCell<JoinSet<()>>,
    failures: mpsc::Sender<HarnessError>,
    lines: mpsc::Sender<Line>,
}

/// The proxy and stop token of one node's workers.
#[derive(Debug)]
struct NodeWorkers {
    proxy: Proxy,
    stop: CancellationToken,
}

impl Workload {
    /// Creates a workload without workers. Also returns the channel that receives a fatal worker
    /// error.
    pub(super) fn new(
        sequences: &[SequenceName],
        lines: &mpsc::Sender<Line>,
    ) -> (Self, mpsc::Receiver<HarnessError>) {
        let (failures, failed) = mpsc::channel(1);
        let workload = Self {
            sequences: sequences.to_vec(),
            nodes: RefCell::default(),
            protocol_workers: RefCell::default(),
            tasks: RefCell::default(),
            failures,
            lines: lines.clone(),
        };
        (workload, failed)
    }

    /// Returns the sequences that the workers lease from.
    pub(super) fn sequences(&self) -> &[SequenceName] {
        &self.sequences
    }

    /// Returns every worker of a protocol other than the HTTP API that has been started.
    pub(super) fn protocol_workers(&self) -> Vec<WorkerWatch> {
        self.protocol_workers.borrow().clone()
    }

    /// Starts the workers of this node: one per sequence for the HTTP API, and one per other
    /// protocol.
    pub(super) async fn add_node(
        &self,
        node: u64,
        api: SocketAddr,
        protocols: &[(Protocol, SocketAddr)],
    ) -> Result<(), HarnessError> {
        let proxy = Proxy::start(api).await?;
        let stop = CancellationToken::new();
        let urls = [proxy.url()];
        for (number, sequence) in self.sequences.iter().enumerate() {
            let name = format!("{node}.{number}");
            let worker = Worker::new(name, (node, &urls), sequence, &self.lines)?;
            self.spawn(worker.run(stop.clone()));
        }
        for &(protocol, address) in protocols {
            let (sender, stats) = watch::channel(WorkerStats::default());
            let worker = ProtocolWorker {
                protocol,
                node,
                address,
                sequences: self.sequences.clone(),
                lines: self.lines.clone(),
                stats: sender,
            };
            self.spawn(worker.run(stop.clone()));
            let watched = WorkerWatch {
                node,
                protocol,
                stats,
            };
            self.protocol_workers.borrow_mut().push(watched);
        }
        let workers = NodeWorkers { proxy, stop };
        self.nodes.borrow_mut().insert(node, workers);
        Ok(())
    }

    fn spawn(&self, worker: impl Future<Output = Result<(), HarnessError>> + Send + 'static) {
        let failures = self.failures.clone();
        self.tasks.borrow_mut().spawn(async move {
            if let Err(error) = worker.await {
                // The channel may be full: one error is enough to end the run.
                failures.try_send(error).ok();
            }
        });
    }

    /// Stops the workers of a node that is leaving, and closes their proxy.
    pub(super) fn remove_node(&self, node: u64) {
        if let Some(workers) = self.nodes.borrow_mut().remove(&node) {
            workers.stop.cancel();
        }
    }

    /// Sets the fault on all responses to the workers of the HTTP API.
    pub(super) fn set_response_fault(&self, fault: FlowFault) {
        for workers in self.nodes.borrow().values() {
            workers.proxy.link().answers.set(fault);
        }
    }

    /// Returns the number of responses dropped by the proxies of the current nodes.
    pub(super) fn lost_responses(&self) -> u64 {
        let nodes = self.nodes.borrow();
        nodes
            .values()
            .map(|workers| workers.proxy.link().answers.lost())
            .sum()
    }

    /// Stops all workers and waits for their in-flight requests.
    pub(super) async fn shutdown(&self) {
        for workers in self.nodes.borrow().values() {
            workers.stop.cancel();
        }
        // Ignore join errors, because a panic exits the process.
        let mut tasks = self.tasks.take();
        while tasks.join_next().await.is_some() {}
    }
}
