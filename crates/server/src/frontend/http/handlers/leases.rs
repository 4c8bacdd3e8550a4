//! The lease handlers: `POST /v1/sequences/{name}/leases` for one sequence, and `POST /v1/leases`
//! for several in one commit.
//!
//! A request arrives authenticated and parsed. The handler checks the scopes of names in the body,
//! charges the token's and the node's quotas, and takes one of three paths:
//! - Leases of uncached sequences become one command, which `Service::submit` passes to the batcher
//!   and so to the Raft log.
//! - A single lease of a cached sequence without a key goes to `CachedHandle`. The leader serves it
//!   from a window, with no log entry of its own.
//! - A keyed or multi-sequence lease that involves a cached sequence goes to
//!   `Service::lease_from_windows`, which takes values from windows and then commits a command.
//!
//! The handler then encodes the grants as JSON or text, records metrics and attaches the grant log
//! record to the response.

use std::iter;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_common::sequence::{RangeCount, Settings};
use highwater_common::wire::{GrantBody, GrantsBody, LeaseBody, LeasePartBody, Number};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::batcher::{Committed, SubmitError};
use crate::config::AutoCreate;
use crate::frontend::http::Service;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{
    Name, RequestContext, Timeout, WriteOptions, WriteRequest, wants_text,
};
use crate::frontend::http::json::{self, List, Object};
use crate::service::accounting::LeaseAccounting;
use crate::service::auth::Caller;
use crate::service::idempotency::{Execution, mark_replayed};
use crate::table::{
    Command, EntryId, Grant, GrantPart, GrantParts, KeyedReply, Outcome, Refusal, RequestKey,
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LeaseOptions {
    count: Option<String>,
    #[serde(default)]
    timeout: Timeout,
}

impl WriteOptions for LeaseOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

pub(crate) async fn lease(
    Name(sequence): Name,
    write: WriteRequest<LeaseOptions, Object<LeaseBody>>,
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let context = write.context();
    let count = count(write.options.count, write.body.0.count)?;
    let part = GrantPart { sequence, count };
    let service = &write.service;
    service.charge_quotas(write.caller.as_ref(), iter::once(&part))?;
    let cached = service.consensus.is_cached(&part.sequence);
    let committed = match &write.key {
        Some(key) => {
            let parts = GrantParts::from(part.clone());
            let key = key.of_lease(&parts);
            Box::pin(service.lease_all(write.caller.as_ref(), Some(key), parts, context)).await?
        }
        None if cached => service.lease_cached(&part, context).await?,
        None => service.lease(&part, context).await?,
    };
    let LeaseResult {
        grants,
        entry,
        execution,
    } = lease_result(committed).map_err(ApiError::without_position)?;
    let grant = *grants.first().ok_or_else(unexpected_outcome)?;
    let granted = GrantedLease {
        part,
        grant,
        cached,
    };
    let text = || granted.text();
    let body = || granted.body(service, entry);
    let response = response(&write.headers, execution, text, body);
    let lease = LeaseAccounting {
        service,
        caller: write.caller.as_ref(),
        started,
    };
    Ok(lease.record_grants(response, (std::slice::from_ref(&granted), entry, execution)))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LeaseAllOptions {
    #[serde(default)]
    timeout: Timeout,
}

impl WriteOptions for LeaseAllOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

pub(crate) async fn lease_all(
    write: WriteRequest<LeaseAllOptions, List<Object<LeasePartBody>>>,
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let context = write.context();
    let parts = parts(write.body)?;
    if let Some(caller) = &write.caller {
        for (position, part) in (0..).zip(parts.iter()) {
            let allowed = caller.check_lease(&part.sequence);
            allowed.map_err(|denied| denied.at(Some(position)))?;
        }
    }
    let key = write.key.as_ref().map(|key| key.of_leases(&parts));
    let service = &write.service;
    service.charge_quotas(write.caller.as_ref(), parts.iter())?;
    let committed = service.lease_all(write.caller.as_ref(), key, parts.clone(), context);
    let LeaseResult {
        grants,
        entry,
        execution,
    } = lease_result(committed.await?)?;
    let parts = Vec::from(parts);
    if parts.len() != grants.len() {
        return Err(unexpected_outcome());
    }
    let granted = parts.into_iter().zip(grants);
    let granted: Vec<GrantedLease> = granted
        .map(|(part, grant)| GrantedLease {
            cached: service.consensus.is_cached(&part.sequence),
            part,
            grant,
        })
        .collect();
    let text = || granted.iter().map(GrantedLease::text).collect();
    let body = || GrantsBody {
        grants: granted
            .iter()
            .map(|granted| granted.body(service, entry))
            .collect(),
    };
    let response = response(&write.headers, execution, text, body);
    let lease = LeaseAccounting {
        service,
        caller: write.caller.as_ref(),
        started,
    };
    Ok(lease.record_grants(response, (&granted, entry, execution)))
}

impl Service {
    /// Charges leases to the caller's quota and to this node's quotas. The charge stands even if
    /// the request then fails.
    fn charge_quotas<'a>(
        &self,
        caller: Option<&Caller>,
        parts: impl Iterator<Item = &'a GrantPart> + Clone,
    ) -> Result<(), ApiError> {
        if let Some(caller) = caller {
            caller.charge_ids(parts.clone())?;
        }
        Ok(self.quotas.charge(parts)?)
    }

    /// Grants one lease from a cached sequence's window, without a commit of its own. Falls back to
    /// the log if the leader reports that the sequence is not cached.
    async fn lease_cached(
        &self,
        part: &GrantPart,
        context: RequestContext,
    ) -> Result<Committed, ApiError> {
        let RequestContext { deadline, token } = context;
        match self.cached.lease(part.clone(), token, deadline).await? {
            Some(lease_result) => Ok(lease_result),
            None => Box::pin(self.lease(part, context)).await,
        }
    }

    /// Grants one lease through the log. With `--auto-create`, retries for an unknown sequence with
    /// a command that creates it.
    async fn lease(
        &self,
        part: &GrantPart,
        context: RequestContext,
    ) -> Result<Committed, ApiError> {
        let grant = Command::Grant {
            sequence: part.sequence.clone(),
            count: part.count,
        };
        let committed = self.submit(grant, context).await?;
        let unknown = committed.outcome == Outcome::Refused(Refusal::UnknownSequence);
        if unknown && self.auto_create == AutoCreate::On {
            // Create and grant in one command, so that a rejected request creates nothing (I5).
            return Box::pin(self.lease_all(None, None, part.clone().into(), context)).await;
        }
        Ok(committed)
    }

    /// Grants several leases, or one keyed lease, in one command.
    async fn lease_all(
        &self,
        caller: Option<&Caller>,
        key: Option<RequestKey>,
        parts: GrantParts,
        context: RequestContext,
    ) -> Result<Committed, ApiError> {
        let ranges = parts.iter().len();
        let charge = match key {
            Some(key) => self.charge_key(caller, key, ranges, context).await?,
            None => None,
        };
        let is_cached = |part: &GrantPart| self.consensus.is_cached(&part.sequence);
        let committed = if parts.iter().any(is_cached) {
            Box::pin(self.lease_from_windows(caller, key, &parts, context)).await
        } else {
            let create = self.settings_to_create();
            let command = match key {
                Some(key) => Command::GrantAllKeyed { key, parts, create },
                None => Command::GrantAll { parts, create },
            };
            self.submit(command, context).await
        };
        if let Some(charge) = charge {
            charge.settle(&committed);
        }
        committed
    }

    /// Returns the settings with which a lease creates a missing sequence, or `None` without
    /// `--auto-create`.
    pub(crate) fn settings_to_create(&self) -> Option<Settings> {
        match self.auto_create {
            AutoCreate::Off => None,
            AutoCreate::On => Some(Settings::default()),
        }
    }
}

/// The grants of a successful request, the entry that made them, and whether they are a replay.
struct LeaseResult {
    grants: Vec<Grant>,
    entry: EntryId,
    execution: Execution,
}

fn lease_result(Committed { outcome, entry }: Committed) -> Result<LeaseResult, ApiError> {
    let (grants, entry, execution) = match outcome {
        Outcome::Granted(grant) => (vec![grant], entry, Execution::Fresh),
        Outcome::GrantedAll { grants } => (grants, entry, Execution::Fresh),
        Outcome::Replayed {
            entry,
            reply: KeyedReply::Granted(grants),
        } => (grants, entry, Execution::Replayed),
        Outcome::Refused(refusal) => return Err(ApiError::Refused(refusal)),
        Outcome::RefusedAt { position, refusal } => {
            return Err(ApiError::Refused(refusal).at(Some(position)));
        }
        _ => return Err(unexpected_outcome()),
    };
    Ok(LeaseResult {
        grants,
        entry,
        execution,
    })
}

pub(crate) struct GrantedLease {
    pub(crate) part: GrantPart,
    pub(crate) grant: Grant,
    cached: bool,
}

impl GrantedLease {
    fn text(&self) -> String {
        let range = self.grant.range;
        format!("{} {}\n", range.first(), range.last())
    }

    fn body(&self, service: &Service, entry: EntryId) -> GrantBody {
        let Grant { range, id_form } = self.grant;
        let number = |value: u64| Number::new(value, id_form);
        GrantBody {
            sequence: self.part.sequence.clone(),
            first: number(range.first()),
            last: number(range.last()),
            count: self.part.count.get(),
            increment: number(range.increment().get()),
            epoch: service.epoch(),
            cluster: service.cluster_text.clone(),
            term: entry.term,
            index: entry.index,
            cached: self.cached,
        }
    }
}

fn response<B: Serialize>(
    headers: &HeaderMap,
    execution: Execution,
    text: impl FnOnce() -> String,
    body: impl FnOnce() -> B,
) -> Response {
    let response = if wants_text(headers) {
        (StatusCode::CREATED, text()).into_response()
    } else {
        (StatusCode::CREATED, json::json_response(&body())).into_response()
    };
    mark_replayed(response, execution)
}

fn parts(List(bodies): List<Object<LeasePartBody>>) -> Result<GrantParts, ApiError> {
    let parts = (0..).zip(bodies);
    let parts =
        parts.map(|(position, Object(body))| part(body).map_err(|error| error.at(Some(position))));
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    parts.try_into().map_err(ApiError::InvalidLeases)
}

fn part(
    LeasePartBody {
        sequence,
        count: requested,
    }: LeasePartBody,
) -> Result<GrantPart, ApiError> {
    Ok(GrantPart {
        sequence: sequence.parse().map_err(ApiError::InvalidName)?,
        count: count(None, requested)?,
    })
}

/// Parses the count from the query or the body. The default is 1.
fn count(query: Option<String>, body: Option<Number>) -> Result<RangeCount, ApiError> {
    let within = |value: Option<u64>| RangeCount::try_from(value?).ok();
    let count = match (query, body) {
        (Some(_), Some(_)) => return Err(ApiError::CountTwice),
        (None, None) => Ok(RangeCount::ONE),
        (Some(text), None) => {
            let digits = text.bytes().all(|byte| byte.is_ascii_digit());
            within(text.parse().ok().filter(|_| digits)).ok_or(text)
        }
        (None, Some(number)) => within(number.get()).ok_or_else(|| number.to_string()),
    };
    count.map_err(|count| ApiError::InvalidCount { count })
}

/// Logs and returns the error for an outcome that does not match its command. An entry's outcomes
/// are in command order, so this indicates a bug. The error reports the request's outcome as
/// unknown.
pub(crate) fn unexpected_outcome() -> ApiError {
    tracing::error!("a command was answered with another command's outcome");
    ApiError::Submit(SubmitError::LeaderLost)
}
#[cfg(test)]
mod tests {
    use highwater_common::sequence::IdForm;

    use super::*;

    fn number(value: u64) -> Option<Number> {
        Some(Number::new(value, IdForm::Number))
    }

    #[test]
    fn count_comes_from_query_or_body_and_defaults_to_one() {
        assert_eq!(count(None, None), Ok(RangeCount::ONE));
        assert_eq!(
            count(Some("7".to_owned()), None),
            Ok(RangeCount::constant(7))
        );
        assert_eq!(count(None, number(7)), Ok(RangeCount::constant(7)));
        assert_eq!(
            count(Some("7".to_owned()), number(7)),
            Err(ApiError::CountTwice)
        );
    }

    #[test]
    fn invalid_count_error_quotes_the_input() {
        for text in [
            "",
            "0",
            "-1",
            "+1",
            "1.5",
            "4294967296",
            "9007199254740993",
            "x",
        ] {
            let error = count(Some(text.to_owned()), None).unwrap_err();
            assert_eq!(
                error,
                ApiError::InvalidCount {
                    count: text.to_owned()
                }
            );
        }
        let error = count(None, number(0)).unwrap_err();
        assert_eq!(error.to_string(), "count 0 is not 1 to 4294967295");
        let all = Some(Number::new(1_u128 << 64, IdForm::Text));
        assert_eq!(
            count(None, all).unwrap_err().to_string(),
            "count 18446744073709551616 is not 1 to 4294967295"
        );
    }

    fn list(parts: &[(&str, u64)]) -> List<Object<LeasePartBody>> {
        let body = |(sequence, count): &(&str, u64)| LeasePartBody {
            sequence: (*sequence).to_owned(),
            count: number(*count),
        };
        List(parts.iter().map(body).map(Object).collect())
    }

    #[test]
    fn invalid_lease_list_error_reports_the_position() {
        let error = parts(list(&[("p", 1), ("a/b", 1)])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "at position 1: a sequence name has '/' at byte 1: use letters and digits, and after the first also '.', '_', ':' and '-'"
        );
        let error = parts(list(&[("p", 0)])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "at position 0: count 0 is not 1 to 4294967295"
        );
        for length in [0, 257] {
            let error = parts(list(&vec![("p", 1); length])).unwrap_err();
            assert_eq!(
                error.to_string(),
                format!("{length} leases are not 1 to 256")
            );
        }
    }
}
