//! Decides which process may act as a member: the one at that member's address (peer identity,
//! I12).
//!
//! A copy of a data directory has the member's id and incarnation, so a handshake cannot tell the
//! two apart. Only the address can. This node therefore learns a member's process by dialing it,
//! and accepts another process only if the address is vacant, as it is after the member has moved.
//!
//! A restarted node is rejected only briefly, because its peers redial when it connects.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::handshake::{HandshakeError, PeerRefusal};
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
    /// Whether that process compares histories, which older releases do not.
    pub(super) compares_histories: bool,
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
        if self.process.replace(process) != Some(process) {
            self.compares_histories = false;
        }
        self.absent_since = None;
        self.silent_since = None;
        self.dialed_at = Some(Instant::now());
    }

    /// Records a failed dial.
    pub(super) fn record_failure(&mut self, error: &HandshakeError) {
        let now = Instant::now();
        let presence = Presence::shown_by(error);
        self.absent_since =
            (presence == Presence::Absent).then(|| self.absent_since.unwrap_or(now));
        self.silent_since =
            (presence != Presence::Present).then(|| self.silent_since.unwrap_or(now));
        let is_starting = matches!(error, HandshakeError::Refused(PeerRefusal::Starting));
        let wait = if is_starting {
            STARTUP_WAIT
        } else {
            Duration::ZERO
        };
        self.dialed_at.get_or_insert(now + wait);
    }

    /// Returns whether the member has replied to a dial, or is not expected to.
    pub(super) fn was_dialed(&self) -> bool {
        self.dialed_at.is_some_and(|at| at <= Instant::now())
    }

    /// Returns whether the member has left the address.
    pub(super) fn is_vacant(&self) -> bool {
        let elapsed = |since: Option<Instant>| since.map(|since| since.elapsed());
        Some(VACANCY_DELAY) <= elapsed(self.absent_since)
            || Some(SILENT_VACANCY_DELAY) <= elapsed(self.silent_since)
    }

    /// Checks whether `process`, which connects from `given`, may act as the member `node`.
    pub(super) fn admit(
        &self,
        node: NodeId,
        process: u64,
        given: SocketAddr,
    ) -> Result<(), PeerRefusal> {
        if self.process == Some(process) || self.is_vacant() {
            return Ok(());
        }
        Err(match self.connected_at {
            Some(running) => PeerRefusal::DuplicateProcess {
                node,
                running,
                given,
            },
            // Every release retries after this refusal.
            None => PeerRefusal::Starting,
        })
    }
}

/// The evidence that a failed dial gives about the member at the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    Present,
    Unknown,
    Absent,
}

impl Presence {
    fn shown_by(error: &HandshakeError) -> Self {
        match error {
            HandshakeError::Unreachable(cause)
                if cause.kind() == io::ErrorKind::ConnectionRefused =>
            {
                Self::Absent
            }
            HandshakeError::Unreachable(_) | HandshakeError::TimedOut => Self::Unknown,
            HandshakeError::Refused(
                PeerRefusal::NotFormed
                | PeerRefusal::OtherCluster { .. }
                | PeerRefusal::OtherNode { .. }
                | PeerRefusal::SameNode { .. }
                | PeerRefusal::OtherIncarnation { .. },
            )
            | HandshakeError::Auth(_)
            | HandshakeError::Connection(_)
            | HandshakeError::Foreign
            | HandshakeError::Layout(_)
            | HandshakeError::Unexpected => Self::Absent,
            HandshakeError::Refused(_) | HandshakeError::Conflict(_) | HandshakeError::Outgrown => {
                Self::Present
            }
        }
    }
}

#[cfg(test)]
mod tests {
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
        let (mut occupant, second) = (Occupant::default(), Duration::from_secs(1));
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
    async fn starting_member_counts_as_dialed_only_after_a_wait() {
        let [mut stopped, mut starting] = [(); 2].map(|()| Occupant::default());
        assert!(!stopped.was_dialed());

        stopped.record_failure(&refused());
        starting.record_failure(&PeerRefusal::Starting.into());

        assert!(stopped.was_dialed() && !starting.was_dialed());
        advance(STARTUP_WAIT).await;
        assert!(starting.was_dialed());
    }
}
