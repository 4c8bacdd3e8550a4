//! Tracks the state of the demo's node processes.
//!
//! The demo restarts the nodes that it killed itself. A node that the user killed or stopped stays
//! down until the user restarts it or the run finishes. Any other exit fails the run.

use std::path::Path;
use std::time::Duration;

use rand::seq::IndexedRandom as _;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::reporter::Reporter;
use super::view::{NodeAction, NodeState, NodeView};
use crate::HarnessError;
use crate::cluster::{ClusterSize, LocalCluster, READY_TIMEOUT, STOP_TIMEOUT, StatusClient};
use crate::node::Program;

/// How often node states are polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The local cluster and the state of each node.
#[derive(Debug)]
pub(super) struct Nodes<'a> {
    reporter: &'a Reporter<'a>,
    pub(super) cluster: LocalCluster,
    status_client: StatusClient,
    size: ClusterSize,
    nodes: Vec<Node>,
    /// Nodes that became ready and have not been reported yet.
    newly_ready: Vec<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Node {
    id: u64,
    state: NodeState,
    since: Instant,
}

impl<'a> Nodes<'a> {
    /// Creates the cluster without starting any node.
    pub(super) fn create(
        directory: &Path,
        size: ClusterSize,
        program: Program,
        reporter: &'a Reporter<'a>,
    ) -> Result<Self, HarnessError> {
        let cluster = LocalCluster::create(directory, size, program)?;
        let ids = cluster.ids();
        let view = |(id, url)| NodeView {
            id,
            url,
            state: NodeState::Starting,
            status: None,
        };
        let views = ids.iter().copied().zip(cluster.urls()).map(view).collect();
        reporter.update_view(|snapshot| {
            snapshot.nodes = views;
            snapshot.quorum = quorum(size);
        });
        let node = |id| Node {
            id,
            state: NodeState::Starting,
            since: Instant::now(),
        };
        Ok(Self {
            reporter,
            status_client: cluster.status_client(),
            cluster,
            size,
            nodes: ids.into_iter().map(node).collect(),
            newly_ready: Vec::new(),
        })
    }

    /// Starts every node that is down, including those that the user stopped, and waits until all
    /// are ready.
    pub(super) async fn start_all(&mut self) -> Result<(), HarnessError> {
        while self.any(NodeState::Stopping) {
            self.poll().await?;
            sleep(POLL_INTERVAL).await;
        }
        self.cluster.start_all()?;
        for id in self.cluster.ids() {
            if self.state(id) != NodeState::Ready {
                self.set_state(id, NodeState::Starting);
            }
        }
        self.cluster.all_ready(READY_TIMEOUT).await?;
        for id in self.cluster.ids() {
            self.set_state(id, NodeState::Ready);
        }
        Ok(())
    }

    /// Shuts down all nodes.
    pub(super) async fn stop_all(&mut self) -> Result<(), HarnessError> {
        for id in self.cluster.ids() {
            self.set_state(id, NodeState::Stopping);
        }
        self.cluster.stop_all(STOP_TIMEOUT).await
    }

    /// Returns the node that reports itself as leader.
    pub(super) async fn leader(&self) -> Option<u64> {
        self.status_client.leader().await
    }

    /// Returns how many more nodes can fail without losing the quorum.
    pub(super) fn spare(&self) -> usize {
        spare(&self.nodes, self.size)
    }

    /// Returns whether all nodes are ready, apart from those that the user killed or stopped.
    pub(super) fn are_recovered(&self) -> bool {
        !self.any(NodeState::Starting) && !self.any(NodeState::Down)
    }

    /// Kills the leader and as many followers as the quorum can spare, and returns their ids. Kills
    /// nothing if no node can be spared or the leader is not ready yet.
    pub(super) async fn kill_leader(&mut self, leader: u64) -> Result<Vec<u64>, HarnessError> {
        let victims = victims(leader, &self.nodes, self.size);
        self.cluster.kill(&victims).await?;
        for id in &victims {
            self.set_state(*id, NodeState::Down);
        }
        if !victims.is_empty() {
            self.reporter.update_view(|view| view.leader_kills += 1);
            let others = match victims.get(1..) {
                Some([other, ..]) => format!(" and node {other}"),
                _ => String::new(),
            };
            self.reporter
                .log(format_args!("killed node {leader} (leader){others}"));
        }
        Ok(victims)
    }

    /// Restarts the nodes that the demo killed itself.
    pub(super) fn start_killed(&mut self) -> Result<(), HarnessError> {
        self.start_where(|node| node.state == NodeState::Down)
            .map(drop)
    }

    /// Performs a user's action: see [`Command::Node`](super::view::Command::Node).
    pub(super) async fn perform(
        &mut self,
        action: NodeAction,
        node: Option<u64>,
    ) -> Result<(), HarnessError> {
        if action == NodeAction::Restart {
            return self.restart(node);
        }
        let leader = self.leader().await;
        let Some(id) = node.or(leader) else {
            self.reporter
                .log("there is no leader; try again after the election");
            return Ok(());
        };
        let is_leader = leader == Some(id);
        let name = if is_leader { " (leader)" } else { "" };
        match (self.state(id), action) {
            (NodeState::Down | NodeState::KilledByUser | NodeState::StoppedByUser, _) => {
                self.keep_down(id);
            }
            (NodeState::Stopping, NodeAction::Stop) => {
                self.reporter
                    .log(format_args!("node {id} is already stopping"));
            }
            (_, NodeAction::Stop) => {
                self.cluster.signal(id, Signal::TERM)?;
                self.set_state(id, NodeState::Stopping);
                self.reporter
                    .log(format_args!("you stopped node {id}{name}"));
            }
            _ => {
                self.cluster.kill(&[id]).await?;
                self.set_state(id, NodeState::KilledByUser);
                self.reporter
                    .update_view(|view| view.leader_kills += u64::from(is_leader));
                self.reporter
                    .log(format_args!("you killed node {id}{name}"));
            }
        }
        Ok(())
    }

    fn restart(&mut self, node: Option<u64>) -> Result<(), HarnessError> {
        let started = self.start_where(|one| node.is_none_or(|id| id == one.id))?;
        let text = match (started.as_slice(), node) {
            ([], None) => "no node is down".to_owned(),
            ([], Some(id)) if self.state(id) == NodeState::Stopping => {
                format!("node {id} is still stopping")
            }
            ([], Some(id)) => format!("node {id} is not down"),
            (started, _) => format!("you restarted {}", format_node_list(started)),
        };
        self.reporter.log(text);
        Ok(())
    }

    /// Keeps a node that is already down from being restarted automatically.
    fn keep_down(&mut self, id: u64) {
        if self.state(id) == NodeState::Down {
            self.set_state(id, NodeState::KilledByUser);
        }
        self.reporter.log(format_args!(
            "node {id} is already down and stays down until you press r"
        ));
    }

    /// Starts the selected nodes that are not running, and returns their ids.
    fn start_where(&mut self, chosen: impl Fn(&Node) -> bool) -> Result<Vec<u64>, HarnessError> {
        let down = |node: &&Node| !node.state.is_running() && chosen(node);
        let down: Vec<u64> = self.nodes.iter().filter(down).map(|node| node.id).collect();
        self.cluster.start(&down)?;
        for id in &down {
            self.set_state(*id, NodeState::Starting);
        }
        Ok(down)
    }

    /// Updates the state of nodes that have exited or become ready.
    pub(super) async fn poll(&mut self) -> Result<(), HarnessError> {
        let running = self
            .nodes
            .iter()
            .filter(|node| node.state.is_running())
            .count();
        for node in self.nodes.clone() {
            let Node { id, state, since } = node;
            match state {
                NodeState::Down | NodeState::KilledByUser | NodeState::StoppedByUser => {}
                NodeState::Ready => self.cluster.check_node_alive(id)?,
                NodeState::Stopping => {
                    if self.cluster.poll_exit(id)?.is_some() {
                        self.set_state(id, NodeState::StoppedByUser);
                        self.reporter.log(format_args!("node {id} exited"));
                    } else if since.elapsed() > STOP_TIMEOUT {
                        self.cluster.kill(&[id]).await?;
                        self.set_state(id, NodeState::KilledByUser);
                        self.reporter.log(format_args!(
                            "killed node {id}: it did not exit within {STOP_TIMEOUT:?}"
                        ));
                    }
                }
                NodeState::Starting => {
                    self.cluster.check_node_alive(id)?;
                    if self.status_client.is_ready(id).await {
                        self.set_state(id, NodeState::Ready);
                        self.newly_ready.push(id);
                    } else if running < quorum(self.size) {
                        // Without a quorum the node cannot become ready, so reset its timeout.
                        self.set_state(id, NodeState::Starting);
                    } else if since.elapsed() > READY_TIMEOUT {
                        return Err(self.cluster.not_ready(id, READY_TIMEOUT));
                    }
                }
            }
        }
        self.report_newly_ready();
        Ok(())
    }

    fn report_newly_ready(&mut self) {
        if self.any(NodeState::Starting) {
            return;
        }
        let mut newly_ready = std::mem::take(&mut self.newly_ready);
        newly_ready.retain(|id| self.state(*id) == NodeState::Ready);
        if newly_ready.is_empty() {
            return;
        }
        if self.nodes.iter().all(|node| node.state == NodeState::Ready) {
            self.reporter.log("all nodes are ready again");
        } else {
            self.reporter.log(format_args!(
                "ready again: {}",
                format_node_list(&newly_ready)
            ));
        }
    }

    fn any(&self, state: NodeState) -> bool {
        self.nodes.iter().any(|node| node.state == state)
    }

    fn state(&self, id: u64) -> NodeState {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.map_or(NodeState::Down, |node| node.state)
    }

    fn set_state(&mut self, id: u64, state: NodeState) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) {
            node.state = state;
            node.since = Instant::now();
        }
        self.reporter.update_view(|view| {
            if let Some(node) = view.nodes.iter_mut().find(|node| node.id == id) {
                node.state = state;
            }
        });
    }
}

fn quorum(size: ClusterSize) -> usize {
    size.losses() + 1
}

fn spare(nodes: &[Node], size: ClusterSize) -> usize {
    let missing = nodes.iter().filter(|node| node.state != NodeState::Ready);
    size.losses().saturating_sub(missing.count())
}

/// Returns the leader, followed by as many random followers as the quorum can spare.
fn victims(leader: u64, nodes: &[Node], size: ClusterSize) -> Vec<u64> {
    let mut ready: Vec<u64> = nodes
        .iter()
        .filter(|node| node.state == NodeState::Ready)
        .map(|node| node.id)
        .collect();
    let Some(more) = spare(nodes, size).checked_sub(1) else {
        return Vec::new();
    };
    let Some(at) = ready.iter().position(|id| *id == leader) else {
        return Vec::new();
    };
    ready.swap_remove(at);
    let others = ready.choose_multiple(&mut rand::rng(), more).copied();
    std::iter::once(leader).chain(others).collect()
}

fn format_node_list(ids: &[u64]) -> String {
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    format!("{noun} {}", ids.join(", "))
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::demo::nemesis::Nemesis;
    use crate::demo::view::{DemoView, KillStatus};

    /// Shell arguments for a fake node that exits on SIGTERM and serves no requests.
    const SLEEPERS: [&str; 2] = ["-c", "exec sleep 600"];

    fn reporter() -> Reporter<'static> {
        Reporter::new(None, watch::Sender::new(DemoView::default()))
    }

    /// Starts three fake nodes and marks them ready.
    fn ready<'a>(directory: &Path, reporter: &'a Reporter<'a>) -> Nodes<'a> {
        let program = Program {
            path: "/bin/sh".into(),
            arguments: SLEEPERS.map(Into::into).to_vec(),
        };
        let mut nodes = Nodes::create(directory, ClusterSize::Three, program, reporter).unwrap();
        nodes.cluster.start_all().unwrap();
        for id in 1..=3 {
            nodes.set_state(id, NodeState::Ready);
        }
        nodes
    }

    fn last_event(reporter: &Reporter<'_>) -> String {
        let snapshot = reporter.view();
        snapshot.events.back().unwrap().text.clone()
    }

    async fn wait_until_stopped(nodes: &mut Nodes<'_>, id: u64) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while nodes.state(id) == NodeState::Stopping {
            assert!(Instant::now() < deadline, "node {id} did not exit");
            nodes.poll().await.unwrap();
            sleep(POLL_INTERVAL).await;
        }
    }

    #[tokio::test]
    async fn node_stopped_by_user_stays_down_until_restarted() {
        let directory = tempfile::tempdir().unwrap();
        let reporter = reporter();
        let mut nodes = ready(directory.path(), &reporter);

        nodes.perform(NodeAction::Kill, Some(1)).await.unwrap();
        assert_eq!(last_event(&reporter), "you killed node 1");
        nodes.perform(NodeAction::Stop, Some(2)).await.unwrap();
        assert_eq!(last_event(&reporter), "you stopped node 2");
        wait_until_stopped(&mut nodes, 2).await;
        assert_eq!(last_event(&reporter), "node 2 exited");
        nodes.start_killed().unwrap();
        nodes.poll().await.unwrap();

        let states = [1, 2, 3].map(|id| nodes.state(id));
        let expected = [
            NodeState::KilledByUser,
            NodeState::StoppedByUser,
            NodeState::Ready,
        ];
        assert_eq!(states, expected);
        assert_eq!(nodes.cluster.running(), [3]);
        let snapshot: Vec<_> = reporter
            .view()
            .nodes
            .iter()
            .map(|node| node.state)
            .collect();
        assert_eq!(snapshot, expected);

        nodes.perform(NodeAction::Restart, Some(2)).await.unwrap();
        assert_eq!(last_event(&reporter), "you restarted node 2");
        assert_eq!(nodes.cluster.running(), [2, 3]);
        nodes.perform(NodeAction::Restart, None).await.unwrap();
        assert_eq!(last_event(&reporter), "you restarted node 1");
        nodes.perform(NodeAction::Restart, None).await.unwrap();
        assert_eq!(last_event(&reporter), "no node is down");
    }

    #[tokio::test]
    async fn killed_node_restarts_unless_user_keeps_it_down() {
        let directory = tempfile::tempdir().unwrap();
        let reporter = reporter();
        let mut nodes = ready(directory.path(), &reporter);

        assert_eq!(nodes.kill_leader(2).await.unwrap(), [2]);
        assert_eq!(last_event(&reporter), "killed node 2 (leader)");
        assert_eq!(reporter.view().leader_kills, 1);
        nodes.start_killed().unwrap();
        assert_eq!(nodes.state(2), NodeState::Starting);

        nodes.set_state(2, NodeState::Ready);
        assert_eq!(nodes.kill_leader(2).await.unwrap(), [2]);
        nodes.perform(NodeAction::Kill, Some(2)).await.unwrap();
        nodes.start_killed().unwrap();
        assert_eq!(nodes.state(2), NodeState::KilledByUser);
        assert_eq!(nodes.cluster.running(), [1, 3]);
    }

    #[tokio::test]
    async fn unexpected_exit_fails_the_run() {
        let directory = tempfile::tempdir().unwrap();
        let reporter = reporter();
        let mut nodes = ready(directory.path(), &reporter);
        nodes.cluster.signal(3, Signal::KILL).unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);

        let error = loop {
            assert!(Instant::now() < deadline, "the exit was not detected");
            if let Err(error) = nodes.poll().await {
                break error;
            }
        };

        assert!(
            matches!(error, HarnessError::Died { node: 3, .. }),
            "{error}"
        );
    }

    #[tokio::test]
    async fn kills_are_suspended_when_paused_or_unsafe() {
        let directory = tempfile::tempdir().unwrap();
        let reporter = reporter();
        let mut nodes = ready(directory.path(), &reporter);
        let mut nemesis = Nemesis::start(Duration::from_secs(60));

        let next = nemesis.tick(&mut nodes).await.unwrap();
        assert!(matches!(next, KillStatus::Next(_)), "{next:?}");
        nemesis.toggle_pause();
        assert_eq!(nemesis.tick(&mut nodes).await.unwrap(), KillStatus::Paused);
        nemesis.toggle_pause();
        nodes.set_state(3, NodeState::StoppedByUser);
        assert_eq!(nemesis.tick(&mut nodes).await.unwrap(), KillStatus::Unsafe);
        nodes.set_state(3, NodeState::Ready);
        let next = nemesis.tick(&mut nodes).await.unwrap();
        assert!(matches!(next, KillStatus::Next(_)), "{next:?}");
    }

    #[tokio::test]
    async fn user_input_extends_the_run() {
        let directory = tempfile::tempdir().unwrap();
        let reporter = reporter();
        let mut nodes = ready(directory.path(), &reporter);
        let mut nemesis = Nemesis::start(Duration::from_secs(1));
        assert_eq!(
            nemesis.tick(&mut nodes).await.unwrap(),
            KillStatus::Finished
        );
        let until = nemesis.until();

        nemesis.extend();

        assert!(until < nemesis.until());
        let next = nemesis.tick(&mut nodes).await.unwrap();
        assert!(matches!(next, KillStatus::Next(_)), "{next:?}");
    }

    #[test]
    fn victims_never_break_the_quorum() {
        let states = [
            NodeState::Ready,
            NodeState::Starting,
            NodeState::Stopping,
            NodeState::KilledByUser,
        ];
        for size in [ClusterSize::Three, ClusterSize::Five] {
            let count = size.nodes();
            for combination in 0..4_usize.pow(u32::try_from(count).unwrap()) {
                let node = |id| Node {
                    id,
                    state: states[combination >> (2 * (id - 1)) & 3],
                    since: Instant::now(),
                };
                let nodes: Vec<Node> = (1..=count).map(node).collect();
                let is_ready = |id: u64| {
                    let mut ready = nodes.iter().filter(|node| node.state == NodeState::Ready);
                    ready.any(|node| node.id == id)
                };
                let missing = (1..=count).filter(|id| !is_ready(*id)).count();

                let victims = victims(2, &nodes, size);

                assert!(victims.iter().all(|id| is_ready(*id)));
                let may_kill = is_ready(2) && missing < size.losses();
                assert_eq!(victims.first(), may_kill.then_some(&2));
                let expected = if may_kill { size.losses() } else { missing };
                assert_eq!(missing + victims.len(), expected.max(missing));
            }
        }
    }
}
