//! Operations that create or modify sequences, and their dry runs. Leases are in `leases`.

use std::convert::identity;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::{
    AdvanceBody, AdvancedBody, AlterBody, CreateBody, IdempotencyKey, ImportBody, ImportResult,
    ImportedBody, ImportsBody, Number, ProblemOutcome, PurgeBody, PurgedBody, SequenceBody,
};
use reqwest::{Method, StatusCode};

use crate::attempt::request::{Effect, Request};
use crate::attempt::response::{ChangeStatus, SuccessResponse};
use crate::client::Client;
use crate::types::error::ClientError;

/// Whether a change is applied or only previewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Run {
    /// Apply the change.
    Real,
    /// Apply nothing, and return the response that the change would have produced at that moment.
    Dry,
}

/// Operations that create or modify sequences, returned by [`Client::changes`]. Each names a
/// target state, so the client retries it. Only an advance has an idempotency key, so a delayed
/// attempt of the others can still be applied after a later change.
///
/// Advancing, importing, retiring or recreating a sequence drops the ids that this client has
/// buffered for it, as [`Client::discard`] does. This also happens if the outcome is unknown or the
/// call is cancelled.
///
/// If the response to one attempt is missing and another finds nothing to change, the first may
/// have made the change. The fields `fresh` and `changed` are then false, and
/// [`Changes::create_sequence`] and [`Changes::import`] return
/// [`ChangeStatus::Uncertain`]. An advance has an idempotency key, so its result is certain.
#[derive(Debug, Clone, Copy)]
pub struct Changes<'a> {
    client: &'a Client,
    run: Run,
}

impl<'a> Changes<'a> {
    pub(crate) fn new(client: &'a Client, run: Run) -> Self {
        Self { client, run }
    }

    /// Creates a sequence. Also succeeds if the sequence already exists with the same settings.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if, for example, the sequence exists with different settings. For
    /// any error, [`ClientError::outcome`] reports whether the change may have been applied.
    pub async fn create_sequence(
        self,
        sequence: &SequenceName,
        settings: &CreateBody,
    ) -> Result<(ChangeStatus, SequenceBody), ClientError> {
        let request = self
            .request(Method::PUT, format!("/v1/sequences/{sequence}"))
            .unchanged_if(|response| response.status() != StatusCode::CREATED);
        // If this call creates the sequence, any buffered ids are from before the name was retired.
        let mut invalidation = self.invalidation(InvalidationScope::Ids, [sequence.clone()]);
        let response = invalidation.call(request.with_body(settings)).await?;
        let change = response.change();
        if change == ChangeStatus::NotNeeded {
            invalidation.sequences.clear();
        }
        response.parse_body(|sequence| Some((change, sequence)))
    }

    /// Changes a sequence's settings. Settings that `changes` omits keep their values. To raise
    /// `max_value` past 2^53 − 1, use [`Changes::widen_sequence`].
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn alter_sequence(
        self,
        sequence: &SequenceName,
        changes: &AlterBody,
    ) -> Result<SequenceBody, ClientError> {
        self.patch(sequence, changes, identity).await
    }

    /// Like [`Changes::alter_sequence`], but may raise `max_value` past 2^53 − 1. Calling it
    /// confirms that the sequence's ids then become JSON strings, which cannot be undone. Buffered
    /// ids stay valid.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn widen_sequence(
        self,
        sequence: &SequenceName,
        changes: &AlterBody,
    ) -> Result<SequenceBody, ClientError> {
        let allow = |request: Request| request.with_query("allow_string_ids", "true");
        self.patch(sequence, changes, allow).await
    }

    async fn patch(
        self,
        sequence: &SequenceName,
        changes: &AlterBody,
        with_options: fn(Request) -> Request,
    ) -> Result<SequenceBody, ClientError> {
        let request = self.request(Method::PATCH, format!("/v1/sequences/{sequence}"));
        let request = with_options(request).with_body(changes);
        let mut invalidation = self.invalidation(InvalidationScope::Settings, [sequence.clone()]);
        invalidation.call(request).await?.parse_body(Some)
    }

    /// Retires a sequence. The name keeps its high-water mark permanently, so a sequence recreated
    /// under that name continues above it.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn retire_sequence(
        self,
        sequence: &SequenceName,
    ) -> Result<SequenceBody, ClientError> {
        let request = self.request(Method::DELETE, format!("/v1/sequences/{sequence}"));
        let mut invalidation = self.invalidation(InvalidationScope::Ids, [sequence.clone()]);
        invalidation.call(request).await?.parse_body(Some)
    }

    /// Removes the sequences in a range of dated names, retired or not, and permanently forbids
    /// every name in the range. Call it again until [`PurgedBody::complete`] is true. Buffered ids
    /// stay valid.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the range may include names that are still in use. For any
    /// error, [`ClientError::outcome`] reports whether the change may have been applied.
    pub async fn purge_sequences(self, names: &PurgeBody) -> Result<PurgedBody, ClientError> {
        let request = self
            .request(Method::POST, "/v1/purges".to_owned())
            .unchanged_if(|response| {
                let purged = response.peek_body::<PurgedBody>();
                purged.is_some_and(|purged| purged.sequences == 0)
            })
            .long_running();
        let response = self.client.call(request.with_body(names)).await?;
        response.parse_body(Some)
    }

    /// Raises a sequence's high-water mark to at least `to`. Never lowers it.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the change may have been
    /// applied.
    pub async fn advance(
        self,
        sequence: &SequenceName,
        to: u64,
    ) -> Result<AdvancedBody, ClientError> {
        let request = self.request(Method::POST, format!("/v1/sequences/{sequence}/advance"));
        self.send_advance(request, sequence, to).await
    }

    /// Like [`Changes::advance`], for a caller that takes the ids above the previous mark. A pending
    /// restore therefore skips nothing.
    #[doc(hidden)]
    pub async fn grant_up_to(
        self,
        sequence: &SequenceName,
        to: u64,
    ) -> Result<AdvancedBody, ClientError> {
        let request = self.request(Method::POST, format!("/v1/sequences/{sequence}/advance"));
        self.send_advance(request.with_query("purpose", "grant"), sequence, to)
            .await
    }

    async fn send_advance(
        self,
        mut request: Request,
        sequence: &SequenceName,
        to: u64,
    ) -> Result<AdvancedBody, ClientError> {
        let body = AdvanceBody {
            to: Number::from(to),
        };
        let mut invalidation = self.invalidation(InvalidationScope::Ids, [sequence.clone()]);
        if self.run == Run::Real {
            request = request.with_key(IdempotencyKey::random());
        }
        let request = request.with_body(&body);
        invalidation.call(request).await?.parse_body(Some)
    }

    /// Imports 1 to [`IMPORT_PARTS_MAX`](highwater_common::sequence::IMPORT_PARTS_MAX) sequences
    /// in one commit. Creates the missing sequences and raises each high-water mark to at least its
    /// `at_least`.
    ///
    /// Each entry succeeds or fails independently. The results are in request order and include the
    /// rejected entries. In a dry run, [`ImportResult::Unchanged`] shows that a sequence has
    /// already reached the given mark.
    ///
    /// # Errors
    /// Any [`ClientError`], which applies to the whole list. [`ClientError::outcome`] reports
    /// whether the import may have been applied. If the cluster rejects the list,
    /// [`ClientError::position`] identifies the invalid entry.
    pub async fn import(
        self,
        sequences: &[ImportBody],
    ) -> Result<(ChangeStatus, Vec<ImportedBody>), ClientError> {
        let request = self.request(Method::POST, "/v1/sequences".to_owned());
        self.send_import(request, sequences).await
    }

    /// Like [`Changes::import`], for a caller that has chosen the next values. The marks
    /// are therefore not rounded up.
    #[doc(hidden)]
    pub async fn import_exact(
        self,
        sequences: &[ImportBody],
    ) -> Result<(ChangeStatus, Vec<ImportedBody>), ClientError> {
        let request = self.request(Method::POST, "/v1/sequences".to_owned());
        let exact = request.with_query("rounding", "none");
        self.send_import(exact, sequences).await
    }

    async fn send_import(
        self,
        request: Request,
        sequences: &[ImportBody],
    ) -> Result<(ChangeStatus, Vec<ImportedBody>), ClientError> {
        let request = request
            .unchanged_if(|response| {
                let imported = response.peek_body::<ImportsBody>();
                imported.is_some_and(|body| body.sequences.iter().all(|part| !part.changed))
            })
            .long_running();
        let names = sequences
            .iter()
            .filter_map(|part| part.sequence.parse().ok());
        let mut invalidation = self.invalidation(InvalidationScope::Ids, names);
        let response = invalidation.call(request.with_body(&sequences)).await?;
        let change = response.change();
        let imported = response.parse_body(|body: ImportsBody| {
            (body.sequences.len() == sequences.len()).then_some(body.sequences)
        })?;
        invalidation.sequences.retain(|name| {
            let mut parts = imported
                .iter()
                .filter(|part| part.sequence == name.as_str());
            parts.any(|part| part.result != ImportResult::Refused)
        });
        Ok((change, imported))
    }

    fn invalidation(
        self,
        scope: InvalidationScope,
        sequences: impl IntoIterator<Item = SequenceName>,
    ) -> Invalidation<'a> {
        let sequences = match self.run {
            Run::Real => sequences.into_iter().collect(),
            Run::Dry => Vec::new(),
        };
        Invalidation {
            client: self.client,
            scope,
            sequences,
        }
    }

    fn request(self, method: Method, path: String) -> Request {
        match self.run {
            Run::Real => Request::new(method, path, Effect::Idempotent),
            Run::Dry => Request::new(method, path, Effect::None).with_query("dry_run", "true"),
        }
    }
}

/// The client state that a change invalidates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InvalidationScope {
    /// The cached flag, size limits and errors.
    Settings,
    /// The buffered ids as well as the settings.
    Ids,
}

/// Invalidates the client's state for some sequences when it is dropped, so that a cancelled call
/// does so too.
#[derive(Debug)]
struct Invalidation<'a> {
    client: &'a Client,
    scope: InvalidationScope,
    sequences: Vec<SequenceName>,
}

impl Invalidation<'_> {
    /// Sends the change. If it was certainly not applied, nothing is invalidated.
    async fn call(&mut self, request: Request) -> Result<SuccessResponse, ClientError> {
        self.client.call(request).await.inspect_err(|error| {
            if error.outcome() == ProblemOutcome::NotApplied {
                self.sequences.clear();
            }
        })
    }
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        let shared = self.client.shared();
        for sequence in &self.sequences {
            shared.fence.forget_settings(sequence);
            if self.scope == InvalidationScope::Ids {
                shared.handles.discard(sequence);
            }
            shared.handles.note_change(sequence);
        }
    }
}
