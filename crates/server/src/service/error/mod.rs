//! Errors of the service layer.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod table;
