//! Keeps a restored node from granting until a majority of its listed hosts has joined it.
//!
//! Each restore creates a separate cluster, and restores of one backup grant the same ids. A data
//! directory joins only one cluster, so at most one of them can gain a majority (uniqueness, I1).
//!
//! Invariant: while the gate is closed, the restored node is the only member. It assigns ids to the
//! hosts that join, but does not add them, so they have no leader and need no gate of their own.

use tokio::sync::watch;

use crate::types::Address;

/// The reason why a restored cluster grants no ids yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RestoreWait {
    #[error("the restored cluster is contacting its hosts")]
    Starting,
    #[error(
        "the restored cluster needs a majority of its {listed} listed hosts, but has only {joined}"
    )]
    Minority { joined: usize, listed: usize },
    #[error("a backup was also restored at {0}, and the two clusters would grant the same ids")]
    SecondRestore(Address),
    #[error("{0} runs another cluster, which may grant the same ids as this restored one")]
    OtherCluster(Address),
}

impl RestoreWait {
    /// Returns the steps that end the wait.
    pub(crate) const fn advice(&self) -> &'static str {
        match self {
            Self::Starting | Self::Minority { .. } => {
                "start the other hosts, and check their logs if they do not join; if they are \
                 permanently lost, see docs/operate/backup.md#restore-with-too-few-hosts"
            }
            Self::SecondRestore(_) => {
                "keep only one restore, which must be the one that has granted ids if any has; \
                 see docs/reference/recovery.md#a-restored-node-waits"
            }
            Self::OtherCluster(_) => {
                "if that cluster is unrelated, remove its address from --join or the cluster \
                 file; if you forgot to stop it, stop all nodes and repeat the whole restore; if \
                 it is healthy, stop this node and run highwater reset here to join it"
            }
        }
    }
}

/// The hosts that must have joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoreQuorum {
    Majority,
    /// The operator has declared that the other hosts are lost.
    Forced,
}

/// Whether a node may grant ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Gate {
    /// An open gate never closes.
    Open,
    /// The node was restored and has never granted.
    Closed {
        reason: RestoreWait,
        /// The quorum for the next check of the hosts.
        quorum: RestoreQuorum,
    },
}

impl Gate {
    /// The first state of a restored node.
    pub(crate) const RESTORED: Self = Self::Closed {
        reason: RestoreWait::Starting,
        quorum: RestoreQuorum::Majority,
    };

    fn awaits_forced_check(&self) -> bool {
        matches!(
            self,
            Self::Closed {
                quorum: RestoreQuorum::Forced,
                ..
            }
        )
    }
}

/// The gate of one node, which the host check opens.
#[derive(Debug)]
pub(crate) struct RestoreGate(watch::Sender<Gate>);

impl RestoreGate {
    pub(crate) fn new(first: Gate) -> Self {
        Self(watch::Sender::new(first))
    }

    pub(crate) fn state(&self) -> Gate {
        self.0.borrow().clone()
    }

    /// Fails while the gate is closed.
    pub(crate) fn check(&self) -> Result<(), RestoreWait> {
        match self.state() {
            Gate::Open => Ok(()),
            Gate::Closed { reason, .. } => Err(reason),
        }
    }

    /// Records the result of a check with the quorum `used`.
    pub(crate) fn record(&self, used: RestoreQuorum, result: Result<(), RestoreWait>) {
        self.0.send_modify(|gate| {
            debug_assert!(*gate != Gate::Open, "only a closed gate is checked");
            let Err(reason) = result else {
                *gate = Gate::Open;
                return;
            };
            // A forced quorum applies to one check, so that a rejected request does not take effect
            // later. A request that arrived during this check has not had its own yet.
            let quorum = if gate.awaits_forced_check() && used != RestoreQuorum::Forced {
                RestoreQuorum::Forced
            } else {
                RestoreQuorum::Majority
            };
            *gate = Gate::Closed { reason, quorum };
        });
    }

    /// Requests a check that needs no majority, and waits for it. Returns whether the gate was
    /// closed before.
    pub(crate) async fn force(&self) -> Result<bool, RestoreWait> {
        let was_closed = self.0.send_if_modified(|gate| match gate {
            Gate::Open => false,
            Gate::Closed { quorum, .. } => {
                *quorum = RestoreQuorum::Forced;
                true
            }
        });
        tracing::debug!(
            was_closed,
            "requested a check of the hosts without a majority"
        );
        let mut changes = self.0.subscribe();
        // `self` holds the sender, so the channel never closes.
        drop(changes.wait_for(|gate| !gate.awaits_forced_check()).await);
        self.check().map(|()| was_closed)
    }
}
