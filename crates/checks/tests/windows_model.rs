//! An exhaustive model check of cached sequences. The model has three nodes, three leaderships,
//! arbitrary partitions, one advance, and two leases served from windows. The second lease may have
//! an idempotency key. The cached-sequences page gives the correctness argument that this model
//! checks.
//!
//! Raft is reduced to a minimum: an append carries the leader's whole log, and a lost message is a
//! step that is not taken. The state space therefore includes every partition and every delay.
//!
//! The model omits orderings that only make a violation less likely. A lease is sent just before
//! its value is taken, the leadership check starts immediately afterwards, and a committed command
//! gets its response immediately.
#![expect(
    clippy::indexing_slicing,
    reason = "nodes, leases and entries are numbered here"
)]

use std::mem;

use stateright::{Checker, Model, Property};

const NODES: usize = 3;
/// The number of nodes that can become leader. The third node only votes and stores the log.
const LEADERS: usize = 2;
const LEADERSHIPS: u8 = 3;
/// The maximum length of a log.
const LOG_MAX: usize = 3;
/// The maximum number of reservations: one per node that can become leader.
const RESERVATIONS: u8 = 2;
/// Values per window.
const WINDOW: u8 = 2;

/// A protocol rule to disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DisabledRule {
    Nothing,
    /// A lease joins a leadership check that is already in progress.
    CheckTooEarly,
    /// A node uses a window, and accepts a leadership check, from any of its leaderships.
    WindowsKept,
    /// A reservation from an earlier leadership completes late and opens a window in the current
    /// one.
    LateReservation,
    /// An advance does not close the window.
    OpenAfterAdvance,
    /// Values are taken while an advance is in flight.
    NotPaused,
    /// An advance with an unknown outcome does not close the window.
    OpenAfterUnknown,
    /// Values whose leadership check failed return to the window.
    ValuesReused,
    /// A range taken from a window is granted regardless of the commands applied since its
    /// reservation.
    AnyReservation,
    /// Leadership is never confirmed.
    NoLeaderCheck,
    /// The node that received the lease responds even if it has seen a later leadership.
    NoFollowerCheck,
    /// The single peer confirms the leader even if it has seen a later leadership.
    StalePeerConfirms,
    /// An advance completes without an entry although a deposed leader can still use a window that
    /// the log accepts.
    RecordedWindowIgnored,
}

/// Leaderships are numbered in the order they are won, regardless of the node.
type Leadership = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Command {
    Reserve,
    /// Raises the mark to this value. 0 stands for a command that is rejected.
    Advance(u8),
    /// Grants a value from the window reserved by the entry at this index.
    Taken(u8, usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    by: Leadership,
    command: Command,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Window {
    owner: Leadership,
    entry: usize,
    free: u8,
    end: u8,
}

/// The state of a lease without an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Lease {
    NotSent,
    /// A node has taken a value for the lease. `in_round` is set if the leadership check in
    /// progress covers it. `floor` is the highest value granted before the lease was sent.
    Taken {
        floor: u8,
        node: usize,
        owner: Leadership,
        value: u8,
        in_round: bool,
    },
    Answered,
}

/// The state of the keyed lease or of the advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum CommandState {
    NotSent,
    /// A value was taken from the window that `entry` reserved.
    Taken {
        floor: u8,
        value: u8,
        entry: usize,
    },
    /// The command was proposed at index `at`, and may still be overwritten.
    Proposed {
        floor: u8,
        value: u8,
        at: usize,
        by: Leadership,
    },
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Node {
    vote: Leadership,
    /// Whether the node won the election for its current vote.
    leads: bool,
    log: Vec<Entry>,
    window: Option<Window>,
    /// The reservation in flight.
    reserving: Option<(usize, Leadership)>,
    /// The index and leadership of this node's in-flight advance. The window grants nothing until
    /// its outcome is known.
    paused: Option<(usize, Leadership)>,
    /// The leadership check in progress, and whether a peer has confirmed it. That peer and this
    /// node form a majority.
    round: Option<(Leadership, bool)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; NODES],
    leaderships: u8,
    reservations: u8,
    /// Whether a leadership check has been abandoned. Exploring one such failure is enough.
    gave_up: bool,
    committed: Vec<Entry>,
    leases: [Lease; 2],
    keyed: CommandState,
    advance: CommandState,
    /// The values returned to clients.
    granted: Vec<u8>,
    /// The highest value granted, or acknowledged by an advance.
    highest: u8,
    /// Whether uniqueness or ordering has been violated.
    violated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Action {
    Elect(usize, usize),
    Append(usize, usize),
    Reserve(usize),
    Open(usize),
    Take(usize, usize),
    Acknowledge(usize, usize),
    PeerCheck(usize, usize),
    ConfirmLeadership(usize),
    FollowerCheck(usize, usize),
    GiveUp(usize),
    TakeForCommand(usize),
    ProposeTaken(usize),
    ProposeAdvance(usize, u8),
    AdvanceWithoutEntry(usize),
    Release(usize),
}

struct Cluster {
    broken: DisabledRule,
    /// Whether the second lease has an idempotency key.
    second: Second,
    advance: Advance,
}

/// The effect of the advance on the first window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Advance {
    /// The advance covers the whole window.
    Ends,
    /// The advance covers only the first value, so the window survives if that value is already
    /// taken.
    MayKeep,
    Rejected,
}

impl Advance {
    fn to(self) -> u8 {
        match self {
            Self::Ends => WINDOW,
            Self::MayKeep => 1,
            Self::Rejected => 0,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Second {
    Lease,
    Keyed,
}

/// Returns the high-water mark after applying `log`, and the index of the latest reservation unless
/// an advance follows it.
fn applied(log: &[Entry]) -> (u8, Option<usize>) {
    let mut mark: u8 = 0;
    let mut reservation = None;
    for (at, entry) in log.iter().enumerate() {
        match entry.command {
            Command::Reserve => {
                mark += WINDOW;
                reservation = Some(at);
            }
            Command::Advance(0) | Command::Taken(..) => {}
            Command::Advance(to) => {
                mark = mark.max(to);
                reservation = None;
            }
        }
    }
    (mark, reservation)
}

impl State {
    fn leads(&self, node: usize) -> Option<Leadership> {
        let node = &self.nodes[node];
        node.leads.then_some(node.vote)
    }

    /// Makes the node observe leadership `of`. Returns false if it has already seen a later one.
    fn observe_leadership(&mut self, node: usize, of: Leadership) -> bool {
        let node = &mut self.nodes[node];
        if of < node.vote {
            return false;
        }
        if node.vote < of {
            node.vote = of;
            node.leads = false;
        }
        true
    }

    fn elect(&mut self, node: usize, voter: usize) -> Option<()> {
        let last = |node: &Node| (node.log.last().map(|last| last.by), node.log.len());
        if self.leaderships == LEADERSHIPS
            || self.nodes[node].leads
            || last(&self.nodes[node]) < last(&self.nodes[voter])
        {
            return None;
        }
        self.leaderships += 1;
        let won = self.leaderships;
        for received in [node, voter] {
            self.observe_leadership(received, won);
        }
        self.nodes[node].leads = true;
        Some(())
    }

    /// Appends a command to the leader's log, and returns the state of the request that waits for
    /// it.
    fn propose(
        &mut self,
        node: usize,
        command: Command,
        floor: u8,
        value: u8,
    ) -> Option<CommandState> {
        let by = self.leads(node)?;
        // A node proposes nothing while its advance is in flight.
        let Node { log, paused, .. } = &mut self.nodes[node];
        if log.len() == LOG_MAX || paused.is_some() {
            return None;
        }
        log.push(Entry { by, command });
        let at = log.len() - 1;
        Some(CommandState::Proposed {
            floor,
            value,
            at,
            by,
        })
    }

    fn reserve(&mut self, node: usize) -> Option<()> {
        let leads = self.leads(node);
        let is_open = |window: Window| Some(window.owner) == leads && window.free <= window.end;
        if self.reservations == RESERVATIONS
            || self.nodes[node].window.is_some_and(is_open)
            || self.nodes[node].reserving.is_some()
        {
            return None;
        }
        let CommandState::Proposed { at, by, .. } = self.propose(node, Command::Reserve, 0, 0)?
        else {
            return None;
        };
        self.reservations += 1;
        self.nodes[node].reserving = Some((at, by));
        Some(())
    }

    fn propose_advance(&mut self, node: usize, to: u8) -> Option<()> {
        if self.advance != CommandState::NotSent {
            return None;
        }
        self.advance = self.propose(node, Command::Advance(to), 0, to)?;
        self.nodes[node].paused = Some((self.nodes[node].log.len() - 1, self.leads(node)?));
        Some(())
    }

    fn acknowledge(&mut self, from: usize, to: usize) -> Option<()> {
        let (by, _) = self.nodes[from].round?;
        if !self.observe_leadership(to, by) {
            return None;
        }
        self.nodes[from].round = Some((by, true));
        Some(())
    }

    /// Starts one leadership check for all leases waiting at this node, unless a check is in
    /// progress.
    fn begin_round(&mut self, node: usize) {
        let Some(by) = self.leads(node) else { return };
        if self.nodes[node].round.is_some() {
            return;
        }
        for lease in &mut self.leases {
            if let Lease::Taken {
                node: at, in_round, ..
            } = lease
                && *at == node
            {
                *in_round = true;
                self.nodes[node].round = Some((by, false));
            }
        }
    }

    fn answer(&mut self, floor: u8, value: u8) {
        self.violated |= value <= floor || self.granted.contains(&value);
        self.granted.push(value);
        self.granted.sort_unstable();
        self.highest = self.highest.max(value);
    }

    /// Returns whether the entry of leadership `by` at index `at` is committed, or `None` if it
    /// never will be.
    fn outcome(&self, at: usize, by: Leadership) -> Option<bool> {
        match self.committed.get(at) {
            Some(entry) if entry.by == by => Some(true),
            Some(_) => None,
            None => Some(false),
        }
    }
}

impl Cluster {
    fn is(&self, broken: DisabledRule) -> bool {
        self.broken == broken
    }

    /// Applies `action` to the state. Returns `None` if the action is not enabled.
    fn step(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            // A window survives only within its leadership, so one leader change is enough for
            // those advances.
            Action::Elect(..) if self.advance != Advance::Ends && state.leaderships == 2 => None,
            Action::Elect(node, voter) => state.elect(node, voter),
            Action::Append(from, to) => self.append(state, from, to),
            Action::Reserve(node) => state.reserve(node),
            Action::Open(node) => self.open(state, node),
            Action::Take(node, lease) => self.lease(state, node, lease),
            Action::Acknowledge(from, to) => state.acknowledge(from, to),
            Action::PeerCheck(node, witness) => self.peer_check(state, node, witness),
            Action::ConfirmLeadership(node) => self.confirm_leadership(state, node),
            Action::FollowerCheck(node, lease) => self.follower_check(state, node, lease),
            Action::GiveUp(node) => self.give_up(state, node),
            Action::TakeForCommand(node) => self.take_for_command(state, node),
            Action::ProposeTaken(node) => {
                let CommandState::Taken {
                    floor,
                    value,
                    entry,
                } = state.keyed
                else {
                    return None;
                };
                state.keyed = state.propose(node, Command::Taken(value, entry), floor, value)?;
                Some(())
            }
            Action::ProposeAdvance(node, to) => state.propose_advance(node, to),
            Action::AdvanceWithoutEntry(node) => self.advance_without_entry(state, node),
            Action::Release(node) => self.release(state, node),
        }
    }

    fn append(&self, state: &mut State, from: usize, to: usize) -> Option<()> {
        let by = state.leads(from)?;
        if !state.observe_leadership(to, by) {
            return None;
        }
        let log = state.nodes[from].log.clone();
        let is_new = state.committed.len() < log.len();
        if is_new && log.last().is_some_and(|last| last.by == by) {
            state.committed.clone_from(&log);
        }
        state.nodes[to].log = log;
        self.answer_commands(state);
        Some(())
    }

    /// Sends a lease and immediately takes a value for it.
    fn lease(&self, state: &mut State, node: usize, lease: usize) -> Option<()> {
        if lease == 1 && self.second == Second::Keyed {
            return None;
        }
        // The two leases are symmetric, so fix the order in which they are sent.
        let is_next = lease == 0 || state.leases[0] != Lease::NotSent;
        if state.leases[lease] != Lease::NotSent || !is_next {
            return None;
        }
        let floor = state.highest;
        let owner = state.leads(node)?;
        let value = self.take(state, node)?;
        let in_round = self.is(DisabledRule::CheckTooEarly) && state.nodes[node].round.is_some();
        state.leases[lease] = Lease::Taken {
            floor,
            node,
            owner,
            value,
            in_round,
        };
        state.begin_round(node);
        Some(())
    }

    /// Asks a single peer to confirm the leader. Unlike a heartbeat, the request does not update
    /// the peer's vote.
    fn peer_check(&self, state: &mut State, node: usize, witness: usize) -> Option<()> {
        let (by, _) = state.nodes[node].round?;
        if by < state.nodes[witness].vote && !self.is(DisabledRule::StalePeerConfirms) {
            return None;
        }
        state.nodes[node].round = Some((by, true));
        Some(())
    }

    fn confirm_leadership(&self, state: &mut State, node: usize) -> Option<()> {
        let (by, is_answered) = state.nodes[node].round?;
        if !is_answered && !self.is(DisabledRule::NoLeaderCheck) || state.leads(node) != Some(by) {
            return None;
        }
        self.end_round(state, node, Some(by));
        Some(())
    }

    /// Responds to a lease at the follower that received it. The follower and the node that took
    /// the value form a majority, and the latter had seen no later leadership when it took the
    /// value.
    fn follower_check(&self, state: &mut State, node: usize, lease: usize) -> Option<()> {
        let Lease::Taken {
            floor,
            node: by,
            owner,
            value,
            ..
        } = state.leases[lease]
        else {
            return None;
        };
        let knows_later = owner < state.nodes[node].vote && !self.is(DisabledRule::NoFollowerCheck);
        if node == by || knows_later {
            return None;
        }
        state.leases[lease] = Lease::Answered;
        state.answer(floor, value);
        Some(())
    }

    fn give_up(&self, state: &mut State, node: usize) -> Option<()> {
        state.nodes[node].round?;
        if mem::replace(&mut state.gave_up, true) {
            return None;
        }
        self.end_round(state, node, None);
        Some(())
    }

    fn take_for_command(&self, state: &mut State, node: usize) -> Option<()> {
        let is_asked = self.second == Second::Keyed && state.keyed == CommandState::NotSent;
        if !is_asked || state.nodes[node].reserving.is_some() {
            return None;
        }
        state.leads(node)?;
        let value = self.take(state, node)?;
        let entry = state.nodes[node].window?.entry;
        let floor = state.highest;
        state.keyed = CommandState::Taken {
            floor,
            value,
            entry,
        };
        Some(())
    }

    /// Responds to an advance below the mark after a linearizable read at the leader.
    fn advance_without_entry(&self, state: &mut State, node: usize) -> Option<()> {
        let is_current = state.leads(node)? == state.leaderships;
        // Each member has reported that it follows this leader.
        let is_only_leader = (0..NODES).all(|other| other == node || state.leads(other).is_none());
        let node = &state.nodes[node];
        let to = self.advance.to();
        let (mark, recorded) = applied(&state.committed);
        let is_above = match node.window.filter(|window| window.free <= window.end) {
            Some(window) => to < window.free,
            None => {
                node.reserving.is_none()
                    && (recorded.is_none()
                        || is_only_leader
                        || self.is(DisabledRule::RecordedWindowIgnored))
            }
        };
        let is_no_op = is_current && node.log == state.committed && 0 < to && to <= mark;
        if state.advance != CommandState::NotSent || !is_no_op || !is_above {
            return None;
        }
        state.advance = CommandState::Done;
        state.highest = state.highest.max(to);
        Some(())
    }

    /// Unpauses the window when the proposer learns the outcome of its advance or stops waiting.
    /// Another node may already have responded to the advance.
    fn release(&self, state: &mut State, node: usize) -> Option<()> {
        let (at, by) = state.nodes[node].paused.take()?;
        let lowest = state.nodes[node]
            .window
            .filter(|window| window.free <= window.end);
        let stays = if state.outcome(at, by) == Some(true)
            && let Some(entry) = state.committed.get(at)
            && let Command::Advance(to) = entry.command
        {
            to == 0 || lowest.is_some_and(|window| to < window.free)
        } else {
            self.is(DisabledRule::OpenAfterUnknown)
        };
        if !stays && !self.is(DisabledRule::OpenAfterAdvance) {
            let node = &mut state.nodes[node];
            node.window = None;
            node.reserving = None;
        }
        Some(())
    }

    /// Responds to the advance and the keyed lease once they are committed.
    fn answer_commands(&self, state: &mut State) {
        if let CommandState::Proposed { at, by, value, .. } = state.advance
            && state.outcome(at, by) != Some(false)
        {
            if state.outcome(at, by) == Some(true) {
                state.highest = state.highest.max(value);
            }
            state.advance = CommandState::Done;
        }
        if let CommandState::Proposed {
            floor,
            value,
            at,
            by,
        } = state.keyed
            && state.outcome(at, by) != Some(false)
        {
            state.keyed = CommandState::Done;
            if state.outcome(at, by) == Some(true)
                && let Command::Taken(_, entry) = state.committed[at].command
            {
                let (_, latest) = applied(&state.committed[..at]);
                if latest == Some(entry) || self.is(DisabledRule::AnyReservation) {
                    state.answer(floor, value);
                }
            }
        }
    }

    /// Completes a reservation, and opens its window if it committed in the current leadership.
    fn open(&self, state: &mut State, node: usize) -> Option<()> {
        let (at, by) = state.nodes[node].reserving?;
        let is_committed = state.outcome(at, by);
        if is_committed == Some(false) {
            return None;
        }
        state.nodes[node].reserving = None;
        let leads = state.leads(node);
        let is_own = leads == Some(by) || self.is(DisabledRule::LateReservation) && leads.is_some();
        if is_committed == Some(true) && is_own {
            let (end, _) = applied(&state.committed[..=at]);
            state.nodes[node].window = Some(Window {
                owner: leads?,
                entry: at,
                free: end - WINDOW + 1,
                end,
            });
        }
        Some(())
    }

    /// Takes the next value from the node's window, which must belong to its current leadership.
    fn take(&self, state: &mut State, node: usize) -> Option<u8> {
        if state.nodes[node].paused.is_some() && !self.is(DisabledRule::NotPaused) {
            return None;
        }
        let leads = state.leads(node);
        let window = state.nodes[node].window.as_mut()?;
        if window.end < window.free {
            return None;
        }
        if Some(window.owner) != leads && !self.is(DisabledRule::WindowsKept) {
            return None;
        }
        window.free += 1;
        Some(window.free - 1)
    }

    fn end_round(&self, state: &mut State, node: usize, proved: Option<Leadership>) {
        state.nodes[node].round = None;
        for at in 0..state.leases.len() {
            let Lease::Taken {
                floor,
                node: by,
                owner,
                value,
                in_round: true,
            } = state.leases[at]
            else {
                continue;
            };
            if by != node {
                continue;
            }
            if proved == Some(owner) || self.is(DisabledRule::WindowsKept) && proved.is_some() {
                state.leases[at] = Lease::Answered;
                state.answer(floor, value);
                continue;
            }
            // The client retries, and the retry must exceed every value granted in the meantime.
            state.leases[at] = Lease::NotSent;
            if self.is(DisabledRule::ValuesReused)
                && let Some(window) = &mut state.nodes[node].window
                && window.owner == owner
            {
                window.free = window.free.min(value);
            }
        }
        state.begin_round(node);
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let node = Node {
            vote: 0,
            leads: false,
            log: Vec::new(),
            window: None,
            reserving: None,
            paused: None,
            round: None,
        };
        // By symmetry it does not matter which node leads first.
        let mut state = State {
            nodes: [node.clone(), node.clone(), node],
            leaderships: 1,
            reservations: 0,
            gave_up: false,
            committed: Vec::new(),
            leases: [Lease::NotSent; 2],
            keyed: CommandState::NotSent,
            advance: CommandState::NotSent,
            granted: Vec::new(),
            highest: 0,
            violated: false,
        };
        for received in 0..NODES {
            state.observe_leadership(received, 1);
        }
        state.nodes[0].leads = true;
        vec![state]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        for node in 0..NODES {
            actions.extend([
                Action::FollowerCheck(node, 0),
                Action::FollowerCheck(node, 1),
            ]);
        }
        for node in 0..LEADERS {
            for other in (0..NODES).filter(|other| *other != node) {
                actions.extend([
                    Action::Elect(node, other),
                    Action::Append(node, other),
                    Action::Acknowledge(node, other),
                    Action::PeerCheck(node, other),
                ]);
            }
            actions.extend([
                Action::Reserve(node),
                Action::Open(node),
                Action::Take(node, 0),
                Action::Take(node, 1),
                Action::ConfirmLeadership(node),
                Action::GiveUp(node),
                Action::TakeForCommand(node),
                Action::ProposeTaken(node),
                Action::AdvanceWithoutEntry(node),
                Action::Release(node),
            ]);
            actions.push(Action::ProposeAdvance(node, self.advance.to()));
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut next = last.clone();
        self.step(&mut next, action)?;
        (next != *last).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("unique and ordered", |_, state: &State| !state.violated),
            Property::sometimes(
                "a window survives the advance",
                |cluster: &Self, state: &State| {
                    let advance = Command::Advance(cluster.advance.to());
                    let survives = |node: &Node| {
                        let later = node
                            .window
                            .and_then(|window| node.log.get(window.entry + 1));
                        node.paused.is_none() && later.is_some_and(|later| later.command == advance)
                    };
                    cluster.advance == Advance::Ends
                        || state.advance == CommandState::Done && state.nodes.iter().any(survives)
                },
            ),
            Property::sometimes("every request has a response", |_, state: &State| {
                state.granted.len() == 2 && state.advance == CommandState::Done
            }),
        ]
    }
}

fn check(broken: DisabledRule, second: Second, advance: Advance) -> impl Checker<Cluster> {
    let cluster = Cluster {
        broken,
        second,
        advance,
    };
    cluster.checker().threads(2).spawn_bfs().join()
}

#[test]
#[ignore = "runs no code of the server: run scripts/test-release"]
fn values_are_unique_and_ordered_in_every_state() {
    for (second, advance) in [
        (Second::Lease, Advance::Ends),
        (Second::Keyed, Advance::Ends),
        (Second::Lease, Advance::MayKeep),
        (Second::Keyed, Advance::MayKeep),
        // To plain leases, a rejected command looks like an advance that the window survives.
        (Second::Keyed, Advance::Rejected),
    ] {
        check(DisabledRule::Nothing, second, advance).assert_properties();
    }
}

#[test]
fn disabling_any_rule_causes_a_violation() {
    for (broken, second) in [
        (DisabledRule::CheckTooEarly, Second::Lease),
        (DisabledRule::WindowsKept, Second::Lease),
        (DisabledRule::LateReservation, Second::Lease),
        (DisabledRule::OpenAfterAdvance, Second::Lease),
        (DisabledRule::NotPaused, Second::Lease),
        (DisabledRule::OpenAfterUnknown, Second::Lease),
        (DisabledRule::ValuesReused, Second::Lease),
        (DisabledRule::AnyReservation, Second::Keyed),
        (DisabledRule::NoLeaderCheck, Second::Lease),
        (DisabledRule::NoFollowerCheck, Second::Lease),
        (DisabledRule::StalePeerConfirms, Second::Lease),
        (DisabledRule::RecordedWindowIgnored, Second::Keyed),
    ] {
        let found = check(broken, second, Advance::Ends).discovery("unique and ordered");
        assert!(found.is_some(), "{broken:?} was not detected");
    }
}
