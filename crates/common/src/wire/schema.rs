//! Explicit JSON schemas for the OpenAPI document, for types whose constraints cannot be derived
//! from their Rust definition.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::{Column, Number};
use crate::sequence::{Scopes, SequenceName, TimeLayout, TokenName};

/// Implements `JsonSchema` for a type with the given schema.
macro_rules! schema {
    ($type:ident, $schema:tt) => {
        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    };
}

schema!(Number, {
    "description": "An exact integer. In a response it is a JSON number if the sequence's \
                    max_value is at most 2^53 - 1, and otherwise a string of digits. A request may \
                    use either form.",
    "oneOf": [
        {"type": "integer", "minimum": 0, "maximum": u64::MAX},
        {"type": "string", "pattern": "^[0-9]{1,20}$"},
    ],
    "examples": [1000],
});

schema!(Column, {
    "description": "The SQL type of the column that stores a sequence's values, in any letter case: tinyint (int1), smallint (int2, \
                    smallserial, serial2), mediumint (int3), integer (int, int4, serial, serial4) or bigint (int8, bigserial, \
                    serial8), optionally with a display width and signed, unsigned or zerofill. js is a JavaScript number: up to \
                    2^53 - 1.",
    "type": "string",
    "examples": ["int4", "js", "int8", "integer", "int(10) unsigned"],
});

schema!(TimeLayout, {
    "description": "The layout of time-based ids: (id >> shift) + since_ms is the Unix time of an id's lease, in milliseconds.",
    "type": "object",
    "required": ["since_ms", "shift"],
    "properties": {
        "since_ms": {"description": "The Unix time of id 0, in milliseconds.", "type": "integer", "minimum": 0},
        "shift": {"description": "The number of bits below the time.", "type": "integer", "minimum": 12, "maximum": 22},
    },
    "additionalProperties": false,
});

/// Returns the schema of a time layout in a request, which may also be text.
pub(super) fn text_or_layout(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "oneOf": [
            {"type": "string", "pattern": "^(js|snowflake|tso|[0-9]{1,19}:(1[2-9]|2[0-2]))$"},
            generator.subschema_for::<TimeLayout>(),
        ],
    })
}

schema!(SequenceName, {
    "description": "A sequence's name.",
    "type": "string",
    "pattern": "^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$",
    "examples": ["photos"],
});

schema!(TokenName, {
    "description": "A token's name.",
    "type": "string",
    "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$",
    "examples": ["worker-7"],
});

schema!(Scopes, {
    "description": "The scopes of a token. Each is read, lease:NAME, lease:PREFIX*, backup or admin.",
    "type": "array",
    "minItems": 1,
    "maxItems": 16,
    "items": {
        "type": "string",
        "pattern": "^(read|backup|admin|lease:([*]|[A-Za-z0-9][A-Za-z0-9._:-]{0,127}[*]?))$",
    },
});
