//! Converts the keys of PostgreSQL shards to shared sequences, checks them, and undoes that.
//! docs/reference/shards.md describes the rules.
//!
//! A conversion has three steps:
//!
//! 1. `read` turns the shards into the plain values of `state`.
//! 2. `decide` computes from those values what each sequence needs. It has no connection.
//! 3. `apply` makes those changes.
//!
//! `plan` runs the first two steps for all sequences, and `check` reports its result. `shard` runs
//! statements on one database, and their SQL is in clients/postgres. This crate is internal, and
//! prints nothing: it returns its warnings as values to the `highwater` command.
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "internal crate with no stable API"
)]

pub mod apply;
pub mod check;
pub mod connection;
pub mod decide;
pub mod detach;
pub mod error;
pub mod plan;
pub mod read;
pub mod shard;
mod sql;
pub mod state;
pub mod uninstall;
