//! Assembles the generated sections of the benchmark page, and describes the environment.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::data::{About, Part, Results, Run, Sample};
use super::figures::{Spread, count};
use super::markdown::{cell, row, table};
use super::{availability, clients, fairness, ratios, resources, shards, sizing, throughput};

/// A heading, the part that it reports on, and the function that generates its content.
type Section = (&'static str, Part, fn(&Results) -> String);

const SECTIONS: [Section; 15] = [
    ("Comparison", Part::Load, ratios::comparison),
    (
        "Production configuration",
        Part::Configurations,
        ratios::production,
    ),
    ("Throughput", Part::Load, throughput::rates),
    ("Latency", Part::Load, throughput::latencies),
    (
        "Latency between distant nodes",
        Part::RoundTrip,
        ratios::round_trip,
    ),
    (
        "Redis and PostgreSQL protocols",
        Part::Protocols,
        ratios::protocols,
    ),
    ("Failover", Part::Failover, availability::failovers),
    ("Fairness", Part::Fairness, fairness::fairness),
    ("Memory", Part::Memory, resources::memory),
    ("Sizing", Part::Sizing, sizing::sizing),
    ("Cost per grant", Part::Load, resources::costs),
    ("Many sequences", Part::Sequences, throughput::sequences),
    ("Clients", Part::Clients, clients::clients),
    ("Column default", Part::Shards, shards::shards),
    ("Hardware limits", Part::Load, resources::limits),
];

/// Returns all non-empty sections, each under its heading.
pub(crate) fn tables(run: &Run) -> String {
    let mut text = String::new();
    let mut add = |heading: &str, section: String| {
        if !section.is_empty() {
            let _infallible = write!(text, "## {heading}\n\n{section}\n");
        }
    };
    add("Failed measurements", failures(run));
    for (heading, part, section) in SECTIONS {
        add(
            heading,
            run.parts.get(&part).map(section).unwrap_or_default(),
        );
    }
    add("Machine", environment(run));
    text
}

/// Returns the comparison with the previous release, or an empty string if it was not measured. A
/// run prints it to reveal a regression, and the page omits it.
pub(crate) fn previous_release(run: &Run) -> String {
    let results = run.parts.get(&Part::Configurations);
    let section = results.map(ratios::releases).unwrap_or_default();
    if section.is_empty() {
        return section;
    }
    format!("## Previous release\n\n{section}\n")
}

fn failures(run: &Run) -> String {
    let mut text = String::new();
    for (part, results) in &run.parts {
        for failure in &results.failures {
            let _infallible = writeln!(text, "- `{}`: {failure}", part.name());
        }
    }
    text
}

fn environment(run: &Run) -> String {
    if run.parts.is_empty() {
        return String::new();
    }
    // Parts can come from different runs, so list every distinct value.
    let distinct = |values: fn(&About) -> Vec<String>| {
        let values = run.parts.values().flat_map(|part| values(&part.about));
        Vec::from_iter(values.collect::<BTreeSet<_>>()).join("; ")
    };
    let machine = distinct(|about| {
        vec![format!(
            "{}, {} cores, {} GiB, {}, Linux {}",
            about.processor, about.cores, about.memory_gib, about.filesystem, about.kernel
        )]
    });
    let versions = distinct(|about| about.versions.iter().cloned().collect());
    let loads = distinct(|about| {
        let measured = about.measured_ms;
        let warm = about.warm_ms;
        vec![format!("{measured} ms after a {warm} ms warm-up")]
    });
    let environment = table(&[
        row(["Item", "Value"]),
        row(["Machine", &machine]),
        row(["Versions", &versions]),
        row(["Duration of a load", &loads]),
    ]);
    format!("{environment}\n{}", parts(run))
}

/// Returns the version and the build of Highwater, which can differ between parts.
fn binary(about: &About) -> String {
    // The previous release, which one part also runs, sorts first.
    let mut versions = about.versions.iter().rev();
    let version = versions.find_map(|version| version.strip_prefix("Highwater "));
    version.map_or_else(String::new, |version| {
        format!("{version}, `{}`", about.profile())
    })
}

fn parts(run: &Run) -> String {
    let mut rows = vec![row([
        "Part",
        "Date",
        "Highwater",
        "Duration, s",
        "Grants verified",
        "Rounds",
        "CPU used by other processes, %",
    ])];
    for part in Part::ALL {
        let Some(results) = run.parts.get(&part) else {
            continue;
        };
        let rounds = results.samples.iter().filter_map(|sample| match sample {
            Sample::Load(load) => Some(load.round),
            Sample::IdRate(rate) => Some(rate.round),
            Sample::Fairness(sample) => Some(sample.round),
            Sample::Inserts(sample) => Some(sample.round),
            _ => None,
        });
        let rounds = rounds.max();
        let others = Spread::of(results.all_loads().map(|load| load.others_busy * 100.0));
        rows.push(vec![
            format!("`{}`", part.name()),
            results.about.date.clone(),
            binary(&results.about),
            count(results.seconds),
            count(results.verified),
            rounds.map_or_else(String::new, |rounds| rounds.to_string()),
            cell(others),
        ]);
    }
    table(&rows)
}
