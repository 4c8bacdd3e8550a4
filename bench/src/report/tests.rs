//! Checks the published figures as a reader would, from the text of the pages alone.

use std::collections::{BTreeMap, BTreeSet};

use super::data::Subject;
use super::figures::number;

const PAGE: &str = "../docs/reference/benchmarks.md";

/// The cells of a table's row, by the header of their column.
type Row = BTreeMap<String, String>;

/// Returns the rows of all tables in a file, by the heading of their section.
fn sections(path: &str) -> BTreeMap<String, Vec<Row>> {
    let cells = |line: &str| Vec::from_iter(line.split('|').map(|cell| cell.trim().to_owned()));
    let text = std::fs::read_to_string(path).unwrap();
    let mut sections = BTreeMap::new();
    for section in text.split("\n## ") {
        let (heading, body) = section.split_once('\n').unwrap();
        let mut rows = Vec::new();
        for table in body
            .split("\n\n")
            .map(str::trim)
            .filter(|block| block.starts_with('|'))
        {
            let head = cells(table.lines().next().unwrap());
            // A row keeps one cell per header, so the other column would go unchecked.
            let mut seen = BTreeSet::new();
            for header in head.iter().filter(|header| !header.is_empty()) {
                assert!(seen.insert(header), "{heading} has two columns `{header}`");
            }
            for line in table.lines().skip(2) {
                rows.push(head.iter().cloned().zip(cells(line)).collect());
            }
        }
        sections.insert(heading.to_owned(), rows);
    }
    sections
}

fn median(cell: &str) -> f64 {
    let figure = cell.split(' ').next().unwrap();
    figure.replace(',', "").parse().unwrap()
}

/// Divides the two printed figures that a column of ratios refers to.
fn expected_ratio(header: &str, row: &Row, rows: &[Row]) -> f64 {
    // The divisor is the highest figure among the reference rows that have the same parameters.
    let relative = |figure: &str, label: &str, references: &[&str]| {
        let parameters = ["Failure", "Commands per pipeline", "c"];
        let candidates = rows.iter().filter(|other| other.contains_key(header));
        let divisors = candidates
            .filter(|other| references.contains(&other[label].as_str()))
            .filter(|other| {
                label != "System"
                    || parameters
                        .iter()
                        .all(|key| other.get(*key) == row.get(*key))
            })
            .map(|other| median(&other[figure]));
        median(&row[figure]) / divisors.reduce(f64::max).unwrap()
    };
    match header {
        "Ratio" => {
            let columns = [
                ("Grants/s", "Other's grants/s"),
                ("Ids/s from the buffer", "Ids/s from Redis"),
                ("Ids/s", "Ids/s with one `lease` call per id"),
                ("Ids/s", "Ids/s from redis-py"),
                ("Shard, ms", "Plain database, ms"),
            ];
            let divide =
                |(dividend, divisor)| Some(median(row.get(dividend)?) / median(row.get(divisor)?));
            columns.into_iter().find_map(divide).unwrap()
        }
        "Native key's ratio" => median(&row["Native key"]) / median(&row["Local sequence"]),
        "Buffer's ratio" => median(&row["Buffer"]) / median(&row["Local sequence"]),
        "Relative to one server" if row["System"].contains("nextval") => {
            relative("Grants/s", "System", &[Subject::PostgresNextval.title()])
        }
        "Relative to one server" => relative("Grants/s", "System", &[Subject::Redis.title()]),
        "Relative to replicated Redis" => relative(
            "Grants/s",
            "System",
            &Subject::REPLICATED_REDIS.map(Subject::title),
        ),
        "Relative to Highwater" => relative("Outage, ms", "System", &["Highwater"]),
        "Relative to ordinary" => relative(
            "Light p99, ms",
            "Background load",
            &["Ordinary HTTP leases"],
        ),
        "Relative to Redis" => relative("Memory, MiB", "State", &["Redis with the same names"]),
        "Relative to 1 sequence" => relative("Grants/s, c=64", "Sequences", &["1"]),
        _ => panic!("name the two figures behind the column `{header}`"),
    }
}

#[test]
fn every_ratio_is_the_quotient_of_two_figures_in_its_table() {
    let mut checked = 0;
    for rows in sections(PAGE).values() {
        for row in rows {
            for (header, cell) in row.iter().filter(|(_, cell)| !cell.is_empty()) {
                let words = header.to_lowercase();
                if words
                    .split(' ')
                    .any(|word| ["ratio", "relative"].contains(&word))
                {
                    let expected = number(expected_ratio(header, row, rows));
                    assert_eq!(*cell, expected, "`{header}` of {row:?}");
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 0);
}

#[test]
fn each_system_and_load_has_one_rate() {
    let page = sections(PAGE);
    let mut rates = BTreeMap::new();
    let mut check = |system: &str, workers: &str, rate: &str| {
        let load = format!("{system}, c={workers}");
        let first = rates.entry(load.clone()).or_insert_with(|| rate.to_owned());
        assert_eq!(first, rate, "{load}");
    };
    for row in &page["Throughput"] {
        check(&row["System"], "1", &row["c=1"]);
        check(&row["System"], "64", &row["c=64"]);
    }
    for row in &page["Comparison"] {
        check(&row["System"], &row["c"], &row["Grants/s"]);
        check(&row["Other system"], &row["c"], &row["Other's grants/s"]);
    }
    for row in page.values().flatten() {
        if row
            .get("Commands per pipeline")
            .is_some_and(|commands| commands == "1")
        {
            check(&row["System"], &row["c"], &row["Grants/s"]);
        }
    }
    check(
        "Highwater",
        "64",
        &page["Many sequences"][0]["Grants/s, c=64"],
    );
}

#[test]
fn readme_repeats_the_ratios_of_the_page() {
    let page = sections(PAGE);
    let etcd = page["Comparison"]
        .iter()
        .find(|row| row["Other system"] == Subject::EtcdPut.title() && row["c"] == "64")
        .unwrap();
    let inserts = |measurement: &str| {
        page["Column default"]
            .iter()
            .find(|row| row["Measurement"].starts_with(measurement))
            .unwrap()
    };
    let expected = [
        &etcd["Ratio"],
        &inserts("A pool of")["Native key's ratio"],
        &inserts("A pool of")["Buffer's ratio"],
        &inserts("A new connection after a pause")["Buffer's ratio"],
    ];

    let readme = std::fs::read_to_string("../README.md").unwrap();
    let block = readme
        .split("generated from benchmarks.json")
        .nth(1)
        .unwrap();
    let words = Vec::from_iter(block.split(' '));
    let ratios = words.windows(2).filter(|pair| pair[1] == "×");

    assert_eq!(Vec::from_iter(ratios.map(|pair| pair[0])), expected);
}
