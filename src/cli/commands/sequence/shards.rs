//! Detects interleaved shards: counters with one name and one increment, but different remainders.
//!
//! A sequence has one remainder. If it kept the increment, an application that routes by
//! `id % increment` would send every new row to one shard.
//!
//! The rules are those of "Interleaved shards" in docs/reference/import.md.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{Client, Consistency, Run};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::CreateBody;

use super::existing::value;
use super::targets::unqualified;
use super::{create_command, shell_command};
use crate::cli::args::Connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::marks::Mark;

const SECTION: &str = "docs/reference/import.md#interleaved-shards";

/// The increment of each interleaved counter in an import, by unqualified name.
#[derive(Debug)]
pub(super) struct Interleaved(BTreeMap<SequenceName, u64>);

impl Interleaved {
    pub(super) fn find(marks: &[Mark]) -> Self {
        let mut first_remainders = BTreeMap::new();
        let mut increments = BTreeMap::new();
        for mark in marks {
            let Some(increment) = mark.body.increment.map(value).filter(|step| *step > 1) else {
                continue;
            };
            // A mark need not be one of the counter's values, so only a start shows the remainder.
            let Some(start) = mark.body.start.map(value) else {
                continue;
            };
            let name = unqualified(&mark.sequence);
            let remainder = start % increment;
            let first = first_remainders.entry((name.clone(), increment));
            if *first.or_insert(remainder) != remainder {
                increments.insert(name, increment);
            }
        }
        Self(increments)
    }

    /// Gives the entries of interleaved counters an increment of 1. Other entries keep theirs.
    pub(super) fn merge(&self, marks: &mut [Mark]) -> Result<(), CliError> {
        if self.0.is_empty() {
            return Err(CliError::usage(&format!(
                "--merge-shards found no counter with different remainders; pass the files of all \
                 shards to one command, as in {SECTION}"
            )));
        }
        for mark in marks {
            if !self.0.contains_key(&unqualified(&mark.sequence)) {
                continue;
            }
            mark.body.increment = Some(1_u64.into());
            // The ids below a shard's start must stay unused.
            let below_start = mark.body.start.take().map_or(0, value).saturating_sub(1);
            mark.body.at_least = mark.at_least().max(below_start).into();
            mark.is_unused = false;
        }
        Ok(())
    }

    /// Prints one warning for each sequence that interleaved counters were imported into.
    pub(super) async fn warn(
        &self,
        marks: &[Mark],
        client: &Client,
        connect: &Connect,
        run: Run,
        output: &Output,
    ) {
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
            let fix = fix(sequence, client, connect, run).await;
            output.note(format_args!(
                "{location}: warning: {sequence} has interleaved shards, but a sequence with \
                 increment {increment} grants the ids of only one; see {SECTION}"
            ));
            output.note(format_args!(
                "  hint: only if each value is one id, and not a block of ids, continue with \
                 increment 1: {fix}"
            ));
        }
    }
}

/// Returns the steps that give the sequence an increment of 1, from its current state.
async fn fix(name: &SequenceName, client: &Client, connect: &Connect, run: Run) -> String {
    const REPEAT: &str = "repeat the import with --merge-shards";
    let found = match client.reads(Consistency::Linearizable).status(name).await {
        Ok(found) => found,
        Err(error) => {
            let is_missing = error
                .problem()
                .is_some_and(|it| it.code == "unknown_sequence");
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
    };
    let retire = shell_command(&format!("retire {name}"), connect);
    let create = create_command(name, &settings, found.time, connect);
    format!("run `{retire} && {create}`, and {REPEAT}")
}
