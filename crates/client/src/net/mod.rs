//! The connections that carry a request to one address, and the in-memory cluster that can replace
//! them.

pub mod connections;
pub(crate) mod connector;
pub(crate) mod credentials;
pub(crate) mod fake;
pub(crate) mod resolver;
pub(crate) mod send_error;
pub(crate) mod transport;
