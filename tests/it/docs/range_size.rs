//! Checks the table on the range size page against the rules that the page states.

const PAGE: &str = include_str!("../../../docs/range-size.md");
const BEGIN: &str = "<!-- made by tests/it/docs/range_size.rs: begin -->\n";
const END: &str = "<!-- made by tests/it/docs/range_size.rs: end -->";

const WORKERS: u64 = 64;
/// A range is sized to last this many seconds, within the limits below.
const SECONDS: u64 = 10;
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
    let lost = 2 * range;
    let cells = [
        format_thousands(rate),
        format_thousands(range),
        format!("{} s", range / rate),
        format!("{:.1}", WORKERS as f64 * rate as f64 / range as f64),
        format_thousands(lost),
        format_thousands(WORKERS * lost),
        format_thousands(VALUES / (WORKERS * lost)),
    ];
    format!("| {} |\n", cells.join(" | "))
}

#[test]
fn range_size_table_matches_documented_rules() {
    let head = "\n| ids/s of a worker | its range | outage covered | requests/s of 64 workers | lost if one dies, at most | if all 64 die at once | \
                how often they may |\n|---|---|---|---|---|---|---|\n";
    let rows: String = [1, 10, 100, 1_000, 10_000, 100_000, 1_000_000]
        .map(row)
        .concat();
    let table = format!("{head}{rows}\n");

    let (_, after) = PAGE.split_once(BEGIN).unwrap();
    let (stands, _) = after.split_once(END).unwrap();

    assert_eq!(stands, table, "write into the page:\n{table}");
}
