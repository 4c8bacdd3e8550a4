//! How long a write waits for its other attempts, after one has reported that it changed nothing.
//!
//! The rules are those of "Outcomes" in docs/internals/clients.md.

use std::time::Duration;

use futures_core::future::BoxFuture;
use highwater_common::health::Failure;
use highwater_common::wire::{ClusterBody, MemberBody};
use reqwest::Method;
use tokio::time::{Instant, sleep_until};

use crate::hedging::Sent;
use crate::request::{Effect, Request};
use crate::{Client, NodeUrl};

/// The shortest wait. Together with the hedging delay, it outlasts the connect timeout.
const GRACE: Duration = Duration::from_millis(250);

/// The times of the attempt that changed nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundTrip {
    pub(crate) sent: Instant,
    pub(crate) received: Instant,
}

impl Client {
    /// Completes when the call should stop waiting for `oldest` and all newer attempts. The future
    /// is boxed because it can make a call itself.
    pub(crate) fn give_up_on<'a>(
        &'a self,
        request: &Request,
        oldest: Sent<'a>,
        response: RoundTrip,
    ) -> BoxFuture<'a, ()> {
        // Without a key, only the missing response can show that this call made the change.
        if request.effect == Effect::Idempotent && request.key.is_none() {
            return Box::pin(self.wait_until_unavailable(oldest.node));
        }
        let mut until = response.received + GRACE;
        // A newer attempt may need two more commits.
        if response.sent < oldest.at {
            until += 2 * (response.received - response.sent);
        }
        Box::pin(sleep_until(until))
    }

    /// Polls the cluster's status until an unavailable member explains why `silent` has not
    /// responded.
    async fn wait_until_unavailable(&self, silent: &NodeUrl) {
        loop {
            let next_poll = Instant::now() + GRACE;
            let request = Request::new(Method::GET, "/v1/cluster".to_owned(), Effect::None);
            let response = self.call(request.with_node_timeout(GRACE)).await;
            let cluster = response
                .ok()
                .and_then(|response| response.peek_body::<ClusterBody>());
            sleep_until(next_poll).await;
            if cluster.is_some_and(|cluster| may_be_unavailable(silent, &cluster.members)) {
                return;
            }
        }
    }
}

fn may_be_unavailable(url: &NodeUrl, members: &[MemberBody]) -> bool {
    let is_unavailable = |member: &MemberBody| Failure::of_member(member, members).is_some();
    let has_url = |member: &&MemberBody| url.with_address(&member.api).as_ref() == Some(url);
    match members.iter().find(has_url) {
        Some(member) => is_unavailable(member),
        // A proxy or another host name may lead to any member.
        None => members.iter().any(is_unavailable),
    }
}
