//! `sequence import --same-sequences`: checks that the files of all shards agree.
//!
//! If one shard has another name for a counter, the import creates two sequences, and the shards
//! store the same ids. If its settings differ, the first file decides them, and an increment cannot
//! change later. Files of unrelated databases differ too, so the check needs a flag.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;

use super::ImportError;
use super::existing::value;
use super::targets::unqualified;
use crate::marks::Mark;

const NAME_HINT: &str = "list the counter in every file, under one name; see \
    docs/reference/import.md#the-postgresql-plan";
const SETTINGS_HINT: &str = "set the largest increment and the lowest max_value in every file, \
    or first widen the narrower column; see docs/reference/import.md#the-postgresql-plan";
const REMAINDER_HINT: &str = "if the application stores each value as one id, add --merge-shards; \
    if it uses each value as a block of ids, as Hibernate does, omit start from the files instead";

/// Fails unless every file lists every sequence, with the same series of ids.
pub fn check(marks: &[Mark]) -> Result<(), ImportError> {
    let mut names_by_file: BTreeMap<&str, BTreeSet<SequenceName>> = BTreeMap::new();
    let mut first_entries = BTreeMap::new();
    for mark in marks {
        let name = unqualified(&mark.sequence);
        let first = first_entries.entry(name.clone()).or_insert(mark);
        compare(first, mark)?;
        let names = names_by_file.entry(&mark.location.file).or_default();
        names.insert(name);
    }
    for (name, mark) in first_entries {
        let mut files = names_by_file.iter();
        if let Some((file, _)) = files.find(|(_, names)| !names.contains(&name)) {
            return Err(error(mark, &format!("is missing from {file}"), NAME_HINT));
        }
    }
    Ok(())
}

/// Compares two entries of one sequence.
fn compare(first: &Mark, other: &Mark) -> Result<(), ImportError> {
    let differs = |setting| format!("has another {setting} than in {}", first.location);
    if other.increment() != first.increment() {
        return Err(error(other, &differs("increment"), SETTINGS_HINT));
    }
    if other.settings.max_value.map(value) != first.settings.max_value.map(value) {
        return Err(error(other, &differs("max_value"), SETTINGS_HINT));
    }
    if other.remainder() != first.remainder() {
        return Err(error(other, &differs("remainder"), REMAINDER_HINT));
    }
    Ok(())
}

fn error(mark: &Mark, problem: &str, fix: &'static str) -> ImportError {
    let Mark {
        location, sequence, ..
    } = mark;
    let what = format!("{location}: {sequence} {problem}; nothing was imported");
    ImportError::ShardsDiffer { what, fix }
}
