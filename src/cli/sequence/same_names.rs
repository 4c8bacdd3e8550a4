//! `sequence import --same-names`: checks that the files of all shards list the same sequences.
//!
//! If one shard has another name for a counter, the import creates two sequences, and the shards
//! store the same ids. Files of unrelated databases differ too, so the check needs a flag.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::sequence::SequenceName;

use super::targets::unqualified;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::marks::Mark;

const CAUSE: &str = "a shard that does not use this sequence can store the same ids as the others";
const HINT: &str = "list the counter in every file, under one name; see \
    docs/guide/shards.md#2-choose-the-tables";

/// Fails if a file lacks a sequence that another file lists.
pub(super) fn check(marks: &[Mark]) -> Result<(), CliError> {
    let mut names_by_file: BTreeMap<&str, BTreeSet<SequenceName>> = BTreeMap::new();
    for mark in marks {
        let names = names_by_file.entry(&mark.location.file).or_default();
        names.insert(unqualified(&mark.sequence));
    }
    for Mark {
        location, sequence, ..
    } in marks
    {
        let name = unqualified(sequence);
        let mut files = names_by_file.iter();
        let Some((file, _)) = files.find(|(_, names)| !names.contains(&name)) else {
            continue;
        };
        let what = format!("{location}: {sequence} is missing from {file}; nothing was imported");
        return Err(CliError::Input {
            code: "invalid_list",
            diagnostic: Diagnostic::new(what).because(CAUSE).hint(HINT),
        });
    }
    Ok(())
}
