//! Linearizable and local reads of sequences.

use std::num::NonZeroU32;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{SequenceBody, SequencesBody, Urgency};
use reqwest::Method;

use crate::attempt::request::{Effect, Request};
use crate::client::Client;
use crate::types::error::ClientError;

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read reflects every operation that completed before it was sent.
    #[default]
    Linearizable,
    /// The read returns the state that the responding node has applied, which may be stale. It also
    /// succeeds when the cluster has no leader.
    Local,
}

/// Filters and pagination for listing sequences. Results are ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListQuery {
    /// List only names that start with this prefix.
    pub prefix: Option<SequenceName>,
    /// List only names that sort after this one.
    pub after: Option<SequenceName>,
    /// The maximum number of results, up to 1,000. The default is 100.
    pub limit: Option<NonZeroU32>,
    /// List only sequences that have used 80% of their ids or are projected to be exhausted within
    /// 30 days.
    pub near_end: bool,
}

/// Read operations at one consistency level, returned by [`Client::reads`].
#[derive(Debug, Clone, Copy)]
pub struct Reads<'a> {
    client: &'a Client,
    consistency: Consistency,
}

impl<'a> Reads<'a> {
    pub(crate) fn new(client: &'a Client, consistency: Consistency) -> Self {
        Self {
            client,
            consistency,
        }
    }

    /// Returns a sequence's settings and state.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the sequence does not exist. [`ClientError::Unavailable`] if no
    /// node serves the read.
    pub async fn sequence(self, sequence: &SequenceName) -> Result<SequenceBody, ClientError> {
        self.status_with(sequence, Urgency::Needed).await
    }

    pub(crate) async fn status_with(
        self,
        sequence: &SequenceName,
        urgency: Urgency,
    ) -> Result<SequenceBody, ClientError> {
        let request = self.request(format!("/v1/sequences/{sequence}"));
        self.client
            .call(request.with_urgency(urgency))
            .await?
            .parse_body(Some)
    }

    /// Returns one page of sequences, including retired ones. To get the following page, pass the
    /// result's `next` as [`ListQuery::after`].
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no node serves the read.
    pub async fn list_sequences(self, query: &ListQuery) -> Result<SequencesBody, ClientError> {
        let mut request = self.request("/v1/sequences".to_owned());
        let ListQuery {
            prefix,
            after,
            limit,
            near_end,
        } = query;
        if let Some(prefix) = prefix {
            request = request.with_query("prefix", prefix.as_str());
        }
        if let Some(after) = after {
            request = request.with_query("after", after.as_str());
        }
        if let Some(limit) = limit {
            request = request.with_query("limit", limit.to_string());
        }
        if *near_end {
            request = request.with_query("near_end", "true");
        }
        self.client.call(request).await?.parse_body(Some)
    }

    /// Returns up to `limit` active sequences, closest to exhaustion first.
    #[doc(hidden)]
    pub async fn closest_to_exhaustion(
        self,
        prefix: Option<&SequenceName>,
        limit: usize,
    ) -> Result<Vec<SequenceBody>, ClientError> {
        let mut request = self
            .request("/v1/sequences".to_owned())
            .with_query("order", "exhaustion")
            .with_query("limit", limit.to_string());
        if let Some(prefix) = prefix {
            request = request.with_query("prefix", prefix.as_str());
        }
        let response = self.client.call(request).await?;
        response.parse_body(|page: SequencesBody| Some(page.sequences))
    }

    fn request(self, path: String) -> Request {
        let request = Request::new(Method::GET, path, Effect::None);
        match self.consistency {
            Consistency::Linearizable => request,
            Consistency::Local => request.with_query("consistency", "local"),
        }
    }
}
