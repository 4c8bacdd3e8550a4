//! Decides what the keys of each shared sequence need. This module has no connection, so its tests need
//! no database.
//!
//! `group` collects the keys of a sequence, `reading` sums up their ids, and `decision` chooses the
//! changes with the help of the other modules.

pub(crate) mod bands;
pub mod decision;
pub(crate) mod group;
pub(crate) mod margin;
mod max_lease;
pub(crate) mod naming;
pub(crate) mod overlap;
pub mod peers;
mod prefix;
pub(crate) mod range_size;
pub(crate) mod ranges;
pub(crate) mod reading;
pub(crate) mod recovery;
pub(crate) mod restoration;
pub(crate) mod rules;
pub mod selection;
pub(crate) mod setting;
#[cfg(test)]
mod tests;
pub(crate) mod unused;

use std::num::NonZeroU64;

use highwater_common::sequence::SequenceName;

use crate::decide::selection::Selection;
use crate::state::buffer::Mode;
use crate::state::survey::Survey;

/// The operator's choices about the state of the shards. Without any, they keep their state.
#[derive(Debug, Default)]
pub struct Wanted {
    pub selection: Selection,
    /// The one sequence for all selected tables.
    pub sequence: Option<SequenceName>,
    /// The start of the names of new sequences. `None` keeps that of the previous run.
    pub prefix: Option<String>,
    /// Whether the keys may change a sequence that only other databases use.
    pub joins: bool,
    /// `None` keeps the setting of a converted key.
    pub mode: Option<Mode>,
    /// `None` chooses the default, which is 0 for the recovery of a buffer or a native range.
    pub margin: Option<NonZeroU64>,
    /// Whether the operator has passed `--margin`, even if it is 0.
    pub has_stated_margin: bool,
    /// The number of ids in a native range. `None` keeps the previous choice.
    pub range_size: Option<NonZeroU64>,
    /// Whether each native sequence gets a new range, even without a defect.
    pub renews: bool,
    /// The addresses of recorded shards that are gone.
    pub forgotten: Vec<String>,
    /// Whether the operator has declared that no shard exists besides the listed ones.
    pub forgets_unlisted: bool,
}

impl Wanted {
    pub(crate) fn prefix(&self, surveys: &[Survey]) -> String {
        let prefix = self.prefix.as_deref();
        prefix
            .unwrap_or_else(|| prefix::recorded(surveys))
            .to_owned()
    }
}
