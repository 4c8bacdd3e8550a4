//! The interface between a demo run and its user interface: a snapshot of the run as plain data,
//! and the commands that a user can send.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::signals::interrupted;

/// Number of recent events kept.
pub(super) const EVENTS_MAX: usize = 64;
/// Capacity of the command queue. More than a user can type between two polls.
const COMMANDS_MAX: usize = 16;

/// A snapshot of a demo run.
#[derive(Debug, Clone, Default)]
pub struct DemoView {
    pub phase: Phase,
    /// Time since the workers started.
    pub elapsed: Duration,
    /// Planned running time of the workers.
    pub duration: Duration,
    /// In ascending order of id.
    pub nodes: Vec<NodeView>,
    /// Number of nodes that a grant needs.
    pub quorum: usize,
    /// The node that reports itself as leader.
    pub leader: Option<Leader>,
    pub kills: KillStatus,
    /// Number of leaders killed, by the demo or by the user.
    pub leader_kills: u64,
    /// Number of leases with an unknown outcome.
    pub unknown: u64,
    pub stats: StatsView,
    /// Oldest first.
    pub events: VecDeque<Event>,
}

/// The phase of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// The nodes are starting.
    #[default]
    Starting,
    /// The workers are leasing.
    Running,
    /// The workers are stopping, and each node serves a final lease.
    Finishing,
    /// The checker is running.
    Checking,
}

/// The leader and its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    pub node: u64,
    pub term: u64,
}

/// The state of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    pub id: u64,
    /// The node's API URL.
    pub url: String,
    pub state: NodeState,
    /// The result of the last status query, or `None` if the node did not respond.
    pub status: Option<NodeStatus>,
}

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    /// Running but not ready yet.
    Starting,
    /// Has reported ready.
    Ready,
    /// Has received SIGTERM and not exited yet.
    Stopping,
    /// Killed by the demo, which will restart it.
    Down,
    /// Killed by the user. Stays down until the user restarts it.
    KilledByUser,
    /// Stopped by the user. Stays down until the user restarts it.
    StoppedByUser,
}

impl NodeState {
    /// Returns whether the process is running.
    pub fn is_running(self) -> bool {
        match self {
            Self::Starting | Self::Ready | Self::Stopping => true,
            Self::Down | Self::KilledByUser | Self::StoppedByUser => false,
        }
    }
}

/// A node's Raft status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeStatus {
    pub is_leader: bool,
    pub term: u64,
    /// The node's last applied log index, as reported by the leader.
    pub applied: Option<u64>,
    /// Number of entries that the node is behind, as reported by the leader.
    pub lag: Option<u64>,
}

/// The status of the automatic kill schedule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KillStatus {
    /// The nodes killed last are recovering.
    #[default]
    Recovering,
    /// The next kill is due after this time.
    Next(Duration),
    /// Paused by the user.
    Paused,
    /// Suspended, because another failure would break the quorum.
    Unsafe,
    /// No more kills. The rest of the run shows the cluster recovering.
    Finished,
}

/// Statistics computed from the responses that the workers received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatsView {
    /// Number of grants, counting each idempotency key once.
    pub grants: u64,
    /// Grants per second, over the last second.
    pub rate: u64,
    /// Latency of the grants in the last 5 seconds, or `None` if there were none.
    pub latency: Option<Latency>,
    /// Grants per second for each time slice, oldest first.
    pub trace: Vec<u64>,
    /// In start order.
    pub workers: Vec<WorkerView>,
    /// Number of grants that the online checker found to overlap another.
    pub duplicates: u64,
    /// Number of grants that the online checker found to be out of order.
    pub order_violations: u64,
}

/// Request latency percentiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Latency {
    pub p50: Duration,
    pub p99: Duration,
}

/// A worker and its latest grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerView {
    pub name: String,
    pub sequence: String,
    pub last: Option<LastGrant>,
}

/// A worker's latest grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastGrant {
    pub first: u64,
    pub last: u64,
    /// The node that responded.
    pub node: Option<u64>,
    /// Time since the response.
    pub age: Duration,
}

/// An entry in the event log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Time since the start of the run.
    pub at: Duration,
    pub text: String,
}

/// A command from the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// Acts on the given node. Without a node, kill and stop apply to the leader, and restart
    /// applies to all nodes that are down.
    Node(NodeAction, Option<u64>),
    /// Pauses or resumes the automatic kills.
    PauseKills,
    /// Only extends the run, because the user is still interacting with it.
    Extend,
}

/// An action on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeAction {
    /// Sends SIGKILL.
    Kill,
    /// Sends SIGTERM.
    Stop,
    Restart,
}

/// The run's end of the channels to the user interface.
#[expect(
    missing_debug_implementations,
    reason = "futures do not implement Debug"
)]
pub struct Console {
    pub(super) views: watch::Sender<DemoView>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) finish: CancellationToken,
    pub(super) abort: CancellationToken,
    pub(super) interrupted: BoxFuture<'static, ()>,
}

/// The user interface's end of the channels to a run.
#[derive(Debug, Clone)]
pub struct Remote {
    views: watch::Receiver<DemoView>,
    commands: mpsc::Sender<Command>,
    finish: CancellationToken,
    abort: CancellationToken,
}

/// Creates both ends of the channels. Must be called inside a Tokio runtime. After this call,
/// SIGINT and SIGTERM abort the run instead of killing the process.
pub fn remote() -> (Console, Remote) {
    let (views, view_receiver) = watch::channel(DemoView::default());
    let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
    let finish = CancellationToken::new();
    let abort = CancellationToken::new();
    let console = Console {
        views,
        commands,
        finish: finish.clone(),
        abort: abort.clone(),
        interrupted: Box::pin(interrupted()),
    };
    let remote = Remote {
        views: view_receiver,
        commands: command_sender,
        finish,
        abort,
    };
    (console, remote)
}

impl Remote {
    /// Returns the current view, or `None` once the run has ended.
    pub fn view(&mut self) -> Option<DemoView> {
        self.views.has_changed().ok()?;
        Some(self.views.borrow_and_update().clone())
    }

    /// Sends a command. Drops it if the queue is full.
    pub fn send(&self, command: Command) {
        self.commands.try_send(command).ok();
    }

    /// Asks the run to finish early, with a verdict. Aborts the run if called again or while it is
    /// already finishing.
    pub fn request_finish(&self) {
        let phase = self.views.borrow().phase;
        if self.finish.is_cancelled() || phase == Phase::Finishing {
            self.abort();
        }
        self.finish.cancel();
    }

    /// Aborts the run immediately.
    pub fn abort(&self) {
        self.abort.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `request_finish` the given number of times in `phase`. Returns whether the run is to
    /// finish and whether it is to abort.
    fn finish_and_abort_flags(times: usize, phase: Phase) -> (bool, bool) {
        let (console, remote) = remote();
        console.views.send_modify(|view| view.phase = phase);
        for _ in 0..times {
            remote.request_finish();
        }
        (console.finish.is_cancelled(), console.abort.is_cancelled())
    }

    #[tokio::test]
    async fn finish_request_aborts_if_already_finishing() {
        assert_eq!(finish_and_abort_flags(1, Phase::Running), (true, false));
        assert_eq!(finish_and_abort_flags(2, Phase::Running), (true, true));
        assert_eq!(finish_and_abort_flags(1, Phase::Finishing), (true, true));
    }

    #[tokio::test]
    async fn view_is_available_until_run_ends() {
        let (console, mut remote) = remote();
        console.views.send_modify(|view| view.leader_kills = 7);

        assert_eq!(remote.view().unwrap().leader_kills, 7);
        assert_eq!(remote.view().unwrap().leader_kills, 7);
        drop(console);
        assert!(remote.view().is_none());
    }

    // Dropping is harmless: a user whose key press has no effect presses it again.
    #[tokio::test]
    async fn full_command_queue_drops_commands() {
        let (mut console, remote) = remote();

        for _ in 0..COMMANDS_MAX + 1 {
            remote.send(Command::Extend);
        }

        let mut taken = 0;
        while console.commands.try_recv().is_ok() {
            taken += 1;
        }
        assert_eq!(taken, COMMANDS_MAX);
    }
}
