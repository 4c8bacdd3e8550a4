//! The urgency of a lease, which decides how much of a rate quota it may use.

/// The request header that is `true` for a lease with [`Urgency::Optional`].
#[doc(hidden)]
pub const OPTIONAL_HEADER: &str = "highwater-optional";

/// Whether a client can do without a lease.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Callers need the ids soon.
    Needed,
    /// The ids are for a reserve, so the lease must leave a rate quota to the others.
    Optional,
}
