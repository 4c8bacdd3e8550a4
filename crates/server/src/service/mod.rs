//! The service layer.

pub(crate) mod accounting;
pub(crate) mod auth;
mod cached_leases;
pub(crate) mod error;
pub(crate) mod headroom;
pub(crate) mod idempotency;
pub(crate) mod key_shares;
pub(crate) mod name_gate;
mod no_op;
pub(crate) mod quota;
mod submit;
