//! The lease handlers: `POST /v1/sequences/{name}/leases` for one sequence, and `POST /v1/leases`
//! for several in one commit. They parse the counts, call the service, and encode the grants as
//! JSON or text.

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_common::accept::wants_text;
use highwater_common::sequence::RangeCount;
use highwater_common::wire::{GrantBody, GrantsBody, LeaseBody, LeasePartBody, Number};
use serde::{Deserialize, Serialize};

use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Name, Timeout, WriteOptions, WriteRequest};
use crate::frontend::http::headers::mark_replayed;
use crate::frontend::http::json::{self, List, Object};
use crate::service::{Execution, GrantedLease, Service};
use crate::table::{EntryId, Grant, GrantPart, GrantParts};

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
    mut write: WriteRequest<LeaseOptions, Object<LeaseBody>>,
) -> Result<Response, ApiError> {
    let count = count(write.options.count.take(), write.body.0.count)?;
    let service = &write.service;
    let key = write.key.as_ref();
    let part = GrantPart { sequence, count };
    let leased = service.lease(write.context(), part, key).await?;
    let text = || grant_text(&leased.granted);
    let body = || grant_body(&leased.granted, service, leased.entry);
    Ok(response(&write.headers, leased.execution, text, body))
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
    mut write: WriteRequest<LeaseAllOptions, List<Object<LeasePartBody>>>,
) -> Result<Response, ApiError> {
    let parts = parts(std::mem::take(&mut write.body))?;
    let service = &write.service;
    let key = write.key.as_ref();
    let leased = service.lease_many(write.context(), parts, key).await?;
    let text = || leased.granted.iter().map(grant_text).collect();
    let grant = |granted| grant_body(granted, service, leased.entry);
    let body = || GrantsBody {
        grants: leased.granted.iter().map(grant).collect(),
    };
    Ok(response(&write.headers, leased.execution, text, body))
}

fn grant_text(granted: &GrantedLease) -> String {
    let range = granted.grant.range;
    format!("{} {}\n", range.first(), range.last())
}

fn grant_body(granted: &GrantedLease, service: &Service, entry: EntryId) -> GrantBody {
    let Grant { range, id_form } = granted.grant;
    let number = |value: u64| Number::new(value, id_form);
    GrantBody {
        sequence: granted.part.sequence.clone(),
        first: number(range.first()),
        last: number(range.last()),
        count: granted.part.count.get(),
        increment: number(range.increment().get()),
        epoch: service.epoch(),
        cluster: service.cluster_id().to_owned(),
        term: entry.term,
        index: entry.index,
        cached: granted.cached,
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
        assert_eq!(
            error.to_string(),
            "invalid count 0: expected an integer from 1 to 4294967295"
        );
        let all = Some(Number::new(1_u128 << 64, IdForm::Text));
        assert_eq!(
            count(None, all).unwrap_err().to_string(),
            "invalid count 18446744073709551616: expected an integer from 1 to 4294967295"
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
            "at position 1: invalid character '/' at byte 1 of the sequence name: start with a \
             letter or digit, then use letters, digits, '.', '_', ':' or '-'"
        );
        let error = parts(list(&[("p", 0)])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "at position 0: invalid count 0: expected an integer from 1 to 4294967295"
        );
        for length in [0, 257] {
            let error = parts(list(&vec![("p", 1); length])).unwrap_err();
            assert_eq!(
                error.to_string(),
                format!("a request must list 1 to 256 leases, got {length}")
            );
        }
    }
}
