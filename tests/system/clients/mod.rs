//! The client libraries, against real nodes.

mod conformance;
mod packages;
pub(crate) mod python;
