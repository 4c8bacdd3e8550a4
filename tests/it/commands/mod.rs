//! The command line.

pub(crate) mod basics;
mod bench;
mod configuration;
mod golden;
mod large_history;
mod sequences;
mod shell;
mod startup_errors;
mod top;
