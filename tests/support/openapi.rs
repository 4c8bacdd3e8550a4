//! Checks responses against the OpenAPI documents.

use std::sync::LazyLock;

use serde_json::Value;

use super::cluster::HttpResponse;

pub(crate) static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../docs/openapi.json")).unwrap());

pub(crate) static AGENT_DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../docs/agent-openapi.json")).unwrap());

/// Follows `value` if it is a `$ref`.
pub(crate) fn resolve_ref<'d>(document: &'d Value, value: &'d Value) -> &'d Value {
    match value["$ref"].as_str() {
        Some(reference) => document.pointer(&reference[1..]).unwrap(),
        None => value,
    }
}

/// Returns whether `path` matches a path template, in which `{name}` matches any segment.
fn matches_template(template: &str, path: &str) -> bool {
    let mut template = template.split('/');
    let mut path = path.split('/');
    loop {
        match (template.next(), path.next()) {
            (None, None) => return true,
            (Some(part), Some(given)) if part == given || part.starts_with('{') => {}
            _ => return false,
        }
    }
}

/// Returns the description of a request, if `document` lists it.
fn find_operation<'d>(document: &'d Value, method: &str, url: &str) -> Option<&'d Value> {
    let path = url
        .trim_start_matches("http://")
        .trim_start_matches("https://");
    let path = &path[path.find('/').unwrap_or(path.len())..];
    let path = path.split('?').next().unwrap();
    let mut paths = document["paths"].as_object().unwrap().iter();
    let (_, operations) = paths.find(|(template, _)| matches_template(template, path))?;
    operations.get(method.to_ascii_lowercase())
}

/// Returns whether a node accepts the parameter `timeout` in this request.
pub(crate) fn accepts_timeout(method: &str, url: &str) -> bool {
    let operation = find_operation(&DOCUMENT, method, url);
    let parameters = operation.and_then(|operation| operation["parameters"].as_array());
    let mut parameters = parameters.into_iter().flatten();
    parameters.any(|parameter| resolve_ref(&DOCUMENT, parameter)["name"] == "timeout")
}

/// Asserts that a node's document describes this response, if it comes from a node.
pub(crate) fn assert_described(method: &str, url: &str, answer: &HttpResponse) {
    // The agent serves some of the same paths, but sends this header only with a node's grant.
    if answer.headers.contains_key("highwater-node") {
        assert_described_in(&DOCUMENT, method, url, answer);
    }
}

/// Asserts that `document` describes this response. Ignores requests that it does not list.
pub(crate) fn assert_described_in(
    document: &Value,
    method: &str,
    url: &str,
    answer: &HttpResponse,
) {
    let Some(operation) = find_operation(document, method, url) else {
        return;
    };
    let media = answer.headers["content-type"].to_str().unwrap();
    let media = media.split(';').next().unwrap();
    let code = match media {
        "application/problem+json" => answer.field("code"),
        _ => String::new(),
    };
    if ["unknown_path", "method_not_allowed"].contains(&code.as_str()) {
        // The endpoint is served on another address, or the name in the path is empty.
        return;
    }
    let status = answer.status;
    let response = resolve_ref(document, &operation["responses"][status.to_string()]);
    let content = response["content"].get(media);
    let content = content.unwrap_or(&response["x-alternative-content"][media]);
    let codes = &content["schema"]["properties"]["code"]["enum"];
    let is_described = match codes.as_array() {
        Some(codes) => codes.iter().any(|known| *known == code),
        None => content.is_object() && code.is_empty(),
    };
    assert!(
        is_described,
        "the document {} does not have {status} {media} {code} for {method} {url}: {:.500}",
        document["info"]["title"], answer.text
    );
}
