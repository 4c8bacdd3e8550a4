//! Writes the output of a run: the data file, and the tables and plot generated from it.

use std::path::Path;

use crate::error::BenchError;
use crate::report::data::Run;
use crate::report::{headlines, plot, scale, tables};

/// The markers around the generated part of a page.
const BEGIN: &str = "<!-- generated from benchmarks.json: begin -->\n";
const END: &str = "<!-- generated from benchmarks.json: end -->\n";

/// Replaces the parts of `run` in the data file and keeps the others. Then regenerates the pages
/// and the plot.
pub(crate) fn update(docs: &Path, run: &Run) -> Result<(), BenchError> {
    let path = docs.join("benchmarks.json");
    let mut stored = if path.exists() {
        read_data(&path)?
    } else {
        Run::default()
    };
    stored.parts.extend(run.parts.clone());
    replace(docs, &stored)
}

/// Replaces the whole data file with `run`. Then regenerates the pages and the plot.
pub(crate) fn replace(docs: &Path, run: &Run) -> Result<(), BenchError> {
    let path = docs.join("benchmarks.json");
    let text = serde_json::to_string(run).map_err(BenchError::data(&path))?;
    // One sample per line keeps diffs readable.
    write(
        &path,
        &(text.replace("{\"sample\":", "\n{\"sample\":") + "\n"),
    )?;
    regenerate(docs)
}

/// Regenerates the pages, the README's headlines and the plot from the data file in `docs`. Fails
/// if the data is invalid or a page lacks the markers.
pub(crate) fn regenerate(docs: &Path) -> Result<(), BenchError> {
    let run = read_data(&docs.join("benchmarks.json"))?;
    for (name, tables) in [
        ("reference/benchmarks.md", tables(&run)),
        ("operate/capacity.md", scale(&run)),
        ("../README.md", headlines(&run)),
    ] {
        let path = docs.join(name);
        let page = with_tables(&read(&path)?, &tables);
        let page = page.ok_or_else(|| BenchError::MissingMarkers { path: path.clone() })?;
        write(&path, &page)?;
    }
    write(&docs.join("benchmarks.svg"), &plot(&run))
}

/// Reads the data file. Fails if any part is invalid, because a run would otherwise overwrite the
/// file without that part.
fn read_data(path: &Path) -> Result<Run, BenchError> {
    serde_json::from_str(&read(path)?).map_err(BenchError::data(path))
}

fn read(path: &Path) -> Result<String, BenchError> {
    std::fs::read_to_string(path).map_err(BenchError::file(path, "read"))
}

fn write(path: &Path, text: &str) -> Result<(), BenchError> {
    std::fs::write(path, text).map_err(BenchError::file(path, "write"))
}

/// Returns `page` with its generated part replaced by `tables`, or `None` if the markers are
/// missing.
fn with_tables(page: &str, tables: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n{tables}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_page(path: &str) -> String {
        read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
    }

    #[test]
    fn data_file_with_an_invalid_part_is_rejected_and_kept() {
        let docs = tempfile::tempdir().unwrap();
        let path = docs.path().join("benchmarks.json");
        let damaged = read_page("docs/benchmarks.json").replacen("\"workers\"", "\"workerz\"", 1);
        write(&path, &damaged).unwrap();

        let result = update(docs.path(), &Run::default());

        assert!(matches!(result, Err(BenchError::Data { .. })), "{result:?}");
        assert!(read(&path).unwrap() == damaged, "the file was overwritten");
    }

    #[test]
    fn benchmark_tables_and_plot_match_data() {
        let run = read_data(Path::new("../docs/benchmarks.json")).unwrap();

        let hint = "does not match docs/benchmarks.json: run `scripts/bench page`";
        for (page, generated) in [
            ("docs/reference/benchmarks.md", tables(&run)),
            ("docs/operate/capacity.md", scale(&run)),
            ("README.md", headlines(&run)),
        ] {
            assert!(!generated.is_empty());
            assert!(read_page(page).contains(&generated), "{page} {hint}");
        }
        let is_current = read_page("docs/benchmarks.svg") == plot(&run);
        assert!(is_current, "the plot {hint}");
    }
}
