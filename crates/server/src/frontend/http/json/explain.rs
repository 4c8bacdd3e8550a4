//! Rewrites serde's errors in plain words: which field is wrong, and what it must be.
//!
//! serde exposes the kind of an error only as text, so this module matches on that text. A message
//! that it does not recognize passes through unchanged.

/// The longest unknown name, in bytes, for which a similar name is suggested. For a longer one, the
/// error lists the valid names.
/// Not reached: a longer name resembles no field.
const SUGGESTION_BYTES_MAX: usize = 64;

/// Explains why `body` is not valid JSON.
pub(super) fn syntax_error(error: &serde_json::Error, body: &[u8]) -> String {
    let text = body.trim_ascii_start();
    let mut name = text.iter().take_while(|byte| **byte != b'=');
    let is_form = text.contains(&b'=')
        && name.all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(byte));
    if is_form {
        return r#"expected JSON such as {"field": 1}, got form data (field=1)"#.to_owned();
    }
    if matches!(body, [0xEF, 0xBB, 0xBF, ..] | [0xFF, 0xFE, ..]) {
        return "it starts with a byte order mark: send UTF-8 without one".to_owned();
    }
    let line = error.line();
    let column = error.column();
    let offending_line = body
        .split(|byte| *byte == b'\n')
        .nth(line.saturating_sub(1));
    let offending_byte = offending_line.and_then(|line| line.get(column.saturating_sub(1)));
    let message = without_position(error);
    let reason = match message.as_str() {
        _ if error.is_eof() => "the text ends too early; check for a missing quote or bracket",
        _ if offending_byte == Some(&b'\'') => "use double quotes, not single quotes",
        "key must be a string" => "field names need double quotes, which a shell may have removed",
        "trailing comma" => "remove the comma after the last item",
        "trailing characters" => "unexpected text after the JSON value",
        "expected value" | "expected ident" => "expected a value; text needs double quotes",
        other => other,
    };
    format!("malformed JSON at line {line}, column {column}: {reason}")
}

/// Returns an error's message without its line and column.
pub(super) fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    text.strip_suffix(&position).unwrap_or(&text).to_owned()
}

/// Explains why the value at `path` is invalid. The path is empty for the outermost value.
pub(super) fn value_error(path: &str, message: &str) -> String {
    let mismatch = (message.strip_prefix("invalid type: "))
        .or_else(|| message.strip_prefix("invalid value: "))
        .and_then(|rest| rest.rsplit_once(", expected "));
    let mismatch = mismatch.map(|(found, wanted)| (found_value(found), wanted_type(wanted)));
    match (mismatch, path) {
        (Some((found, wanted)), "") => format!("expected {wanted}, got {found}"),
        (Some((found, wanted)), _) => format!("`{path}` must be {wanted}, got {found}"),
        (None, "") => message.to_owned(),
        (None, _) => format!("`{path}`: {message}"),
    }
}

fn found_value(found: &str) -> &str {
    match found {
        "sequence" => "a list",
        "map" => "an object",
        _ => ["string ", "integer ", "floating point ", "boolean "]
            .iter()
            .find_map(|kind| found.strip_prefix(kind))
            .map_or(found, |value| value.trim_matches('`')),
    }
}

fn wanted_type(wanted: &str) -> &str {
    match wanted {
        "u32" => "an integer from 0 to 2^32 - 1",
        "u64" => "an integer from 0 to 2^64 - 1",
        "a nonzero u32" => "an integer from 1 to 2^32 - 1",
        "a nonzero u64" => "an integer from 1 to 2^64 - 1",
        "a boolean" => "true or false",
        // In this API, "sequence" has another meaning.
        "a sequence" => "a list",
        _ if wanted.starts_with("struct ") => "an object",
        _ => wanted,
    }
}

/// Explains why a query string is invalid.
pub(crate) fn query_error(message: &str) -> String {
    if let Some(name) = message.strip_prefix("duplicate field ") {
        return format!("parameter {name} appears more than once");
    }
    let unknown = (message.split_once(": ")).and_then(|(_, rest)| unknown_name("parameter", rest));
    unknown.unwrap_or_else(|| message.to_owned())
}

/// Explains an "unknown field" error, with the most similar valid name or else all of them. Returns
/// `None` for any other error.
pub(super) fn unknown_name(noun: &str, message: &str) -> Option<String> {
    let rest = message.strip_prefix("unknown field `")?;
    let Some((name, expected)) = rest.rsplit_once("`, expected ") else {
        let name = rest.strip_suffix("`, there are no fields")?;
        return Some(format!("unknown {noun} `{name}`: none are accepted"));
    };
    let valid_names = expected.split('`').skip(1).step_by(2);
    Some(match most_similar(name, valid_names) {
        Some(similar) => format!("unknown {noun} `{name}`: did you mean `{similar}`?"),
        None => format!("unknown {noun} `{name}`: expected {expected}"),
    })
}

fn most_similar<'a>(name: &str, valid_names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    if name.len() > SUGGESTION_BYTES_MAX {
        return None;
    }
    let name = name.to_ascii_lowercase();
    let scored = valid_names.map(|valid| (strsim::osa_distance(&name, valid), valid));
    let (distance, valid) = scored.min()?;
    (distance <= 2 && 3 * distance <= valid.len()).then_some(valid)
}
