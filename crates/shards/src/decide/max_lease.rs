//! Chooses the `max_lease` of a shared sequence, by which `convert` also recognizes its own sequences.
//!
//! No stored format has room for a better record of a sequence's origin. Every value that a release has
//! given must therefore stay recognizable.

use highwater_common::sequence::Settings;

use crate::decide::group::{Group, INTEGER_MAX};
use crate::state::record::SharedSettings;

/// The value for a wide key, and for every key before release 0.9.0. One lease fills a reserve, so this
/// covers 15 minutes of 80,000 inserts per second.
const LARGEST: u64 = 100_000_000;
/// A narrow key gets this fraction of its ids. `restore` would otherwise warn that its advance of 10% may
/// not cover 2 leases.
const NARROW_DIVISOR: u64 = 200;
/// The value that the upgrade to release 0.9.0 suggests for an `integer` key.
const UPGRADED_INTEGER: u64 = 10_000_000;

/// Returns the `max_lease` of a new sequence with this number of ids. It is never the default.
pub(super) fn for_ids(ids: u64) -> u64 {
    let default = u64::from(Settings::MAX_LEASE_DEFAULT.get());
    (ids / NARROW_DIVISOR).clamp(default + 1, LARGEST)
}

/// Returns whether `convert` has created the sequence, which the keys of `group` would join.
pub(super) fn is_from_convert(
    settings: &SharedSettings,
    granted_id: Option<u64>,
    group: &Group<'_>,
) -> bool {
    let for_maximum = |max_value: u64| for_ids(max_value / settings.increment);
    // A key keeps its value when it is widened.
    let given = [
        LARGEST,
        for_ids(0),
        for_maximum(INTEGER_MAX),
        for_maximum(settings.max_value),
    ];
    // An operator may choose the other values too. Release 0.9.0 protected them only in a used sequence.
    let is_upgraded = (settings.max_value, settings.max_lease) == (INTEGER_MAX, UPGRADED_INTEGER);
    given.contains(&settings.max_lease)
        || (granted_id.is_some() && (is_upgraded || is_small_key_of_0_9_0(settings, group)))
}

/// Release 0.9.0 gave a key with few ids the default, and started the sequence above the stored ids. A
/// plain import starts at the first value or as the local sequence does.
fn is_small_key_of_0_9_0(settings: &SharedSettings, group: &Group<'_>) -> bool {
    let default = u64::from(Settings::MAX_LEASE_DEFAULT.get());
    let ids = settings.max_value / settings.increment;
    let mut starts = group.locals().map(|(_, local)| local.sequence.start);
    settings.max_lease == default
        && ids / NARROW_DIVISOR <= default
        && settings.start > settings.increment
        && !starts.any(|start| u64::try_from(start) == Ok(settings.start))
}
