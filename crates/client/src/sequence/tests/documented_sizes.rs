//! Checks the documented figures for range sizes against the client's constants.

use std::fs;

use highwater_common::sequence::NUMBER_SAFE_MAX;

use crate::sequence::builder::RANGE_SIZES;
use crate::sequence::size::{RANGE_DURATION, REFILL_DIVISOR};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/clients.md"
);

const WORKERS: u64 = 64;

/// Formats a number with thousands separators.
fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let places = digits.len();
    let separated = digits.chars().enumerate().map(|(place, digit)| {
        let comma = place > 0 && (places - place).is_multiple_of(3);
        format!("{}{digit}", if comma { "," } else { "" })
    });
    separated.collect()
}

/// Returns the table row for workers that each use `rate` ids per second.
fn row(rate: u64) -> String {
    let seconds = RANGE_DURATION.as_secs();
    let divisor = u64::from(REFILL_DIVISOR);
    let range_min = u64::from(*RANGE_SIZES.start());
    let range_max = u64::from(*RANGE_SIZES.end());
    let range = (rate * seconds).clamp(range_min, range_max);
    let cells = [
        format_thousands(rate),
        format_thousands(range),
        format!("{} s", (range / rate).min(seconds / divisor)),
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
    let range_max = u64::from(*RANGE_SIZES.end());
    let crashes = NUMBER_SAFE_MAX / (WORKERS * 2 * range_max) / 1_000_000;
    let page = fs::read_to_string(PAGE).unwrap();

    for text in [
        format!("\n{head}{rows}\n"),
        format!("{WORKERS} workers can all crash {crashes} million times"),
    ] {
        assert!(page.contains(&text), "{PAGE} must contain:\n{text}");
    }
}
