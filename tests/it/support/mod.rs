//! Helpers for the integration tests.

pub(crate) mod browser;
pub(crate) mod cluster;
pub(crate) mod databases;
pub(crate) mod load;
pub(crate) mod mounts;
pub(crate) mod namespaces;
pub(crate) mod node;
pub(crate) mod preload;
pub(crate) mod prometheus;
pub(crate) mod raw;
pub(crate) mod rejections;
pub(crate) mod terminal;
