//! The client libraries, the agent and the examples, against real nodes.

pub(crate) mod agent;
mod conformance;
mod examples;
mod fork;
mod handles;
mod packages;
pub(crate) mod python;
