//! Checks that the path to a peer carries full-size packets, in both directions.
//!
//! After an MTU mismatch, a network can lose large packets and deliver small ones. Heartbeats and
//! votes then pass, but a large log entry blocks its connection for as long as the fault lasts. The
//! check finds such a path before a leader depends on it.
//!
//! The check has a connection of its own, so that a lost packet blocks no other message. A cluster
//! whose entries are all small therefore keeps granting.
//!
//! Only a test reveals the fault while no large entry is sent, so the check repeats. One check covers
//! both directions, so only the node with the lower id repeats it on a timer. Either node requests a
//! check if its entries wait for a commit, or if the peer reports a failed connection to it.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::channel::Channel;
use super::frame::{Connection, padded_ping};

/// The shortest time between checks.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The longest time between the checks on a timer, which applies to jumbo frames. The status needs
/// about 4 s more, and must show a fault within 10 s.
/// Test: `check_repeats_on_its_trigger`.
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The traffic that gives a check every 4 s on Ethernet. That leaves the status time for the polls
/// of a distant or busy cluster.
const BYTES_PER_SECOND: u32 = 360;

/// The reason for which a node repeats its check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    TimerOrRequest,
    /// The peer has the timer.
    Request,
}

/// The check of one connection.
#[derive(Debug)]
pub(super) struct PathCheck {
    ping: Bytes,
    trigger: Trigger,
}

impl PathCheck {
    /// Creates the check for a connection with this TCP segment size.
    pub(super) fn new(segment_bytes: usize, trigger: Trigger) -> Self {
        Self {
            ping: padded_ping(segment_bytes),
            trigger,
        }
    }

    /// Checks a connection that has just completed its handshake. Returns whether the reply arrived
    /// in time.
    pub(super) async fn passes(
        &mut self,
        connection: &mut Connection,
        within: Duration,
    ) -> io::Result<bool> {
        let exchange = async {
            connection.send(self.ping.clone()).await?;
            connection.receive().await
        };
        let Ok(reply) = timeout(within, exchange).await else {
            return Ok(false);
        };
        // Releases before 0.9.0 do not echo the padding, and run no check of their own.
        if reply? != self.ping {
            self.trigger = Trigger::TimerOrRequest;
        }
        Ok(true)
    }

    /// Repeats the check. A lost packet blocks the channel, which then closes for its silence.
    pub(super) async fn repeat(&self, channel: &Channel, request: &Notify) -> Infallible {
        let bytes = u32::try_from(self.ping.len()).unwrap_or(u32::MAX);
        let interval = INTERVAL_MAX.min(Duration::from_secs(1) * bytes / BYTES_PER_SECOND);
        loop {
            sleep(INTERVAL_MIN).await;
            match self.trigger {
                Trigger::TimerOrRequest => {
                    drop(timeout(interval.saturating_sub(INTERVAL_MIN), request.notified()).await);
                }
                Trigger::Request => request.notified().await,
            }
            channel.send_ping(self.ping.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{duplex, split};
    use tokio::time::Instant;

    use super::*;
    use crate::config::Timing;
    use crate::consensus::peer::frame::{FRAME_BYTES_MAX, Limits};
    use crate::host::Socket;

    #[tokio::test(start_paused = true)]
    async fn check_repeats_on_its_trigger() {
        use Trigger::{Request, TimerOrRequest};
        let (echoes, is_old) = (true, false);
        let cases = [
            (1_448, TimerOrRequest, echoes, false, Some(4)),
            (8_948, TimerOrRequest, echoes, false, Some(5)),
            (500, TimerOrRequest, echoes, false, Some(2)),
            (8_948, TimerOrRequest, echoes, true, Some(2)),
            (1_448, Request, echoes, true, Some(2)),
            (1_448, Request, echoes, false, None),
            (1_448, Request, is_old, false, Some(4)),
        ];
        for (segment_bytes, trigger, does_echo, is_requested, seconds) in cases {
            let address = ([127, 0, 0, 1], 1).into();
            let connect = |end| Connection::new(Socket::new(split(end), address), FRAME_BYTES_MAX);
            let (client, server) = duplex(FRAME_BYTES_MAX);
            let mut client = connect(client);
            let mut server = connect(server);
            let mut check = PathCheck::new(segment_bytes, trigger);
            let reply = padded_ping(if does_echo { segment_bytes } else { 0 });
            server.send(reply).await.unwrap();
            assert!(check.passes(&mut client, INTERVAL_MIN).await.unwrap());
            server.receive().await.unwrap();
            let limits = Limits {
                ping: Duration::from_secs(60),
                ..Timing::default().into()
            };
            let (channel, run) = Channel::open(client, limits, Duration::ZERO);
            let request = Notify::new();
            if is_requested {
                request.notify_one();
            }
            let since = Instant::now();

            let ping = tokio::select! {
                ping = timeout(INTERVAL_MAX * 10, server.receive()) => ping.ok(),
                reason = run => panic!("{reason}"),
                never = check.repeat(&channel, &request) => match never {},
            };

            let sent = ping.map(|ping| (ping.unwrap().len(), since.elapsed().as_secs()));
            assert_eq!(sent, seconds.map(|seconds| (segment_bytes, seconds)));
        }
    }
}
