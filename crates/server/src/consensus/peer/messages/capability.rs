//! The requests that were added within this protocol version. A node of an earlier release cannot
//! decode such a request and closes the connection, so the sender first checks the node's status.

use super::status::NodeStatus;

/// A request that not every release supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capability {
    LeaderPriority,
    Sentinel,
    AutoPromote,
    Positions,
    Connectivity,
    Warnings,
    LeaderReport,
    HasGivenWay,
    Rates,
    ElectionAge,
}

/// The major and minor number of a release.
type Release = (u64, u64);

impl Capability {
    const fn first_release(self) -> Release {
        match self {
            Self::LeaderPriority => (0, 2),
            Self::Sentinel | Self::AutoPromote => (0, 3),
            Self::Positions => (0, 6),
            Self::Connectivity => (0, 8),
            Self::Warnings | Self::LeaderReport => (0, 9),
            Self::HasGivenWay => (0, 10),
            Self::Rates | Self::ElectionAge => (0, 11),
        }
    }

    fn is_in(self, version: &str) -> bool {
        // Every earlier release has a version that parses.
        release_of(version).is_none_or(|release| release >= self.first_release())
    }
}

impl NodeStatus {
    /// Returns whether the node can decode the request.
    pub(crate) fn supports(&self, capability: Capability) -> bool {
        capability.is_in(&self.version)
    }
}

fn release_of(version: &str) -> Option<Release> {
    let mut numbers = version.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_earlier_releases_lack_a_capability() {
        let released = [
            "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0",
        ];
        let later = [env!("CARGO_PKG_VERSION"), "0.10.0", "1.0.0-rc.1"];
        let versions = [&released[..], &later].concat();
        let lacking = |capability: Capability| -> Vec<&str> {
            let versions = versions.iter().copied();
            versions
                .filter(|version| !capability.is_in(version))
                .collect()
        };

        assert_eq!(lacking(Capability::LeaderPriority), ["0.1.0"]);
        assert_eq!(lacking(Capability::Sentinel), ["0.1.0", "0.2.0"]);
        assert_eq!(lacking(Capability::AutoPromote), ["0.1.0", "0.2.0"]);
        assert_eq!(lacking(Capability::Positions), released[..5]);
        assert_eq!(lacking(Capability::Connectivity), released[..7]);
        assert_eq!(lacking(Capability::Warnings), released[..8]);
        assert_eq!(lacking(Capability::LeaderReport), released[..8]);
        assert_eq!(lacking(Capability::HasGivenWay), released);
        for capability in [Capability::Rates, Capability::ElectionAge] {
            assert!(!capability.is_in("0.10.1"));
            assert!(capability.is_in(env!("CARGO_PKG_VERSION")));
        }
    }
}
