//! Builds an OpenAPI document from the descriptions of its operations.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::wire::Problem;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::operation::{Operation, RequestBody, ResponseBody};
use crate::frontend::http::routes::{DELETE, GET, PATCH, POST, PUT};

const PROBLEM: &str = "application/problem+json";
/// The extension that holds a response's other bodies, in the same form as `content`.
///
/// Generators cannot use a `content` with bodies of different types. openapi-typescript makes the
/// result a union, whose fields do not compile, and openapi-python-client parses every response as
/// the first media type.
const ALTERNATIVE_CONTENT: &str = "x-alternative-content";

/// The top-level document, with its fields in reading order.
#[derive(Serialize, Deserialize)]
pub(super) struct Document {
    openapi: String,
    pub(super) info: Map<String, Value>,
    pub(super) servers: Value,
    /// A node's authentication is optional, because a node without tokens requires none.
    pub(super) security: Value,
    #[serde(default)]
    paths: BTreeMap<String, Map<String, Value>>,
    pub(super) components: Value,
}

impl Document {
    /// Returns the parts of a node's document that do not depend on the routes.
    pub(super) fn frame() -> Self {
        let mut frame: Self = serde_json::from_str(include_str!("frame.json")).unwrap();
        let version = env!("CARGO_PKG_VERSION");
        frame.info.insert("version".to_owned(), version.into());
        frame
    }
}

/// A document, and the shared schemas and responses that its operations refer to.
pub(super) struct DocumentBuilder {
    document: Document,
    /// Names of the headers that every response has.
    common_headers: &'static [&'static str],
    /// Schemas of response bodies.
    response_schemas: SchemaGenerator,
    /// Schemas of request bodies. They differ from response schemas of the same type, because a
    /// request may omit fields.
    request_schemas: SchemaGenerator,
    responses: Map<String, Value>,
}

fn method(operation: &Operation) -> &'static str {
    let names = [
        (GET, "get"),
        (PUT, "put"),
        (POST, "post"),
        (PATCH, "patch"),
        (DELETE, "delete"),
    ];
    let named = names.iter().find(|(method, _)| *method == operation.method);
    let (_, name) = named.expect("unsupported HTTP method");
    name
}

pub(super) fn reference(kind: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

impl DocumentBuilder {
    pub(super) fn new(document: Document, common_headers: &'static [&'static str]) -> Self {
        let schemas = |settings: SchemaSettings| {
            let place = "/components/schemas".into();
            settings
                .with(|settings| settings.definitions_path = place)
                .into_generator()
        };
        let mut response_schemas = schemas(SchemaSettings::draft2020_12().for_serialize());
        response_schemas.subschema_for::<Problem>();
        Self {
            document,
            common_headers,
            response_schemas,
            request_schemas: schemas(SchemaSettings::draft2020_12().for_deserialize()),
            responses: Map::new(),
        }
    }

    /// Adds an operation, and returns its entry for the caller to complete.
    pub(super) fn add(
        &mut self,
        operation: &Operation,
        path_parameter: Option<&'static str>,
    ) -> &mut Value {
        let described = self.operation(operation, path_parameter);
        let of_path = self.document.paths.entry(operation.path.to_owned());
        let entry = of_path.or_default().entry(method(operation));
        entry.or_insert(described)
    }

    fn operation(&mut self, operation: &Operation, path_parameter: Option<&'static str>) -> Value {
        let parameters = path_parameter.iter().chain(operation.options);
        let parameters = parameters.map(|name| reference("parameters", name));
        let mut text = json!({
            "operationId": operation.id,
            "summary": operation.summary,
            "description": operation.details,
            "parameters": parameters.collect::<Vec<_>>(),
            "responses": self.responses(operation),
        });
        let schema = match operation.body {
            RequestBody::Nothing => return text,
            RequestBody::Optional(schema_fn) | RequestBody::Object(schema_fn) => {
                json!(schema_fn(&mut self.request_schemas))
            }
            RequestBody::List(schema_fn, length) => json!({
                "type": "array",
                "minItems": 1,
                "maxItems": length,
                "items": schema_fn(&mut self.request_schemas),
            }),
        };
        text["requestBody"] = json!({
            "required": !matches!(operation.body, RequestBody::Optional(_)),
            "content": {"application/json": {"schema": schema}},
        });
        text
    }

    fn responses(&mut self, operation: &Operation) -> BTreeMap<String, Value> {
        let mut responses: BTreeMap<String, Value> = BTreeMap::new();
        for (status, body) in &operation.responses {
            let (media, schema) = match body {
                ResponseBody::Json(schema_fn) => (
                    "application/json",
                    json!(schema_fn(&mut self.response_schemas)),
                ),
                ResponseBody::Other(media, description) => {
                    let mut schema = json!({"type": "string", "description": description});
                    if *media == "application/octet-stream" {
                        schema["format"] = json!("binary");
                    }
                    (*media, schema)
                }
            };
            let response = responses.entry(status.to_string()).or_insert_with(|| {
                json!({
                    "description": format!("{}.", status_description(*status)),
                    "headers": self.headers(*status, operation.options),
                    "content": {},
                })
            });
            add_body(response, media, &schema);
        }
        for (status, codes) in error_codes(operation) {
            let codes: Vec<_> = codes.into_iter().collect();
            let description = format!("Error codes: {}.", codes.join(", "));
            let schema = json!({
                "$ref": "#/components/schemas/Problem",
                "properties": {"code": {"enum": codes}},
            });
            if let Some(response) = responses.get_mut(&status.to_string()) {
                add_body(response, PROBLEM, &schema);
                continue;
            }
            // Many operations share this response, so define it once under `components`.
            let name = codes.join(".");
            responses.insert(status.to_string(), reference("responses", &name));
            let response = json!({
                "description": description,
                "headers": self.headers(status, &[]),
                "content": {PROBLEM: {"schema": schema}},
            });
            self.responses.insert(name, response);
        }
        responses
    }

    fn headers(&self, status: u16, options: &[&str]) -> Value {
        let mut names = self.common_headers.to_vec();
        match status {
            401 => names.push("WWW-Authenticate"),
            429 | 503 => names.push("Retry-After"),
            _ => {}
        }
        if options.contains(&"dry_run") {
            names.push("Highwater-Dry-Run");
        }
        if options.contains(&"idempotency_key") {
            names.push("Idempotency-Replayed");
        }
        let headers = names
            .into_iter()
            .map(|name| (name.to_owned(), reference("headers", name)));
        Value::Object(headers.collect())
    }

    /// Returns the document's text.
    pub(super) fn finish(mut self) -> String {
        let mut schemas = self.response_schemas.take_definitions(true);
        for (name, mut schema) in self.request_schemas.take_definitions(true) {
            without_null(&mut schema);
            schemas.insert(name, schema);
        }
        for schema in schemas.values_mut() {
            constants_to_enum(schema);
            without_null_defaults(schema);
        }
        self.document.components["responses"] = Value::Object(self.responses);
        self.document.components["schemas"] = Value::Object(schemas);
        let text = serde_json::to_string_pretty(&self.document).unwrap() + "\n";
        // Descriptions come from doc comments, so undo their line wrapping.
        text.replace("\\n", " ")
    }
}

fn status_description(status: u16) -> &'static str {
    let status = http::StatusCode::from_u16(status).unwrap();
    status.canonical_reason().unwrap()
}

/// Adds a body to a response. If its type differs from that of the first body, it becomes an
/// alternative, which the response's description also mentions.
fn add_body(response: &mut Value, media: &str, schema: &Value) {
    let first = response["content"].as_object().unwrap().values().next();
    if first.is_none_or(|first| first["schema"]["type"] == schema["type"]) {
        response["content"][media] = json!({"schema": schema});
        return;
    }
    response[ALTERNATIVE_CONTENT][media] = json!({"schema": schema});
    let alternative = match schema["description"].as_str() {
        Some(body) => format!("The header `Accept: {media}` selects another body. {body}"),
        None => format!("An error has the media type `{media}` instead."),
    };
    let description = response["description"].as_str().unwrap();
    response["description"] = json!(format!("{description} {alternative}"));
}

/// Returns the operation's problem codes, grouped by HTTP status.
fn error_codes(operation: &Operation) -> BTreeMap<u16, BTreeSet<&'static str>> {
    let mut error_codes: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for code in &operation.errors {
        let status = code.status().as_u16();
        error_codes.entry(status).or_default().insert(code.name());
    }
    error_codes
}

/// Rewrites a `oneOf` of constants as an `enum`, and moves their descriptions into the schema's.
/// openapi-python-client accepts only the first constant of a `oneOf`.
fn constants_to_enum(schema: &mut Value) {
    let Some(variants) = schema["oneOf"].as_array() else {
        return;
    };
    let mut description = schema["description"].as_str().unwrap().to_owned();
    let mut values = Vec::new();
    for variant in variants {
        let Some(value) = variant["const"].as_str() else {
            return;
        };
        let meaning = variant["description"].as_str().unwrap();
        description.push_str(&format!(" `{value}`: {meaning}"));
        values.push(value);
    }
    *schema = json!({"description": description, "type": "string", "enum": values});
}

/// Removes `"default": null` from optional fields. openapi-typescript requires a field that has a
/// default, even in a request.
fn without_null_defaults(schema: &mut Value) {
    let Some(Value::Object(fields)) = schema.get_mut("properties") else {
        return;
    };
    for field in fields.values_mut().filter_map(Value::as_object_mut) {
        field.retain(|keyword, value| keyword != "default" || !value.is_null());
    }
}

/// Removes `null` from optional numbers. The API rejects it because it may stand for a value that
/// the client lost.
fn without_null(schema: &mut Value) {
    let number = reference("schemas", "Number");
    match schema {
        Value::Object(fields) => {
            if fields.get("anyOf") == Some(&json!([number, {"type": "null"}])) {
                fields.remove("anyOf");
                fields.insert("$ref".to_owned(), number["$ref"].clone());
            }
            fields.values_mut().for_each(without_null);
        }
        Value::Array(parts) => parts.iter_mut().for_each(without_null),
        _ => {}
    }
}

/// Asserts that `docs/{file}` holds `document`, or writes it if `HIGHWATER_TEST_GOLDEN` is `write`.
pub(super) fn assert_checked_in(file: &str, document: &str) {
    let path = format!("{}/../../docs/{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("HIGHWATER_TEST_GOLDEN").is_some_and(|value| value == "write") {
        std::fs::write(path, document).unwrap();
        return;
    }
    assert!(
        document == std::fs::read_to_string(path).unwrap(),
        "docs/{file} is out of date: regenerate it with HIGHWATER_TEST_GOLDEN=write cargo test openapi"
    );
}
