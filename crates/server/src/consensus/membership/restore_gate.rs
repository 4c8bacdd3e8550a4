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

/// The gate of one node. It is open unless the node was restored and has never granted.
#[derive(Debug, Default)]
pub(crate) struct RestoreGate(watch::Sender<Option<(RestoreWait, RestoreQuorum)>>);

impl RestoreGate {
    pub(crate) fn close(&self) {
        self.0
            .send_replace(Some((RestoreWait::Starting, RestoreQuorum::Majority)));
    }

    /// Fails while the gate is closed.
    pub(crate) fn check(&self) -> Result<(), RestoreWait> {
        self.0
            .borrow()
            .clone()
            .map_or(Ok(()), |(wait, _)| Err(wait))
    }

    /// Returns the quorum for the next check of the hosts.
    pub(crate) fn quorum(&self) -> RestoreQuorum {
        let state = self.0.borrow();
        state
            .as_ref()
            .map_or(RestoreQuorum::Majority, |state| state.1)
    }

    /// Records the result of a check with the quorum `used`. A forced quorum applies to one check,
    /// so that a rejected request does not take effect later.
    pub(crate) fn record(&self, used: RestoreQuorum, result: Result<(), RestoreWait>) {
        self.0.send_modify(|state| {
            let requested = state.take().map(|state| state.1).filter(|it| *it != used);
            let next = requested.unwrap_or(RestoreQuorum::Majority);
            *state = result.err().map(|wait| (wait, next));
        });
    }

    /// Requests a check that needs no majority, and waits for it. Returns whether the gate was
    /// closed before.
    pub(crate) async fn force(&self) -> Result<bool, RestoreWait> {
        let was_closed = self.0.send_if_modified(|state| {
            *state = state.take().map(|(wait, _)| (wait, RestoreQuorum::Forced));
            state.is_some()
        });
        let is_decided = |state: &Option<_>| !matches!(state, Some((_, RestoreQuorum::Forced)));
        // `self` holds the sender, so the channel never closes.
        drop(self.0.subscribe().wait_for(is_decided).await);
        self.check().map(|()| was_closed)
    }
}
