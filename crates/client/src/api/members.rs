//! Cluster membership: listing and changing members.

use highwater_common::wire::{
    AdmitBody, AdmittedBody, MemberBody, MemberChangedBody, MembersBody, ReplaceBody,
};
use reqwest::Method;

use crate::attempt::request::{Effect, Request};
use crate::attempt::response::{ChangeStatus, SuccessResponse};
use crate::client::Client;
use crate::types::error::ClientError;

/// A change of the membership, for [`Members::apply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChange {
    /// See [`Members::promote`].
    Promote(u64),
    /// See [`Members::demote`].
    Demote(u64),
    /// See [`Members::remove`].
    Remove(u64),
    /// See [`Members::replace`].
    Replace {
        /// The node to remove.
        node: u64,
        /// The learner to promote.
        with: u64,
    },
}

/// Membership operations, returned by [`Client::members`]. Each change specifies a target state, so
/// it can be retried. It returns `true` only if it certainly made the change. [`Members::apply`]
/// also reports if the client cannot know.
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
        let response = self.client.read_members(PATH).await?;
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
        Ok(self.apply(MemberChange::Promote(node)).await?.is_made())
    }

    /// Demotes a voter to learner. Returns `false` if the node was already a learner.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if too few reachable voters would remain for a
    /// quorum.
    pub async fn demote(self, node: u64) -> Result<bool, ClientError> {
        Ok(self.apply(MemberChange::Demote(node)).await?.is_made())
    }

    /// Removes a node permanently. Its id is never reused. Returns `false` if the node was already
    /// removed.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if too few reachable voters would remain for a
    /// quorum.
    pub async fn remove(self, node: u64) -> Result<bool, ClientError> {
        Ok(self.apply(MemberChange::Remove(node)).await?.is_made())
    }

    /// Promotes the learner `with` to voter and permanently removes `node`, which may be down.
    /// Returns `false` if the replacement was already complete.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if too few reachable voters would remain for a
    /// quorum. [`ClientError::Unavailable`] if the learner has not caught up with the log.
    pub async fn replace(self, node: u64, with: u64) -> Result<bool, ClientError> {
        let change = MemberChange::Replace { node, with };
        Ok(self.apply(change).await?.is_made())
    }

    /// Changes the membership, and returns whether this call made the change.
    ///
    /// # Errors
    /// As for the method with the change's name.
    pub async fn apply(self, change: MemberChange) -> Result<ChangeStatus, ClientError> {
        let post = |path| Request::new(Method::POST, path, Effect::Idempotent);
        let request = match change {
            MemberChange::Promote(node) => post(format!("{PATH}/{node}/promote")),
            MemberChange::Demote(node) => post(format!("{PATH}/{node}/demote")),
            MemberChange::Remove(node) => {
                Request::new(Method::DELETE, format!("{PATH}/{node}"), Effect::Idempotent)
            }
            MemberChange::Replace { node, with } => {
                post(format!("{PATH}/{node}/replace")).with_body(&ReplaceBody { with })
            }
        };
        let request = request.unchanged_if(SuccessResponse::has_changed_false);
        let response = self.client.call(request.long_running()).await?;
        let status = response.change();
        response.parse_body(|_: MemberChangedBody| Some(status))
    }
}

const PATH: &str = "/v1/cluster/members";
