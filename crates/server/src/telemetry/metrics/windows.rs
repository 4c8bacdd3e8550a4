//! Metrics for the values reserved in the windows of cached sequences.

use std::fmt;

use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// Counters of reserved and lost window values. They change when a window opens or values are lost,
/// so a grant pays nothing for them.
#[derive(Debug, Clone)]
pub(crate) struct WindowMetrics {
    reserved: Counter,
    lost: Family<[(&'static str, Loss); 1], Counter>,
}

impl WindowMetrics {
    /// Records reserved values.
    pub(crate) fn reserved(&self, values: u64) {
        self.reserved.inc_by(values);
    }

    /// Records reserved values that will never be granted.
    pub(crate) fn lost(&self, loss: Loss, values: u64) {
        self.lost.get_or_create(&[("reason", loss)]).inc_by(values);
    }

    /// Returns the number of reserved values.
    #[cfg(test)]
    pub(crate) fn count_reserved(&self) -> u64 {
        self.reserved.get()
    }

    /// Returns the number of values lost for any of these reasons.
    #[cfg(test)]
    pub(crate) fn count_lost(&self, losses: &[Loss]) -> u64 {
        let labels = losses.iter().map(|loss| [("reason", *loss)]);
        labels
            .map(|labels| self.lost.get_or_create(&labels).get())
            .sum()
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "window_values_reserved",
            "Ids of cached sequences reserved by this node as leader",
            self.reserved.clone(),
        );
        registry.register(
            "window_values_lost",
            "Ids reserved by this node that will never be granted, by reason",
            self.lost.clone(),
        );
    }
}

impl Default for WindowMetrics {
    fn default() -> Self {
        let windows = Self {
            reserved: Counter::default(),
            lost: Family::default(),
        };
        // Export every reason from startup, because `rate()` cannot see the first value of a series
        // that appears later.
        Loss::ALL.into_iter().for_each(|loss| windows.lost(loss, 0));
        windows
    }
}

/// The reason why reserved values will never be granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Loss {
    /// The leadership that reserved them ended.
    Leadership,
    /// Another command on the sequence closed the window.
    Command,
    /// The next lease did not fit into the rest of the window.
    Remainder,
    /// The window was evicted because too many other sequences were used since.
    Unused,
    /// The window was closed before its reservation completed.
    Late,
    /// They were taken for a lease, but the leadership check failed.
    LeaderCheckFailed,
    /// They were taken for a command that did not grant them.
    Refused,
}

impl Loss {
    pub(crate) const ALL: [Self; 7] = [
        Self::Leadership,
        Self::Command,
        Self::Remainder,
        Self::Unused,
        Self::Late,
        Self::LeaderCheckFailed,
        Self::Refused,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Leadership => "leadership",
            Self::Command => "command",
            Self::Remainder => "remainder",
            Self::Unused => "unused",
            Self::Late => "late",
            Self::LeaderCheckFailed => "unproved",
            Self::Refused => "refused",
        }
    }
}

impl EncodeLabelValue for Loss {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        self.name().encode(encoder)
    }
}
