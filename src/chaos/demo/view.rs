//! What a run shows of itself while it goes on, and what can be asked of it: plain data, for whoever draws it.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::chaos::signals::interrupted;

/// What was told last; what was told before is gone.
pub(super) const EVENTS_MAX: usize = 64;
/// A person presses no more keys than that between two looks.
const COMMANDS_MAX: usize = 16;

/// A run as it is at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct DemoView {
    pub(crate) phase: Phase,
    /// How long workers have been leasing.
    pub(crate) elapsed: Duration,
    /// How long they are to.
    pub(crate) duration: Duration,
    /// By rising id.
    pub(crate) nodes: Vec<NodeView>,
    /// How many nodes a grant needs.
    pub(crate) quorum: usize,
    /// Who leads by its own word, in which term.
    pub(crate) leader: Option<Leader>,
    pub(crate) kills: KillStatus,
    /// How many leaders were killed, whoever did it.
    pub(crate) leader_kills: u64,
    /// Leases of which nobody knows whether they were granted.
    pub(crate) unknown: u64,
    pub(crate) stats: StatsView,
    /// The latest last.
    pub(crate) events: VecDeque<Event>,
}

/// How far a run is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The nodes start.
    #[default]
    Starting,
    /// Workers lease.
    Running,
    /// Workers have been told to stop; all nodes are to serve once more.
    Finishing,
    /// The checker is at work.
    Checking,
}

/// Who leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) node: u64,
    pub(crate) term: u64,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeView {
    pub(crate) id: u64,
    /// Where workers reach it, as a URL.
    pub(crate) url: String,
    pub(crate) state: NodeState,
    /// What it said of itself when it was asked last; none where it did not answer.
    pub(crate) status: Option<NodeStatus>,
}

/// How the process of a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// It runs, and is not ready yet.
    Starting,
    /// It was seen to be ready.
    Ready,
    /// It was told to end (SIGTERM), and has not yet.
    Stopping,
    /// It was killed, and is started again by itself.
    Down,
    /// A person killed it: it stays down until it is restarted.
    KilledByUser,
    /// A person stopped it: the same.
    StoppedByUser,
}

impl NodeState {
    /// Whether its process runs.
    pub(crate) fn is_running(self) -> bool {
        match self {
            Self::Starting | Self::Ready | Self::Stopping => true,
            Self::Down | Self::KilledByUser | Self::StoppedByUser => false,
        }
    }
}

/// What a node says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    /// The last log index that its state holds, by the leader's survey.
    pub(crate) applied: Option<u64>,
    /// How many entries it is behind the leader, by the leader's word.
    pub(crate) lag: Option<u64>,
}

/// What becomes of the kills that nobody has to ask for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum KillStatus {
    /// The nodes killed last are on their way back.
    #[default]
    Recovering,
    /// The next one comes in this time.
    Next(Duration),
    /// A person paused them.
    Paused,
    /// One more node lost would leave no majority.
    Unsafe,
    /// What is left of the run is for seeing that service resumed.
    Finished,
}

/// What the answers say that workers got.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StatsView {
    /// Leases that were granted, each key's once.
    pub(crate) grants: u64,
    /// Grants a second, over the last second.
    pub(crate) rate: u64,
    /// Of the grants of the last seconds; none without any.
    pub(crate) latency: Option<Latency>,
    /// Grants a second, slice after slice of time, the latest last.
    pub(crate) trace: Vec<u64>,
    /// In the order in which they were started.
    pub(crate) workers: Vec<WorkerView>,
    /// Grants that share a value with another, as far as was seen in passing.
    pub(crate) duplicates: u64,
    /// Grants that are not above one that was received before they were asked for, as far as was seen in passing.
    pub(crate) order_violations: u64,
}

/// From the question to the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Latency {
    /// Half of the grants took no longer.
    pub(crate) p50: Duration,
    /// 99 of 100 took no longer.
    pub(crate) p99: Duration,
}

/// A worker, and what it was granted last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WorkerView {
    pub(crate) name: String,
    pub(crate) sequence: String,
    pub(crate) last: Option<LastGrant>,
}

/// A grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastGrant {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The node that answered.
    pub(crate) node: Option<u64>,
    /// How long ago.
    pub(crate) age: Duration,
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    /// Since the beginning of the run.
    pub(crate) at: Duration,
    pub(crate) text: String,
}

/// What a person wants done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    /// To this node. Where none is named: to the leader, and a restart to all that are down.
    Node(NodeAction, Option<u64>),
    /// No more kills by themselves, or again.
    PauseKills,
    /// Nothing but time: whoever reads or chooses has not seen enough.
    Extend,
}

/// What can be done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeAction {
    /// As by kill -9.
    Kill,
    /// Told to end (SIGTERM).
    Stop,
    Restart,
}

/// The run's end of what leads to a person.
pub(crate) struct Console {
    pub(super) views: watch::Sender<DemoView>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) finish: CancellationToken,
    pub(super) abort: CancellationToken,
    pub(super) interrupted: BoxFuture<'static, ()>,
}

/// A person's end.
#[derive(Debug, Clone)]
pub(crate) struct Remote {
    views: watch::Receiver<DemoView>,
    commands: mpsc::Sender<Command>,
    finish: CancellationToken,
    abort: CancellationToken,
}

/// Both ends, in a runtime. From now on a signal ends the run, and not the process.
pub(crate) fn remote() -> (Console, Remote) {
    let (views, view_receiver) = watch::channel(DemoView::default());
    let (command_sender, commands) = mpsc::channel(COMMANDS_MAX);
    let (finish, abort) = (CancellationToken::new(), CancellationToken::new());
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
    /// How the run is now; nothing once it has ended.
    pub(crate) fn view(&mut self) -> Option<DemoView> {
        self.views.has_changed().ok()?;
        Some(self.views.borrow_and_update().clone())
    }

    /// Has something done. What comes faster than it can be done is dropped.
    pub(crate) fn send(&self, command: Command) {
        self.commands.try_send(command).ok();
    }

    /// Has the run end early, with its verdict. Asked for again, or when it is finishing: at once and without.
    pub(crate) fn request_finish(&self) {
        let phase = self.views.borrow().phase;
        if self.finish.is_cancelled() || phase == Phase::Finishing {
            self.abort();
        }
        self.finish.cancel();
    }

    /// Has the run end at once.
    pub(crate) fn abort(&self) {
        self.abort.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a run that is told to end so often in this phase is to finish, and is to end at once.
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

    // A person whose keys do nothing for a while presses them again.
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
