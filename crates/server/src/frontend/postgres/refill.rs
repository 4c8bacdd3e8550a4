//! Runs `highwater_refill`, with which a shard leases a range for its buffer.
//!
//! `generate_series` returns one row per id, which is too slow for a reserve of millions. A shard
//! also cannot see the limits of a sequence, so the node fits the range to them.

use std::iter;

use highwater_common::sequence::Settings;

use super::Backend;
use super::error::Error;
use super::select::{Rows, bigint, resolve};
use super::statement::Argument;
use super::value::Value;
use crate::frontend::session::{Lease, Reported};

/// A range has at most this fraction of the remaining ids, because a shard's restart wastes it.
const REMAINING_DIVISOR: u128 = 10_000;

impl Backend {
    /// Leases up to `most` ids and returns their range. Returns no row if fewer than `fewest` fit.
    /// It needs the `lease` scope even then, so a shard can test its token without taking an id.
    pub(super) async fn refill(
        &self,
        [name, fewest, most, is_optional]: &[Argument; 4],
        parameters: &[Value],
    ) -> Result<Rows, Error> {
        self.check_writable("highwater_refill()")?;
        let null = || Error::new("22023", "an argument is null", "pass a value for each");
        let name = resolve(name, parameters)?.sequence()?.ok_or_else(null)?;
        let fewest = resolve(fewest, parameters)?.integer()?.ok_or_else(null)?;
        let most = resolve(most, parameters)?.integer()?.ok_or_else(null)?;
        let is_optional = resolve(is_optional, parameters)?.boolean()?;

        let count = match self.session.get_to_lease(&name).await? {
            Some(found) => most.min(largest_count(&found.settings, found.high).into()),
            // The lease reports the missing sequence, or creates it under a prefix rule.
            None => most.min(fewest),
        };
        if count < fewest {
            return Ok(Rows::default());
        }
        let mut lease = Lease::new(name, count, Reported::InFull)?;
        if is_optional.ok_or_else(null)? {
            lease = lease.optional();
        }
        let range = self.session.lease(&lease).await?;
        let row = [range.first(), range.increment().get(), range.count()];
        Ok(Rows::listed(iter::once(row.map(bigint).into())))
    }
}

/// Returns the size of the largest range. It is at least 1, so that every id can be leased.
fn largest_count(settings: &Settings, high: Option<u64>) -> u32 {
    let share = settings.remaining_above(high) / REMAINING_DIVISOR;
    let share = u32::try_from(share).unwrap_or(u32::MAX);
    share.clamp(1, settings.max_lease().get())
}
