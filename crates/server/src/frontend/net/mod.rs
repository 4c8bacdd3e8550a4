//! Connection limits, write timeouts and TLS handshakes, shared by all front ends.

pub(crate) mod connections;
pub(super) mod stream;
pub(super) mod tls;
