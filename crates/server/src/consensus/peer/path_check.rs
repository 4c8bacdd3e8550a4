//! Checks that the path to a peer carries full-size packets, in both directions.
//!
//! After an MTU mismatch, a network can lose large packets and deliver small ones. Heartbeats and
//! votes then pass, but a large log entry blocks its connection for as long as the fault lasts. The
//! check finds such a path before a leader depends on it.
//!
//! The check has a connection of its own, so that a lost packet blocks no other message. A cluster
//! whose entries are all small therefore keeps granting.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::channel::Channel;
use super::frame::{Connection, padded_ping};

/// The pause between checks. Each costs one packet in each direction, which a slow link can spare.
const INTERVAL: Duration = Duration::from_secs(2);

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
    pub(super) async fn repeat(&self, channel: &Channel) -> Infallible {
        loop {
            sleep(INTERVAL).await;
            channel.send_ping(self.ping.clone());
        }
    }
}
