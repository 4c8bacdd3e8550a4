//! The release of a peer. The handshake has none, so only the peer's status shows it.

use super::Call;
use super::status::NodeStatus;

/// The major and minor number of a release.
type Release = (u64, u64);

/// The oldest release that can be in one cluster with this one.
const OLDEST_PEER: Release = (0, 10);

impl NodeStatus {
    /// Returns whether the node's release is too old to be in one cluster with this node.
    pub(crate) fn is_too_old(&self) -> bool {
        self.predates(OLDEST_PEER)
    }

    /// Returns whether the node can decode the call. It would otherwise close the connection.
    pub(crate) fn can_decode(&self, call: &Call) -> bool {
        let first_release = match call {
            Call::Rates | Call::ElectionAge { .. } => (0, 11),
            _ => OLDEST_PEER,
        };
        !self.predates(first_release)
    }

    fn predates(&self, release: Release) -> bool {
        // Every earlier release has a version that parses.
        release_of(&self.version).is_some_and(|own| own < release)
    }
}

fn release_of(version: &str) -> Option<Release> {
    let mut numbers = version.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}
