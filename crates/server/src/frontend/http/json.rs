//! Strict parsing of JSON bodies. Each error states what is wrong and, in a list, at which
//! position.

pub(super) mod explain;

use std::fmt;
use std::marker::PhantomData;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::IntoResponse;
use serde::de::{DeserializeOwned, Deserializer, SeqAccess, Visitor};
use serde::forward_to_deserialize_any;
use serde::{Deserialize, Serialize};
use serde_path_to_error::Segment;

use super::error::ApiError;

/// Buffer capacity for the response to a single lease.
const GRANT_BYTES: usize = 320;

/// Serializes a lease response into a preallocated buffer. axum's `Json` would grow its buffer
/// while writing.
pub(super) fn json_response(value: &impl Serialize) -> impl IntoResponse {
    let mut bytes = Vec::with_capacity(GRANT_BYTES);
    match serde_json::to_writer(&mut bytes, value) {
        Ok(()) => Ok((
            [(CONTENT_TYPE, HeaderValue::from_static("application/json"))],
            Body::from(bytes),
        )),
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}

/// Parses a JSON body.
pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    // Track the path only after a failure, so valid bodies do not pay for it.
    serde_json::from_slice(bytes).or_else(|_wrong| parse_with_path(bytes))
}

/// Parses a JSON body and reports the path of any error.
fn parse_with_path<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    let mut json = serde_json::Deserializer::from_slice(bytes);
    let malformed = |error: &serde_json::Error| ApiError::InvalidBody {
        reason: explain::syntax_error(error, bytes),
    };
    let parsed = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let path = error.path().to_string();
        let (position, path) = match error.path().iter().next() {
            Some(Segment::Seq { index }) => {
                let within_element = path.split_once(']').map_or("", |(_, rest)| rest);
                (u32::try_from(*index).ok(), within_element)
            }
            _ => (None, path.as_str()),
        };
        let error = match error.inner() {
            error if error.is_data() => invalid_value(path.trim_start_matches('.'), error),
            error => malformed(error),
        };
        error.at(position)
    })?;
    json.end().map_err(|error| malformed(&error))?;
    Ok(parsed)
}

/// Returns the error for well-formed JSON whose value at `path` is invalid.
fn invalid_value(path: &str, error: &serde_json::Error) -> ApiError {
    let message = explain::without_position(error);
    if let Some(reason) = explain::unknown_name("field", &message) {
        return ApiError::UnknownField { reason };
    }
    let reason = explain::value_error(path, &message);
    match path {
        "count" => ApiError::NoCount { reason },
        _ => ApiError::InvalidBody { reason },
    }
}

/// A JSON object. Without this wrapper, serde would also accept a list of the field values in
/// declaration order.
#[derive(Debug, Default)]
pub(crate) struct Object<T>(pub(crate) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(MapOnlyDeserializer(deserializer)).map(Self)
    }
}

/// A deserializer that accepts only a map for a struct.
struct MapOnlyDeserializer<D>(D);

impl<'de, D: Deserializer<'de>> Deserializer<'de> for MapOnlyDeserializer<D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_map(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// A JSON list.
#[derive(Debug)]
pub(crate) struct List<T>(pub(super) Vec<T>);

impl<T> Default for List<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Elements<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for Elements<T> {
            type Value = Vec<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<T>, A::Error> {
                let mut elements = Vec::new();
                while let Some(element) = seq.next_element()? {
                    elements.push(element);
                }
                Ok(elements)
            }
        }

        deserializer
            .deserialize_seq(Elements(PhantomData))
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::wire::{AdvanceBody, LeaseBody, LeasePartBody};

    use super::*;

    fn invalid_body(reason: &str) -> ApiError {
        ApiError::InvalidBody {
            reason: reason.to_owned(),
        }
    }

    #[test]
    fn invalid_body_error_reports_the_location() {
        let unknown = |reason: &str| ApiError::UnknownField {
            reason: reason.to_owned(),
        };
        for (body, error) in [
            (
                "{",
                invalid_body(
                    "malformed JSON at line 1, column 1: the text ends too early; check for a \
                     missing quote or bracket",
                ),
            ),
            (
                "{} 1",
                invalid_body(
                    "malformed JSON at line 1, column 4: unexpected text after the JSON value",
                ),
            ),
            (
                "{\"count\":1,\"count\":1}",
                invalid_body("duplicate field `count`"),
            ),
            (
                "{\"count\":true}",
                ApiError::NoCount {
                    reason: "`count` must be an integer from 0 to 2^64 - 1, as a number or a \
                             string of digits, got true"
                        .to_owned(),
                },
            ),
            ("{\"n\":1}", unknown("unknown field `n`: expected `count`")),
            ("[5]", invalid_body("expected an object, got a list")),
            ("5", invalid_body("expected an object, got 5")),
        ] {
            let read = parse::<Object<LeaseBody>>(body.as_bytes());

            assert_eq!(read.expect_err(body), error, "{body}");
        }
        assert!(parse::<Option<Object<AdvanceBody>>>(b"[5]").is_err());
        assert!(
            parse::<Option<Object<AdvanceBody>>>(b"null")
                .unwrap()
                .is_none()
        );
    }

    #[test]
    fn invalid_list_error_reports_the_position() {
        for (body, position) in [
            (
                "[{\"sequence\":\"p\"},{\"sequence\":\"p\",\"count\":-1}]",
                1,
            ),
            ("[{\"sequence\":\"p\",\"n\":1}]", 0),
            ("[{\"sequence\":\"p\"},{\"sequence\":\"p\"},[\"p\",1]]", 2),
        ] {
            let error = parse::<List<Object<LeasePartBody>>>(body.as_bytes()).expect_err(body);

            assert!(
                matches!(error, ApiError::At { position: at, .. } if at == position),
                "{error}"
            );
        }
        let error = parse::<List<Object<LeasePartBody>>>(b"{}").unwrap_err();
        assert_eq!(error, invalid_body("expected a list, got an object"));
    }
}
