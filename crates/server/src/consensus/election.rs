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
//! Likewise, a new leader allows its followers twice the duration of its election for the first
//! commit before it expects a quorum.
//!
//! A leader without a quorum pauses its heartbeats, on and off, after about 1 s. A follower that it
//! still reaches can then vote for another node. The leader itself votes only after openraft's
//! lease of about 3 s has expired, which delays an election that needs its vote.
//!
//! A node with a hung disk still acknowledges heartbeats. A leader therefore also counts as without
//! a quorum while its commits are stalled and a voter is silent, because that voter may complete
//! a majority with working disks. If all voters respond, a majority of the disks is slow, and no other
//! leader would commit sooner.
//!
//! Invariant: this module only starts pre-votes, rejects candidates, pauses heartbeats, and ends
//! the period in which Raft ignores candidates. Raft is safe under any such timing, and no read
//! relies on a lease.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::{Instant as _, WatchReceiver as _};
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use rand::Rng as _;
use tokio::time::{Instant, sleep_until};

use super::handle::RaftHandle;
use super::history::HistoryCheck;
use crate::config::Timing;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::types::{LogId, TypeConfig, Vote};

/// The time without a commit after which a leader's quorum counts as unable to write. It is the
/// default timeout of a lease. A faster quorum still grants, and an election would need its disks too.
const COMMIT_STALL: Duration = Duration::from_secs(5);
/// The number of times that consecutive failed elections double the timeout. The wait never
/// exceeds [`Timing::long_election`].
const DOUBLINGS: u32 = 4;
/// The silence, in fsyncs, that a node tolerates during an election. The winner's first heartbeat
/// follows 2 fsyncs after its vote request, and each of those may have to wait for an earlier write.
const ELECTION_FSYNCS: u32 = 4;
/// The longest fsync that an election allows for. A slower disk cannot serve a lease in time.
/// Test: `election_time_follows_the_fsync_up_to_the_limit`.
const FSYNC_TIME_MAX: Duration = COMMIT_STALL;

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

    /// Returns the reply that rejects a candidate.
    fn rejection(&self) -> VoteResponse<TypeConfig> {
        VoteResponse::new(self.vote, self.last_log_id, false)
    }

    /// Returns whether this node is a leader that has lost its quorum, or whose quorum cannot write
    /// while another one might.
    fn is_without_quorum(&self, handle: &RaftHandle, commits: Commits) -> bool {
        if !self.is_leader {
            return false;
        }
        if commits == Commits::Advancing {
            return false;
        }
        if !handle.has_leader_contact() {
            return true;
        }
        #[cfg(test)]
        if Bug::StalledLeaderKept.is_injected() {
            return false;
        }
        commits == Commits::Stalled && has_silent_voter(handle)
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

/// A leader's commits since the previous check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Commits {
    Advancing,
    /// Nothing was committed, but the log is idle or the disks may only be slow.
    Waiting,
    /// An entry has waited for `COMMIT_STALL`.
    Stalled,
}

/// Follows the commit index from one check to the next.
#[derive(Debug, Default)]
struct CommitWatch {
    committed: Option<LogId>,
    pending_since: Option<Instant>,
}

impl CommitWatch {
    fn observe(&mut self, state: &VoteState) -> Commits {
        if self.committed != state.committed {
            self.committed = state.committed;
            self.pending_since = None;
            return Commits::Advancing;
        }
        // `None` is an empty log, which is below every log id.
        let has_uncommitted = state.committed < state.last_log_id;
        if !state.is_leader || !has_uncommitted {
            self.pending_since = None;
            return Commits::Waiting;
        }
        let since = self.pending_since.get_or_insert_with(Instant::now);
        if since.elapsed() < COMMIT_STALL {
            return Commits::Waiting;
        }
        Commits::Stalled
    }
}

/// This node's progress from its candidacy to the time at which it expects a quorum.
#[derive(Debug, Clone, Copy, Default)]
enum Campaign {
    #[default]
    None,
    Running {
        vote: Vote,
        since: Instant,
    },
    Won {
        quorum_due: Instant,
    },
}

impl Campaign {
    fn observe(&mut self, state: &VoteState) {
        let now = Instant::now();
        let is_winner = |vote: Vote| state.is_leader && vote.leader_id() == state.vote.leader_id();
        *self = match *self {
            _ if state.is_election_complete() => Self::None,
            // The voters needed this long for one fsync, and the first commit needs two more.
            Self::Running { vote, since } if is_winner(vote) => Self::Won {
                quorum_due: now + (now - since).min(FSYNC_TIME_MAX * 2) * 2,
            },
            _ if state.is_leader => *self,
            _ if state.vote.is_committed() => Self::None,
            Self::Running { vote, .. } if vote == state.vote => *self,
            _ => Self::Running {
                vote: state.vote,
                since: now,
            },
        };
    }

    /// Returns whether this node has won so recently that its followers may still be writing.
    fn awaits_followers(self) -> bool {
        matches!(self, Self::Won { quorum_due } if Instant::now() < quorum_due)
    }
}

/// A leader's quorum, followed from one check to the next.
#[derive(Debug, Default)]
struct QuorumWatch {
    campaign: Campaign,
    commits: CommitWatch,
    /// When this node became a leader without a quorum, if it is one.
    lost_at: Option<Instant>,
    pauses_heartbeats: bool,
}

impl QuorumWatch {
    fn observe(&mut self, handle: &RaftHandle, state: &VoteState, timing: Timing) {
        let commits = self.commits.observe(state);
        self.campaign.observe(state);
        if self.campaign.awaits_followers() || !state.is_without_quorum(handle, commits) {
            if self.lost_at.is_some() && state.is_leader {
                tracing::debug!(?commits, "this leader has a working quorum");
            }
            self.lost_at = None;
            self.pauses_heartbeats = false;
            return;
        }
        if self.lost_at.is_none() {
            tracing::debug!(
                ?commits,
                is_acknowledged = handle.has_leader_contact(),
                "this leader has no working quorum"
            );
        }
        let without_quorum = self.lost_at.get_or_insert_with(Instant::now).elapsed();
        let pauses = pauses_heartbeats(without_quorum, timing);
        if pauses == self.pauses_heartbeats {
            return;
        }
        self.pauses_heartbeats = pauses;
        if pauses {
            tracing::debug!(
                ?without_quorum,
                "pausing heartbeats so that followers can elect another leader"
            );
        } else {
            tracing::debug!(?without_quorum, "resuming heartbeats to find a quorum");
        }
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
        switches.heartbeat(!quorum_watch.pauses_heartbeats);
        // openraft's timer runs during the fsync of a vote, and would interrupt a slow election.
        switches.elect(state.elects_itself(handle));
        let mut wait = match state.lease_left(handle, Some(timer.started)) {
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

/// Returns whether another voter has not acknowledged this leader within the maximum election
/// timeout.
fn has_silent_voter(handle: &RaftHandle) -> bool {
    let limit = handle.timing().election_max();
    let metrics = handle.raft().metrics();
    let metrics = metrics.borrow_watched();
    let silence = |voter| Some(metrics.heartbeat.as_ref()?.get(&voter)?.as_ref()?.elapsed());
    let voters = metrics.membership_config.membership().voter_ids();
    voters
        .filter(|voter| *voter != handle.node())
        .any(|voter| silence(voter).is_none_or(|silence| limit <= silence))
}

/// Returns whether a leader that has had no quorum for this long sends no heartbeats. It alternates:
/// a pause lets the followers that it still reaches vote for another node, and the heartbeats in
/// between find a quorum that has returned.
fn pauses_heartbeats(without_quorum: Duration, timing: Timing) -> bool {
    // Longer than a follower of release 0.1.0 waits before it starts an election.
    let period = timing.election_max() * 3;
    without_quorum.as_millis() / period.as_millis().max(1) % 2 == 1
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
    fn leader_without_a_quorum_alternates_heartbeats_and_pauses() {
        let pauses = |millis| pauses_heartbeats(Duration::from_millis(millis), Timing::default());

        assert_eq!(
            [0, 719, 720, 1_439, 1_440].map(pauses),
            [false, false, true, true, false]
        );
    }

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
