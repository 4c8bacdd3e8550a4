//! Decides when a follower gives up on its leader and starts an election.
//!
//! openraft fixes its timeouts at startup, and uses one value for three purposes: the follower's
//! timeout, the leader's lease and the time limit of a vote request. No single value suits both a
//! fast failover and a slow network. openraft therefore gets a long timeout (see `raft_config`),
//! and this module applies the real one, which follows the measured latency. openraft's own timer
//! runs only at a sole voter.
//!
//! A follower gives up when the leader's lease expires, or immediately if the leader's process
//! has exited. It rejects candidates until then, so an election needs a majority that has given up.
//!
//! Followers start their pre-votes in turn, from the highest node id down. The interval is 1/8 of a
//! heartbeat plus 2 round trips and an fsync, and at most half an election timeout. A random
//! timeout applies only after a start or a failed election. A follower that detects a pause of its
//! own process first waits 2 more heartbeats.
//!
//! An election waits for the disks that it needs. It takes 5 fsyncs in a row, which delay heartbeats
//! and their replies: the candidate and then the voters store the vote, both store it again once the
//! candidate has won, and the voters store its first entry. Until that entry is committed, a node
//! starts or supports another election only after a silence of 4 times its own fsync. Fast disks lose
//! no time, and a majority of them does not wait for a slow node. While a node waits, it measures
//! its disk again, so one slow fsync or a pause of the process does not delay the next election.
//!
//! A node that is not [fit to lead](RaftHandle::is_fit_to_lead) lets those that may be fit go first, for about
//! 1 s. Small vote requests can pass where entries do not, and its log may be the longest, so it
//! would otherwise win and fail to commit. It still campaigns as a last resort.
//!
//! `quorum_watch` has the leader's side: it gives way if it cannot commit.
//! docs/internals/elections.md lists all mechanisms that choose a leader, with their precedence.
//!
//! Invariant: this module only starts pre-votes, rejects candidates, pauses heartbeats, and ends
//! the period in which Raft ignores candidates. Raft is safe under any such timing, and no read
//! relies on a lease.

mod quorum_watch;

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::Instant as _;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use rand::Rng as _;
use tokio::time::{Instant, sleep_until};

use self::quorum_watch::QuorumWatch;
use super::handle::RaftHandle;
use super::history::HistoryCheck;
use crate::config::Timing;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{LogId, TypeConfig, Vote};

/// The number of times that consecutive failed elections double the timeout. The wait never
/// exceeds [`Timing::long_election`].
const DOUBLINGS: u32 = 4;
/// The silence, in fsyncs, that a node tolerates during an election. The winner's first heartbeat
/// follows 2 fsyncs after its vote request, and each of those may have to wait for an earlier write.
const ELECTION_FSYNCS: u32 = 4;
/// The longest fsync that an election allows for. A slower disk cannot serve a lease in time.
/// Test: `election_time_follows_the_fsync_up_to_the_limit`.
const FSYNC_TIME_MAX: Duration = Duration::from_secs(5);
/// The silence, in maximum election timeouts, after which a node campaigns although it expects to be
/// a poor leader. It leaves the other voters time for several rounds.
/// Test: `follower_with_the_longest_log_lets_a_connected_majority_go_first`.
const LAST_RESORT_TIMEOUTS: u32 = 5;

/// The part of Raft's state that elections depend on.
#[derive(Debug, Clone, Copy)]
struct VoteState {
    vote: Vote,
    /// The time since the vote changed or the leader was last heard from.
    silence: Duration,
    last_log_id: Option<LogId>,
    committed: Option<LogId>,
    is_leader: bool,
}

impl VoteState {
    /// Reads the state from the Raft core, after the messages that are already queued there.
    async fn read(handle: &RaftHandle) -> Result<Self, Fatal<TypeConfig>> {
        let state = handle.raft().with_raft_state(|state| Self {
            vote: *state.vote_ref(),
            silence: (state.vote_last_modified()).map_or(Duration::ZERO, |at| at.elapsed()),
            last_log_id: state.log_ids.last().copied(),
            committed: state.local_committed().copied(),
            is_leader: state.server_state == ServerState::Leader,
        });
        state.await
    }

    /// Returns whether this node follows a leader, and has heard from one since it started.
    fn is_following(&self, handle: &RaftHandle) -> bool {
        self.vote.is_committed()
            && self.vote.leader_id().node_id != handle.node()
            && handle.last_append().at().is_some()
    }

    /// Returns whether openraft elects this node without a timeout. It does so for a sole voter,
    /// but not if that voter's last vote was for another node.
    fn elects_itself(&self, handle: &RaftHandle) -> bool {
        self.vote.leader_id().node_id == handle.node()
            && handle.raft().voter_ids().eq([handle.node()])
    }

    /// Returns the time until this node gives up on the leader that it follows, if it follows one.
    /// The lease is measured from no earlier than `since`.
    fn lease_left(&self, handle: &RaftHandle, since: Option<Instant>) -> Option<Duration> {
        let silence = since.map_or(self.silence, |since| since.elapsed().min(self.silence));
        let leader = self.vote.leader_id().node_id;
        let lease = if handle.peers().crashes().has_crashed(leader) {
            Duration::ZERO
        } else {
            handle.timing().election_max()
        };
        self.is_following(handle)
            .then(|| lease.saturating_sub(silence))
    }

    /// Returns whether the leader for which this node last voted has committed an entry.
    fn is_election_complete(&self) -> bool {
        let committed_by = self.committed.as_ref().map(LogId::committed_leader_id);
        committed_by == Some(self.vote.leader_id())
    }

    /// Returns how much longer this node waits for the election in which it last voted. The wait
    /// ends with the winner's first commit.
    fn election_left(&self, fsync: Duration) -> Duration {
        #[cfg(test)]
        if Bug::SlowElectionInterrupted.is_injected() {
            return Duration::ZERO;
        }
        if self.is_election_complete() {
            return Duration::ZERO;
        }
        (fsync.min(FSYNC_TIME_MAX) * ELECTION_FSYNCS).saturating_sub(self.silence)
    }

    /// Returns whether this node leaves the next election to voters that are fit to lead.
    fn defers_to_others(&self, handle: &RaftHandle) -> bool {
        #[cfg(test)]
        if Bug::UnfitCandidateFirst.is_injected() {
            return false;
        }
        let limit = handle.timing().election_max() * LAST_RESORT_TIMEOUTS;
        if self.silence >= limit || handle.is_fit_to_lead() {
            return false;
        }
        // If the same fault affects every candidate, waiting only delays the failover.
        let leader = self
            .vote
            .is_committed()
            .then(|| self.vote.leader_id().node_id);
        let disconnected = handle.disconnected().clone();
        handle.raft().voter_ids().any(|voter| {
            voter != handle.node()
                && Some(voter) != leader
                && !handle.peers().crashes().has_crashed(voter)
                && !disconnected.contains(&voter)
        })
    }

    /// Returns the reply that rejects a candidate.
    fn rejection(&self) -> VoteResponse<TypeConfig> {
        VoteResponse::new(self.vote, self.last_log_id, false)
    }

    /// Returns this node's place among the voters that may replace the leader. The highest id comes
    /// first, because openraft prefers it if two candidates meet in one term.
    fn rank(&self, handle: &RaftHandle) -> Rank {
        let leader = self.vote.leader_id().node_id;
        let crashes = handle.peers().crashes();
        let mut rank = Rank::default();
        for voter in handle.raft().voter_ids() {
            if voter != leader && !crashes.has_crashed(voter) {
                rank.candidates += 1;
                rank.ahead += u32::from(handle.node() < voter);
            }
        }
        rank
    }

    /// Lets Raft vote for another node before openraft's own lease of the leader expires.
    ///
    /// A transfer request that names another node does nothing else. The lease stays off until the
    /// vote changes, so [`prepare_for_candidate`] protects a leader that comes back.
    async fn drop_lease(&self, handle: &RaftHandle) -> Result<(), Fatal<TypeConfig>> {
        let leader = self.vote.leader_id().node_id;
        if self.vote.is_committed() && leader != handle.node() {
            let request = TransferLeaderRequest::new(self.vote, leader, None);
            // Only the named node can reject the request.
            handle.raft().handle_transfer_leader(request).await?.ok();
        }
        Ok(())
    }
}

/// Prepares Raft for a pre-vote request. Returns a rejection while this node waits for an earlier
/// election, and in the cases of [`prepare_for_candidate`].
///
/// A vote request is not rejected for that reason. Its candidate has already left the earlier
/// election, which it would disrupt anyway.
pub(super) async fn prepare_for_pre_vote(
    handle: &RaftHandle,
    history: &HistoryCheck,
    request: &mut VoteRequest<TypeConfig>,
) -> Result<Option<VoteResponse<TypeConfig>>, Fatal<TypeConfig>> {
    let state = VoteState::read(handle).await?;
    let left = state.election_left(handle.disk().last_write_time());
    if left.is_zero() {
        return check_candidate(handle, history, &state, request).await;
    }
    tracing::debug!(
        candidate = %request.vote.leader_id(),
        vote = %state.vote,
        ?left,
        "rejecting a pre-vote because an earlier election may still be waiting for disks"
    );
    Ok(Some(state.rejection()))
}

/// Prepares Raft for a vote request. Returns a rejection if the candidate lacks committed
/// entries, or if this node still hears from a leader that did not transfer its leadership. The
/// latter keeps one isolated node from deposing a healthy leader.
pub(super) async fn prepare_for_candidate(
    handle: &RaftHandle,
    history: &HistoryCheck,
    request: &mut VoteRequest<TypeConfig>,
) -> Result<Option<VoteResponse<TypeConfig>>, Fatal<TypeConfig>> {
    let state = VoteState::read(handle).await?;
    check_candidate(handle, history, &state, request).await
}

async fn check_candidate(
    handle: &RaftHandle,
    history: &HistoryCheck,
    state: &VoteState,
    request: &mut VoteRequest<TypeConfig>,
) -> Result<Option<VoteResponse<TypeConfig>>, Fatal<TypeConfig>> {
    let has_leader = (state.lease_left(handle, None)).is_some_and(|left| !left.is_zero());
    if let Some(from) = &mut request.leadership_transfer_from {
        // Raft ignores its lease only for a transfer from the leader that it knows.
        *from = state.vote;
        if has_leader {
            return Ok(None);
        }
    }
    let rejection = state.rejection();
    if has_leader {
        tracing::debug!(
            candidate = %request.vote.leader_id(),
            leader = %state.vote.leader_id(),
            silence = ?state.silence,
            "rejecting a candidate because this node still hears from its leader"
        );
        return Ok(Some(rejection));
    }
    if !history.accepts_candidate(request.vote, request.last_log_id) {
        return Ok(Some(rejection));
    }
    state.drop_lease(handle).await?;
    Ok(None)
}

/// Starts a pre-vote whenever this node has lost its leader or an election has timed out.
/// Fails when Raft has stopped.
pub(super) async fn run_timer(handle: &RaftHandle) -> Result<(), Fatal<TypeConfig>> {
    let mut changes = handle.changes();
    let mut crashes = handle.peers().crashes().changes();
    let mut timer = Timer::new(VoteState::read(handle).await?.vote);
    let mut quorum_watch = QuorumWatch::default();
    loop {
        let state = VoteState::read(handle).await?;
        timer.observe(state.vote);
        let timing = handle.timing();
        quorum_watch.observe(handle, &state, timing);
        let switches = handle.raft().runtime_config();
        switches.heartbeat(!quorum_watch.pauses_heartbeats());
        // openraft's timer runs during the fsync of a vote, and would interrupt a slow election.
        switches.elect(state.elects_itself(handle));
        let mut wait = match state.lease_left(handle, Some(timer.started)) {
            // Nothing wakes this task when a link opens.
            Some(Duration::ZERO) | None if state.defers_to_others(handle) => timing.heartbeat(),
            Some(Duration::ZERO) => {
                let rank = state.rank(handle);
                if timer.turns.is_none() {
                    log_lost_leader(handle, &state, timing, rank);
                }
                timer.until_turn(timing, rank)
            }
            Some(left) => {
                if timer.turns.is_some() {
                    let leader = state.vote.leader_id();
                    tracing::debug!(%leader, "heard from the leader again; ending the pre-votes");
                }
                timer.turns = None;
                // Wake early, to detect any pause of this process that lasts most of the lease.
                left.min(timing.election_min())
            }
            None => timer.remaining(timing, state.silence),
        };
        let election_left = state.election_left(handle.disk().last_write_time());
        wait = wait.max(election_left);
        if state.is_leader || state.elects_itself(handle) {
            wait = timing.election_max();
        } else if election_left > timing.election_min() {
            // The disk may have recovered.
            handle.disk().request_measurement();
            // Neither the measurement nor the commit that ends the election wakes this task.
            wait = timing.election_min();
        } else if wait.is_zero() {
            log_pre_vote(&state, &timer);
            state.drop_lease(handle).await?;
            handle.raft().trigger().elect(true).await?;
            timer.record_pre_vote(timing, state.rank(handle));
            continue;
        }
        let mut due = Instant::now() + wait;
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() {
                return Ok(());
            },
            _ = crashes.changed() => {}
            () = sleep_until(due) => {}
        }
        while timing.heartbeat() < due.elapsed() {
            // This process was paused. Heartbeats may be unread, or the leader was paused too.
            let late = due.elapsed();
            tracing::debug!(?late, "this process was paused; postponing any election");
            due = Instant::now() + timing.reply_time() * 2;
            sleep_until(due).await;
        }
    }
}

fn log_lost_leader(handle: &RaftHandle, state: &VoteState, timing: Timing, rank: Rank) {
    let leader = state.vote.leader_id();
    tracing::debug!(
        %leader,
        has_exited = handle.peers().crashes().has_crashed(leader.node_id),
        silence = ?state.silence,
        timeout = ?timing.election_max(),
        voters_ahead = rank.ahead,
        "giving up on the leader; waiting for this node's turn to start a pre-vote"
    );
}

fn log_pre_vote(state: &VoteState, timer: &Timer) {
    let reason = match timer.turns {
        Some(turns) if turns.taken == 0 => "the leader is lost",
        Some(_) => "the previous pre-vote started no election",
        None => "no leader was heard from before the election timeout",
    };
    tracing::debug!(
        reason,
        vote = %state.vote,
        last = state.last_log_id.map(tracing::field::display),
        silence = ?state.silence,
        terms_without_leader = timer.elections,
        "starting a pre-vote"
    );
}

/// A node's place in the order in which followers start their pre-votes.
#[derive(Debug, Clone, Copy, Default)]
struct Rank {
    /// The number of followers that go first.
    ahead: u32,
    candidates: u32,
}

/// The pre-votes of a follower that has given up on its leader.
#[derive(Debug, Clone, Copy)]
struct Turns {
    next: Instant,
    taken: u32,
}

/// The election timeout of one node, with its random part and its backoff.
#[derive(Debug)]
struct Timer {
    vote: Vote,
    /// When this node saw its vote change, or last started a pre-vote without a leader. Raft's own
    /// timestamp is taken before the vote's fsync, which must not count against the timeout.
    started: Instant,
    /// A random factor from 1 to 2, so that nodes do not campaign at the same time.
    jitter: f64,
    /// The number of terms that have begun since this node last knew a leader.
    elections: u32,
    turns: Option<Turns>,
}

impl Timer {
    fn new(vote: Vote) -> Self {
        Self {
            vote,
            started: Instant::now(),
            jitter: rand::rng().random_range(1.0..2.0),
            elections: 0,
            turns: None,
        }
    }

    fn restart(&mut self) {
        *self = Self {
            elections: self.elections,
            ..Self::new(self.vote)
        };
    }

    /// Restarts the timer if the vote has changed.
    fn observe(&mut self, vote: Vote) {
        if vote == self.vote {
            return;
        }
        if vote.is_committed() {
            self.elections = 0;
        } else if vote.leader_id().term != self.vote.leader_id().term {
            self.elections = self.elections.saturating_add(1);
        }
        tracing::debug!(
            from = %self.vote,
            to = %vote,
            has_leader = vote.is_committed(),
            "vote changed; restarting the election timer"
        );
        self.vote = vote;
        self.restart();
    }

    /// Returns the time until the next pre-vote of a follower that has given up on its leader.
    fn until_turn(&mut self, timing: Timing, rank: Rank) -> Duration {
        let now = Instant::now();
        let first = Turns {
            next: now + timing.election_stagger() * rank.ahead,
            taken: 0,
        };
        let turns = self.turns.get_or_insert(first);
        turns.next.saturating_duration_since(now)
    }

    /// Schedules the next pre-vote. A follower repeats it soon at first, because the other voters
    /// may have been about to give up on the leader too.
    fn record_pre_vote(&mut self, timing: Timing, rank: Rank) {
        let Some(turns) = &mut self.turns else {
            return self.restart();
        };
        let round = timing.election_stagger() * rank.candidates.max(1);
        let pause = round * (1 << turns.taken.min(DOUBLINGS));
        turns.next = Instant::now() + pause.min(round.max(timing.election_max()));
        turns.taken = turns.taken.saturating_add(1);
    }

    /// Returns the time until the next pre-vote of a node that follows no leader. Its vote last
    /// changed or was last repeated `silence` ago.
    fn remaining(&self, timing: Timing, silence: Duration) -> Duration {
        let backoff = 1 << self.elections.saturating_sub(1).min(DOUBLINGS);
        let timeout = timing.election_min().mul_f64(self.jitter);
        // An election takes about twice as long as a leader needs for its first acknowledgment.
        let extension = timing.extension() * if self.elections == 0 { 1 } else { 2 };
        // The jitter also applies to the limit, so that nodes at the limit stay apart.
        let longest = timing.long_election() + timeout - timing.election_min();
        let round = ((timeout + extension) * backoff).min(longest);
        let round = round.saturating_sub(self.started.elapsed());
        round.max(timeout.saturating_sub(silence))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    #[test]
    fn election_time_follows_the_fsync_up_to_the_limit() {
        let left_ms = |committed_term, fsync_ms| {
            let leadership = |term| *Vote::new(term, NodeId::from(2)).leader_id();
            let fsync = Duration::from_millis(fsync_ms);
            let state = VoteState {
                vote: Vote::new_committed(2, NodeId::from(2)),
                silence: fsync,
                last_log_id: None,
                committed: Some(LogId::new(leadership(committed_term), 7)),
                is_leader: false,
            };
            state.election_left(fsync).as_millis()
        };

        let waits = [1, 2_200, 6_000, 60_000].map(|fsync| left_ms(1, fsync));

        assert_eq!(waits, [3, 6_600, 14_000, 0]);
        assert_eq!(left_ms(2, 2_200), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn follower_waits_for_its_rank_and_then_backs_off() {
        let mut timer = Timer::new(Vote::new_committed(1, NodeId::from(2)));
        let rank = Rank {
            ahead: 1,
            candidates: 2,
        };

        let waits = [(); 7].map(|()| {
            let wait = timer.until_turn(Timing::default(), rank);
            timer.record_pre_vote(Timing::default(), rank);
            wait.as_millis()
        });

        assert_eq!(waits, [5, 10, 20, 40, 80, 160, 160]);
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_doubles_with_each_failed_election_and_resets_with_a_leader() {
        let candidate = |term| Vote::new(term, NodeId::from(2));
        let mut timer = Timer::new(candidate(0));
        let mut timeout_after = |vote| {
            timer.observe(vote);
            timer.jitter = 1.0;
            let remaining = timer.remaining(Timing::default(), Duration::ZERO);
            remaining.as_millis()
        };

        let timeouts = [1, 2, 3, 4, 5, 6].map(|term| timeout_after(candidate(term)));

        assert_eq!(timeouts, [120, 240, 480, 960, 1_920, 1_920]);
        assert_eq!(timeout_after(Vote::new_committed(6, NodeId::from(2))), 120);
    }
}
