//! The command line.

mod advice;
mod basics;
mod bench;
mod blocks;
mod configuration;
mod durable_files;
mod exports;
mod first_mistakes;
mod golden;
mod health;
mod help;
mod hints;
mod imports;
mod input_files;
mod large_history;
mod lists;
mod lossy_proxy;
mod pin;
mod prepare;
mod recreation;
mod sequences;
mod shell;
mod slow_changes;
mod startup_errors;
mod top;
mod unconfirmed_secrets;
