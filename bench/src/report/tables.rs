//! Assembles the generated sections of the benchmark page, and describes the environment.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::data::{About, Part, Results, Run, Sample};
use super::figures::{Spread, count};
use super::markdown::{cell, row, table};
use super::{availability, clients, fairness, ratios, resources, shards, sizing, throughput};

/// Returns all non-empty sections, each under its heading.
pub(crate) fn tables(run: &Run) -> String {
    let of = |part, section: fn(&Results) -> String| run.parts.get(&part).map(section);
    let sections = [
        ("Failed measurements", Some(failures(run))),
        ("Comparison", of(Part::Load, ratios::comparison)),
        ("Throughput", of(Part::Load, throughput::rates)),
        ("Latency", of(Part::Load, throughput::latencies)),
        (
            "Latency between distant nodes",
            of(Part::RoundTrip, ratios::round_trip),
        ),
        (
            "Redis and PostgreSQL protocols",
            of(Part::Load, ratios::protocols),
        ),
        (
            "Simulated disks",
            of(Part::SimulatedDisks, ratios::simulated_disks),
        ),
        ("Failover", of(Part::Failover, availability::failovers)),
        ("Fairness", of(Part::Fairness, fairness::fairness)),
        ("Memory", of(Part::Memory, resources::memory)),
        ("Sizing", of(Part::Sizing, sizing::sizing)),
        ("Cost per grant", of(Part::Load, resources::costs)),
        ("Many sequences", throughput::sequences(run)),
        ("Clients", of(Part::Clients, clients::clients)),
        ("Column default", of(Part::Shards, shards::shards)),
        ("Hardware limits", of(Part::Load, resources::limits)),
        ("Machine", environment(run)),
    ];
    let mut text = String::new();
    for (heading, section) in sections {
        if let Some(section) = section.filter(|section| !section.trim().is_empty()) {
            let _infallible = write!(text, "## {heading}\n\n{section}\n");
        }
    }
    text
}

/// Returns the comparison with the previous release, or an empty string if it was not measured. A
/// run prints it to reveal a regression, and the page omits it.
pub(crate) fn previous_release(run: &Run) -> String {
    let results = run.parts.get(&Part::Releases);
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

/// Returns the parts that the page has tables for.
fn published(run: &Run) -> impl Iterator<Item = (&Part, &Results)> {
    run.parts
        .iter()
        .filter(|(part, _)| **part != Part::Releases)
}

/// Returns the first part's value, followed by each part that differs. Parts can come from
/// different runs.
fn with_exceptions(run: &Run, value: fn(&About) -> String) -> Option<String> {
    let mut values = published(run).map(|(part, results)| (part.name(), value(&results.about)));
    let (_, usual) = values.next()?;
    let mut text = usual.clone();
    for (part, other) in values.filter(|(_, other)| *other != usual) {
        let _infallible = write!(text, "; for `{part}`: {other}");
    }
    Some(text)
}

fn environment(run: &Run) -> Option<String> {
    let machine = with_exceptions(run, |about| {
        format!(
            "{}, {} cores, {} GiB, {}, Linux {}",
            about.processor, about.cores, about.memory_gib, about.filesystem, about.kernel
        )
    })?;
    let versions = published(run).flat_map(|(_, results)| results.about.versions.clone());
    let others = versions.filter(|version| !version.starts_with("Highwater "));
    let others = Vec::from_iter(BTreeSet::from_iter(others)).join("; ");
    let loads = with_exceptions(run, |about| {
        format!(
            "{} s after a {} ms warm-up",
            about.seconds(1),
            about.warm_ms
        )
    })?;
    let environment = table(&[
        row(["Item", "Value"]),
        row(["Machine", &machine]),
        row(["Date", &with_exceptions(run, |about| about.date.clone())?]),
        row(["Highwater", &with_exceptions(run, binary)?]),
        row(["Other versions", &others]),
        row(["Duration of a load, unless stated", &loads]),
    ]);
    Some(format!("{environment}\n{}", parts(run)))
}

/// Returns the version and the build of Highwater.
fn binary(about: &About) -> String {
    let mut versions = about.versions.iter();
    let version = versions.find_map(|version| version.strip_prefix("Highwater "));
    version.map_or_else(String::new, |version| {
        format!("{version}, `{}`", about.profile())
    })
}

fn parts(run: &Run) -> String {
    let mut rows = vec![row([
        "Part",
        "Duration, s",
        "Grants verified",
        "Rounds",
        "CPU used by other processes, %",
    ])];
    for (part, results) in published(run) {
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
            count(results.seconds),
            count(results.verified),
            rounds.map_or_else(String::new, |rounds| rounds.to_string()),
            cell(others),
        ]);
    }
    table(&rows)
}
