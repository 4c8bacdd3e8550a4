//! Selects keys by the options `--table` and `--skip`.

use crate::error::Finding;
use crate::sql::identifier;
use crate::state::keys::Key;
use crate::state::survey::Survey;

/// The tables that a command covers. A pattern is `TABLE`, `SCHEMA.TABLE` or `SCHEMA.*`.
#[derive(Debug, Default)]
pub struct Selection {
    /// Empty for all tables.
    pub tables: Vec<String>,
    pub skipped: Vec<String>,
}

impl Selection {
    pub(crate) fn includes(&self, key: &Key) -> bool {
        (self.names(key) || self.tables.is_empty()) && !self.skips(key)
    }

    pub(crate) fn names(&self, key: &Key) -> bool {
        self.tables.iter().any(|pattern| matches(pattern, key))
    }

    pub(crate) fn skips(&self, key: &Key) -> bool {
        self.skipped.iter().any(|pattern| matches(pattern, key))
    }

    /// Makes the sequences that code calls by name convertible, for the native setting. An expression
    /// may truncate a large value, so `--table` must name its sequence.
    pub fn include_named_sequences(&self, survey: &mut Survey) {
        survey.include_named(|key| !key.is_in_expression || self.names(key));
    }

    /// Returns a problem for each pattern that matches no key, because it may be a typo.
    pub(crate) fn unmatched(&self, surveys: &[Survey]) -> Vec<Finding> {
        let patterns = self.tables.iter().chain(&self.skipped);
        let unmatched = patterns.filter(|pattern| matching(pattern, surveys).next().is_none());
        let problem = |pattern| {
            let what = format!(
                "no shard has a table {pattern} with an integer key, or a sequence with that name"
            );
            Finding::new(what, "check the name and its letter case")
        };
        unmatched.map(problem).collect()
    }

    /// Returns a problem for each `--table` that matches only keys that `convert` skips.
    pub(crate) fn unconvertible(&self, surveys: &[Survey]) -> Vec<Finding> {
        let problem = |pattern: &String| {
            let reasons = matching(pattern, surveys).map(|key| key.source.skip_reason());
            let reason = reasons.collect::<Option<Vec<_>>>()?.pop()?;
            let what = format!("the key of {pattern} cannot be converted: {reason}");
            Some(Finding::new(what, "see docs/reference/shards.md#keys"))
        };
        self.tables.iter().filter_map(problem).collect()
    }

    /// Returns a problem for each omitted key that uses a stand-in. It would lease from a sequence
    /// that is missing or below its stored ids.
    pub(crate) fn omitted_stand_in_keys(&self, surveys: &[Survey]) -> Vec<Finding> {
        let mut problems = Vec::new();
        for survey in surveys.iter().filter(|it| it.shard.setup.has_stand_in) {
            for (key, _) in survey.converted().filter(|(key, _)| !self.includes(key)) {
                let what = format!("{key} is not selected, but uses the stand-in");
                let hint = "select its table too, because the stand-in is replaced for all tables";
                problems.push(Finding::new(what, hint).on(&survey.shard));
            }
        }
        problems
    }
}

fn matching<'a>(pattern: &'a str, surveys: &'a [Survey]) -> impl Iterator<Item = &'a Key> {
    let keys = surveys.iter().flat_map(|survey| &survey.keys);
    keys.filter(move |key| matches(pattern, key))
}

/// Compares the names exactly, with or without SQL's quotes.
fn matches(pattern: &str, key: &Key) -> bool {
    let is_table = |text: &str| text == key.table || text == identifier(&key.table);
    let is_in = |schema: &str| {
        let rest = pattern.strip_prefix(schema);
        let rest = rest.and_then(|rest| rest.strip_prefix('.'));
        rest.is_some_and(|rest| rest == "*" || is_table(rest))
    };
    let sequence = key.source.any_sequence();
    let is_sequence = sequence.is_some_and(|it| pattern == it.name || pattern == it.relation);
    is_sequence || is_table(pattern) || is_in(&key.schema) || is_in(&identifier(&key.schema))
}
