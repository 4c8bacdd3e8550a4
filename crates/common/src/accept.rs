//! Content negotiation with the `Accept` header (RFC 9110 §12.5.1), for nodes and the agent.

use http::HeaderMap;
use http::header::ACCEPT;

/// Returns whether the client prefers plain text to JSON.
#[must_use]
pub fn wants_text(headers: &HeaderMap) -> bool {
    prefers(headers, "text/plain", "application/json")
}

/// Returns whether the client prefers the media type `other` to `default`.
///
/// The higher weight wins. With equal weights, `other` wins only if the header names it first:
/// HTTP callers rely on that order. If the client accepts neither type, `default` wins.
#[must_use]
pub fn prefers(headers: &HeaderMap, other: &str, default: &str) -> bool {
    // Most clients send one of these or no header, and every lease response depends on the result.
    let mut lines = headers.get_all(ACCEPT).into_iter();
    if lines.all(|line| line == "*/*" || line == default) {
        return false;
    }
    let other_weight = weight(headers, other);
    let default_weight = weight(headers, default);
    let first = ranges(headers).next();
    let is_first = first.is_some_and(|range| range.name.eq_ignore_ascii_case(other));
    default_weight < other_weight
        || (is_first && other_weight > 0.0 && default_weight <= other_weight)
}

/// One entry of the header. Parameters other than the weight are ignored.
struct MediaRange<'a> {
    name: &'a str,
    weight: f32,
}

impl<'a> MediaRange<'a> {
    /// Parses an entry. An invalid weight counts as the default of 1.
    fn parse(entry: &'a str) -> Option<Self> {
        let mut parts = split_outside_quotes(entry, ';');
        let name = parts.next().filter(|name| !name.is_empty())?;
        let weight = parts
            .filter_map(|parameter| parameter.split_once('='))
            .find(|(key, _)| key.trim_end().eq_ignore_ascii_case("q"))
            .and_then(|(_, value)| value.trim_start().parse::<f32>().ok())
            .filter(|weight| (0.0..=1.0).contains(weight));
        let weight = weight.unwrap_or(1.0);
        Some(Self { name, weight })
    }

    /// Returns how specifically this range matches `media_type`, or `None` if it does not match.
    fn specificity(&self, media_type: &str) -> Option<u8> {
        let (kind, _) = media_type.split_once('/')?;
        match self.name.strip_suffix("/*") {
            Some("*") => Some(0),
            Some(own_kind) => own_kind.eq_ignore_ascii_case(kind).then_some(1),
            None => self.name.eq_ignore_ascii_case(media_type).then_some(2),
        }
    }
}

/// Returns the weight of the most specific range that matches `media_type`, or 0 if none matches.
fn weight(headers: &HeaderMap, media_type: &str) -> f32 {
    ranges(headers)
        .filter_map(|range| Some((range.specificity(media_type)?, range.weight)))
        .max_by(|(specificity, weight), (other_specificity, other_weight)| {
            let by_weight = weight.total_cmp(other_weight);
            specificity.cmp(other_specificity).then(by_weight)
        })
        .map_or(0.0, |(_, weight)| weight)
}

fn ranges(headers: &HeaderMap) -> impl Iterator<Item = MediaRange<'_>> {
    let lines = headers.get_all(ACCEPT).into_iter();
    lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| split_outside_quotes(line, ','))
        .filter_map(MediaRange::parse)
}

/// Splits `text` at each `separator` outside a quoted string, and trims the parts.
fn split_outside_quotes(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let parts = text.split(move |character: char| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = is_quoted && !is_escaped && character == '\\';
        character == separator && !is_quoted
    });
    parts.map(str::trim)
}
