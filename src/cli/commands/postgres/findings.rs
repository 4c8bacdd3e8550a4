//! Prints warnings and problems, one for each cause. JSON output has all of them in its result instead.

use super::printable;
use crate::cli::output::{Format, Output};
use highwater_shards::error::Finding;

/// The number of subjects that a line names.
const NAMED_SUBJECTS: usize = 3;

pub(super) fn print(kind: &str, findings: &[Finding], output: &Output) {
    if output.format() == Format::Text {
        note(kind, findings, output);
    }
}

/// Prints findings in every format, for a run that may end without a result.
pub(super) fn note(kind: &str, findings: &[Finding], output: &Output) {
    for text in describe(kind, findings) {
        output.note(text);
    }
}

/// Returns the first few names, and the number of the others.
pub(super) fn abridged(names: &[&str]) -> String {
    let (named, others) = names.split_at(names.len().min(NAMED_SUBJECTS));
    let named = printable(named.join(", "));
    if others.is_empty() {
        return named;
    }
    format!("{named} and {} more, which --json lists", others.len())
}

/// Returns a text for each cause, with the most dangerous first.
fn describe(kind: &str, findings: &[Finding]) -> Vec<String> {
    let mut groups: Vec<(&Finding, Vec<&str>)> = Vec::new();
    for finding in findings {
        let group = groups
            .iter_mut()
            .find(|(first, _)| has_same_cause(first, finding));
        match group.zip(finding.cause.as_ref()) {
            Some(((_, others), cause)) => others.push(&cause.subject),
            None => groups.push((finding, Vec::new())),
        }
    }
    groups.sort_by_key(|(first, _)| first.risk);
    let text = |(first, others): (&Finding, Vec<&str>)| {
        let mut lines = vec![format!("{kind}: {}", printable(first))];
        if !others.is_empty() {
            lines.push(format!("  likewise: {}", abridged(&others)));
        }
        lines.push(format!("  hint: {}", printable(&first.hint)));
        lines.join("\n")
    };
    groups.into_iter().map(text).collect()
}

fn has_same_cause(first: &Finding, second: &Finding) -> bool {
    let causes = first.cause.as_ref().zip(second.cause.as_ref());
    causes.is_some_and(|(one, other)| one.name == other.name) && first.shards == second.shards
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_shards::error::Risk;

    fn finding(subject: &str, cause: &str, shard: &str) -> Finding {
        Finding::new(format!("{subject} {cause}"), "convert")
            .caused_by(cause, subject)
            .on(shard)
    }

    #[test]
    fn each_cause_on_a_shard_is_printed_once_and_repeated_ids_come_first() {
        let mut findings = vec![finding("a", "is low", "db1"), finding("b", "is low", "db2")];
        findings.extend(
            ["a", "b", "c", "d", "e", "f"]
                .map(|it| finding(it, "is copied", "db1").risking(Risk::RepeatedIds)),
        );
        findings.extend(["x", "y"].map(|it| Finding::new(it, "convert")));

        assert_eq!(
            describe("problem", &findings),
            [
                "problem: db1: a is copied\n  likewise: b, c, d and 2 more, which --json lists\n  hint: convert",
                "problem: db1: a is low\n  hint: convert",
                "problem: db2: b is low\n  hint: convert",
                "problem: x\n  hint: convert",
                "problem: y\n  hint: convert",
            ]
        );
    }
}
