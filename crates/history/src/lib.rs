//! The history format and its checker. Applications use them as `highwater::history`, which
//! documents the format and the rules.
//!
//! The checker uses only what clients recorded. It trusts no node.

mod checker;
mod evaluator;
mod findings;
mod format;
mod gap_search;
mod ingest;
mod keys;
mod lattice;
mod line;
mod online;
mod op;
mod order;
mod read;
mod report;
mod sorter;
mod source;
#[cfg(test)]
mod tests;
mod values;

pub use checker::{CheckError, Checker};
pub use evaluator::GapRule;
pub use line::{AdvanceOutcome, LeaseOutcome, Line, LineError, Mark, Operation};
pub use online::{OrderFloor, RangeSet, ResponseLog};
pub use read::{LINE_BYTES_MAX, ReadError, read_history};
pub use report::{Report, Verdict, Violation, ViolationKind, Witness};
pub use source::Source;
