//! Fits a list of marks to the sequences of a cluster, and imports it. docs/reference/import.md
//! describes the rules.
//!
//! [`marks`] reads the list. This crate is internal: the `highwater` command opens the files and prints
//! the warnings.
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "internal crate with no stable API"
)]

pub mod blocks;
pub mod conflict;
pub mod early_grants;
pub mod entries;
pub mod existing;
pub mod margin;
pub mod marks;
pub mod new_names;
mod rejections;
pub mod same_sequences;
pub mod shards;
pub mod shell;
pub mod targets;

use std::num::NonZeroU32;

/// The largest page size that nodes accept.
pub const PAGE_MAX: NonZeroU32 = match NonZeroU32::new(1_000) {
    Some(most) => most,
    None => NonZeroU32::MIN,
};

/// The reason why a list cannot be imported. Nothing was changed.
#[derive(Debug)]
pub enum ImportError {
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
