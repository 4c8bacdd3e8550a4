//! The timeouts of peer handshakes, which grow while TLS needs more time.
//!
//! A TLS handshake takes CPU time at both nodes. With a fixed timeout, a node that is short of CPU
//! would spend it all on handshakes that it then abandons. The timeout for a peer therefore doubles
//! whenever it expires. It shrinks again with the next fast handshake in either direction, which
//! also ends an attempt that a proxy has left hanging since an outage.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::types::NodeId;

/// The longest that a timeout grows. A slower handshake fails, and is retried.
/// Test: `timeout_doubles_up_to_the_limit`.
const TLS_HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(8);
/// The factor by which a handshake may be slower than the previous one with the same peer.
const SLOWDOWN_FACTOR: u32 = 4;

/// The timeouts for all peers. Clones share them. By default they do not grow, because a handshake
/// without TLS takes hardly any CPU time.
#[derive(Debug, Clone, Default)]
pub(crate) struct HandshakeTimeouts {
    longest: Duration,
    /// The timeout for each peer with which a handshake has timed out.
    adjusted: watch::Sender<BTreeMap<NodeId, Duration>>,
}

impl HandshakeTimeouts {
    pub(super) fn for_tls() -> Self {
        Self {
            longest: TLS_HANDSHAKE_TIME_MAX,
            ..Self::default()
        }
    }

    /// Returns the timeout for an incoming handshake, which is at least `shortest`. The caller is
    /// not known yet, and may be the slowest peer.
    pub(crate) fn incoming(&self, shortest: Duration) -> Duration {
        self.longest.max(shortest)
    }

    /// Runs an outgoing handshake with a timeout of at least `shortest`. Returns `None` if the
    /// timeout expires.
    pub(crate) async fn run<T>(
        &self,
        peer: NodeId,
        shortest: Duration,
        handshake: impl Future<Output = T>,
    ) -> Option<T> {
        let started = Instant::now();
        let mut handshake = pin!(handshake);
        let mut adjusted = self.adjusted.subscribe();
        loop {
            let timeout = adjusted.borrow_and_update().get(&peer).copied();
            let timeout = timeout.unwrap_or_default().max(shortest);
            tokio::select! {
                biased;
                result = timeout_at(started + timeout, &mut handshake) => {
                    return result.inspect_err(|_elapsed| self.extend(peer, timeout)).ok();
                }
                _ = adjusted.changed() => {}
            }
        }
    }

    fn extend(&self, peer: NodeId, expired: Duration) {
        let timeout = (expired * 2).min(self.longest);
        if timeout <= expired {
            return;
        }
        tracing::debug!(%peer, ?expired, ?timeout, "extending the timeout of handshakes");
        self.adjusted.send_modify(|adjusted| {
            adjusted.insert(peer, timeout);
        });
    }

    /// Records the duration of a completed handshake with a peer, in either direction.
    pub(crate) fn record(&self, peer: NodeId, duration: Duration) {
        self.adjusted.send_if_modified(|adjusted| {
            let Some(timeout) = adjusted.get_mut(&peer) else {
                return false;
            };
            *timeout = (duration * SLOWDOWN_FACTOR).min(self.longest);
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds after which a handshake with a silent peer is abandoned.
    async fn expiry(timeouts: &HandshakeTimeouts, peer: u64) -> u64 {
        let started = Instant::now();
        timeouts.run(peer.into(), SECOND, pending::<()>()).await;
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_doubles_up_to_the_limit() {
        let timeouts = HandshakeTimeouts::for_tls();

        for expected in [1, 2, 4, 8, 8] {
            assert_eq!(expiry(&timeouts, 2).await, expected);
        }

        assert_eq!(expiry(&timeouts, 3).await, 1, "another peer is unaffected");
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_without_tls_is_fixed() {
        let timeouts = HandshakeTimeouts::default();

        for _ in 0..2 {
            assert_eq!(expiry(&timeouts, 2).await, 1);
        }
        assert_eq!(timeouts.incoming(SECOND), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_handshake_with_the_same_peer_ends_a_hanging_attempt() {
        let timeouts = HandshakeTimeouts::for_tls();
        for _ in 0..3 {
            expiry(&timeouts, 2).await;
        }
        let incoming = async {
            for (peer, duration) in [(3, SECOND / 100), (2, SECOND * 2), (2, SECOND / 100)] {
                sleep(SECOND).await;
                timeouts.record(peer.into(), duration);
            }
        };

        let (seconds, ()) = tokio::join!(expiry(&timeouts, 2), incoming);

        assert_eq!(seconds, 3);
    }
}
