//! Decides when a connection is pinged, and lets an idle connection pause its pings.
//!
//! Both ends close a connection that is silent for too long, and only the node that dialed sends
//! pings. That node therefore requests a *pause* in its first idle ping. If the peer accepts, the
//! first ping after each reply waits for that pause, and both ends add it to their silence timeout.
//! A request ends the pause, so an unanswered request is detected no later.
//!
//! The agreement ends with the connection.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::frame::{PING, ping};
use crate::codec;

/// The pause on the connection for calls. It is short, because that connection shows whether the
/// peer is reachable. With the default timing, one ping falls between two status polls.
pub(crate) const CALLS_PAUSE: Duration = Duration::from_millis(350);
/// The pause on the other connections. They are pinged whenever the connection for calls fails, so
/// their own pings only find a fault of a single connection.
pub(crate) const STANDBY_PAUSE: Duration = Duration::from_secs(5);

/// The content of a ping that agrees on a pause. It follows the ping's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PauseMessage {
    /// The reply to a request.
    Accepted,
    Request {
        millis: u16,
    },
}

impl PauseMessage {
    /// Returns the message in a frame, if the frame is a ping that has one.
    pub(crate) fn parse(frame: &[u8]) -> Option<Self> {
        const BYTES: usize = 6;
        let content = frame.strip_prefix(&PING.to_le_bytes())?;
        codec::decode::<Self, BYTES>(content).ok()
    }

    pub(crate) fn to_frame(self) -> Bytes {
        codec::encode(&(PING, self)).into()
    }
}

/// Returns the pause that a frame requests, if it requests one.
pub(super) fn requested_pause(frame: &[u8]) -> Option<Duration> {
    match PauseMessage::parse(frame)? {
        PauseMessage::Request { millis } => Some(Duration::from_millis(millis.into())),
        PauseMessage::Accepted => None,
    }
}

/// Returns the reply to a ping that requests a pause. `RequestReader` has applied that pause.
pub(crate) fn accept_pause(frame: &[u8]) -> Option<Bytes> {
    requested_pause(frame).map(|_| PauseMessage::Accepted.to_frame())
}

/// The use of a connection since its last frame arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    Idle,
    AwaitingReply,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Agreement {
    NotRequested,
    Requested,
    /// The peer has accepted pauses, and the next frame starts one.
    Accepted,
    /// A pause ends by the clock. Counting intervals would add up the delays of a busy machine,
    /// beyond the time that the peer waits.
    Paused {
        until: Instant,
    },
}

/// The pings of the node that opened a connection.
#[derive(Debug)]
pub(super) struct Pings {
    interval: Duration,
    pause: Duration,
    agreement: Agreement,
}

impl Pings {
    pub(super) fn new(interval: Duration, pause: Duration) -> Self {
        Self {
            interval,
            pause,
            agreement: Agreement::NotRequested,
        }
    }

    /// Records a frame from the peer. It starts a new pause, if the peer has accepted pauses.
    pub(super) fn record_frame(&mut self, frame: &[u8]) {
        let has_accepted = match self.agreement {
            Agreement::NotRequested => false,
            Agreement::Requested => PauseMessage::parse(frame) == Some(PauseMessage::Accepted),
            Agreement::Accepted | Agreement::Paused { .. } => true,
        };
        if has_accepted {
            let until = Instant::now() + self.pause;
            self.agreement = Agreement::Paused { until };
        }
    }

    /// Returns the ping to send after an interval without a frame, or `None` during a pause.
    pub(super) fn after_interval(&mut self, activity: Activity) -> Option<Bytes> {
        let is_idle = activity == Activity::Idle;
        match self.agreement {
            // A pause below the interval would save no ping.
            Agreement::NotRequested if is_idle && self.pause >= self.interval => {
                self.agreement = Agreement::Requested;
                let millis = u16::try_from(self.pause.as_millis()).unwrap_or(u16::MAX);
                Some(PauseMessage::Request { millis }.to_frame())
            }
            Agreement::NotRequested | Agreement::Requested => Some(ping()),
            Agreement::Paused { until } if is_idle && Instant::now() < until => None,
            Agreement::Paused { .. } | Agreement::Accepted => {
                self.agreement = Agreement::Accepted;
                Some(ping())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_timers_do_not_extend_a_pause() {
        let mut pings = Pings::new(Duration::from_millis(100), STANDBY_PAUSE);
        let request = pings.after_interval(Activity::Idle).unwrap();
        pings.record_frame(&accept_pause(&request).unwrap());
        assert_eq!(pings.after_interval(Activity::Idle), None);

        tokio::time::advance(STANDBY_PAUSE).await;

        assert_eq!(pings.after_interval(Activity::Idle), Some(ping()));
    }
}
