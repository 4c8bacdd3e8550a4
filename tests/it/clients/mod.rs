//! The Rust client, the agent and the examples, against real nodes.

mod agent;
mod deadlines;
mod examples;
mod fork;
mod handles;
mod initializer;
mod schemes;
