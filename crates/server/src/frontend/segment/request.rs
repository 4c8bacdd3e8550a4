//! Parses the routes and parameters of Leaf and TinyId.

use highwater_common::sequence::SequenceName;
use highwater_common::wire::ProblemCode;
use http::Method;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use percent_encoding::percent_decode_str;

use crate::config::Protocol;
use crate::frontend::session::{Failure, Lease, Reported, quoted, sequence_name};

/// Maximum ids in one response. TinyId's default configuration has the same limit.
/// Test: `tinyid_batch_is_cut_to_100000_ids`.
pub(super) const BATCH_SIZE_MAX: i64 = 100_000;

/// A route, which determines the size of the lease and the form of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// Leaf's segment route, which returns one id.
    Leaf,
    /// Leaf's snowflake route, which returns one id of a time-based sequence.
    Snowflake,
    /// TinyId's `nextId` and `nextIdSimple`, which list the ids.
    Ids(Format),
    /// TinyId's `nextSegmentId` and `nextSegmentIdSimple`, which describe a range.
    Segment(Format),
}

/// The form of a TinyId response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    /// Numbers separated by commas.
    Simple,
}

/// The decoded parameters of a request. It has no `Debug`, because it holds a secret.
#[derive(Default)]
pub(super) struct Query {
    pub(super) sequence: Option<String>,
    pub(super) token: Option<String>,
    /// The value of `batchSize`, at most [`BATCH_SIZE_MAX`].
    pub(super) batch_size: Option<i64>,
}

impl Query {
    /// Returns the lease that these parameters request at `route`.
    pub(super) fn lease(&self, route: Route, segment_size: u32) -> Result<Lease, Failure> {
        let name = sequence_name(self.sequence.as_deref().unwrap_or_default())?;
        match route {
            Route::Segment(_) => Lease::new(name, segment_size, Reported::AsSegment),
            Route::Leaf | Route::Snowflake | Route::Ids(_) => {
                Lease::new(name, self.batch_size.unwrap_or(1), Reported::InFull)
            }
        }
    }
}

/// Parses a request at the listener of `protocol`. `snowflake` is the sequence of Leaf's snowflake
/// route.
pub(super) fn parse(
    protocol: Protocol,
    snowflake: Option<&SequenceName>,
    head: &Parts,
    body: &[u8],
) -> Result<(Route, Query), Failure> {
    if !matches!(head.method, Method::GET | Method::POST) {
        return Err(Failure::new(
            ProblemCode::MethodNotAllowed,
            format!("method {} is not allowed", quoted(head.method.as_str())),
            "use GET or POST",
        ));
    }
    let path = head.uri.path();
    let path = path.strip_suffix('/').unwrap_or(path);
    if protocol == Protocol::Leaf {
        return leaf_request(path, snowflake);
    }
    let route = match path {
        "/tinyid/id/nextId" => Route::Ids(Format::Json),
        "/tinyid/id/nextIdSimple" => Route::Ids(Format::Simple),
        "/tinyid/id/nextSegmentId" => Route::Segment(Format::Json),
        "/tinyid/id/nextSegmentIdSimple" => Route::Segment(Format::Simple),
        _ => {
            return Err(unknown_path(
                "use nextId, nextIdSimple, nextSegmentId or nextSegmentIdSimple under /tinyid/id/",
            ));
        }
    };
    let query = head.uri.query().unwrap_or_default();
    Ok((route, tinyid_query(query.as_bytes(), form(head, body)?)?))
}

fn unknown_path(hint: &'static str) -> Failure {
    Failure::new(ProblemCode::UnknownPath, "no such route", hint)
}

fn leaf_request(path: &str, snowflake: Option<&SequenceName>) -> Result<(Route, Query), Failure> {
    let key_after = |prefix| path.strip_prefix(prefix).filter(|key| !key.contains('/'));
    let (route, sequence) = if path.starts_with("/api/snowflake/") {
        let sequence = snowflake.ok_or_else(|| {
            unknown_path("snowflake ids are not supported without --leaf-snowflake-sequence")
        })?;
        // Leaf ignores the key, so applications may rely on ids that are unique across keys.
        key_after("/api/snowflake/get/")
            .ok_or_else(|| unknown_path("use /api/snowflake/get/KEY"))?;
        (Route::Snowflake, sequence.to_string())
    } else {
        let key = key_after("/api/segment/get/");
        let key = key.ok_or_else(|| unknown_path("use /api/segment/get/NAME"))?;
        let name = percent_decode_str(key).decode_utf8_lossy();
        (Route::Leaf, name.into_owned())
    };
    let query = Query {
        sequence: Some(sequence),
        ..Query::default()
    };
    Ok((route, query))
}

/// Returns the body if it is a URL-encoded form. TinyId ignores other bodies, except for multipart
/// forms, which are rejected here so that their parameters are not lost.
fn form<'a>(head: &Parts, body: &'a [u8]) -> Result<&'a [u8], Failure> {
    let content_type = head.headers.get(CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next());
    let media_type = media_type.unwrap_or_default().trim().to_ascii_lowercase();
    match media_type.as_str() {
        "application/x-www-form-urlencoded" if head.method == Method::POST => Ok(body),
        "multipart/form-data" => Err(Failure::new(
            ProblemCode::UnsupportedMediaType,
            "multipart forms are not supported",
            "send the parameters in the query, or as application/x-www-form-urlencoded",
        )),
        _ => Ok(&[]),
    }
}

/// Merges the parameters of the query and the form, and ignores unknown ones as TinyId does.
fn tinyid_query(query: &[u8], form: &[u8]) -> Result<Query, Failure> {
    let invalid = |detail: String| {
        let hint = "send bizType, token and optionally batchSize, once each";
        Failure::new(ProblemCode::InvalidQuery, detail, hint)
    };
    let mut sequence = None;
    let mut token = None;
    let mut batch_size = None;
    for (key, value) in form_urlencoded::parse(query).chain(form_urlencoded::parse(form)) {
        let parameter = match &*key {
            "bizType" => &mut sequence,
            "token" => &mut token,
            "batchSize" => &mut batch_size,
            _ => continue,
        };
        if parameter.replace(value.into_owned()).is_some() {
            return Err(invalid(format!("parameter {key} is repeated")));
        }
    }
    let batch_size = batch_size.filter(|text| !text.is_empty());
    let batch_size = batch_size
        .map(|text| text.trim().parse::<i64>())
        .transpose();
    let batch_size =
        batch_size.map_err(|_invalid| invalid("batchSize is not an integer".to_owned()))?;
    Ok(Query {
        sequence,
        token,
        batch_size: batch_size.map(|size| size.min(BATCH_SIZE_MAX)),
    })
}
