//! The reverse proxies whose `X-Forwarded-For` header a node trusts.

/// An address or a network, such as `10.0.0.0/8`.
pub type TrustedProxy = String;
