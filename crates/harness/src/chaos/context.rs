//! The state that the lanes of a chaos run share: the cluster, the workload, the claims on nodes,
//! and the findings.
//!
//! Invariant: except in `copies`, which runs alone, at most one node at a time loses durable state (through a stale, wiped or corrupt
//! directory). Only the process lane causes such loss, and it moves on only after the node has
//! recovered or been replaced. The cluster never has fewer voters than planned, which is at least
//! 3. The damage is therefore limited to a minority, and every acknowledged grant must survive it,
//! whatever other faults are active.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use highwater_client::Client;
use tokio::sync::{Mutex, RwLock};
use tokio::time::{Instant, sleep};

use super::ChaosPlan;
use super::coverage::{Coverage, Tally};
use super::disks::FaultLibraries;
use super::kind::Kind;
use super::schedule::Victim;
use super::workload::Workload;
use crate::HarnessError;
use crate::cluster::LocalCluster;

/// How often a condition is polled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a step waits for a leader before it continues without one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a step waits to claim its victim, which may have to be the leader.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline for one attempt of an operator's request.
const CALL_DEADLINE: Duration = Duration::from_secs(5);
/// Time allowed for any expected outcome, even with several elections, partitions and restarts in
/// between.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// A violated invariant that the history does not necessarily show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The invariant's number, such as "I10".
    pub(crate) invariant: &'static str,
    /// A description of what was observed.
    pub(crate) text: String,
}

impl Finding {
    pub(super) fn new(invariant: &'static str, text: String) -> Self {
        Self { invariant, text }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.text)
    }
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StepOutcome {
    /// The fault was observed to take effect.
    Happened,
    /// The fault did not take effect, for this reason.
    NoEffect(String),
}

impl StepOutcome {
    /// Returns the outcome of a step that could not claim a node.
    pub(super) fn no_victim() -> Self {
        Self::NoEffect("no eligible node was available".to_owned())
    }
}

/// Describes an exit code for a message. A process that a signal killed has none.
pub(super) fn describe_exit(code: Option<i32>) -> String {
    code.map_or_else(|| "a signal".to_owned(), |code| format!("code {code}"))
}

/// The kind of claim that a step holds on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// Another step may kill the node without disturbing this one.
    Shared,
    /// No other step may touch the node, and the node is allowed to exit.
    Exclusive,
}

pub(super) struct RunContext<'a> {
    pub(super) plan: &'a ChaosPlan,
    pub(super) log_sink: &'a dyn Fn(String),
    pub(super) started: Instant,
    pub(super) cluster: Mutex<LocalCluster>,
    pub(super) workload: Workload<'a>,
    pub(super) disks: FaultLibraries,
    pub(super) coverage: RefCell<Coverage>,
    pub(super) tally: RefCell<Tally>,
    pub(super) findings: RefCell<Vec<Finding>>,
    /// Each step holds this for reading. A step that needs the whole cluster holds it for writing.
    pub(super) step_lock: RwLock<()>,
    /// Held during a membership change, so that the number of voters stays as counted.
    pub(super) membership_lock: Mutex<()>,
    claims: RefCell<Vec<(u64, Claim)>>,
}

/// A step's claim on a node. Dropping it releases the claim.
pub(super) struct ClaimGuard<'a> {
    claims: &'a RefCell<Vec<(u64, Claim)>>,
    pub(super) node: u64,
    claim: Claim,
}

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        let mut claims = self.claims.borrow_mut();
        let own = (self.node, self.claim);
        if let Some(at) = claims.iter().position(|claim| *claim == own) {
            claims.swap_remove(at);
        }
    }
}

impl<'a> RunContext<'a> {
    pub(super) fn new(
        plan: &'a ChaosPlan,
        log_sink: &'a dyn Fn(String),
        cluster: LocalCluster,
        workload: Workload<'a>,
        disks: FaultLibraries,
    ) -> Self {
        Self {
            plan,
            log_sink,
            started: Instant::now(),
            cluster: Mutex::new(cluster),
            workload,
            disks,
            coverage: RefCell::new(Coverage::of(&plan.schedule.kinds)),
            tally: RefCell::default(),
            findings: RefCell::default(),
            step_lock: RwLock::new(()),
            membership_lock: Mutex::new(()),
            claims: RefCell::default(),
        }
    }

    pub(super) fn log(&self, text: impl fmt::Display) {
        let seconds = self.started.elapsed().as_secs_f64();
        (self.log_sink)(format!("{seconds:6.1} s  {text}"));
    }

    pub(super) fn report_violation(&self, invariant: &'static str, text: String) {
        let finding = Finding::new(invariant, text);
        self.log(format_args!("VIOLATION {finding}"));
        self.findings.borrow_mut().push(finding);
    }

    pub(super) fn update_tally(&self, count: impl FnOnce(&mut Tally)) {
        count(&mut self.tally.borrow_mut());
    }

    pub(super) fn missing(&self) -> Vec<Kind> {
        self.coverage.borrow().missing()
    }

    /// Builds a client for all current nodes.
    pub(super) async fn client(&self) -> Result<Client, HarnessError> {
        let nodes = Client::builder().nodes(self.cluster.lock().await.urls());
        Ok(nodes.deadline(CALL_DEADLINE).build()?)
    }

    pub(super) async fn leader(&self) -> Option<u64> {
        let status_client = self.cluster.lock().await.status_client();
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Some(leader) = status_client.leader().await {
                return Some(leader);
            }
            if deadline < Instant::now() {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the victim has no other claims, then claims it. Returns `None` on timeout.
    pub(super) async fn claim_victim(
        &self,
        victim: Victim,
        claim: Claim,
    ) -> Option<ClaimGuard<'_>> {
        self.claim_where(victim, claim, |claims| claims.is_empty())
            .await
    }

    /// Claims the victim exclusively in order to kill it. Shared claims do not block this.
    pub(super) async fn claim_for_kill(&self, victim: Victim) -> Option<ClaimGuard<'_>> {
        let free = |claims: &[Claim]| !claims.contains(&Claim::Exclusive);
        self.claim_where(victim, Claim::Exclusive, free).await
    }

    async fn claim_where(
        &self,
        victim: Victim,
        claim: Claim,
        free: impl Fn(&[Claim]) -> bool,
    ) -> Option<ClaimGuard<'_>> {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        loop {
            let leader = self.leader().await;
            let running = self.cluster.lock().await.running();
            let claims_of = |node: u64| -> Vec<Claim> {
                let claims = self.claims.borrow();
                let own = claims.iter().filter(|(of, _)| *of == node);
                own.map(|(_, claim)| *claim).collect()
            };
            let mut candidates = running;
            candidates.retain(|node| free(&claims_of(*node)));
            let chosen = match victim {
                Victim::Leader => leader.filter(|leader| candidates.contains(leader)),
                Victim::Other(number) => {
                    candidates.retain(|node| Some(*node) != leader);
                    let mut counted = candidates.iter().cycle().copied();
                    counted.nth(usize::from(number))
                }
            };
            if let Some(node) = chosen {
                return Some(self.claim_node(node, claim));
            }
            if deadline < Instant::now() {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Claims the given node without checking for other claims.
    pub(super) fn claim_node(&self, node: u64, claim: Claim) -> ClaimGuard<'_> {
        self.claims.borrow_mut().push((node, claim));
        ClaimGuard {
            claims: &self.claims,
            node,
            claim,
        }
    }

    /// Returns the nodes with an exclusive claim, whose exit is expected.
    fn exclusively_claimed(&self) -> BTreeSet<u64> {
        let claims = self.claims.borrow();
        let exclusive = claims
            .iter()
            .filter(|(_, claim)| *claim == Claim::Exclusive);
        exclusive.map(|(node, _)| *node).collect()
    }

    /// Reports and restarts nodes that exit unexpectedly. Returns only on error.
    pub(super) async fn restart_crashed_nodes(&self) -> Result<(), HarnessError> {
        loop {
            let mut cluster = self.cluster.lock().await;
            let held = self.exclusively_claimed();
            for node in cluster
                .ids()
                .into_iter()
                .filter(|node| !held.contains(node))
            {
                if let Some((status, line)) = cluster.poll_exit(node)? {
                    self.report_violation(
                        "I10",
                        format!("node {node} exited unexpectedly ({status}): {line}"),
                    );
                    cluster.start(&[node])?;
                }
            }
            drop(cluster);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a node to exit and returns its exit code and last log line, or `None` on timeout.
    pub(super) async fn wait_for_exit(
        &self,
        node: u64,
        within: Duration,
    ) -> Result<Option<(Option<i32>, String)>, HarnessError> {
        let deadline = Instant::now() + within;
        loop {
            if let Some((status, line)) = self.cluster.lock().await.poll_exit(node)? {
                return Ok(Some((status.code(), line)));
            }
            if deadline < Instant::now() {
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
