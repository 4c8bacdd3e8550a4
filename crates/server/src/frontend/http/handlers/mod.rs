//! One module of HTTP handlers per resource.

pub(super) mod backup;
pub(super) mod cluster;
pub(super) mod events;
pub(super) mod import;
pub(super) mod leases;
pub(super) mod members;
pub(super) mod metrics;
pub(super) mod reads;
pub(super) mod restore;
pub(super) mod sequences;
pub(super) mod tokens;
