//! `GET /v1/sequences` and `GET /v1/sequences/{name}`: read sequences at the requested consistency.

use axum::Json;
use axum::extract::State;
use highwater_common::sequence::{IdForm, NameError, SequenceName};
use highwater_common::wire::{Number, SequenceBody, SequencesBody};
use serde::Deserialize;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Consistency, Name, Options, Timeout};
use crate::host;
use crate::service::headroom::Headroom;
use crate::store::Rates;
use crate::table::{Refusal, Sequence, Table};

/// Maximum sequences per page: about 0.5 MB.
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
    let deadline = options.timeout.deadline();
    let service = api.service()?;
    let table = service.read(options.consistency, deadline).await?;
    let found = table.get(&sequence);
    let found = found.ok_or(ApiError::Refused(Refusal::UnknownSequence))?;
    let rates = service.headroom_monitor.rates();
    Ok(Json(describe(&sequence, &found, rates.as_ref())))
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
    timeout: Timeout,
    #[serde(default)]
    consistency: Consistency,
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
            .ok_or_else(|| format!("{text:?} is not 1 to {PAGE_MAX}"))
    }
}

pub(crate) async fn list(
    State(api): State<Api>,
    Options(options): Options<ListOptions>,
) -> Result<Json<SequencesBody>, ApiError> {
    let deadline = options.timeout.deadline();
    let service = api.service()?;
    let table = service.read(options.consistency, deadline).await?;
    let rates = service.headroom_monitor.rates();
    if !options.near_end {
        return Ok(Json(page(&table, &options, rates.as_ref())));
    }
    // The filter may scan a million sequences without a match, so run it on a blocking thread.
    let page = host::blocking(move || page(&table, &options, rates.as_ref())).await;
    page.map(Json).map_err(|_shutdown| ApiError::Starting)
}

fn page(table: &Table, options: &ListOptions, rates: Option<&Rates>) -> SequencesBody {
    let (OptionalName(prefix), OptionalName(after)) = (&options.prefix, &options.after);
    let rest = table.page(prefix.as_ref(), after.as_ref());
    let mut in_order = rates.map(Rates::in_order);
    let matches_filter = |(name, found): &(&SequenceName, Sequence)| {
        let mut rise = || in_order.as_mut().map(|rate| rate(name, found));
        !options.near_end
            || !found.retired && Headroom::with_rate(found, rise()).is_near_exhaustion()
    };
    let mut rest = rest.filter(matches_filter).peekable();
    let Limit(limit) = options.limit;
    let page = rest.by_ref().take(limit);
    let page = page.map(|(name, found)| describe(name, &found, rates));
    let sequences: Vec<SequenceBody> = page.collect();
    let last = sequences.last().map(|last| last.sequence.clone());
    let next = last.filter(|_| rest.peek().is_some());
    SequencesBody { sequences, next }
}

/// Builds the response body for a sequence.
pub(super) fn describe(
    name: &SequenceName,
    sequence: &Sequence,
    rates: Option<&Rates>,
) -> SequenceBody {
    let settings = &sequence.settings;
    let form = settings.id_form();
    let number = |value: u64| Number::new(value, form);
    let headroom = Headroom::of(name, sequence, rates);
    SequenceBody {
        sequence: name.clone(),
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
        next: settings.next_above(sequence.high).map(number),
        remaining: Number::new(headroom.remaining, form),
        used_ratio: headroom.used_ratio,
        ids_per_second: headroom.ids_per_second,
        exhausted_in_seconds: headroom.exhausted_in_seconds,
        retired: sequence.retired,
        index: sequence.last_grant_index,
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
                format!("{text:?} is not 1 to 1000")
            );
        }
    }
}
