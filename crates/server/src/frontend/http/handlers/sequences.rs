//! Handlers that change a sequence under `/v1/sequences/{name}`: create, alter, retire and advance.
//! `POST /v1/purges` removes sequences. Each supports a dry run.

use axum::Json;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_common::sequence::{RangeCount, Settings, TimeLayout};
use highwater_common::wire::{
    AdvanceBody, AdvancedBody, AlterBody, Column, CreateBody, Number, PurgeBody,
};
use serde::{Deserialize, Serialize};

use super::reads::describe;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Name, NoBody, Timeout, WriteOptions, WriteRequest};
use crate::frontend::http::headers::{DRY_RUN_HEADER, mark_replayed};
use crate::frontend::http::json::Object;
use crate::service::{Advance, AdvancePurpose, Alter, Create, DryRun};
use crate::table::Changes;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChangeOptions {
    #[serde(default)]
    timeout: Timeout,
    #[serde(default)]
    dry_run: DryRun,
}

impl WriteOptions for ChangeOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AdvanceOptions {
    #[serde(default)]
    timeout: Timeout,
    #[serde(default)]
    dry_run: DryRun,
    #[serde(default)]
    purpose: AdvancePurpose,
}

impl WriteOptions for AdvanceOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AlterOptions {
    #[serde(default)]
    timeout: Timeout,
    #[serde(default)]
    dry_run: DryRun,
    /// Confirms that the sequence's ids may become JSON strings.
    #[serde(default)]
    allow_string_ids: bool,
}

impl WriteOptions for AlterOptions {
    fn timeout(&self) -> Timeout {
        self.timeout
    }
}

impl<B> WriteRequest<ChangeOptions, B> {
    fn respond(&self, status: StatusCode, body: impl Serialize) -> Response {
        respond(self.options.dry_run, status, body)
    }
}

pub(super) fn respond(dry_run: DryRun, status: StatusCode, body: impl Serialize) -> Response {
    match dry_run {
        DryRun::No => (status, Json(body)).into_response(),
        DryRun::Yes => {
            let mut response = Json(body).into_response();
            let value = HeaderValue::from_static("true");
            response.headers_mut().insert(DRY_RUN_HEADER, value);
            response
        }
    }
}

pub(crate) async fn purge(
    write: WriteRequest<ChangeOptions, Option<Object<PurgeBody>>>,
) -> Result<Response, ApiError> {
    write.reject_idempotency_key()?;
    let Some(Object(request)) = &write.body else {
        let reason = "expected an object with prefix and before".to_owned();
        return Err(ApiError::InvalidBody { reason });
    };
    let request = request.clone();
    let dry_run = write.options.dry_run;
    let purged = write
        .service
        .purge(write.context(), request, dry_run)
        .await?;
    Ok(write.respond(StatusCode::OK, purged))
}

pub(crate) async fn create(
    Name(name): Name,
    write: WriteRequest<ChangeOptions, Object<CreateBody>>,
) -> Result<Response, ApiError> {
    write.reject_idempotency_key()?;
    let body = &write.body.0;
    let create = Create {
        sequence: name.clone(),
        settings: settings(body)?,
        time: body.time,
        body: Some(body),
    };
    let service = &write.service;
    let dry_run = write.options.dry_run;
    let created = service.create(write.context(), create, dry_run).await?;
    let status = if created.fresh {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(write.respond(status, describe(service.status_of(name, created.sequence))))
}

pub(crate) async fn alter(
    Name(name): Name,
    write: WriteRequest<AlterOptions, Object<AlterBody>>,
) -> Result<Response, ApiError> {
    write.reject_idempotency_key()?;
    let body = &write.body.0;
    let alter = Alter {
        sequence: name.clone(),
        changes: changes(body)?,
        time: body.time,
    };
    let service = &write.service;
    let dry_run = write.options.dry_run;
    let altered = if write.options.allow_string_ids {
        service.widen(write.context(), &alter, dry_run).await?
    } else {
        service.alter(write.context(), &alter, dry_run).await?
    };
    Ok(respond(
        dry_run,
        StatusCode::OK,
        describe(service.status_of(name, altered)),
    ))
}

pub(crate) async fn retire(
    Name(name): Name,
    write: WriteRequest<ChangeOptions, NoBody>,
) -> Result<Response, ApiError> {
    write.reject_idempotency_key()?;
    let service = &write.service;
    let dry_run = write.options.dry_run;
    let retired = service
        .retire(write.context(), name.clone(), dry_run)
        .await?;
    Ok(write.respond(StatusCode::OK, describe(service.status_of(name, retired))))
}

pub(crate) async fn advance(
    Name(name): Name,
    write: WriteRequest<AdvanceOptions, Option<Object<AdvanceBody>>>,
) -> Result<Response, ApiError> {
    // The target has no default, so the body is required.
    let missing = || ApiError::InvalidBody {
        reason: "missing field `to`".to_owned(),
    };
    let Object(body) = write.body.as_ref().ok_or_else(missing)?;
    let advance = Advance {
        sequence: name.clone(),
        to: bounded(body.to, "to", ANY_VALUE)?,
        key: write.key.as_ref(),
        purpose: write.options.purpose,
    };
    let service = &write.service;
    let dry_run = write.options.dry_run;
    let advanced = service.advance(write.context(), advance, dry_run).await?;
    let number = |value: u64| Number::new(value, advanced.id_form);
    let body = AdvancedBody {
        sequence: name,
        previous: advanced.previous.map(number),
        high: advanced.high.map(number),
        changed: advanced.previous != advanced.high,
    };
    let response = respond(dry_run, StatusCode::OK, body);
    Ok(mark_replayed(response, advanced.execution))
}

pub(super) fn settings(body: &CreateBody) -> Result<Settings, ApiError> {
    let default = Settings::default();
    let cache = cache(body.cache)?.unwrap_or(default.cache());
    let max_lease = max_lease(body.max_lease)?;
    let value = |number: Option<Number>, field, otherwise| match number {
        Some(number) => bounded(number, field, ANY_VALUE),
        None => Ok(otherwise),
    };
    let start = value(body.start, "start", default.start())?;
    let increment = value(body.increment, "increment", default.increment().get())?;
    let max_value =
        max_value(body.max_value, body.column)?.or(body.time.map(TimeLayout::default_max_value));
    let max_value = max_value.unwrap_or(default.max_value());
    let max_lease = max_lease.unwrap_or(match (body.time, increment.try_into()) {
        (Some(layout), Ok(increment)) => layout.fit(default.max_lease(), increment),
        _ => default.max_lease(),
    });
    let settings = Settings::new(start, increment, max_value, max_lease);
    Ok(settings
        .map_err(ApiError::InvalidSettings)?
        .with_cache(cache))
}

fn changes(body: &AlterBody) -> Result<Changes, ApiError> {
    if *body == AlterBody::default() {
        return Err(ApiError::NothingToAlter);
    }
    let value = |number: Option<Number>, field| {
        let value = number.map(|number| bounded(number, field, ANY_VALUE));
        value.transpose()
    };
    Ok(Changes {
        start: value(body.start, "start")?,
        increment: value(body.increment, "increment")?,
        max_value: max_value(body.max_value, body.column)?,
        cache: cache(body.cache)?,
        max_lease: max_lease(body.max_lease)?,
    })
}

pub(super) const ANY_VALUE: &str = "0 to 2^64 - 1";

fn max_value(number: Option<Number>, column: Option<Column>) -> Result<Option<u64>, ApiError> {
    let number = number.map(|number| bounded(number, "max_value", ANY_VALUE));
    match (number.transpose()?, column) {
        (number, Some(column)) => column
            .limit(number)
            .map(Some)
            .map_err(ApiError::ColumnOverflow),
        (number, None) => Ok(number),
    }
}

fn cache(number: Option<Number>) -> Result<Option<u64>, ApiError> {
    let limit = "0 to 2^32 - 1";
    let cache = number.map(|number| {
        let cache = bounded(number, "cache", limit)?;
        let is_count = u32::try_from(cache).is_ok();
        is_count.then_some(cache).ok_or(ApiError::OutOfBounds {
            field: "cache",
            limit,
        })
    });
    cache.transpose()
}

fn max_lease(number: Option<Number>) -> Result<Option<RangeCount>, ApiError> {
    let parsed = number.map(|number| {
        let count = number
            .get()
            .and_then(|count| RangeCount::try_from(count).ok());
        count.ok_or(ApiError::OutOfBounds {
            field: "max_lease",
            limit: "1 to 2^32 - 1",
        })
    });
    parsed.transpose()
}

pub(super) fn bounded(
    number: Number,
    field: &'static str,
    limit: &'static str,
) -> Result<u64, ApiError> {
    number.get().ok_or(ApiError::OutOfBounds { field, limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_alter_is_rejected() {
        let error = changes(&AlterBody::default()).unwrap_err();

        assert_eq!(error, ApiError::NothingToAlter);
        assert_eq!(
            error.to_string(),
            "no setting to change: set max_value, column, cache or max_lease"
        );
    }

    #[test]
    fn out_of_range_settings_are_rejected() {
        let too_large = Some(Number::new(
            1_u128 << 64,
            highwater_common::sequence::IdForm::Text,
        ));
        let bodies = [
            (
                AlterBody {
                    max_value: too_large,
                    ..AlterBody::default()
                },
                "max_value is out of range: expected 0 to 2^64 - 1",
            ),
            (
                AlterBody {
                    max_lease: Some(Number::from(1 << 32)),
                    ..AlterBody::default()
                },
                "max_lease is out of range: expected 1 to 2^32 - 1",
            ),
            (
                AlterBody {
                    cache: Some(Number::from(1 << 32)),
                    ..AlterBody::default()
                },
                "cache is out of range: expected 0 to 2^32 - 1",
            ),
        ];

        for (body, text) in bodies {
            assert_eq!(changes(&body).unwrap_err().to_string(), text);
        }
    }
}
