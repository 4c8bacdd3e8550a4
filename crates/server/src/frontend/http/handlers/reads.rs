//! `GET /v1/sequences` and `GET /v1/sequences/{name}`: read sequences at the requested consistency.

use axum::Json;
use axum::extract::State;
use highwater_common::sequence::{IdForm, NameError, SequenceName};
use highwater_common::wire::{Number, SequenceBody, SequencesBody};
use serde::Deserialize;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Name, Options, Timeout};
use crate::service::{Consistency, ListQuery, Page, SequenceStatus};

/// Maximum sequences per page: about 0.5 MB.
/// Test: `page_limit_must_be_1_to_1000`.
const PAGE_MAX: usize = 1_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShowOptions {
    #[serde(default)]
    timeout: Timeout,
    #[serde(default)]
    consistency: Consistency,
}

pub(crate) async fn show(
    State(api): State<Api>,
    Name(sequence): Name,
    Options(options): Options<ShowOptions>,
) -> Result<Json<SequenceBody>, ApiError> {
    let context = api.context(options.timeout)?;
    let service = api.service()?;
    let found = service.get(context, sequence, options.consistency).await?;
    Ok(Json(describe(found)))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListOptions {
    #[serde(default)]
    prefix: OptionalName,
    #[serde(default)]
    after: OptionalName,
    #[serde(default)]
    limit: Limit,
    /// List only sequences that are near exhaustion.
    #[serde(default)]
    near_end: bool,
    #[serde(default)]
    order: Order,
    #[serde(default)]
    timeout: Timeout,
    #[serde(default)]
    consistency: Consistency,
}

/// The order of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "String")]
enum Order {
    #[default]
    Name,
    /// Closest to exhaustion first. Such a list has one page.
    Exhaustion,
}

impl TryFrom<String> for Order {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match &*text {
            "name" => Ok(Self::Name),
            "exhaustion" => Ok(Self::Exhaustion),
            _ => Err(format!("expected name or exhaustion, got {text:?}")),
        }
    }
}

/// A name prefix or page cursor. It must be empty or a valid name, but the sequence need not exist.
#[derive(Debug, Default, Deserialize)]
#[serde(try_from = "String")]
struct OptionalName(Option<SequenceName>);

impl TryFrom<String> for OptionalName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let name = (!text.is_empty()).then(|| text.try_into());
        name.transpose().map(Self)
    }
}

/// The page size.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
struct Limit(usize);

impl Default for Limit {
    fn default() -> Self {
        Self(100)
    }
}

impl TryFrom<String> for Limit {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        let limit = text.parse().ok().filter(|_| digits);
        limit
            .filter(|limit| (1..=PAGE_MAX).contains(limit))
            .map(Self)
            .ok_or_else(|| format!("expected an integer from 1 to {PAGE_MAX}, got {text:?}"))
    }
}

pub(crate) async fn list(
    State(api): State<Api>,
    Options(options): Options<ListOptions>,
) -> Result<Json<SequencesBody>, ApiError> {
    let context = api.context(options.timeout)?;
    let query = ListQuery {
        prefix: options.prefix.0,
        after: options.after.0,
        limit: options.limit.0,
        near_end: options.near_end,
    };
    let service = api.service()?;
    let consistency = options.consistency;
    let Page {
        sequences,
        next,
        estimates_pending,
    } = match options.order {
        Order::Name => service.list(context, query, consistency).await?,
        Order::Exhaustion if query.after.is_some() || query.near_end => {
            let reason = "order=exhaustion cannot be combined with after or near_end".to_owned();
            return Err(ApiError::InvalidQuery { reason });
        }
        Order::Exhaustion => {
            let ranked =
                service.closest_to_exhaustion(context, query.prefix, query.limit, consistency);
            ranked.await?
        }
    };
    Ok(Json(SequencesBody {
        sequences: sequences.into_iter().map(describe).collect(),
        next,
        estimates_pending,
    }))
}

/// Builds the response body for a sequence.
pub(super) fn describe(
    SequenceStatus {
        name,
        sequence,
        headroom,
    }: SequenceStatus,
) -> SequenceBody {
    let settings = &sequence.settings;
    let form = settings.id_form();
    let number = |value: u64| Number::new(value, form);
    SequenceBody {
        sequence: name,
        start: number(settings.start()),
        increment: number(settings.increment().get()),
        max_value: number(settings.max_value()),
        cache: settings.cache(),
        max_lease: settings.max_lease().get(),
        // A restore can raise the mark beyond the numbers that JSON carries exactly.
        high: sequence.high.map(|high| match form {
            IdForm::Number => Number::from(high),
            IdForm::Text => number(high),
        }),
        next: headroom.next.map(number),
        remaining: Number::new(headroom.remaining, form),
        used_ratio: headroom.used_ratio,
        ids_per_second: headroom.ids_per_second,
        exhausted_in_seconds: headroom.exhausted_in_seconds,
        retired: sequence.retired,
        index: sequence.last_grant_index,
        time: sequence.time,
        ahead_ms: headroom.ahead_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_limit_must_be_1_to_1000() {
        for (text, limit) in [("1", 1), ("0100", 100), ("1000", 1_000)] {
            assert_eq!(Limit::try_from(text.to_owned()).unwrap().0, limit);
        }
        for text in ["", "0", "1001", "-1", "+1", "1.5", "18446744073709551617"] {
            assert_eq!(
                Limit::try_from(text.to_owned()).unwrap_err(),
                format!("expected an integer from 1 to 1000, got {text:?}")
            );
        }
    }
}
