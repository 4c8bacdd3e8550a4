//! The fence: rejects grants that contradict what this client has already been granted.
//!
//! Such grants come from a cluster that was restored with too small an advance, or from an old
//! cluster that still runs alongside its restored successor. The fence remembers the highest id of
//! each sequence, the latest epoch and the cluster id.
//!
//! Ordering (I2) follows real time, so a grant is compared with the highest id known when its
//! request was sent. Responses to concurrent leases may arrive in any order. A replay of the
//! caller's key is exempt, because its range may be older than other grants. Every grant, even a
//! replayed one, must be above the sequence's floor.
//!
//! A grant that is not above those ids is a *repeat*, and fences its sequence permanently. Each
//! rejected grant raises the cluster's mark, so a later lease would soon pass with ids that other
//! workers hold.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Mutex, RwLock};

use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::GrantBody;

use crate::types::LOG_TARGET;
use crate::types::error::{ClientError, FenceReason};
use crate::types::grant::Grant;

/// The most sequences that the fence remembers. It forgets the less recently leased half when it is
/// full.
/// Test: `full_fence_forgets_idle_sequences_and_keeps_active_ones`.
const REMEMBERED_MAX: usize = 100_000;

/// How many of the client's nodes reported a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportedBy {
    Majority,
    Minority,
}

/// The effect of a repeat on later leases of its sequence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum AfterRepeat {
    /// They all fail.
    #[default]
    Stop,
    /// They continue, for a verifier that records every grant and uses no id.
    Continue,
}

/// A client's record of its grants.
#[derive(Debug, Default)]
pub(crate) struct Fence {
    /// The only cluster whose grants are accepted, if the user named one.
    pinned: Option<String>,
    after_repeat: AfterRepeat,
    seen: Mutex<FenceState>,
    /// The error of each fenced sequence, which is never forgotten. It has its own lock, so that a
    /// forked child can copy it while other threads read it. The lock order is `seen`, `fenced`.
    fenced: RwLock<BTreeMap<SequenceName, ClientError>>,
}

#[derive(Debug, Clone, Default)]
struct FenceState {
    /// `None` until the first grant or report.
    current_cluster: Option<CurrentCluster>,
    /// Whether a majority of the nodes has ever reported one cluster.
    confirmed: bool,
    /// The most recently leased sequences.
    recent: BTreeMap<SequenceName, SequenceState>,
    /// The previous contents of `recent`.
    older: BTreeMap<SequenceName, SequenceState>,
}

/// The cluster with the highest epoch that the client has seen.
#[derive(Debug, Clone)]
struct CurrentCluster {
    epoch: u64,
    id: String,
}

/// What earlier grants have shown about a sequence.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SequenceState {
    /// The highest id granted so far. Every later request must get higher ids.
    pub(crate) highest: Option<u64>,
    /// Whether the latest grant came from a cached sequence.
    pub(crate) cached: bool,
    /// The epoch of the latest grant.
    epoch: u64,
    /// The id that even a replayed or concurrent grant must exceed. A new epoch raises it.
    floor: Option<u64>,
}

impl SequenceState {
    /// Returns the floor for a grant of `epoch`, which is at least that of the latest grant.
    fn floor_in(&self, epoch: u64) -> Option<u64> {
        if self.epoch < epoch {
            self.highest
        } else {
            self.floor
        }
    }
}

impl Fence {
    pub(crate) fn new(pinned: Option<String>, after_repeat: AfterRepeat) -> Self {
        Self {
            pinned,
            after_repeat,
            ..Self::default()
        }
    }

    /// Returns a copy for a forked child. Never blocks: a part of the copy is empty if another
    /// thread had exclusive access to it at the fork.
    pub(crate) fn after_fork(&self) -> Self {
        let seen = self.seen.try_lock().map(|seen| seen.clone());
        let fenced = self.fenced.try_read().map(|fenced| fenced.clone());
        Self {
            pinned: self.pinned.clone(),
            after_repeat: self.after_repeat,
            seen: Mutex::new(seen.unwrap_or_default()),
            fenced: RwLock::new(fenced.unwrap_or_default()),
        }
    }

    /// Checks that the client has seen no repeat of this sequence.
    ///
    /// # Errors
    /// The [`ClientError::Fenced`] of the first repeat.
    pub(crate) fn check_sequence(&self, sequence: &SequenceName) -> Result<(), ClientError> {
        let fenced = self.fenced.read().ignore_poison();
        fenced.get(sequence).cloned().map_or(Ok(()), Err)
    }

    pub(crate) fn pinned(&self) -> Option<&str> {
        self.pinned.as_deref()
    }

    /// Returns the pinned cluster, or else the current one.
    pub(crate) fn expected_cluster(&self) -> Option<String> {
        self.pinned.clone().or_else(|| {
            let seen = self.seen.lock().ignore_poison();
            Some(seen.current_cluster.as_ref()?.id.clone())
        })
    }

    /// Returns whether this is the client's current cluster and the client has accepted grants.
    pub(crate) fn has_grants_from(&self, cluster: &str) -> bool {
        let seen = self.seen.lock().ignore_poison();
        let current = seen.current_cluster.as_ref();
        seen.has_grants() && current.is_some_and(|current| current.id == cluster)
    }

    /// Returns whether this cluster differs from the client's current one and has no higher epoch.
    pub(crate) fn is_foreign(&self, epoch: u64, cluster: &str) -> bool {
        let seen = self.seen.lock().ignore_poison();
        let current = seen.current_cluster.as_ref();
        current.is_some_and(|current| current.id != cluster && epoch <= current.epoch)
    }

    /// Records the cluster that the nodes reported. Unless its epoch is higher, it does not replace
    /// a cluster that has granted ids, and a minority's report does not replace a majority's.
    pub(crate) fn expect_cluster(&self, epoch: u64, cluster: &str, by: ReportedBy) {
        let mut seen = self.seen.lock().ignore_poison();
        if seen.is_cluster_replaceable(by) {
            seen.current_cluster = None;
        }
        if by == ReportedBy::Majority {
            seen.confirmed = true;
        }
        seen.remember_cluster(epoch, cluster);
    }

    /// Returns what earlier grants have shown about a sequence.
    pub(crate) fn sequence_state(&self, sequence: &SequenceName) -> SequenceState {
        self.seen.lock().ignore_poison().sequence_state(sequence)
    }

    /// Forgets that a sequence is cached, because its settings have changed.
    pub(crate) fn forget_settings(&self, sequence: &SequenceName) {
        let mut seen = self.seen.lock().ignore_poison();
        if let Some(known) = seen.sequence_state_mut(sequence) {
            known.cached = false;
        }
    }

    /// Accepts and records a grant that is above `previous_highest` and the sequence's floor.
    ///
    /// # Errors
    /// [`ClientError::Fenced`] if the grant is not above those ids, comes from an older epoch or
    /// another cluster, or belongs to a fenced sequence.
    pub(crate) fn admit(
        &self,
        grant: Grant,
        previous_highest: Option<u64>,
    ) -> Result<Grant, ClientError> {
        let sequence = &grant.body().sequence;
        let mut seen = self.seen.lock().ignore_poison();
        // The request may have been in flight when another one revealed a repeat.
        self.check_sequence(sequence)?;
        let Err(reason) = self.check(&seen, &grant, previous_highest) else {
            seen.remember(&grant);
            return Ok(grant);
        };
        let is_too_low = matches!(reason, FenceReason::NotAbove { .. });
        let error = ClientError::Fenced {
            grant: Box::new(grant.clone()),
            reason,
        };
        if is_too_low && self.after_repeat == AfterRepeat::Stop {
            let mut fenced = self.fenced.write().ignore_poison();
            fenced.insert(sequence.clone(), error.clone());
        }
        // A subscriber may take ids itself.
        drop(seen);
        let cluster = grant.cluster();
        if is_too_low {
            tracing::error!(target: LOG_TARGET, cluster, %error, "rejected a grant as fenced; the cluster is repeating ids");
        } else {
            tracing::debug!(target: LOG_TARGET, cluster, %error, "the fence rejected a grant");
        }
        Err(error)
    }

    /// Checks a grant against the rules under "The fence" in `docs/internals/clients.md`.
    ///
    /// The cluster is checked before the ids. A grant from the wrong cluster does not make later
    /// grants unsafe, so it must not fence the sequence as [`FenceReason::NotAbove`] does.
    fn check(
        &self,
        seen: &FenceState,
        grant: &Grant,
        previous_highest: Option<u64>,
    ) -> Result<(), FenceReason> {
        // A pinned client rejects every other cluster, even one with a higher epoch.
        if let Some(pinned) = self.pinned()
            && pinned != grant.cluster()
        {
            let seen = pinned.to_owned();
            return Err(FenceReason::OtherCluster { seen });
        }
        seen.check_cluster(grant)?;
        seen.check_ids(grant, previous_highest)
    }
}

impl FenceState {
    fn has_grants(&self) -> bool {
        !self.recent.is_empty()
    }

    /// Returns whether a report replaces the current cluster even if its epoch is not higher.
    fn is_cluster_replaceable(&self, by: ReportedBy) -> bool {
        // Another cluster could repeat the ids that this client has accepted.
        if self.has_grants() {
            return false;
        }
        match by {
            ReportedBy::Majority => true,
            // A minority may be a node that lost its disk and bootstrapped a new cluster.
            ReportedBy::Minority => !self.confirmed,
        }
    }

    fn sequence_state(&self, sequence: &SequenceName) -> SequenceState {
        let known = self.recent.get(sequence);
        let known = known.or_else(|| self.older.get(sequence));
        known.copied().unwrap_or_default()
    }

    fn sequence_state_mut(&mut self, sequence: &SequenceName) -> Option<&mut SequenceState> {
        let Self { recent, older, .. } = self;
        recent.get_mut(sequence).or_else(|| older.get_mut(sequence))
    }

    /// Rejects a grant from an older epoch, or from another cluster in the same epoch.
    fn check_cluster(&self, grant: &Grant) -> Result<(), FenceReason> {
        let Some(current) = &self.current_cluster else {
            return Ok(());
        };
        // Epochs never decrease, so even a delayed response from an older epoch is rejected.
        if grant.epoch() < current.epoch {
            let seen = current.epoch;
            return Err(FenceReason::OldEpoch { seen });
        }
        // A restored cluster has a new id and a higher epoch, and replaces the current one.
        if current.epoch < grant.epoch() {
            return Ok(());
        }
        // Another cluster in the same epoch is not a successor, so both can grant the same ids.
        if grant.cluster() != current.id {
            let seen = current.id.clone();
            return Err(FenceReason::OtherCluster { seen });
        }
        Ok(())
    }

    /// Rejects a grant that is not above the client's earlier grants. These are the grants that it
    /// had received when it sent the request, and all up to the floor.
    fn check_ids(&self, grant: &Grant, previous_highest: Option<u64>) -> Result<(), FenceReason> {
        let known = self.sequence_state(&grant.body().sequence);
        let floor = known.floor_in(grant.epoch());
        // `None` is below every id, so the result is `None` only if there is no earlier grant.
        let Some(highest) = previous_highest.max(floor) else {
            return Ok(());
        };
        if grant.first() <= highest {
            return Err(FenceReason::NotAbove { highest });
        }
        Ok(())
    }

    /// Makes this cluster the current one if it is the first, or has a higher epoch.
    fn remember_cluster(&mut self, epoch: u64, cluster: &str) {
        if let Some(current) = &self.current_cluster
            && epoch <= current.epoch
        {
            return;
        }
        let id = cluster.to_owned();
        self.current_cluster = Some(CurrentCluster { epoch, id });
    }

    fn remember(&mut self, grant: &Grant) {
        self.remember_cluster(grant.epoch(), grant.cluster());
        let GrantBody {
            sequence, cached, ..
        } = grant.body();
        let known = match self.recent.get_mut(sequence) {
            Some(known) => known,
            None => {
                let known = self.older.remove(sequence).unwrap_or_default();
                if self.recent.len() >= REMEMBERED_MAX / 2 {
                    self.older = mem::take(&mut self.recent);
                }
                self.recent.entry(sequence.clone()).or_insert(known)
            }
        };
        known.floor = known.floor_in(grant.epoch());
        known.epoch = grant.epoch();
        // Responses may arrive in any order, so keep the higher id. `None` is below every id.
        known.highest = known.highest.max(Some(grant.last()));
        known.cached = *cached;
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::RangeCount;
    use highwater_common::wire::Number;

    use super::*;

    fn name() -> SequenceName {
        "photos".parse().unwrap()
    }

    /// Returns a grant of 10 ids that starts at `first`.
    fn grant(first: u64, epoch: u64, cluster: &str) -> Grant {
        grant_of(&name(), first, epoch, cluster)
    }

    fn grant_of(name: &SequenceName, first: u64, epoch: u64, cluster: &str) -> Grant {
        let body = GrantBody {
            sequence: name.clone(),
            first: Number::from(first),
            last: Number::from(first + 9),
            count: 10,
            increment: Number::from(1),
            epoch,
            cluster: cluster.to_owned(),
            term: 1,
            index: 1,
            cached: false,
        };
        Grant::from_response(body, None, name, RangeCount::constant(10)).unwrap()
    }

    fn reason(passed: Result<Grant, ClientError>) -> FenceReason {
        match passed.unwrap_err() {
            ClientError::Fenced { reason, .. } => reason,
            other => panic!("{other}"),
        }
    }

    /// Returns a fence that has accepted 11 to 20.
    fn fence_with_a_grant(after_repeat: AfterRepeat) -> Fence {
        let fence = Fence::new(None, after_repeat);
        fence.admit(grant(11, 2, "a"), None).unwrap();
        fence
    }

    #[test]
    fn grant_must_be_above_earlier_grants() {
        let fence = fence_with_a_grant(AfterRepeat::Stop);
        assert_eq!(fence.sequence_state(&name()).highest, Some(20));

        let overlapping = fence.admit(grant(20, 3, "b"), Some(20));

        assert_eq!(
            overlapping.unwrap_err().to_string(),
            "do not use ids 20 to 29 of photos, granted in epoch 3: this client has already \
             received ids up to 20, so the cluster was rolled back, or restored with too small an \
             advance; stop taking ids, repair the cause as docs/guide/clients.md#fenced-refills \
             describes, and only then restart this process"
        );
    }

    #[test]
    fn only_a_repeat_fences_its_sequence() {
        let new = Some(20);
        for (case, granted, highest, is_accepted, is_fenced) in [
            ("next range", grant(21, 2, "a"), new, true, false),
            ("restored", grant(21, 3, "b"), new, true, false),
            ("overtaken or replayed", grant(1, 2, "a"), None, true, false),
            ("older epoch", grant(1, 1, "b"), new, false, false),
            ("other cluster", grant(1, 2, "b"), new, false, false),
            ("rolled back", grant(11, 2, "a"), new, false, true),
            ("restored too low", grant(11, 3, "b"), new, false, true),
            ("replayed repeat", grant(1, 3, "b"), None, false, true),
        ] {
            let fence = fence_with_a_grant(AfterRepeat::Stop);

            assert_eq!(fence.admit(granted, highest).is_ok(), is_accepted, "{case}");

            assert_eq!(fence.check_sequence(&name()).is_err(), is_fenced, "{case}");
            let later = fence.admit(grant(1_000, 4, "c"), new);
            assert_eq!(later.is_err(), is_fenced, "{case}");
            let albums = grant_of(&"albums".parse().unwrap(), 1, 4, "c");
            fence.admit(albums, None).unwrap();
        }
    }

    #[test]
    fn verifier_continues_after_a_repeat() {
        let fence = fence_with_a_grant(AfterRepeat::Continue);

        fence.admit(grant(11, 2, "a"), Some(20)).unwrap_err();

        fence.admit(grant(21, 2, "a"), Some(20)).unwrap();
    }

    #[test]
    fn child_stays_fenced_even_if_other_threads_were_leasing() {
        let fence = fence_with_a_grant(AfterRepeat::Stop);
        fence.admit(grant(11, 2, "a"), Some(20)).unwrap_err();

        let _admitting = fence.seen.lock().ignore_poison();
        let _checking = fence.fenced.read().ignore_poison();

        assert!(fence.after_fork().check_sequence(&name()).is_err());
    }

    #[test]
    fn concurrent_grants_may_arrive_in_any_order() {
        let fence = Fence::default();
        let previous_highest = [
            fence.sequence_state(&name()).highest,
            fence.sequence_state(&name()).highest,
        ];

        fence.admit(grant(11, 1, "a"), previous_highest[0]).unwrap();
        fence.admit(grant(1, 1, "a"), previous_highest[1]).unwrap();

        assert_eq!(fence.sequence_state(&name()).highest, Some(20));
    }

    #[test]
    fn every_grant_must_be_above_the_ids_of_earlier_epochs() {
        let fence = Fence::default();
        fence.admit(grant(1, 1, "a"), None).unwrap();
        fence.admit(grant(21, 2, "b"), None).unwrap();
        fence.admit(grant(11, 2, "b"), None).unwrap();

        let concurrent = fence.admit(grant(1, 2, "b"), None);

        assert_eq!(reason(concurrent), FenceReason::NotAbove { highest: 10 });
    }

    #[test]
    fn grant_from_older_epoch_is_rejected() {
        let fence = Fence::default();
        let previous_highest = fence.sequence_state(&name()).highest;
        fence.admit(grant(1, 7, "b"), previous_highest).unwrap();

        let late = fence.admit(grant(100, 6, "a"), previous_highest);

        assert_eq!(reason(late), FenceReason::OldEpoch { seen: 7 });
        // A restore produces a higher epoch, which is accepted.
        fence.admit(grant(11, 8, "c"), Some(10)).unwrap();
    }

    #[test]
    fn full_fence_forgets_idle_sequences_and_keeps_active_ones() {
        let fence = Fence::default();
        let idle = |number: usize| format!("s{number}").parse::<SequenceName>().unwrap();
        fence.admit(grant(101, 1, "a"), None).unwrap();
        let fenced = "fenced".parse().unwrap();
        let repeat = grant_of(&fenced, 1, 1, "a");
        fence.admit(repeat, Some(10)).unwrap_err();

        for number in 0..=REMEMBERED_MAX {
            let granted = grant_of(&idle(number), 1, 1, "a");
            fence.admit(granted, None).unwrap();
            if number % 10_000 == 0 {
                fence.admit(grant(1, 1, "a"), None).unwrap();
            }
        }

        assert!(fence.check_sequence(&fenced).is_err());
        assert_eq!(fence.sequence_state(&idle(0)).highest, None);
        assert_eq!(fence.sequence_state(&name()).highest, Some(110));
        let seen = fence.seen.lock().ignore_poison();
        assert!(seen.recent.len() + seen.older.len() <= REMEMBERED_MAX);
    }

    #[test]
    fn pinned_fence_rejects_another_cluster_of_any_epoch() {
        let fence = Fence::new(Some("a".to_owned()), AfterRepeat::Stop);

        let restored = fence.admit(grant(1, 7, "b"), None);

        let seen = "a".to_owned();
        assert_eq!(reason(restored), FenceReason::OtherCluster { seen });
        fence.admit(grant(1, 1, "a"), None).unwrap();
    }

    #[test]
    fn child_inherits_the_fence_and_does_not_block_on_its_lock() {
        let fence = Fence::default();
        fence.admit(grant(1, 1, "a"), None).unwrap();
        assert_eq!(fence.after_fork().sequence_state(&name()).highest, Some(10));

        let _held = fence.seen.lock().ignore_poison();

        assert_eq!(fence.after_fork().sequence_state(&name()).highest, None);
    }

    #[test]
    fn grant_from_other_cluster_in_same_epoch_is_rejected() {
        let fence = Fence::default();
        fence.admit(grant(1, 1, "a"), None).unwrap();

        let other = fence.admit(grant(100, 1, "b"), None);

        let seen = "a".to_owned();
        assert_eq!(reason(other), FenceReason::OtherCluster { seen });
        assert_eq!(
            fence.sequence_state(&name()).highest,
            Some(10),
            "a rejected grant must not raise the mark"
        );
    }
}
