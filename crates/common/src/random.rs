//! Random bytes from the operating system.
//!
//! There is no generator in the process, because a forked child would repeat its parent's output.

/// Returns `N` random bytes that are suitable for secrets.
///
/// # Panics
/// Panics if the operating system provides no randomness.
#[must_use]
#[expect(
    clippy::expect_used,
    reason = "tokens and idempotency keys have no safe fallback"
)]
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("cannot get random bytes from the operating system");
    bytes
}
