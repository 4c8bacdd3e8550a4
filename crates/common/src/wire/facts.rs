//! The `detail` of an error that more than one crate uses.

/// The `detail` for a request without a token. The command line selects its hint by this text.
pub const MISSING_TOKEN: &str = "this node requires authentication, and the request has no token";
