//! `POST /v1/sequences`: imports the high-water marks of external counters. All sequences go in one
//! commit, and each gets its own result.

use axum::http::StatusCode;
use axum::response::Response;
use highwater_common::wire::{ImportBody, ImportResult, ImportedBody, ImportsBody, Number};
use serde::Deserialize;

use super::sequences::{ANY_VALUE, bounded, respond, settings};
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Timeout, WriteOptions, WriteRequest};
use crate::frontend::http::json::{List, Object};
use crate::service::{DryRun, Rounding, ServiceError};
use crate::table::{ImportOutcome, ImportPart, ImportParts, NamedSettings};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ImportOptions {
    #[serde(default)]
    timeout: Timeout,
    #[serde(default)]
    dry_run: DryRun,
    #[serde(default)]
    rounding: Rounding,
}

impl WriteOptions for ImportOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

pub(crate) async fn import(
    mut write: WriteRequest<ImportOptions, List<Object<ImportBody>>>,
) -> Result<Response, ApiError> {
    write.reject_idempotency_key()?;
    let parts = parts(std::mem::take(&mut write.body))?;
    let names: Vec<String> = parts.iter().map(|part| part.sequence.to_string()).collect();
    let service = &write.service;
    let dry_run = write.options.dry_run;
    let imported = service.import(write.context(), parts, write.options.rounding, dry_run);
    let outcomes = imported.await?;
    let parts = names.into_iter().zip(outcomes);
    let body = ImportsBody {
        sequences: parts.map(|(name, part)| describe(name, part)).collect(),
    };
    Ok(respond(dry_run, StatusCode::OK, body))
}

fn parts(List(bodies): List<Object<ImportBody>>) -> Result<ImportParts, ApiError> {
    let parts = (0..).zip(bodies);
    let parts =
        parts.map(|(position, Object(body))| part(&body).map_err(|error| error.at(Some(position))));
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    parts.try_into().map_err(ApiError::InvalidImport)
}

fn part(body: &ImportBody) -> Result<ImportPart, ApiError> {
    let ImportBody {
        sequence,
        at_least,
        start,
        increment,
        max_value,
        cache,
        max_lease,
    } = body;
    let named = [start, increment, max_value, cache, max_lease];
    Ok(ImportPart {
        sequence: sequence.parse().map_err(ApiError::InvalidName)?,
        settings: settings(&body.settings())?,
        named: NamedSettings(named.map(Option::is_some)),
        at_least: bounded(*at_least, "at_least", ANY_VALUE)?,
    })
}

fn describe(sequence: String, part: ImportOutcome) -> ImportedBody {
    match part {
        ImportOutcome::Done {
            fresh,
            previous,
            high,
            id_form,
        } => {
            let number = |value: u64| Number::new(value, id_form);
            let result = if fresh {
                ImportResult::Created
            } else if previous == high {
                ImportResult::Unchanged
            } else {
                ImportResult::Advanced
            };
            ImportedBody {
                sequence,
                result,
                changed: result != ImportResult::Unchanged,
                previous: previous.map(number),
                high: high.map(number),
                problem: None,
            }
        }
        ImportOutcome::Refused(refusal) => ImportedBody {
            sequence,
            result: ImportResult::Refused,
            changed: false,
            previous: None,
            high: None,
            problem: Some(ApiError::from(ServiceError::Refused(refusal)).problem()),
        },
    }
}
