//! Checks that the tables and the plot on the benchmark and scaling pages, and the README's
//! figures, match the checked-in data.

use super::read_page;

#[path = "../../../../../bench/src/checker.rs"]
mod checker;
#[path = "../../../../../bench/src/report/mod.rs"]
mod report;

#[test]
fn benchmark_tables_and_plot_match_data() {
    let data = read_page("docs/benchmarks.json");
    let run = serde_json::from_str(&data).unwrap();

    let tables = report::tables(&run);
    let scale = report::scale(&run);
    let plot = report::plot(&run);

    let hint = "the page does not match docs/benchmarks.json: run `scripts/bench page`";
    assert!(!tables.is_empty());
    assert!(
        read_page("docs/reference/benchmarks.md").contains(&tables),
        "{hint}"
    );
    assert!(!scale.is_empty());
    assert!(
        read_page("docs/operate/capacity.md").contains(&scale),
        "{hint}"
    );
    assert!(
        read_page("README.md").contains(&report::headlines(&run)),
        "{hint}"
    );
    assert!(read_page("docs/benchmarks.svg") == plot, "{hint}");
}
