//! Lease requests.
//!
//! This module chooses the idempotency key and hands the request to the retry loop in `call`. It
//! checks that the response matches the request, and passes every grant through the fence before
//! the caller sees it.

use std::time::Duration;

use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::wire::{
    GrantsBody, IdempotencyKey, LeaseBody, LeasePartBody, ProblemCode, Urgency,
};
use reqwest::Method;

use crate::attempt::last_error::LastErrorResponse;
use crate::attempt::request::{Effect, Request};
use crate::client::Client;
use crate::types::error::{ClientError, FenceReason};
use crate::types::grant::Grant;
use crate::types::limits::{DEADLINE_MAX, DEADLINE_MIN};

/// Replaces a node's advice to create a sequence from which this client already has ids.
const LOST_SEQUENCE_HINT: &str = "this client already has ids of the sequence, so creating it \
    again could repeat them; stop taking ids, and follow docs/guide/clients.md#fenced-refills";

/// What a lease is for.
#[derive(Debug)]
enum Purpose<'a> {
    /// A new range for the caller.
    Range,
    /// The range of the caller's idempotency key.
    Keyed(&'a IdempotencyKey),
    /// A range for a handle's buffer.
    Refill {
        urgency: Urgency,
        /// The highest id that the handle has been granted.
        highest: Option<u64>,
        last_error: &'a LastErrorResponse,
    },
}

impl Client {
    /// Leases the next `count` ids of a sequence.
    ///
    /// The client attaches a random idempotency key, so a retry after a lost response returns the
    /// same range and wastes no ids. Once a grant shows that the sequence is cached, the client
    /// omits the key, because a keyed lease needs a commit. A lost response then leaves a gap.
    ///
    /// # Errors
    /// - [`ClientError::Unknown`] if the range may have been granted but was not received. Those
    ///   ids become a gap, and a new lease returns different ones.
    /// - [`ClientError::Fenced`] if a restored or different cluster granted ids that must not be
    ///   used. If the cluster has repeated an id, every later lease of the sequence through this
    ///   client fails with the same error.
    /// - [`ClientError::Refused`] or [`ClientError::Unavailable`] if nothing was granted.
    pub async fn lease(
        &self,
        sequence: &SequenceName,
        count: RangeCount,
    ) -> Result<Grant, ClientError> {
        let (grant, _is_replay) = self.send_lease(sequence, count, Purpose::Range).await?;
        Ok(grant)
    }

    /// Leases the next `count` ids with the caller's idempotency key. A retry with the same key
    /// returns the same range, even from another process. See [`IdempotencyKey`] for how long a key
    /// is valid.
    ///
    /// # Errors
    /// As for [`Client::lease`], except that after [`ClientError::Unknown`] a retry with the same
    /// key returns the range that may have been granted. The cluster rejects the request with
    /// `key_reused` if the key was used with a different count.
    pub async fn lease_keyed(
        &self,
        sequence: &SequenceName,
        count: RangeCount,
        key: &IdempotencyKey,
    ) -> Result<Grant, ClientError> {
        let leased = self.send_lease(sequence, count, Purpose::Keyed(key));
        let (grant, _is_replay) = leased.await?;
        Ok(grant)
    }

    /// Leases on behalf of a caller of the agent, whose `timeout` replaces the client's deadline.
    /// Also returns whether the cluster replayed the range of `key`.
    #[doc(hidden)]
    pub async fn forward_lease(
        &self,
        sequence: &SequenceName,
        count: RangeCount,
        key: Option<&IdempotencyKey>,
        timeout: Option<Duration>,
    ) -> Result<(Grant, bool), ClientError> {
        let deadline = timeout.unwrap_or(self.deadline);
        let client = Self {
            deadline: deadline.clamp(DEADLINE_MIN, DEADLINE_MAX),
            ..self.clone()
        };
        let purpose = key.map_or(Purpose::Range, Purpose::Keyed);
        client.send_lease(sequence, count, purpose).await
    }

    /// Leases a range above `highest` for a handle. Returns a rate quota as
    /// [`ClientError::Refused`] if a smaller lease would help.
    pub(crate) async fn lease_for_refill(
        &self,
        sequence: &SequenceName,
        count: RangeCount,
        urgency: Urgency,
        highest: Option<u64>,
        last_error: &LastErrorResponse,
    ) -> Result<Grant, ClientError> {
        let purpose = Purpose::Refill {
            urgency,
            highest,
            last_error,
        };
        let (grant, _is_replay) = self.send_lease(sequence, count, purpose).await?;
        Ok(grant)
    }

    /// Returns the grant, and whether it is a replay of the caller's idempotency key.
    async fn send_lease(
        &self,
        sequence: &SequenceName,
        count: RangeCount,
        purpose: Purpose<'_>,
    ) -> Result<(Grant, bool), ClientError> {
        self.shared().fence.check_sequence(sequence)?;
        let body = LeaseBody {
            count: Some(u64::from(count.get()).into()),
        };
        let path = format!("/v1/sequences/{sequence}/leases");
        let known = self.shared().fence.sequence_state(sequence);
        let post = |effect| Request::new(Method::POST, path, effect).with_body(&body);
        let request = match purpose {
            Purpose::Keyed(key) => post(Effect::Idempotent).with_key(key.clone()),
            // An idempotency key would force a commit. A plain cached lease writes nothing to the
            // log.
            _ if known.cached => post(Effect::Cached),
            _ => post(Effect::Keyed).with_key(IdempotencyKey::random()),
        };
        let has_callers_key = matches!(purpose, Purpose::Keyed(_));
        let (request, previous_highest) = match purpose {
            // The fence may have forgotten the sequence of an idle handle.
            Purpose::Refill {
                urgency,
                highest,
                last_error,
            } => {
                let request = request.for_refill(count, urgency, last_error.clone());
                (request, known.highest.max(highest))
            }
            Purpose::Range | Purpose::Keyed(_) => (request, known.highest),
        };
        let response = self.call(request).await.map_err(|mut error| {
            // A cluster never forgets a name, so this response comes from another cluster.
            let code = error.problem().map(|problem| problem.code.as_str());
            if previous_highest.is_some() && code == Some(ProblemCode::UnknownSequence.name()) {
                self.shared().check.repeat();
                if let ClientError::Refused { problem } = &mut error {
                    LOST_SEQUENCE_HINT.clone_into(&mut problem.hint);
                }
            }
            error
        })?;
        let node = response.node_id();
        let is_replay = has_callers_key && response.is_replay();
        // The original range of the caller's key may be below later grants.
        let previous_highest = if is_replay { None } else { previous_highest };
        let grant =
            response.parse_body(|body| Grant::from_response(body, node, sequence, count))?;
        Ok((self.accept(grant, previous_highest)?, is_replay))
    }

    /// Leases from several sequences atomically: either all leases are granted in one commit, or
    /// none is. A sequence may appear more than once. The grants are in request order.
    ///
    /// # Errors
    /// As for [`Client::lease`]. If the cluster rejects one of the leases,
    /// [`ClientError::position`] returns its index.
    pub async fn lease_all(
        &self,
        leases: &[(SequenceName, RangeCount)],
    ) -> Result<Vec<Grant>, ClientError> {
        for (sequence, _) in leases {
            self.shared().fence.check_sequence(sequence)?;
        }
        let part = |(sequence, count): &(SequenceName, RangeCount)| LeasePartBody {
            sequence: sequence.to_string(),
            count: Some(u64::from(count.get()).into()),
        };
        let body: Vec<LeasePartBody> = leases.iter().map(part).collect();
        let path = "/v1/leases".to_owned();
        let request = Request::new(Method::POST, path, Effect::Keyed)
            .with_key(IdempotencyKey::random())
            .with_body(&body);
        let previous_highest = leases
            .iter()
            .map(|(sequence, _)| self.shared().fence.sequence_state(sequence).highest);
        let previous_highest: Vec<Option<u64>> = previous_highest.collect();
        let response = self.call(request).await?;
        let node = response.node_id();
        let grants: Vec<Grant> = response.parse_body(|body: GrantsBody| {
            if body.grants.len() != leases.len() {
                return None;
            }
            let pairs = body.grants.into_iter().zip(leases);
            pairs
                .map(|(grant, (sequence, count))| {
                    Grant::from_response(grant, node, sequence, *count)
                })
                .collect()
        })?;
        // The fence must see every grant, because several sequences may have a repeat.
        let mut results = Vec::new();
        for (grant, highest) in grants.into_iter().zip(previous_highest) {
            results.push(self.accept(grant, highest));
        }
        results.into_iter().collect()
    }

    /// Passes a grant through the fence. A repeat stops the sequence's handles, and a grant from
    /// another cluster triggers a new check of the node list.
    fn accept(&self, grant: Grant, previous_highest: Option<u64>) -> Result<Grant, ClientError> {
        let shared = self.shared();
        let passed = shared.fence.admit(grant, previous_highest);
        if let Err(ClientError::Fenced { grant, reason }) = &passed {
            let sequence = &grant.body().sequence;
            if shared.fence.check_sequence(sequence).is_err() {
                shared.handles.stop(sequence);
            }
            if !matches!(reason, FenceReason::NotAbove { .. }) {
                shared.check.repeat();
            }
        }
        passed
    }
}
