//! Decides which process may act as a member: the one at that member's address (peer identity,
//! I12).
//!
//! A copy of a data directory has the member's id and incarnation, so a handshake cannot tell the
//! two apart. Only the address can. This node therefore learns a member's process by dialing it,
//! and accepts another process only if the address is vacant, as it is after the member has moved.
//!
//! A restarted node is rejected only briefly, because its peers redial when it connects.
//!
//! "Copies" in docs/reference/recovery.md describes what this rule cannot prevent.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use super::handshake::HandshakeError;
use super::messages::PeerRefusal;
use crate::types::NodeId;

/// How long every dial must find the member absent before its address is vacant. A copy cannot take
/// the place of a member that restarts within this time.
const VACANCY_DELAY: Duration = Duration::from_secs(5);
/// The delay if dials get no reply. The member may be partitioned or paused. The kernel accepts
/// connections for a paused process, so it looks like a proxy whose node has left.
const SILENT_VACANCY_DELAY: Duration = Duration::from_secs(30);
/// How long a node's first vote waits for a member that is still starting.
const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// The result of dialing a member's address.
#[derive(Debug, Default)]
pub(super) struct Occupant {
    /// The process that last passed all checks at the address.
    process: Option<u64>,
    /// The remote end of the open connection to that process.
    pub(super) connected_at: Option<SocketAddr>,
    /// The time since which every dial has found the member absent.
    absent_since: Option<Instant>,
    /// The time since which every dial has found the member absent or has had no reply.
    silent_since: Option<Instant>,
    /// The time from which a vote no longer waits for this member's history.
    dialed_at: Option<Instant>,
}

impl Occupant {
    /// Records the process that replied at the address.
    pub(super) fn record_process(&mut self, process: u64) {
        self.process = Some(process);
        self.absent_since = None;
        self.silent_since = None;
        self.dialed_at = Some(Instant::now());
    }

    /// Records a failed dial.
    pub(super) fn record_failure(&mut self, error: &HandshakeError) {
        let now = Instant::now();
        match Presence::shown_by(error) {
            Presence::Present => {
                self.absent_since = None;
                self.silent_since = None;
            }
            // The member may be paused or partitioned, so only the longer delay keeps running.
            Presence::Unknown => {
                self.absent_since = None;
                self.silent_since.get_or_insert(now);
            }
            Presence::Absent => {
                self.absent_since.get_or_insert(now);
                self.silent_since.get_or_insert(now);
            }
        }
        // A member that is starting will soon report its history, which may show that a candidate
        // lacks committed entries. After any other failure, a vote has nothing to wait for.
        let wait = match error {
            HandshakeError::Refused(PeerRefusal::Starting) => STARTUP_WAIT,
            _ => Duration::ZERO,
        };
        self.dialed_at.get_or_insert(now + wait);
    }

    /// Returns whether the member has replied to a dial, or is not expected to.
    pub(super) fn was_dialed(&self) -> bool {
        self.dialed_at.is_some_and(|at| at <= Instant::now())
    }

    /// Returns whether the member seems to have moved away from the address.
    pub(super) fn is_vacant(&self) -> bool {
        // The address refuses connections, or something other than the member replies there.
        if self.absent_for().is_some_and(|time| time >= VACANCY_DELAY) {
            return true;
        }
        // The member is paused or unreachable, or its machine is gone.
        self.silent_for()
            .is_some_and(|time| time >= SILENT_VACANCY_DELAY)
    }

    fn absent_for(&self) -> Option<Duration> {
        self.absent_since.map(|since| since.elapsed())
    }

    fn silent_for(&self) -> Option<Duration> {
        self.silent_since.map(|since| since.elapsed())
    }

    /// Checks whether `process`, which connects from `given`, may act as the member `node`.
    pub(super) fn admit(
        &self,
        node: NodeId,
        process: u64,
        given: SocketAddr,
    ) -> Result<(), PeerRefusal> {
        // This node has found the same process at the member's address.
        if self.process == Some(process) {
            return Ok(());
        }
        // The member seems to have moved. A copy looks the same, and can take its place.
        if self.is_vacant() {
            debug!(
                peer = %node,
                process,
                from = %given,
                absent_for = ?self.absent_for(),
                silent_for = ?self.silent_for(),
                "accepting a process from elsewhere, because the member has left its address"
            );
            return Ok(());
        }
        debug!(
            peer = %node,
            process,
            from = %given,
            member_process = self.process,
            connected_at = ?self.connected_at,
            absent_for = ?self.absent_for(),
            silent_for = ?self.silent_for(),
            "rejecting a process that this node has not found at the member's address"
        );
        // The member is still connected, so the process is a copy. It exits if this lasts.
        if let Some(running) = self.connected_at {
            return Err(PeerRefusal::DuplicateProcess {
                node,
                running,
                given,
            });
        }
        // The process may be the restarted member or a copy, so it waits until a dial finds it or
        // the address is vacant. It retries after this refusal.
        Err(PeerRefusal::Starting)
    }
}

/// The evidence that a failed dial gives about the member at the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// The member replied, although the two nodes did not connect.
    Present,
    /// Nothing replied at the member's address.
    Unknown,
    /// The machine replied, but the member did not.
    Absent,
}

impl Presence {
    fn shown_by(error: &HandshakeError) -> Self {
        match error {
            // The member's host name may have another address than the one that was dialed.
            HandshakeError::Unresolved(_) | HandshakeError::LastAddress { .. } => Self::Unknown,
            // No process listens at the address.
            HandshakeError::Unreachable(cause)
                if cause.kind() == io::ErrorKind::ConnectionRefused =>
            {
                Self::Absent
            }
            // The member may be partitioned or paused.
            HandshakeError::Unreachable(_) | HandshakeError::TimedOut => Self::Unknown,
            // Another node, or another data directory, is at the address.
            HandshakeError::Refused(
                PeerRefusal::NotFormed
                | PeerRefusal::OtherCluster { .. }
                | PeerRefusal::OtherNode { .. }
                | PeerRefusal::SameNode { .. }
                | PeerRefusal::OtherIncarnation { .. },
            ) => Self::Absent,
            // Nothing identifies itself as the member. A proxy whose node has left looks like this.
            HandshakeError::Auth(_)
            | HandshakeError::Connection(_)
            | HandshakeError::Foreign
            | HandshakeError::Layout(_)
            | HandshakeError::Unexpected => Self::Absent,
            // The member rejected this node, or this node rejected the member.
            HandshakeError::Refused(_) | HandshakeError::Conflict(_) | HandshakeError::Outgrown => {
                Self::Present
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::dns::{LookupError, LookupFault};
    use tokio::time::advance;

    use super::*;

    const MEMBER: u64 = 1;
    const COPY: u64 = 2;

    fn admit(occupant: &Occupant, process: u64) -> Result<(), PeerRefusal> {
        occupant.admit(2.into(), process, ([192, 0, 2, 9], 40_000).into())
    }

    fn refused() -> HandshakeError {
        HandshakeError::Unreachable(io::ErrorKind::ConnectionRefused.into())
    }

    #[test]
    fn second_process_is_a_duplicate_while_the_first_is_connected() {
        let mut occupant = Occupant::default();
        assert_eq!(admit(&occupant, MEMBER), Err(PeerRefusal::Starting));
        occupant.record_process(MEMBER);
        occupant.connected_at = Some(([192, 0, 2, 1], 7201).into());

        assert_eq!(admit(&occupant, MEMBER), Ok(()));
        assert_eq!(
            admit(&occupant, COPY).unwrap_err().to_string(),
            "node 2 is already running at 192.0.2.1:7201: the process at 192.0.2.9:40000 uses the \
             same data directory or a copy of it"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn other_process_is_accepted_only_after_an_uninterrupted_absence() {
        let mut occupant = Occupant::default();
        occupant.record_process(MEMBER);
        let mut admit_after = async |error: HandshakeError, time| {
            occupant.record_failure(&error);
            advance(time).await;
            occupant.record_failure(&error);
            assert_eq!(admit(&occupant, MEMBER), Ok(()));
            admit(&occupant, COPY).is_ok()
        };

        assert!(!admit_after(refused(), VACANCY_DELAY / 2).await);
        // The member hangs, and is then restarted.
        assert!(!admit_after(HandshakeError::TimedOut, VACANCY_DELAY * 2).await);
        assert!(!admit_after(refused(), VACANCY_DELAY / 2).await);
        assert!(!admit_after(PeerRefusal::Starting.into(), VACANCY_DELAY * 100).await);
        assert!(!admit_after(refused(), VACANCY_DELAY / 2).await);
        assert!(admit_after(refused(), VACANCY_DELAY / 2).await);
        let silent = || HandshakeError::Unreachable(io::ErrorKind::TimedOut.into());
        assert!(!admit_after(silent(), VACANCY_DELAY).await);
        assert!(admit_after(silent(), SILENT_VACANCY_DELAY).await);
    }

    #[tokio::test(start_paused = true)]
    async fn address_that_accepts_connections_but_never_replies_becomes_vacant() {
        let mut occupant = Occupant::default();
        let second = Duration::from_secs(1);
        for _ in 0..SILENT_VACANCY_DELAY.as_secs() {
            occupant.record_failure(&HandshakeError::TimedOut);
            assert!(!occupant.is_vacant());
            advance(second).await;
        }
        assert_eq!(admit(&occupant, COPY), Ok(()));

        // The member was only paused.
        occupant.record_process(MEMBER);
        assert!(!occupant.is_vacant());
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_at_an_outdated_address_counts_only_as_silence() {
        let mut occupant = Occupant::default();
        occupant.record_failure(&HandshakeError::LastAddress {
            lookup: LookupError {
                name: "node.test".to_owned(),
                fault: LookupFault::Slow,
            },
            cause: Box::new(refused()),
        });

        advance(VACANCY_DELAY).await;
        assert!(!occupant.is_vacant());
        advance(SILENT_VACANCY_DELAY).await;
        assert!(occupant.is_vacant());
    }

    #[tokio::test(start_paused = true)]
    async fn starting_member_counts_as_dialed_only_after_a_wait() {
        let mut stopped = Occupant::default();
        let mut starting = Occupant::default();
        assert!(!stopped.was_dialed());

        stopped.record_failure(&refused());
        starting.record_failure(&PeerRefusal::Starting.into());

        assert!(stopped.was_dialed() && !starting.was_dialed());
        advance(STARTUP_WAIT).await;
        assert!(starting.was_dialed());
    }
}
