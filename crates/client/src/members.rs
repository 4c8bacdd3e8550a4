//! Cluster membership: listing and changing members.

use highwater_common::wire::{
    AdmitBody, AdmittedBody, MemberBody, MemberChangedBody, MembersBody, ReplaceBody,
};
use reqwest::Method;

use crate::request::{Effect, Request};
use crate::response::SuccessResponse;
use crate::{Client, ClientError};

/// Membership operations, returned by [`Client::members`]. Each change specifies a target state, so
/// it is safe to retry. It returns `false` only if none of its attempts can have made the change.
#[derive(Debug, Clone, Copy)]
pub struct Members<'a> {
    client: &'a Client,
}

impl<'a> Members<'a> {
    pub(crate) fn new(client: &'a Client) -> Self {
        Self { client }
    }

    /// Returns all members, ordered by id.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no node responds.
    pub async fn list(self) -> Result<Vec<MemberBody>, ClientError> {
        let request = Request::new(Method::GET, PATH.to_owned(), Effect::None);
        let response = self.client.call(request).await?;
        response.parse_body(|body: MembersBody| Some(body.members))
    }

    /// Requests a node id for a new node. Repeated requests for the same data directory return the
    /// same id.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if the cluster already has the maximum number
    /// of nodes.
    pub async fn admit(self, node: &AdmitBody) -> Result<AdmittedBody, ClientError> {
        let request = Request::new(Method::POST, PATH.to_owned(), Effect::Idempotent);
        let response = self
            .client
            .call(request.with_body(node).long_running())
            .await?;
        response.parse_body(Some)
    }

    /// Promotes a learner to voter. Returns `false` if the node was already a voter.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Unavailable`] if the learner has not caught up with the
    /// log.
    pub async fn promote(self, node: u64) -> Result<bool, ClientError> {
        self.change(Method::POST, format!("{PATH}/{node}/promote"))
            .await
    }

    /// Demotes a voter to learner. Returns `false` if the node was already a learner.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if too few reachable voters would remain for a
    /// quorum.
    pub async fn demote(self, node: u64) -> Result<bool, ClientError> {
        self.change(Method::POST, format!("{PATH}/{node}/demote"))
            .await
    }

    /// Removes a node permanently. Its id is never reused. Returns `false` if the node was already
    /// removed.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if too few reachable voters would remain for a
    /// quorum.
    pub async fn remove(self, node: u64) -> Result<bool, ClientError> {
        self.change(Method::DELETE, format!("{PATH}/{node}")).await
    }

    /// Promotes the learner `with` to voter and permanently removes `node`, which may be down.
    /// Returns `false` if the replacement was already complete.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if too few reachable voters would remain for a
    /// quorum. [`ClientError::Unavailable`] if the learner has not caught up with the log.
    pub async fn replace(self, node: u64, with: u64) -> Result<bool, ClientError> {
        let path = format!("{PATH}/{node}/replace");
        let request = Request::new(Method::POST, path, Effect::Idempotent);
        self.send(request.with_body(&ReplaceBody { with })).await
    }

    async fn change(self, method: Method, path: String) -> Result<bool, ClientError> {
        self.send(Request::new(method, path, Effect::Idempotent))
            .await
    }

    async fn send(self, request: Request) -> Result<bool, ClientError> {
        let request = request.unchanged_if(SuccessResponse::has_changed_false);
        let response = self.client.call(request.long_running()).await?;
        let changed = response.change().may_have_changed();
        response.parse_body(|_: MemberChangedBody| Some(changed))
    }
}

const PATH: &str = "/v1/cluster/members";
