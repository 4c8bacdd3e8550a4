//! The release of a peer. The handshake has none, so only the peer's status shows it.

use super::status::NodeStatus;

/// The major and minor number of a release.
type Release = (u64, u64);

/// The oldest release that can be in one cluster with this one.
const OLDEST_PEER: Release = (0, 11);

impl NodeStatus {
    /// Returns whether the node's release is too old to be in one cluster with this node.
    pub(crate) fn is_too_old(&self) -> bool {
        // Every earlier release has a version that parses.
        release_of(&self.version).is_some_and(|own| own < OLDEST_PEER)
    }
}

fn release_of(version: &str) -> Option<Release> {
    let mut numbers = version.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}
