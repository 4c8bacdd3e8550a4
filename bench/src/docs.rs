//! Writes the output of a run: the data file, and the tables and plot generated from it.

use std::path::Path;

use crate::error::BenchError;
use crate::report::data::Run;
use crate::report::{plot, scale, tables};

/// The markers around the generated part of a page.
const BEGIN: &str = "<!-- generated from benchmarks.json: begin -->\n";
const END: &str = "<!-- generated from benchmarks.json: end -->\n";

/// Writes the data file, then regenerates the pages and the plot.
pub(crate) fn write(docs: &Path, run: &Run) -> Result<(), BenchError> {
    let path = docs.join("benchmarks.json");
    let text = data(run).map_err(BenchError::data(&path))?;
    std::fs::write(&path, text).map_err(BenchError::file(path, "write"))?;
    regenerate(docs)
}

/// Serializes the run with one sample per line, so that diffs are readable.
fn data(run: &Run) -> serde_json::Result<String> {
    let about = serde_json::to_string(&run.about)?;
    let samples = run.samples.iter().map(serde_json::to_string);
    let samples = samples.collect::<serde_json::Result<Vec<_>>>()?.join(",\n");
    let verified = run.verified;
    Ok(format!(
        "{{\"about\":{about},\n\"verified\":{verified},\n\"samples\":[\n{samples}\n]}}\n"
    ))
}

/// Regenerates the pages and the plot from the data file in `docs`. Fails if the data is invalid or
/// a page lacks the markers.
pub(crate) fn regenerate(docs: &Path) -> Result<(), BenchError> {
    let read = |name: &str| {
        let path = docs.join(name);
        std::fs::read_to_string(&path).map_err(BenchError::file(path, "read"))
    };
    let run: Run = serde_json::from_str(&read("benchmarks.json")?)
        .map_err(BenchError::data(&docs.join("benchmarks.json")))?;
    for (name, tables) in [
        ("benchmarks.md", tables(&run)),
        ("scaling-out.md", scale(&run)),
    ] {
        let path = docs.join(name);
        let page = with_tables(&read(name)?, &tables);
        let page = page.ok_or_else(|| BenchError::MissingMarkers { path: path.clone() })?;
        std::fs::write(&path, page).map_err(BenchError::file(path, "write"))?;
    }
    let path = docs.join("benchmarks.svg");
    std::fs::write(&path, plot(&run)).map_err(BenchError::file(path, "write"))
}

/// Returns `page` with its generated part replaced by `tables`, or `None` if the markers are
/// missing.
fn with_tables(page: &str, tables: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{tables}{END}{after}"))
}
