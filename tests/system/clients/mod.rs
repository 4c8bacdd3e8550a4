//! The client libraries, against real nodes.

mod conformance;
mod packages;
mod postgres;
pub(crate) mod python;
