//! Checks the documented figures for range sizes against the rules that the page states.

use crate::support::manual::read_page;

const PAGE: &str = "docs/guide/clients.md";

const WORKERS: u64 = 64;
/// A range is sized to last this many seconds, within the limits below.
const SECONDS: u64 = 10;
/// The refill starts when the range has this many seconds left.
const REFILL_SECONDS: u64 = 2;
const RANGE_MIN: u64 = 10;
const RANGE_MAX: u64 = 1_000_000;
const VALUES: u64 = (1 << 53) - 1;

/// Formats a number with thousands separators.
fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let places = digits.len();
    let separated = digits.chars().enumerate().map(|(place, digit)| {
        let comma = 0 < place && (places - place).is_multiple_of(3);
        format!("{}{digit}", if comma { "," } else { "" })
    });
    separated.collect()
}

/// Returns the table row for workers that each use `rate` ids per second.
fn row(rate: u64) -> String {
    let range = (rate * SECONDS).clamp(RANGE_MIN, RANGE_MAX);
    let cells = [
        format_thousands(rate),
        format_thousands(range),
        format!("{} s", (range / rate).min(REFILL_SECONDS)),
        format!("{:.1}", WORKERS as f64 * rate as f64 / range as f64),
        format_thousands(2 * range),
    ];
    format!("| {} |\n", cells.join(" | "))
}

#[test]
fn range_size_figures_match_documented_rules() {
    let head = "| Ids/s per worker | Range size | Outage always covered | Requests/s, 64 workers | \
                Max. ids lost per crash |\n|---|---|---|---|---|\n";
    let rows: String = [1, 100, 10_000, 1_000_000].map(row).concat();
    let crashes = VALUES / (WORKERS * 2 * RANGE_MAX) / 1_000_000;
    let page = read_page(PAGE);

    for text in [
        format!("\n{head}{rows}\n"),
        format!("{WORKERS} workers can all crash {crashes} million times"),
    ] {
        assert!(page.contains(&text), "{PAGE} must contain:\n{text}");
    }
}
