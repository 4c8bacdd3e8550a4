//! Checks that the path to a peer carries full-size packets, in both directions.
//!
//! After an MTU mismatch, a network can lose large packets and deliver small ones. Heartbeats and
//! votes then pass, but a large log entry blocks its connection for as long as the fault lasts. The
//! check finds such a path before a leader depends on it.
//!
//! The check has a connection of its own, so that a lost packet blocks no other message. A cluster
//! whose entries are all small therefore keeps granting.
//!
//! Only a test reveals the fault while no large entry is sent, so the check repeats. A node whose
//! entries wait for a commit requests it sooner.
//!
//! Both nodes of a pair run the check, although each covers both directions. Elections and `--can-stop`
//! rely on each node's own result, and the fault can block a report from the peer.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::channel::Channel;
use super::frame::{Connection, padded_ping};

/// The time between checks. The status needs up to 5 s more, and must show a fault within 10 s.
const INTERVAL: Duration = Duration::from_secs(4);
/// The time between checks that are requested.
const REQUESTED_INTERVAL: Duration = Duration::from_secs(2);

/// The check of one connection.
#[derive(Debug)]
pub(super) struct PathCheck {
    ping: Bytes,
}

impl PathCheck {
    /// Creates the check for a connection with this TCP segment size.
    pub(super) fn new(segment_bytes: usize) -> Self {
        Self {
            ping: padded_ping(segment_bytes),
        }
    }

    /// Checks a connection that has just completed its handshake. Returns whether the reply arrived
    /// in time.
    pub(super) async fn passes(
        &self,
        connection: &mut Connection,
        within: Duration,
    ) -> io::Result<bool> {
        let exchange = async {
            connection.send(self.ping.clone()).await?;
            connection.receive().await
        };
        match timeout(within, exchange).await {
            Ok(reply) => reply.map(|_echo| true),
            Err(_elapsed) => Ok(false),
        }
    }

    /// Repeats the check. A lost packet blocks the channel, which then closes for its silence.
    pub(super) async fn repeat(&self, channel: &Channel, request: &Notify) -> Infallible {
        loop {
            sleep(REQUESTED_INTERVAL).await;
            // Check after either a request or the timeout.
            drop(timeout(INTERVAL - REQUESTED_INTERVAL, request.notified()).await);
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
    async fn check_of_any_size_repeats_sooner_if_it_is_requested() {
        let cases = [
            (1_448, false, 4),
            (8_948, false, 4),
            (1_448, true, 2),
            (8_948, true, 2),
        ];
        for (segment_bytes, is_requested, seconds) in cases {
            let address = ([127, 0, 0, 1], 1).into();
            let connect = |end| Connection::new(Socket::new(split(end), address), FRAME_BYTES_MAX);
            let (client, server) = duplex(FRAME_BYTES_MAX);
            let mut server = connect(server);
            let limits = Limits {
                ping: Duration::from_secs(60),
                ..Timing::default().into()
            };
            let (channel, run) = Channel::open(connect(client), limits, Duration::ZERO);
            let check = PathCheck::new(segment_bytes);
            let request = Notify::new();
            if is_requested {
                request.notify_one();
            }
            let since = Instant::now();

            let ping = tokio::select! {
                ping = server.receive() => ping.unwrap(),
                reason = run => panic!("{reason}"),
                never = check.repeat(&channel, &request) => match never {},
            };

            assert_eq!(ping.len(), segment_bytes);
            assert_eq!(since.elapsed().as_secs(), seconds);
        }
    }
}
