//! Reads the marks in the JSON result of a Prometheus query, from the HTTP API or from promtool.

use highwater_common::sequence::{NUMBER_SAFE_MAX, SequenceName};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::input::Input;
use crate::cli::output::Output;

const METRIC: &str = "highwater_sequence_high";
/// Maximum size of a result.
const RESULT_BYTES_MAX: u64 = 256 * 1024 * 1024;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    data: Data,
    error: Option<String>,
    warnings: Vec<String>,
}

#[derive(Default, Deserialize)]
struct Data {
    result: Vec<Series>,
}

/// An element of a vector, which has `value`, or of a matrix, which has `values`.
#[derive(Deserialize)]
struct Series {
    metric: Labels,
    value: Option<Sample>,
    #[serde(default)]
    values: Vec<Sample>,
}

/// A time and a value.
type Sample = (IgnoredAny, String);

#[derive(Deserialize)]
struct Labels {
    #[serde(rename = "__name__")]
    name: Option<String>,
    sequence: SequenceName,
}

/// Returns whether `head` is the start of a query result.
pub(super) fn is_result(head: &str) -> bool {
    let keys = ["\"metric\":", "\"resultType\":", "\"errorType\":"];
    head.trim_start().starts_with(['{', '[']) && keys.iter().any(|key| head.contains(key))
}

/// Returns the highest value of each series, and prints the warnings of Prometheus.
pub(super) fn read(input: Input, output: &Output) -> Result<Vec<(SequenceName, u64)>, CliError> {
    let name = input.name.clone();
    let invalid = |why: String| CliError::Input {
        code: "usage",
        diagnostic: Diagnostic::new(format!("{name}: invalid Prometheus result"))
            .because(why)
            .hint(format!(
                "query max by (sequence) (max_over_time({METRIC}[7d]))"
            )),
    };
    let response =
        parse(&input.text(RESULT_BYTES_MAX)?).map_err(|error| invalid(error.to_string()))?;
    for warning in &response.warnings {
        output.note(format_args!("{name}: warning: {warning:?}"));
    }
    marks(response).map_err(invalid)
}

fn parse(text: &str) -> serde_json::Result<Response> {
    if !text.trim_start().starts_with('[') {
        return serde_json::from_str(text);
    }
    let result = serde_json::from_str(text)?;
    Ok(Response {
        data: Data { result },
        ..Response::default()
    })
}

fn marks(response: Response) -> Result<Vec<(SequenceName, u64)>, String> {
    if let Some(error) = response.error {
        return Err(format!("the query failed with {error:?}"));
    }
    let mut marks = Vec::new();
    for series in response.data.result {
        let Labels { name, sequence } = series.metric;
        if let Some(name) = name.filter(|name| name != METRIC) {
            return Err(format!("the metric {name:?} does not hold marks"));
        }
        let mut highest = None;
        for (_, text) in series.value.iter().chain(&series.values) {
            let invalid = || format!("the value {text:?} of {sequence} is not a mark");
            highest = highest.max(Some(round_up(text).ok_or_else(invalid)?));
        }
        marks.extend(highest.map(|highest| (sequence, highest)));
    }
    if marks.is_empty() {
        return Err("it has no samples".to_owned());
    }
    Ok(marks)
}

/// Returns an integer that is at least as high as every mark that this sample can stand for.
fn round_up(text: &str) -> Option<u64> {
    let value: f64 = text.parse().ok()?;
    if !(0.0..=u64::MAX as f64).contains(&value) {
        return None;
    }
    let is_exact = value <= NUMBER_SAFE_MAX as f64;
    let bound = if is_exact {
        value.abs().ceil()
    } else {
        value.next_up()
    };
    Some(format!("{bound:.0}").parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_never_below_its_mark() {
        for mark in [
            0,
            7,
            NUMBER_SAFE_MAX,
            (1 << 53) + 1,
            (1 << 63) + 1_023,
            u64::MAX,
        ] {
            let bound = round_up(&(mark as f64).to_string()).unwrap();
            assert!(mark <= bound && bound - mark <= (mark >> 53) * 4, "{mark}");
        }
        assert_eq!(round_up("1.2"), Some(2));
        assert_eq!(["NaN", "+Inf", "-1", "1e30"].map(round_up), [None; 4]);
    }

    #[test]
    fn result_without_marks_is_rejected() {
        for (text, cause) in [
            (r#"{"errorType":"timeout","error":"late"}"#, "late"),
            (
                r#"{"data":{"resultType":"vector","result":[]}}"#,
                "no samples",
            ),
            (r#"[{"metric":{"__name__":"up","sequence":"p"}}]"#, "\"up\""),
            (r#"[{"metric":{},"value":[1,"1"]}]"#, "`sequence`"),
        ] {
            assert!(is_result(text), "{text}");
            let error = parse(text)
                .map_err(|error| error.to_string())
                .and_then(marks)
                .unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
