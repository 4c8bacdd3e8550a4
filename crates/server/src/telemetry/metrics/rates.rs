//! Request rates with their fractions. [`Load`] has only whole numbers, whose sum over several
//! nodes is wrong under a light load.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Load;
use super::leases::Totals;

const THOUSAND: u64 = 1_000;

/// A number of events per second, in thousandths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rate(u64);

impl Rate {
    pub(crate) fn per_second(events: u64) -> Self {
        Self(events.saturating_mul(THOUSAND))
    }

    /// Returns the rate of `events` in `time`, or 0 if no time has passed.
    fn of(events: u64, time: Duration) -> Self {
        let scaled = u128::from(events) * u128::from(THOUSAND * THOUSAND);
        let thousandths = scaled.checked_div(time.as_millis()).unwrap_or(0);
        Self(u64::try_from(thousandths).unwrap_or(u64::MAX))
    }

    /// Returns the nearest whole number of events per second.
    pub(crate) fn rounded(self) -> u64 {
        self.0.saturating_add(THOUSAND / 2) / THOUSAND
    }

    /// Returns the events per second.
    #[expect(
        clippy::cast_precision_loss,
        reason = "53 bits of precision are enough for a displayed rate"
    )]
    pub(crate) fn exact(self) -> f64 {
        self.0 as f64 / THOUSAND as f64
    }
}

/// The recent request rates of one node or of several. They are sent to peers, so changing a field's
/// order or type requires a new protocol version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRates {
    /// Granted ranges.
    pub(crate) grants: Rate,
    /// Granted ids.
    pub(crate) ids: Rate,
    /// Error responses to requests of any kind.
    pub(crate) refusals: Rate,
    /// Error responses to leases.
    pub(crate) lease_errors: Rate,
}

impl RequestRates {
    /// Returns the rates at which the totals rose from `first` to `last` in `time`.
    pub(super) fn between(first: Totals, last: Totals, time: Duration) -> Self {
        let rate =
            |total: fn(Totals) -> u64| Rate::of(total(last).saturating_sub(total(first)), time);
        Self {
            grants: rate(|totals| totals.grants),
            ids: rate(|totals| totals.ids),
            refusals: rate(|totals| totals.refusals),
            lease_errors: rate(|totals| totals.lease_errors),
        }
    }

    /// Returns the closest rates for a member that has reported only its load. Any of its errors
    /// may be a lease's.
    pub(crate) fn estimate(load: Load) -> Self {
        Self {
            grants: Rate::per_second(load.grants_per_second),
            ids: Rate::per_second(load.ids_per_second),
            refusals: Rate::per_second(load.refusals_per_second),
            lease_errors: Rate::per_second(load.refusals_per_second),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        let sum = |rate: fn(Self) -> Rate| Rate(rate(self).0.saturating_add(rate(other).0));
        Self {
            grants: sum(|rates| rates.grants),
            ids: sum(|rates| rates.ids),
            refusals: sum(|rates| rates.refusals),
            lease_errors: sum(|rates| rates.lease_errors),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_several_nodes_are_added_before_they_are_rounded() {
        let with_grants = |grants| RequestRates {
            grants: Rate::of(grants, Duration::from_secs(5)),
            ..RequestRates::default()
        };

        let total = with_grants(4).plus(with_grants(4)).plus(with_grants(3));

        assert_eq!(with_grants(3).grants.rounded(), 1);
        assert_eq!(total.grants.exact().to_string(), "2.2");
        assert_eq!(total.grants.rounded(), 2);
    }
}
