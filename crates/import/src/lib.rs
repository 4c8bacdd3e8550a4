//! Fits a list of marks to the sequences of a cluster, and imports it. docs/reference/import.md
//! describes the rules.
//!
//! The caller reads the list with the `marks` module, and prints the warnings.

pub(crate) mod blocks;
pub(crate) mod conflict;
pub(crate) mod early_grants;
pub(crate) mod entries;
pub(crate) mod existing;
pub(crate) mod margin;
pub(crate) mod new_names;
mod rejections;
pub(crate) mod same_sequences;
pub(crate) mod shards;
pub(crate) mod shell;
pub(crate) mod targets;

use std::num::NonZeroU32;

/// The largest page size that nodes accept.
pub(crate) const PAGE_MAX: NonZeroU32 = match NonZeroU32::new(1_000) {
    Some(most) => most,
    None => NonZeroU32::MIN,
};

/// The reason why a list cannot be imported. Nothing was changed.
#[derive(Debug)]
pub(crate) enum ImportError {
    /// The options do not fit the list.
    Usage(String),
    /// The files of the shards disagree.
    ShardsDiffer { what: String, fix: &'static str },
    /// A sequence cannot leave its margin.
    InvalidMargin {
        what: String,
        why: String,
        fix: String,
    },
}
