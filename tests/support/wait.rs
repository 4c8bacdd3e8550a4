//! Polls a condition until it holds or the wait times out.

use std::time::Instant;

use super::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};

/// Polls until `poll` returns a value. On timeout, panics with the last error, which describes the
/// state that `poll` found.
pub(crate) async fn wait_for<T>(mut poll: impl AsyncFnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match poll().await {
            Ok(value) => return value,
            Err(state) => assert!(Instant::now() < deadline, "timed out: {state}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Polls until `holds` returns `true`. Panics with `what` on timeout.
pub(crate) async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async || {
        holds()
            .await
            .then_some(())
            .ok_or_else(|| format!("waiting until {what}"))
    };
    wait_for(poll).await;
}
