//! Checks the documented figures for range sizes against the client's constants.

use highwater::NUMBER_SAFE_MAX;

use crate::support::manual::read_page;

const PAGE: &str = "docs/reference/clients.md";

const WORKERS: u64 = 64;

/// The files that define the client's constants, which are private.
const CLIENT_SOURCE: &str = concat!(
    include_str!("../../../crates/client/src/sequence/builder.rs"),
    include_str!("../../../crates/client/src/sequence/size.rs"),
);

/// Returns the numbers in the value of the client's constant `name`. A duration must be in seconds.
fn constant<const N: usize>(name: &str) -> [u64; N] {
    let (_, rest) = CLIENT_SOURCE
        .split_once(&format!("const {name}:"))
        .expect(name);
    let value = rest.split(['=', ';']).skip(1).take(N);
    let numbers = value.map(|text| {
        text.replace("Duration::from_secs", "")
            .replace(['(', ')', '_', '.', ' '], "")
    });
    let numbers: Vec<u64> = numbers.map(|text| text.parse().expect(name)).collect();
    numbers.try_into().unwrap()
}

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
    let [seconds] = constant("RANGE_DURATION");
    let [divisor] = constant("REFILL_DIVISOR");
    let [range_min, range_max] = constant("RANGE_SIZES");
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
    let [_, range_max] = constant("RANGE_SIZES");
    let crashes = NUMBER_SAFE_MAX / (WORKERS * 2 * range_max) / 1_000_000;
    let page = read_page(PAGE);

    for text in [
        format!("\n{head}{rows}\n"),
        format!("{WORKERS} workers can all crash {crashes} million times"),
    ] {
        assert!(page.contains(&text), "{PAGE} must contain:\n{text}");
    }
}
