//! The supported sizes of a local cluster.

/// The number of nodes. It is always odd, because an even size tolerates no more failures than the
/// odd size below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterSize {
    /// Tolerates no failure.
    One,
    /// Tolerates 1 failure.
    Three,
    /// Tolerates 2 failures.
    Five,
}

impl ClusterSize {
    /// Returns the number of nodes.
    pub const fn nodes(self) -> u64 {
        match self {
            Self::One => 1,
            Self::Three => 3,
            Self::Five => 5,
        }
    }

    /// Returns how many nodes can fail at the same time while the cluster stays available.
    pub const fn losses(self) -> usize {
        match self {
            Self::One => 0,
            Self::Three => 1,
            Self::Five => 2,
        }
    }
}
