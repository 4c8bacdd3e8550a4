//! The description of one operation of the OpenAPI document.

use axum::routing::MethodFilter;
use highwater_common::wire::ProblemCode;
use schemars::{Schema, SchemaGenerator};

/// A function that generates a type's schema.
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// Expands to the `SchemaFn` of a type.
macro_rules! typed {
    ($body:ty) => {
        schemars::SchemaGenerator::subschema_for::<$body>
    };
}
pub(super) use typed;

/// The shape of a request body.
#[derive(Clone, Copy)]
pub(super) enum RequestBody {
    /// No body.
    Nothing,
    /// An optional object.
    Optional(SchemaFn),
    Object(SchemaFn),
    /// A list of at least one element and at most the given number.
    List(SchemaFn, usize),
}

/// The shape of a response body.
#[derive(Clone, Copy)]
pub(super) enum ResponseBody {
    Json(SchemaFn),
    /// A non-JSON body: its media type and description.
    Other(&'static str, &'static str),
}

pub(super) struct Operation {
    pub(super) method: MethodFilter,
    pub(super) path: &'static str,
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    /// The behavior that the summary leaves out, in full sentences. May be empty.
    pub(super) details: &'static str,
    /// Names of the operation's parameters, except those in the path.
    pub(super) options: &'static [&'static str],
    pub(super) body: RequestBody,
    pub(super) responses: Vec<(u16, ResponseBody)>,
    /// The operation's errors. For a node, `node` adds those that follow from the permission, the
    /// path and the method.
    pub(super) errors: Vec<ProblemCode>,
}

impl Operation {
    pub(super) fn new(method: MethodFilter, path: &'static str, id: &'static str) -> Self {
        Self {
            method,
            path,
            id,
            summary: "",
            details: "",
            options: &[],
            body: RequestBody::Nothing,
            responses: Vec::new(),
            errors: Vec::new(),
        }
    }

    pub(super) fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    pub(super) fn details(self, details: &'static str) -> Self {
        Self { details, ..self }
    }

    pub(super) fn options(self, options: &'static [&'static str]) -> Self {
        Self { options, ..self }
    }

    pub(super) fn request_body(self, body: RequestBody) -> Self {
        Self { body, ..self }
    }

    pub(super) fn responses(mut self, status: u16, body: ResponseBody) -> Self {
        self.responses.push((status, body));
        self
    }

    pub(super) fn errors(mut self, codes: &[ProblemCode]) -> Self {
        self.errors.extend(codes);
        self
    }
}
