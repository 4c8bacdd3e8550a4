//! The operations of a client, with one file for each kind.

mod admin;
pub(crate) mod backup;
pub(crate) mod changes;
mod discovery;
mod leases;
pub(crate) mod members;
mod readiness;
pub(crate) mod reads;
pub(crate) mod tokens;
mod transfer;
