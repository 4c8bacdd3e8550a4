//! Detects interleaved shards: counters with one name and one increment, but different remainders.
//!
//! A sequence has one remainder. If it kept the increment, an application that routes by
//! `id % increment` would send every new row to one shard.
//!
//! The rules are those of "Interleaved shards" in docs/reference/import.md.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{Client, Consistency, Run};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{CreateBody, ProblemCode};

use super::ImportError;
use super::existing::value;
use super::shell::ShellCommands;
use super::targets::unqualified;
use crate::marks::Mark;

const SECTION: &str = "docs/reference/import.md#interleaved-shards";

/// The increment of each interleaved counter in an import, by unqualified name.
#[derive(Debug)]
pub struct Interleaved(BTreeMap<SequenceName, u64>);

impl Interleaved {
    pub fn find(marks: &[Mark]) -> Self {
        let mut first_remainders = BTreeMap::new();
        let mut increments = BTreeMap::new();
        for mark in marks {
            // A mark need not be one of the counter's values, so only a start shows the remainder.
            if mark.settings.start.is_none() {
                continue;
            }
            let name = unqualified(&mark.sequence);
            let increment = mark.increment();
            let remainder = mark.remainder();
            let first = first_remainders.entry((name.clone(), increment));
            if *first.or_insert(remainder) != remainder {
                increments.insert(name, increment);
            }
        }
        Self(increments)
    }

    /// Gives the entries of interleaved counters an increment of 1. Other entries keep theirs.
    pub fn merge(&self, marks: &mut [Mark]) -> Result<(), ImportError> {
        if self.0.is_empty() {
            return Err(ImportError::Usage(format!(
                "--merge-shards found no counter with different remainders; pass the files of all \
                 shards to one command, as in {SECTION}"
            )));
        }
        for mark in marks {
            if !self.0.contains_key(&unqualified(&mark.sequence)) {
                continue;
            }
            mark.settings.increment = Some(1_u64.into());
            // The ids below a shard's start must stay unused.
            let below_start = mark
                .settings
                .start
                .take()
                .map_or(0, value)
                .saturating_sub(1);
            mark.value = Some(mark.at_least().max(below_start).into());
        }
        Ok(())
    }

    /// Returns a warning and a hint for each sequence that interleaved counters were imported into.
    pub async fn warnings(
        &self,
        marks: &[Mark],
        client: &Client,
        commands: &ShellCommands,
        run: Run,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        let mut warned = BTreeSet::new();
        for Mark {
            location, sequence, ..
        } in marks
        {
            let Some(increment) = self.0.get(&unqualified(sequence)) else {
                continue;
            };
            if !warned.insert(sequence) {
                continue;
            }
            let fix = fix(sequence, client, commands, run).await;
            lines.push(format!(
                "{location}: warning: {sequence} has interleaved shards, but a sequence with \
                 increment {increment} grants the ids of only one; see {SECTION}"
            ));
            lines.push(format!(
                "  hint: only if each value is one id, and not a block of ids, continue with \
                 increment 1: {fix}"
            ));
        }
        lines
    }
}

/// Returns the steps that give the sequence an increment of 1, from its current state.
async fn fix(name: &SequenceName, client: &Client, commands: &ShellCommands, run: Run) -> String {
    const REPEAT: &str = "repeat the import with --merge-shards";
    let found = match client.reads(Consistency::Linearizable).sequence(name).await {
        Ok(found) => found,
        Err(error) => {
            let is_missing = error
                .problem()
                .is_some_and(|it| ProblemCode::of(it) == Some(ProblemCode::UnknownSequence));
            return if is_missing && run == Run::Dry {
                REPEAT.to_owned()
            } else {
                "follow that section".to_owned()
            };
        }
    };
    // The hint must not revive a sequence that an operator has retired.
    if value(found.increment) == 1 || found.retired {
        return REPEAT.to_owned();
    }
    // An increment cannot change, but a name that is created again keeps its mark. The start stays,
    // because it may record a margin.
    let settings = CreateBody {
        start: Some(found.start),
        increment: Some(1_u64.into()),
        max_value: Some(found.max_value),
        column: None,
        cache: Some(found.cache.into()),
        max_lease: Some(u64::from(found.max_lease).into()),
        time: found.time,
    };
    let retire = commands.retire(name);
    let create = commands.create(name, &settings);
    format!("run `{retire} && {create}`, and {REPEAT}")
}
