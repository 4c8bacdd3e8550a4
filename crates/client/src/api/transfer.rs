//! Leadership transfer. A request without a successor moves the leadership each time that it
//! arrives, so the client names one if it can.

use std::time::Duration;

use highwater_common::health::Members;
use highwater_common::wire::{
    ClusterBody, MemberBody, MemberDisk, MemberRole, TransferBody, TransferredBody,
};
use reqwest::Method;
use tokio::time::Instant;

use crate::attempt::NODE_TIMEOUT_MIN;
use crate::attempt::request::{Effect, Request};
use crate::client::Client;
use crate::types::error::ClientError;

/// The longest wait for the members' status. A slower member would be a poor successor.
/// Test: `transfer_whose_response_is_lost_moves_the_leadership_once`.
const STATUS_TIMEOUT: Duration = Duration::from_millis(250);

impl Client {
    /// Transfers leadership to the voter `to`, or to any healthy voter if `to` is `None`. Returns
    /// the new leader. One call transfers at most once, but a second call without `to` transfers
    /// again.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the transfer may still take
    /// place.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<TransferredBody, ClientError> {
        let began = Instant::now();
        let successor = match to {
            Some(to) => Some(to),
            None => self.choose_successor().await?,
        };
        let effect = match successor {
            Some(_) => Effect::Idempotent,
            None => Effect::Repeated,
        };
        let request = Request::new(
            Method::POST,
            "/v1/cluster/transfer-leader".to_owned(),
            effect,
        )
        .with_body(&TransferBody { to: successor })
        .long_running()
        .since(began);
        let mut response = self.call(request).await;
        if to.is_none()
            && let Err(ClientError::Unknown { way_out, .. }) = &mut response
        {
            *way_out = Effect::Repeated.advice();
        }
        response?.parse_body(Some)
    }

    /// Returns the healthy follower with the least lag, or `None` if the leader must choose.
    async fn choose_successor(&self) -> Result<Option<u64>, ClientError> {
        let timeout = (self.deadline / 4).clamp(NODE_TIMEOUT_MIN, STATUS_TIMEOUT);
        let request = Request::new(Method::GET, "/v1/cluster".to_owned(), Effect::None);
        let response = self.call(request.with_node_timeout(timeout)).await?;
        let status = response.peek_body::<ClusterBody>();
        let Some(status) = status.filter(|status| status.leader.is_some()) else {
            return Ok(None);
        };
        let members = Members::of(&status);
        let voters = members.voters();
        let is_eligible = |member: &&MemberBody| {
            member.role == MemberRole::Follower
                && member.disk == Some(MemberDisk::Fit)
                && voters.can_lead(member.id)
        };
        let eligible = members.list.iter().filter(is_eligible);
        let successor = eligible.min_by_key(|member| member.lag.unwrap_or(u64::MAX));
        Ok(successor.map(|member| member.id))
    }
}
