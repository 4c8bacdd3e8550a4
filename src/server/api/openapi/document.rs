//! The document, put together.

use std::collections::{BTreeMap, BTreeSet};

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::OPENAPI;
use super::operations::{self, Answer, Content, Operation};
use crate::server::api::access::Need;
use crate::server::api::routes::{self, DELETE, GET, PATCH, POST, PUT, Route};
use crate::wire::Problem;
use crate::wire::ProblemCode::{self, *};

const PROBLEM: &str = "application/problem+json";

/// In the order in which a reader wants it. What is the same whatever the routes are is in a file.
#[derive(Serialize, Deserialize)]
struct Document {
    openapi: String,
    info: Map<String, Value>,
    servers: Value,
    /// A node without tokens asks for none.
    security: Value,
    #[serde(default)]
    paths: BTreeMap<String, Map<String, Value>>,
    components: Map<String, Value>,
}

/// What the operations refer to.
struct Components {
    /// Of what nodes write.
    answers: SchemaGenerator,
    /// Of what they read: another schema of the same type, where something may be left out.
    requests: SchemaGenerator,
    responses: Map<String, Value>,
}

fn document() -> String {
    let mut document: Document = serde_json::from_str(include_str!("frame.json")).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    document.info.insert("version".to_owned(), version.into());
    let mut components = Components::new();
    let routes = routes();
    for operation in operations::all() {
        let is_it = |route: &&Route| route.is(operation.method, operation.path);
        let route = routes.iter().find(is_it).expect("a route that is there");
        let described = components.operation(&operation, route.need);
        let of_path = document.paths.entry(operation.path.to_owned());
        let method = method(&operation).to_owned();
        of_path.or_default().insert(method, described);
    }
    document.components.extend(components.written());
    let text = serde_json::to_string_pretty(&document).unwrap() + "\n";
    // Comments of the source have a width.
    text.replace("\\n", " ")
}

/// All that programs ask for. What browsers get is no part of it.
fn routes() -> Vec<Route> {
    let routes = routes::all().into_iter();
    routes.filter(|route| route.need != Need::Page).collect()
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
    named.expect("a method of the API").1
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

impl Components {
    fn new() -> Self {
        let schemas = |settings: SchemaSettings| {
            let place = "/components/schemas".into();
            settings
                .with(|settings| settings.definitions_path = place)
                .into_generator()
        };
        let mut answers = schemas(SchemaSettings::draft2020_12().for_serialize());
        answers.subschema_for::<Problem>();
        Self {
            answers,
            requests: schemas(SchemaSettings::draft2020_12().for_deserialize()),
            responses: Map::new(),
        }
    }

    fn operation(&mut self, operation: &Operation, need: Need) -> Value {
        let path = path_parameter(operation.path).map(|(parameter, _)| parameter);
        let parameters = path.iter().chain(operation.options);
        let parameters = parameters.map(|name| reference("parameters", name));
        let mut text = json!({
            "operationId": operation.id,
            "summary": operation.summary,
            "description": needed(need),
            "parameters": parameters.collect::<Vec<_>>(),
            "responses": self.responses(operation, need),
        });
        if need == Need::Nothing {
            text["security"] = json!([]);
        }
        let schema = match operation.body {
            Content::Nothing => return text,
            Content::Maybe(typed) | Content::Object(typed) => json!(typed(&mut self.requests)),
            Content::List(typed, length) => json!({
                "type": "array",
                "minItems": 1,
                "maxItems": length,
                "items": typed(&mut self.requests),
            }),
        };
        text["requestBody"] = json!({
            "required": !matches!(operation.body, Content::Maybe(_)),
            "content": {"application/json": {"schema": schema}},
        });
        text
    }

    fn responses(&mut self, operation: &Operation, need: Need) -> BTreeMap<String, Value> {
        let mut responses: BTreeMap<String, Value> = BTreeMap::new();
        for (status, answer) in &operation.answers {
            let (media, schema) = match answer {
                Answer::Json(typed) => ("application/json", json!(typed(&mut self.answers))),
                Answer::Other(media, words) => {
                    (*media, json!({"type": "string", "description": words}))
                }
            };
            let response = responses.entry(status.to_string()).or_insert_with(|| {
                json!({
                    "description": operation.summary,
                    "headers": headers(*status, operation.options),
                    "content": {},
                })
            });
            response["content"][media] = json!({"schema": schema});
        }
        for (status, codes) in refusals(operation, need) {
            let codes: Vec<_> = codes.into_iter().collect();
            let said = json!({"schema": {
                "$ref": "#/components/schemas/Problem",
                "properties": {"code": {"enum": codes}},
            }});
            if let Some(response) = responses.get_mut(&status.to_string()) {
                response["content"][PROBLEM] = said;
                continue;
            }
            // The same in many operations.
            let name = codes.join(".");
            responses.insert(status.to_string(), reference("responses", &name));
            let response = json!({
                "description": codes.join(", "),
                "headers": headers(status, &[]),
                "content": {PROBLEM: said},
            });
            self.responses.insert(name, response);
        }
        responses
    }

    fn written(mut self) -> [(String, Value); 2] {
        let mut schemas = self.answers.take_definitions(true);
        for (name, mut schema) in self.requests.take_definitions(true) {
            without_null(&mut schema);
            schemas.insert(name, schema);
        }
        [
            ("responses".to_owned(), Value::Object(self.responses)),
            ("schemas".to_owned(), Value::Object(schemas)),
        ]
    }
}

fn headers(status: u16, options: &[&str]) -> Value {
    let mut names = vec!["Highwater-Node"];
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

/// A null in place of a number is refused, because it may be a client's lost value.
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

fn needed(need: Need) -> &'static str {
    match need {
        Need::Nothing | Need::Page => "Needs no token.",
        Need::Token => "Needs any token, where the cluster asks for tokens.",
        Need::Read => "Needs the scope read, where the cluster asks for tokens.",
        Need::ReadSequence => {
            "Needs the scope read, or the lease of the sequence, where the cluster asks for tokens."
        }
        Need::Lease => "Needs the lease of the sequence, where the cluster asks for tokens.",
        Need::Leases => "Needs the lease of all the sequences, where the cluster asks for tokens.",
        Need::Admin => "Needs the scope admin, where the cluster asks for tokens.",
    }
}

/// The parameter in a path, and how it may be wrong.
fn path_parameter(path: &str) -> Option<(&'static str, &'static [ProblemCode])> {
    let parameters: [(&str, _, &[_]); 3] = [
        ("/v1/sequences/{name}", "sequence", &[InvalidName]),
        (
            "/v1/tokens/{name}",
            "token",
            &[InvalidTokenName, UnknownPath],
        ),
        (
            "/v1/cluster/members/{id}",
            "member",
            &[InvalidNodeId, UnknownPath],
        ),
    ];
    let mut parameters = parameters.into_iter();
    let found = parameters.find(|(begins, ..)| path.starts_with(begins))?;
    Some((found.1, found.2))
}

/// All codes of each status.
fn refusals(operation: &Operation, need: Need) -> BTreeMap<u16, BTreeSet<&'static str>> {
    // Of whatever comes over the connection.
    let mut codes = vec![InvalidRequest, TlsRequired, CrossSite, Overloaded];
    codes.extend(&operation.refusals);
    if need != Need::Nothing {
        codes.extend([Unauthenticated, Quota, Starting]);
    }
    if !matches!(need, Need::Nothing | Need::Token) {
        codes.push(Denied);
    }
    if let Some((_, wrong)) = path_parameter(operation.path) {
        codes.extend(wrong);
    }
    // What asks the cluster has a deadline.
    if operation.options.contains(&"timeout") {
        codes.extend([InvalidQuery, NoLeader, Starting]);
    }
    if operation.method != GET {
        codes.extend([InvalidKey, InvalidBody, UnsupportedMediaType, BodyTooLarge]);
    }
    if !matches!(operation.body, Content::Nothing) {
        codes.push(UnknownField);
    }
    let mut refusals: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for code in codes {
        let status = code.status().as_u16();
        refusals.entry(status).or_default().insert(code.name());
    }
    refusals
}

#[test]
fn every_route_is_described_once_and_nothing_else_is() {
    let described = operations::all();
    let is_described = |route: &Route| {
        let of_it = described
            .iter()
            .filter(|operation| route.is(operation.method, operation.path));
        of_it.count() == 1
    };

    let routes = routes();

    let missing: Vec<_> = routes.iter().filter(|route| !is_described(route)).collect();
    assert!(
        missing.is_empty(),
        "describe them in openapi/operations.rs: {missing:?}"
    );
    assert_eq!(routes.len(), described.len(), "some operation has no route");
}

#[test]
fn what_is_served_is_what_the_routes_and_bodies_say() {
    let document = document();

    if std::env::var_os("HIGHWATER_TEST_GOLDEN").is_some_and(|value| value == "write") {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/openapi.json");
        std::fs::write(path, document).unwrap();
        return;
    }
    assert!(
        document == OPENAPI,
        "docs/openapi.json is another: write it with HIGHWATER_TEST_GOLDEN=write cargo nextest run openapi"
    );
}
