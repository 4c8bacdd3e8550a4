//! Runs the examples in the documentation that need other programs.

mod clients;
mod migrating;
mod time_ranges;
mod tutorial;
