//! Keeps one connection to a peer open. A background task connects and reconnects with backoff, so
//! callers do not wait for a peer that is down.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use super::channel::Channel;
use super::crashes::CrashDetector;
use super::frame::{Connection, Limits};
use super::handshake::{self, HandshakeError, PeerHello, PeerRefusal, Purpose};
use super::rollback_guard::{PeerProcessGuard, RollbackGuard};
use crate::host::Socket;
#[cfg(test)]
use crate::injected_bugs::Bug;
use crate::security::PeerAuth;
use crate::tasks::Tasks;
use crate::types::Address;

/// The delay after a link's first failed attempt. A process that is exiting may still accept one
/// connection, and only the refusal of the next one shows that it is gone.
const FIRST_REDIAL: Duration = Duration::from_millis(1);

/// The number of consecutive short connections from which a link no longer logs each one.
const FLAPS_LOGGED: u32 = 3;

/// A self-reconnecting connection to one peer for one purpose. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Link {
    state: watch::Receiver<State>,
    _end: DropGuard,
}

#[derive(Debug, Clone)]
enum State {
    /// Reachability is unknown: the first attempt since startup or since a lost connection is in
    /// progress.
    Connecting,
    /// The connection is open.
    Up(Arc<Channel>),
    /// The last attempt failed for this reason. Further attempts follow.
    Down(Arc<str>),
}

/// An error for a link that has no open connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no connection: {reason}")]
pub(crate) struct NotConnected {
    pub(super) reason: Arc<str>,
}

impl Link {
    /// Starts connecting in the background.
    pub(crate) fn start(
        (peer_auth, address): (PeerAuth, Address),
        hello: PeerHello,
        limits: Limits,
        tasks: &Tasks,
        (rollback_guard, crashes): (&RollbackGuard, &CrashDetector),
    ) -> Self {
        let (sender, state) = watch::channel(State::Connecting);
        let end = CancellationToken::new();
        let ended = end.clone();
        let reconnector = Reconnector {
            address,
            hello,
            limits,
            rollback_guard: rollback_guard.clone(),
            crashes: (hello.purpose == Purpose::Calls).then(|| crashes.clone()),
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
            _end: end.drop_guard(),
        }
    }

    /// Returns whether the connection is open, or `None` during the first attempt since startup or
    /// since a lost connection.
    pub(super) fn is_up(&self) -> Option<bool> {
        match *self.state.borrow() {
            State::Connecting => None,
            State::Up(_) => Some(true),
            State::Down(_) => Some(false),
        }
    }

    /// Returns the open channel. Waits only while reachability is unknown, which lasts at most one
    /// attempt. Fails immediately if the peer is known to be down.
    pub(crate) async fn channel(&self) -> Result<Arc<Channel>, NotConnected> {
        let mut state = self.state.clone();
        let known = state
            .wait_for(|state| !matches!(state, State::Connecting))
            .await;
        // An error means that the reconnect task has stopped, so its last state no longer applies.
        let known = known.as_deref().unwrap_or(&State::Connecting);
        known.channel("this node is shutting down")
    }

    /// Returns the open channel, waiting up to `within` for it. Never fails earlier than that, so a
    /// caller that retries immediately does not spin.
    pub(crate) async fn channel_within(
        &self,
        within: Duration,
    ) -> Result<Arc<Channel>, NotConnected> {
        let mut state = self.state.clone();
        let is_up = |state: &State| matches!(state, State::Up(_));
        let is_up = async {
            if state.wait_for(is_up).await.is_err() {
                // The reconnect task has stopped, so no channel will open. Wait for the timeout.
                pending::<()>().await;
            }
        };
        // Whether or not the wait times out, the current state decides the result.
        drop(timeout(within, is_up).await);
        state.borrow().channel("still connecting")
    }
}

impl State {
    fn channel(&self, connecting: &str) -> Result<Arc<Channel>, NotConnected> {
        let reason = match self {
            Self::Up(channel) => return Ok(Arc::clone(channel)),
            Self::Down(reason) => Arc::clone(reason),
            Self::Connecting => connecting.into(),
        };
        Err(NotConnected { reason })
    }
}

/// The background task of a link.
struct Reconnector {
    address: Address,
    hello: PeerHello,
    limits: Limits,
    rollback_guard: RollbackGuard,
    /// Set only for the permanent link, for calls.
    crashes: Option<CrashDetector>,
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
        loop {
            let dialed = self.dial().await;
            self.record_attempt(dialed.as_ref().err());
            let down = match dialed {
                Ok((connection, _process_guard)) => {
                    let down = self.run_connection(connection).await;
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
                    self.state.send_replace(State::Down(reason.into()));
                    sleep(self.retry.next().unwrap_or(self.limits.retry_max)).await;
                }
                None => {
                    self.state.send_replace(State::Connecting);
                }
            }
        }
    }

    async fn dial(&self) -> Result<(Connection, Option<PeerProcessGuard>), HandshakeError> {
        let timed_out = |_elapsed| HandshakeError::TimedOut;
        let socket = timeout(self.limits.connect, Socket::connect(&self.address));
        let socket = socket.await.map_err(timed_out)??;
        let greeted = handshake::greet(socket, &self.peer_auth, &self.address, self.hello);
        let (connection, boot_info) = timeout(self.limits.handshake, greeted)
            .await
            .map_err(timed_out)??;
        let to = self.hello.to;
        self.rollback_guard.record_acceptance(to.node);
        let process_guard = self
            .rollback_guard
            .register_process(to, boot_info, connection.peer)?;
        let is_kept = self.hello.purpose == Purpose::Calls;
        Ok((connection, is_kept.then_some(process_guard)))
    }

    /// Reports to the crash detector whether the peer's machine refused the connection.
    fn record_attempt(&self, error: Option<&HandshakeError>) {
        let Some(crashes) = &self.crashes else { return };
        match error {
            Some(HandshakeError::Connection(error))
                if error.kind() == io::ErrorKind::ConnectionRefused =>
            {
                crashes.record_refusal(self.hello.to.node);
            }
            _ => crashes.clear_refusal(self.hello.to.node),
        }
    }

    /// Runs a connection until it is lost. Returns `None` if it lasted for at least a heartbeat
    /// interval, in which case the caller reconnects immediately. Otherwise returns the reason, and
    /// the caller backs off.
    async fn run_connection(&mut self, connection: Connection) -> Option<String> {
        let peer = self.hello.to.node;
        if self.should_log() && (self.flaps <= FLAPS_LOGGED || self.reported.is_some()) {
            info!(%peer, "peer connected");
        }
        self.reported = None;
        let opened = Instant::now();
        let (channel, run) = Channel::open(connection, self.limits);
        self.state.send_replace(State::Up(channel));
        let ended = run.await;
        let is_flap = opened.elapsed() < self.limits.silence;
        self.flaps = if is_flap {
            self.flaps.saturating_add(1)
        } else {
            0
        };
        if self.should_log() && self.flaps <= FLAPS_LOGGED {
            warn!(%peer, error = %ended, "peer connection lost");
        }
        if opened.elapsed() < self.limits.established {
            return Some(ended.to_string());
        }
        self.retry = Retry::for_link(self.limits);
        None
    }

    /// Passes a refusal to the rollback guard, and logs the failure if it differs from the previous
    /// one. Returns its message.
    fn report(&mut self, error: &HandshakeError) -> String {
        let reason = error.to_string();
        if let HandshakeError::Refused(refusal) = error {
            self.rollback_guard
                .record_refusal(&self.hello, *refusal, self.limits);
        }
        if self.reported.as_ref() == Some(&reason) || !self.should_log() {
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

    /// Returns whether this link logs its state. All connections to a peer fail and recover
    /// together, so only the permanent one, for calls, is logged.
    fn should_log(&self) -> bool {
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
