//! Converts the keys of PostgreSQL shards to shared sequences, checks them, and detaches copies.
//! docs/reference/shards.md describes the rules.
//!
//! `keys` reads the shards, `plan` decides, and `convert` applies the plan. The SQL is in
//! clients/postgres. This module prints nothing: it returns its warnings as values.

pub(crate) mod buffer;
pub(crate) mod check;
pub(crate) mod connection;
pub(crate) mod convert;
pub(crate) mod detach;
pub(crate) mod error;
pub(crate) mod keys;
pub(crate) mod link;
mod locks;
mod margin;
mod names;
pub(crate) mod plan;
mod positions;
mod roles;
mod rules;
pub(crate) mod selection;
pub(crate) mod shard;
mod sql;
