//! Keeps one connection to a peer open. A background task connects and reconnects with backoff, so
//! callers do not wait for a peer that is down.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;
use rand::Rng;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use super::channel::Channel;
use super::comparison::Comparer;
use super::crashes::CrashDetector;
use super::dial;
use super::frame::{Connection, Limits, ping};
use super::handshake::{self, HandshakeError};
use super::messages::{BootInfo, PeerHello, PeerRefusal, Purpose};
use super::occupant::Occupant;
use super::path_check::PathCheck;
use super::pings::{CALLS_PAUSE, STANDBY_PAUSE};
use super::rejection::Rejections;
use super::rollback_guard::RollbackGuard;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::security::PeerAuth;
use crate::tasks::Tasks;
use crate::types::{Address, NodeId};

/// The delay after a link's first failed attempt. A process that is exiting may still accept one
/// connection, and only the refusal of the next one shows that it is gone.
const FIRST_REDIAL: Duration = Duration::from_millis(1);

/// The number of consecutive failed path checks that point to the MTU. A congested link can delay one.
const FAILED_PATH_CHECKS: u32 = 3;

/// The number of consecutive short connections from which a link no longer logs each one.
const FLAPS_LOGGED: u32 = 3;

/// A self-reconnecting connection to one peer for one purpose. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Link {
    state: watch::Receiver<State>,
    target: Arc<Target>,
    _end: DropGuard,
}

/// The peer that a link connects to, and the rules for the connection.
#[derive(Debug, Clone)]
pub(crate) struct Destination {
    pub(crate) address: Address,
    pub(crate) hello: PeerHello,
    pub(crate) peer_auth: PeerAuth,
    pub(crate) limits: Limits,
    pub(crate) checks: PeerChecks,
}

/// The use of a link's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It carries the messages of the link's owner.
    Messages,
    /// It carries only a `PathCheck`, and is open only while that check passes.
    PathCheck,
}

/// The checks that all links of a node share.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerChecks {
    pub(super) rollback_guard: RollbackGuard,
    pub(super) rejections: Rejections,
    pub(super) crashes: CrashDetector,
    /// Set once Raft is built. The reference is weak because the comparer owns the links.
    pub(super) comparer: Arc<OnceLock<Weak<dyn Comparer>>>,
    /// The latest process of each peer that needs no further comparison of histories.
    compared: Arc<Mutex<BTreeMap<NodeId, u64>>>,
}

#[cfg(test)]
impl PeerChecks {
    pub(crate) fn with_comparer(comparer: Weak<dyn Comparer>) -> Self {
        Self {
            comparer: Arc::new(comparer.into()),
            ..Self::default()
        }
    }
}

/// What a link and its background task know about the dialed address.
#[derive(Debug, Default)]
struct Target {
    occupant: Mutex<Occupant>,
    /// Ends the pause before the next attempt.
    redial: Notify,
    /// The number of consecutive attempts that completed the handshake and failed the path check.
    failed_path_checks: AtomicU32,
    /// Shortens the wait for the next path check.
    path_check_request: Notify,
}

impl Target {
    fn occupant(&self) -> MutexGuard<'_, Occupant> {
        // No code panics while holding this lock.
        self.occupant.lock().ignore_poison()
    }
}

#[derive(Debug, Clone)]
enum State {
    /// Reachability is unknown: the first attempt since startup or since a lost connection is in
    /// progress.
    Connecting,
    /// The connection is open.
    Up(Arc<Channel>),
    /// Every attempt from `since` on has failed, the last one for this reason. Further attempts
    /// follow.
    Down { reason: Arc<str>, since: Instant },
}

impl State {
    fn down_since(&self) -> Option<Instant> {
        match self {
            Self::Down { since, .. } => Some(*since),
            Self::Connecting | Self::Up(_) => None,
        }
    }
}

/// An error for a link that has no open connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no connection: {reason}")]
pub(crate) struct NotConnected {
    pub(super) reason: Arc<str>,
}

impl Link {
    /// Starts connecting in the background.
    pub(crate) fn start(destination: Destination, tasks: &Tasks) -> Self {
        Self::spawn(destination, Role::Messages, None, tasks)
    }

    /// Starts a link for appends beside this link for calls. While this link is down, the new one
    /// makes no attempts, which would fail in the same way.
    pub(super) fn start_beside(
        &self,
        mut destination: Destination,
        role: Role,
        tasks: &Tasks,
    ) -> Self {
        destination.hello.purpose = Purpose::Append;
        Self::spawn(destination, role, Some(self.state.clone()), tasks)
    }

    fn spawn(
        destination: Destination,
        role: Role,
        calls: Option<watch::Receiver<State>>,
        tasks: &Tasks,
    ) -> Self {
        let Destination {
            address,
            hello,
            peer_auth,
            limits,
            checks,
        } = destination;
        let (sender, state) = watch::channel(State::Connecting);
        let end = CancellationToken::new();
        let ended = end.clone();
        let target = Arc::<Target>::default();
        let reconnector = Reconnector {
            address,
            hello,
            limits,
            checks,
            role,
            calls,
            target: Arc::clone(&target),
            peer_auth,
            state: sender,
            retry: Retry::for_link(limits),
            reported: None,
            flaps: 0,
        };
        tasks.spawn(async move {
            ended.run_until_cancelled_owned(reconnector.run()).await;
        });
        Self {
            state,
            target,
            _end: end.drop_guard(),
        }
    }

    /// Checks whether a process that connects from `at` may act as this link's member `node`.
    pub(crate) fn admit(
        &self,
        node: NodeId,
        process: u64,
        at: SocketAddr,
    ) -> Result<(), PeerRefusal> {
        let admitted = self.target.occupant().admit(node, process, at);
        // The member may have just restarted.
        admitted.inspect_err(|_| self.target.redial.notify_one())
    }

    /// Returns whether the member has left this link's address.
    pub(super) fn is_vacant(&self) -> bool {
        self.target.occupant().is_vacant()
    }

    /// Returns whether the member has had its chance to report its history.
    pub(crate) fn was_dialed(&self) -> bool {
        self.target.occupant().was_dialed()
    }

    /// Returns whether the connection is open, or `None` during the first attempt since startup or
    /// since a lost connection.
    pub(super) fn is_up(&self) -> Option<bool> {
        match *self.state.borrow() {
            State::Connecting => None,
            State::Up(_) => Some(true),
            State::Down { .. } => Some(false),
        }
    }

    /// Returns whether the link is down because its path loses full-size packets.
    pub(super) fn has_failed_path_check(&self) -> bool {
        self.target.failed_path_checks.load(Ordering::Relaxed) >= FAILED_PATH_CHECKS
    }

    /// Makes a link that checks its path do so soon.
    pub(super) fn request_path_check(&self) {
        self.target.path_check_request.notify_one();
    }

    /// Returns the time for which every attempt has failed, or `None` unless the last one did.
    pub(super) fn down_for(&self) -> Option<Duration> {
        Some(self.state.borrow().down_since()?.elapsed())
    }

    /// Returns the open channel. Waits only while reachability is unknown, which lasts at most one
    /// attempt. Fails immediately if the peer is known to be down.
    pub(crate) async fn channel(&self) -> Result<Arc<Channel>, NotConnected> {
        let mut state = self.state.clone();
        let known = state
            .wait_for(|state| !matches!(state, State::Connecting))
            .await;
        // An error means that the reconnect task has stopped, so its last state no longer applies.
        let reason = match known.as_deref() {
            Ok(State::Up(channel)) => return Ok(Arc::clone(channel)),
            Ok(State::Down { reason, .. }) => Arc::clone(reason),
            Ok(State::Connecting) | Err(_) => "this node is shutting down".into(),
        };
        Err(NotConnected { reason })
    }
}

/// The background task of a link.
struct Reconnector {
    address: Address,
    hello: PeerHello,
    limits: Limits,
    checks: PeerChecks,
    role: Role,
    /// The state of the link for calls, beside which this link was started.
    calls: Option<watch::Receiver<State>>,
    target: Arc<Target>,
    peer_auth: PeerAuth,
    state: watch::Sender<State>,
    retry: Retry,
    /// The last logged failure. A failure is logged when it changes, not on every attempt.
    reported: Option<String>,
    /// The number of consecutive connections that were lost within the silence timeout.
    flaps: u32,
}

impl Reconnector {
    async fn run(mut self) {
        self.wait_for_calls_link().await;
        loop {
            let dialed = self.dial().await;
            self.record_attempt(dialed.as_ref().err());
            let down = match dialed {
                Ok((connection, path_check)) => {
                    self.target.occupant().connected_at = Some(connection.peer);
                    let down = self.run_connection(connection, path_check).await;
                    self.target.occupant().connected_at = None;
                    #[cfg(test)]
                    if Bug::LinkNotReopened.is_injected() {
                        pending::<()>().await;
                    }
                    down
                }
                Err(error) => Some(self.report(&error)),
            };
            match down {
                Some(reason) => {
                    self.set_down(reason.into());
                    let pause = self.retry.next().unwrap_or(self.limits.retry_max);
                    // Two nodes that reject each other's process must not redial without a pause.
                    sleep(pause / 4).await;
                    drop(timeout(pause - pause / 4, self.target.redial.notified()).await);
                    self.wait_for_calls_link().await;
                }
                None => {
                    self.state.send_replace(State::Connecting);
                }
            }
        }
    }

    fn set_down(&self, reason: Arc<str>) {
        let since = self.state.borrow().down_since();
        self.state.send_replace(State::Down {
            reason,
            since: since.unwrap_or_else(Instant::now),
        });
    }

    /// Waits until the link for calls is open or gone, and reports its failures as this link's.
    async fn wait_for_calls_link(&self) {
        let Some(mut calls) = self.calls.clone() else {
            return;
        };
        loop {
            let state = calls.borrow_and_update().clone();
            match state {
                State::Up(_) => return,
                State::Down { reason, .. } => self.set_down(reason),
                State::Connecting => {}
            }
            if calls.changed().await.is_err() {
                return;
            }
        }
    }

    /// Opens a connection, with its path check if the link has that role.
    async fn dial(&self) -> Result<(Connection, Option<PathCheck>), HandshakeError> {
        let failures = &self.target.failed_path_checks;
        let connected = self.connect().await;
        let (mut connection, segment_bytes) =
            connected.inspect_err(|_| failures.store(0, Ordering::Relaxed))?;
        if self.role == Role::Messages {
            return Ok((connection, None));
        }
        let check = PathCheck::new(segment_bytes);
        if !check.passes(&mut connection, self.limits.silence).await? {
            failures.fetch_add(1, Ordering::Relaxed);
            let error = io::Error::new(io::ErrorKind::TimedOut, "a full-size packet got no reply");
            return Err(error.into());
        }
        failures.store(0, Ordering::Relaxed);
        Ok((connection, Some(check)))
    }

    /// Connects to the peer, unless one of the two nodes is rolled back, is a copy or has halted.
    /// Also returns the TCP segment size.
    async fn connect(&self) -> Result<(Connection, usize), HandshakeError> {
        // A halted node opens no connection.
        if let Some(conflict) = self.comparer().and_then(|comparer| comparer.conflict()) {
            return Err(conflict.into());
        }
        // One comparison per reconnection is enough, so the other links need none of their own.
        if self.is_for_calls() {
            self.compare_histories().await?;
        }
        let socket = dial::connect(&self.peer_auth, &self.address, self.hello, self.limits).await?;
        let segment_bytes = socket.segment_bytes;
        let within = self.limits.handshake;
        let greeted = handshake::greet(socket, &self.peer_auth, &self.address, self.hello, within);
        let (connection, boot_info) = greeted.await?;
        let peer = self.hello.to.node;
        self.checks.rejections.record_acceptance(peer);
        if !self.is_for_calls() {
            self.compare_if_new(boot_info.process).await?;
        }
        self.register(boot_info)?;
        Ok((connection, segment_bytes))
    }

    /// Compares histories with a process that this link has reached before the link for calls.
    /// This link's appends would otherwise hide that the process is a copy.
    async fn compare_if_new(&self, process: u64) -> Result<(), HandshakeError> {
        if self.is_compared(process) {
            return Ok(());
        }
        // Raft is not built yet or has stopped, so this node has no history to compare.
        if self.comparer().is_none() {
            return Ok(());
        }
        self.compare_histories().await?;
        // The comparison has its own connection, which can reach another process at this address.
        if !self.is_compared(process) {
            let peer = self.hello.to.node;
            debug!(%peer, process, "redialing, because the comparison reached another process");
            return Err(PeerRefusal::Starting.into());
        }
        Ok(())
    }

    fn is_compared(&self, process: u64) -> bool {
        self.compared().get(&self.hello.to.node) == Some(&process)
    }

    fn compared(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.checks.compared.lock().ignore_poison()
    }

    fn comparer(&self) -> Option<Arc<dyn Comparer>> {
        self.checks.comparer.get().and_then(Weak::upgrade)
    }

    /// Compares histories with the peer. Fails if the peer does not reply, or if the two nodes must
    /// not connect.
    async fn compare_histories(&self) -> Result<(), HandshakeError> {
        let Some(comparer) = self.comparer() else {
            return Ok(());
        };
        let boot_info = comparer.compare_with(&self.address, self.hello).await?;
        self.register(boot_info)?;
        self.compared()
            .insert(self.hello.to.node, boot_info.process);
        Ok(())
    }

    /// Checks the process for a rollback, and records it as the one at the member's address.
    fn register(&self, boot_info: BootInfo) -> Result<(), PeerRefusal> {
        let rollback_guard = &self.checks.rollback_guard;
        rollback_guard.register_process(self.hello.to, boot_info)?;
        self.target.occupant().record_process(boot_info.process);
        Ok(())
    }

    /// Records whether the peer was at its address, and whether its machine refused the connection.
    fn record_attempt(&self, error: Option<&HandshakeError>) {
        if !self.is_for_calls() {
            return;
        }
        if let Some(error) = error {
            self.target.occupant().record_failure(error);
        }
        match error {
            Some(error) if error.is_connection_refused() => {
                self.checks.crashes.record_refusal(self.hello.to.node);
            }
            _ => self.checks.crashes.clear_refusal(self.hello.to.node),
        }
    }

    /// Runs a connection until it is lost. Returns `None` if it lasted for at least a heartbeat
    /// interval, in which case the caller reconnects immediately. Otherwise returns the reason, and
    /// the caller backs off.
    async fn run_connection(
        &mut self,
        connection: Connection,
        path_check: Option<PathCheck>,
    ) -> Option<String> {
        let peer = self.hello.to.node;
        if self.is_for_calls() && (self.flaps <= FLAPS_LOGGED || self.reported.is_some()) {
            info!(%peer, "peer connected");
        }
        self.reported = None;
        let opened = Instant::now();
        let pause = if self.is_for_calls() {
            CALLS_PAUSE
        } else {
            STANDBY_PAUSE
        };
        let (channel, run) = Channel::open(connection, self.limits, pause);
        self.state.send_replace(State::Up(Arc::clone(&channel)));
        let path_checks = async {
            match path_check {
                Some(check) => {
                    check
                        .repeat(&channel, &self.target.path_check_request)
                        .await
                }
                None => pending().await,
            }
        };
        let ended = tokio::select! {
            biased;
            ended = run => ended,
            never = path_checks => match never {},
            never = self.ping_when_calls_link_changes(&channel) => match never {},
        };
        let is_flap = opened.elapsed() < self.limits.silence;
        self.flaps = if is_flap {
            self.flaps.saturating_add(1)
        } else {
            0
        };
        if self.is_for_calls() && self.flaps <= FLAPS_LOGGED {
            warn!(%peer, error = %ended, "peer connection lost");
        }
        if opened.elapsed() < self.limits.established {
            return Some(ended.to_string());
        }
        self.retry = Retry::for_link(self.limits);
        None
    }

    /// Pings the peer whenever the link for calls fails or reconnects. The cause has probably
    /// broken this connection too, which a pause would hide until a new leader needs it.
    async fn ping_when_calls_link_changes(&self, channel: &Channel) -> Infallible {
        if let Some(mut calls) = self.calls.clone() {
            calls.mark_unchanged();
            while calls.changed().await.is_ok() {
                channel.send_ping(ping());
            }
        }
        pending().await
    }

    /// Records a refusal, and logs the failure if it differs from the previous one. Returns its
    /// message.
    fn report(&mut self, error: &HandshakeError) -> String {
        let reason = error.to_string();
        if let HandshakeError::Refused(refusal) = error {
            self.checks
                .rejections
                .record_refusal(&self.hello, *refusal, self.limits);
        }
        if self.reported.as_ref() == Some(&reason) || !(self.is_for_calls() || self.fails_alone()) {
            return reason;
        }
        let peer = self.hello.to.node;
        match error {
            // These refusals are normal while a cluster starts.
            HandshakeError::Refused(PeerRefusal::NotFormed | PeerRefusal::Starting) => {
                debug!(%peer, error = reason, "peer not ready");
            }
            _ => warn!(%peer, error = reason, "peer unreachable"),
        }
        self.reported = Some(reason.clone());
        reason
    }

    /// Returns whether this link has failed before, although the link for calls is open.
    fn fails_alone(&self) -> bool {
        let is_up = |calls: &watch::Receiver<State>| matches!(*calls.borrow(), State::Up(_));
        self.state.borrow().down_since().is_some() && self.calls.as_ref().is_some_and(is_up)
    }

    /// Returns whether this is the link for calls. The connections to a peer usually fail and
    /// recover together, so the others log only the failures that are their own.
    fn is_for_calls(&self) -> bool {
        self.hello.purpose == Purpose::Calls
    }
}

impl Drop for Reconnector {
    fn drop(&mut self) {
        self.record_attempt(None);
    }
}

/// Exponential backoff delays up to a limit. Each is shortened by random jitter, so that nodes do
/// not retry in lockstep.
#[derive(Debug)]
pub(crate) struct Retry {
    next: Duration,
    max: Duration,
}

impl Retry {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            next: limits.retry_min,
            max: limits.retry_max,
        }
    }

    fn for_link(limits: Limits) -> Self {
        Self {
            next: FIRST_REDIAL,
            ..Self::new(limits)
        }
    }
}

impl Iterator for Retry {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let pause = self.next;
        self.next = (pause * 2).min(self.max);
        Some(pause.mul_f64(rand::rng().random_range(0.75..=1.0)))
    }
}
