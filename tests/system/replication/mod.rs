//! Replication across network namespaces.

mod addresses;
mod dns;
mod rollback;
