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
//! statements on one database, and their SQL is in clients/postgres. This module prints nothing: it
//! returns its warnings as values.

pub(crate) mod apply;
pub(crate) mod check;
pub(crate) mod connection;
pub(crate) mod decide;
pub(crate) mod detach;
pub(crate) mod error;
pub(crate) mod plan;
pub(crate) mod read;
pub(crate) mod shard;
mod sql;
pub(crate) mod state;
pub(crate) mod uninstall;
