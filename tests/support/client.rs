//! Builds the clients of the tests.

use highwater::client::{Client, ClientBuilder};

use super::timeouts::CALL_DEADLINE;

/// Returns a builder for a client of these nodes, with the tests' [`CALL_DEADLINE`]. A test that
/// waits for a call to fail sets a shorter deadline.
pub(crate) fn client_builder(urls: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
    Client::builder().nodes(urls).deadline(CALL_DEADLINE)
}
