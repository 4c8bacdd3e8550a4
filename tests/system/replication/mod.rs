//! Replication across network namespaces.

mod addresses;
