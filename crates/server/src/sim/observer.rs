//! Records a run: the workers' history, and state sampled from inside the nodes.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use highwater_history::Line;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::disks;
use super::minority::MinorityOutcome;
use crate::consensus::Consensus;
use crate::table::StateHash;
use crate::types::{LogId, Vote};

/// A node's state hash after applying an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AppliedState {
    pub(super) node: u64,
    pub(super) index: u64,
    pub(super) hash: StateHash,
}

/// A node start, with the vote found in its store.
#[derive(Debug, Clone)]
pub(super) struct NodeStart {
    pub(super) node: u64,
    pub(super) vote: Option<Vote>,
}

/// A node that exited on its own.
#[derive(Debug, Clone)]
pub(super) struct NodeExit {
    pub(super) node: u64,
    pub(super) why: String,
}

impl NodeExit {
    /// Returns whether the cause was an injected power cut during a write.
    pub(super) fn was_power_cut(&self) -> bool {
        self.why.contains(disks::POWER_CUT_MESSAGE)
    }
}

/// All observations so far.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) lines: Vec<Line>,
    pub(super) applied: Vec<AppliedState>,
    pub(super) starts: Vec<NodeStart>,
    pub(super) exits: Vec<NodeExit>,
    /// One line per event, in order.
    pub(super) trace: Vec<String>,
    /// The node that lost its store.
    pub(super) lost: Option<u64>,
    /// Whether a leader has had several entries in flight.
    pub(super) has_pipelined: bool,
    /// The outcome of the minority's faults, if the run had any.
    pub(super) minority: Option<MinorityOutcome>,
    running: BTreeMap<u64, Consensus>,
    leaders: BTreeMap<u64, String>,
}

/// A shared handle for recording observations.
#[derive(Debug, Clone, Default)]
pub(super) struct Observer(Rc<RefCell<Observations>>);

impl Observer {
    pub(super) fn seen(&self) -> Ref<'_, Observations> {
        self.0.borrow()
    }

    /// Takes all observations at the end of a run.
    pub(super) fn take(&self) -> Observations {
        let mut seen = std::mem::take(&mut *self.0.borrow_mut());
        seen.running.clear();
        seen
    }

    pub(super) fn note(&self, at: Duration, what: &str) {
        let line = format!("{:>10.3} {what}", at.as_secs_f64() * 1_000.0);
        self.0.borrow_mut().trace.push(line);
    }

    pub(super) fn record_line(&self, line: Line) {
        self.note(now(), &line.to_json());
        self.0.borrow_mut().lines.push(line);
    }

    pub(super) fn record_start(&self, node: u64, vote: Option<Vote>, last: Option<LogId>) {
        self.note(now(), &format!("node {node} starts with {vote:?} {last:?}"));
        self.0.borrow_mut().starts.push(NodeStart { node, vote });
    }

    pub(super) fn record_running(&self, node: u64, consensus: Consensus) {
        self.0.borrow_mut().running.insert(node, consensus);
    }

    pub(super) fn record_exit(&self, node: u64, why: String) -> Option<Consensus> {
        self.note(now(), &format!("node {node} exited: {why}"));
        let mut seen = self.0.borrow_mut();
        seen.exits.push(NodeExit { node, why });
        seen.running.remove(&node)
    }

    /// Records that the node is no longer running.
    pub(super) fn record_stopped(&self, node: u64) {
        let gone = self.0.borrow_mut().running.remove(&node);
        drop(gone);
    }

    /// Records that the node lost its store.
    pub(super) fn lost(&self, node: u64) {
        self.0.borrow_mut().lost = Some(node);
    }

    pub(super) fn record_minority(&self, outcome: MinorityOutcome) {
        self.note(now(), &format!("{outcome:?}"));
        self.0.borrow_mut().minority = Some(outcome);
    }

    /// Returns the consensus component of a running node.
    pub(super) fn consensus(&self, node: u64) -> Consensus {
        self.seen().running[&node].clone()
    }

    /// Returns the consensus components of all running nodes.
    pub(super) fn running(&self) -> BTreeMap<u64, Consensus> {
        self.seen().running.clone()
    }

    /// Returns the node that considers itself leader, preferring the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        self.leadership().map(|(_, id)| id)
    }

    /// Returns the term and the id of that node.
    pub(super) fn leadership(&self) -> Option<(u64, u64)> {
        let seen = self.seen();
        let leads = |consensus: &Consensus| {
            let metrics = consensus.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state == ServerState::Leader).then_some(metrics.current_term)
        };
        let leaders = seen.running.iter();
        let leaders = leaders.filter_map(|(id, consensus)| Some((leads(consensus)?, *id)));
        leaders.max()
    }

    /// Samples the state hash and role of every running node.
    pub(super) fn sample_nodes(&self, at: Duration) {
        let mut changes = Vec::new();
        let mut seen = self.0.borrow_mut();
        let Observations {
            running,
            applied,
            leaders,
            has_pipelined,
            ..
        } = &mut *seen;
        for (node, consensus) in running.iter() {
            *has_pipelined |= consensus.metrics().raft.count_pipelined() > 0;
            let (table, last) = consensus.tables().table_at();
            let index = last.map(|last| last.index());
            applied.extend(index.map(|index| AppliedState {
                node: *node,
                index,
                hash: table.state_hash(),
            }));
            let checkpoints = consensus.tables().state_hashes().into_iter();
            applied.extend(checkpoints.map(|(index, hash)| AppliedState {
                node: *node,
                index,
                hash,
            }));
            let metrics = consensus.raft().metrics();
            let metrics = metrics.borrow_watched();
            let role = format!(
                "node {node} {:?} in term {}",
                metrics.state, metrics.current_term
            );
            if leaders.get(node) != Some(&role) {
                changes.push(format!("{role}, applied {index:?}"));
                leaders.insert(*node, role);
            }
        }
        drop(seen);
        for change in changes {
            self.note(at, &change);
        }
    }
}

/// Returns the simulated time.
pub(super) fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

pub(super) fn now_ns() -> u64 {
    now().as_nanos().try_into().unwrap()
}

/// Sleeps in simulated time.
pub(super) async fn wait_ms(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}
