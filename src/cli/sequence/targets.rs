//! Decides which sequences the entries of a list stand for, given those that exist.
//!
//! `public.x` and `x` are one counter, so an entry creates a sequence only if neither exists. If both
//! are active, it applies to both, because the operator may keep either.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{Client, ClientError, ListQuery, Run};
use highwater_common::sequence::{IMPORT_PARTS_MAX, SequenceName, source};
use highwater_common::wire::{ImportBody, ImportResult, Number};

use super::super::output::Output;
use super::PAGE_MAX;
use crate::marks::{Mark, Origin};

const PREFIX: &str = "public.";

/// A sequence that an entry can apply to.
#[derive(Debug, Clone)]
struct Target {
    sequence: SequenceName,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Active,
    Retired,
    /// An earlier entry creates the sequence.
    Planned,
}

/// Returns one mark for each sequence that an entry applies to, in the order of the entries.
pub(super) async fn resolve(
    client: &Client,
    marks: Vec<Mark>,
    output: &Output,
) -> Result<Vec<Mark>, ClientError> {
    let mut known = existing(client, &marks).await?;
    let mut resolved = Vec::with_capacity(marks.len());
    for mark in marks {
        let Some(spellings) = known.get_mut(&unqualified(&mark.sequence)) else {
            resolved.push(mark);
            continue;
        };
        let is_written = |target: &Target| target.sequence == mark.sequence;
        // A retired sequence rejects the entry, unless the other spelling has replaced it.
        if spellings
            .iter()
            .any(|target| target.state != State::Retired)
        {
            spellings.retain(|target| target.state != State::Retired);
        }
        let targets = spellings.clone();
        let has_written = targets.iter().any(is_written);
        for target in &targets {
            let mut mark = mark.clone();
            if !is_written(target) {
                let also = if has_written { " also" } else { "" };
                output.note(format_args!(
                    "{}: note: the mark of {}{also} applies to {}, which is the same counter",
                    mark.location, mark.sequence, target.sequence
                ));
                if has_written {
                    mark.body = without_settings(&target.sequence, mark.body.at_least);
                }
                mark.body.sequence = target.sequence.to_string();
                mark.sequence = target.sequence.clone();
            }
            if mark.origin != Origin::List {
                adapt(client, &mut mark, target.state, output).await?;
            }
            resolved.push(mark);
        }
        if targets.is_empty() {
            let (sequence, state) = (mark.sequence.clone(), State::Planned);
            spellings.push(Target { sequence, state });
            resolved.push(mark);
        }
    }
    Ok(resolved)
}

/// Adapts another system's counter to a sequence that exists. Only the increment must agree.
async fn adapt(
    client: &Client,
    mark: &mut Mark,
    state: State,
    output: &Output,
) -> Result<(), ClientError> {
    mark.body.max_value = None;
    let start = mark.body.start.take().and_then(Number::get);
    if state != State::Active || start.is_none() && mark.origin != Origin::LastValue {
        return Ok(());
    }
    let found = client.show_sequence(&mark.sequence).await?;
    let value = |number: Number| number.get().unwrap_or(u64::MAX);
    let increment = value(found.increment).max(1);
    if mark.origin == Origin::LastValue {
        mark.body.at_least = value(mark.body.at_least)
            .saturating_add(increment - 1)
            .into();
    } else if start.is_some_and(|start| start % increment != value(found.start) % increment) {
        output.note(format_args!(
            "{}: warning: {} exists with start {}, so its ids are not in step with the source's; \
             check that no other counter uses them",
            mark.location, mark.sequence, found.start
        ));
    }
    Ok(())
}

/// Returns the existing spellings of each counter, by unqualified name. It omits the names that need
/// no decision, so a list without `public.` costs one request.
async fn existing(
    client: &Client,
    marks: &[Mark],
) -> Result<BTreeMap<SequenceName, Vec<Target>>, ClientError> {
    let mut known: BTreeMap<_, Vec<Target>> = BTreeMap::new();
    let mut query = ListQuery {
        prefix: PREFIX.parse().ok(),
        limit: Some(PAGE_MAX),
        ..ListQuery::default()
    };
    loop {
        let page = client.list_sequences(&query).await?;
        for found in page.sequences {
            let state = if found.retired {
                State::Retired
            } else {
                State::Active
            };
            let sequence = found.sequence;
            known
                .entry(unqualified(&sequence))
                .or_default()
                .push(Target { sequence, state });
        }
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    let undecided = marks.iter().filter_map(|mark| {
        let name = unqualified(&mark.sequence);
        (name != mark.sequence || mark.origin != Origin::List || known.contains_key(&name))
            .then_some(name)
    });
    let undecided = Vec::from_iter(undecided.collect::<BTreeSet<_>>());
    // A dry run shows in bulk which sequences exist.
    for names in undecided.chunks(IMPORT_PARTS_MAX) {
        let bodies: Vec<_> = names
            .iter()
            .map(|name| without_settings(name, 0_u64.into()))
            .collect();
        let results = client.changes(Run::Dry).import(&bodies).await?;
        for (name, found) in names.iter().zip(results) {
            let spellings = known.entry(name.clone()).or_default();
            let state = match (found.result, found.problem) {
                (ImportResult::Advanced | ImportResult::Unchanged, _) => State::Active,
                (_, Some(problem)) if problem.code == "retired" => State::Retired,
                _ => continue,
            };
            if spellings.iter().all(|target| target.sequence != *name) {
                let sequence = name.clone();
                spellings.insert(0, Target { sequence, state });
            }
        }
    }
    Ok(known)
}

fn unqualified(sequence: &SequenceName) -> SequenceName {
    let alias = sequence
        .as_str()
        .starts_with(PREFIX)
        .then(|| source::alias(sequence));
    alias.flatten().unwrap_or_else(|| sequence.clone())
}

pub(super) fn without_settings(sequence: &SequenceName, at_least: Number) -> ImportBody {
    ImportBody {
        sequence: sequence.to_string(),
        at_least,
        start: None,
        increment: None,
        max_value: None,
        cache: None,
        max_lease: None,
    }
}
