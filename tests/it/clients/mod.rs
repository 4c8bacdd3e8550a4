//! The Rust and Python clients, the agent and the examples, against real nodes.

pub(crate) mod agent;
mod conformance;
mod examples;
mod fork;
mod handles;
pub(crate) mod python;
