//! The Redis front end and its Sentinel emulation.

mod commands;
mod counters;
mod sentinel;
