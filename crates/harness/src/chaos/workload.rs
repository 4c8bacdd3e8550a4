//! The client workload of a chaos run. Each node has its own workers, and those of the HTTP API
//! reach it through a proxy that can drop responses.
//!
//! The workers of other protocols connect directly. A proxy accepts connections while its node is
//! down, so they would record many leases with an unknown outcome, which could explain any gap.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use highwater_common::sequence::SequenceName;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::protocol_check::WorkerWatch;
use crate::protocols::{Protocol, ProtocolWorker, WorkerStats};
use crate::proxy::Proxy;
use crate::recorded_run::RecordedRun;
use crate::{FlowFault, HarnessError};

/// The workers of all nodes.
#[derive(Debug)]
pub(super) struct Workload<'a> {
    pub(super) recorded: &'a RecordedRun,
    sequences: Vec<SequenceName>,
    nodes: RefCell<BTreeMap<u64, NodeWorkers>>,
    /// The workers of other protocols, including those of removed nodes.
    protocol_workers: RefCell<Vec<WorkerWatch>>,
}

/// The proxy and stop token of one node's workers.
#[derive(Debug)]
struct NodeWorkers {
    proxy: Proxy,
    stop: CancellationToken,
}

impl<'a> Workload<'a> {
    /// Creates a workload without workers.
    pub(super) fn new(sequences: Vec<SequenceName>, recorded: &'a RecordedRun) -> Self {
        Self {
            recorded,
            sequences,
            nodes: RefCell::default(),
            protocol_workers: RefCell::default(),
        }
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
        let stop = self.recorded.stop_token();
        let urls = [proxy.url()];
        for (number, sequence) in self.sequences.iter().enumerate() {
            let name = format!("{node}.{number}");
            let worker = self.recorded.worker(name, node, &urls, sequence)?;
            self.recorded.spawn(worker.run(stop.clone()));
        }
        for &(protocol, address) in protocols {
            let (sender, stats) = watch::channel(WorkerStats::default());
            let worker = ProtocolWorker {
                protocol,
                node,
                address,
                sequences: self.sequences.clone(),
                lines: self.recorded.lines.clone(),
                stats: sender,
            };
            self.recorded.spawn(worker.run(stop.clone()));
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
}
