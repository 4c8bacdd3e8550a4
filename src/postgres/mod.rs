//! Converts the keys of PostgreSQL shards to shared sequences, checks them, and undoes that.
//! docs/reference/shards.md describes the rules.
//!
//! `survey` reads the shards, and `plan` compares them with the state that they should have.
//! `check` reports the differences, and `convert` removes them. The SQL is in clients/postgres.
//! This module prints nothing: it returns its warnings as values.

pub(crate) mod buffer;
pub(crate) mod check;
pub(crate) mod connection;
mod constraints;
pub(crate) mod convert;
pub(crate) mod detach;
pub(crate) mod error;
pub(crate) mod exclusion;
mod installation;
mod keys;
pub(crate) mod link;
mod locks;
mod margin;
mod names;
mod peers;
pub(crate) mod plan;
mod positions;
mod record;
mod roles;
mod rules;
pub(crate) mod selection;
pub(crate) mod shard;
mod sql;
pub(crate) mod survey;
pub(crate) mod uninstall;
