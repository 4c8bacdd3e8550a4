//! Decides which sequences the entries of a list stand for, given those that exist.
//!
//! `public.x` and `x` are one counter, so an entry creates a sequence only if neither exists. If both
//! are active, it applies to both, because the operator may keep either.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::{Client, ClientError, ListQuery, Run};
use highwater_common::sequence::{IMPORT_PARTS_MAX, SequenceName, source};
use highwater_common::wire::{
    CreateBody, ImportBody, ImportResult, ImportedBody, Number, ProblemCode,
};

use super::PAGE_MAX;
use super::existing::value;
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

/// The sequences of each counter, by unqualified name. A counter has at most two: `x` and
/// `public.x`.
type Counters = BTreeMap<SequenceName, Vec<Target>>;

/// The relation between a target and the name in an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Spelling {
    /// The target has the entry's name.
    Written,
    /// The target has the other name, and the entry also applies to its own.
    Additional,
    /// The target has the other name, and takes the place of the entry's own.
    Substitute,
}

impl Spelling {
    /// Classifies `target`, which is one of the `targets` of an entry for `written`.
    fn of(target: &Target, targets: &[Target], written: &SequenceName) -> Self {
        if target.sequence == *written {
            return Self::Written;
        }
        if targets.iter().any(|other| other.sequence == *written) {
            return Self::Additional;
        }
        Self::Substitute
    }
}

/// Returns one mark for each sequence that an entry applies to, in the order of the entries, and
/// the notes and warnings for the user.
pub async fn resolve(
    client: &Client,
    marks: Vec<Mark>,
) -> Result<(Vec<Mark>, Vec<String>), ClientError> {
    let mut notes = Vec::new();
    let mut counters = read_counters(client, &marks).await?;
    let mut resolved = Vec::with_capacity(marks.len());
    for mark in marks {
        // An export has an entry for each name, and both may exist with their own marks and states.
        if mark.is_export() {
            resolved.push(mark);
            continue;
        }
        // The name needs no decision, so the entry is sent as it is written.
        let Some(targets) = counters.get_mut(&unqualified(&mark.sequence)) else {
            resolved.push(mark);
            continue;
        };
        // Neither name exists. This entry creates its own, and later entries apply to that.
        if targets.is_empty() {
            targets.push(Target {
                sequence: mark.sequence.clone(),
                state: State::Planned,
            });
            resolved.push(mark);
            continue;
        }
        // A retired sequence rejects the entry, unless the other spelling has replaced it.
        let is_usable = |target: &Target| target.state != State::Retired;
        if targets.iter().any(is_usable) {
            targets.retain(is_usable);
        }
        for target in targets.iter() {
            let spelling = Spelling::of(target, targets, &mark.sequence);
            let mut mark = redirect(mark.clone(), &target.sequence, spelling, &mut notes);
            // An existing sequence must have all settings in a list, so those stay as they are.
            if mark.origin != Origin::List {
                adapt(client, &mut mark, target.state, &mut notes).await?;
            }
            resolved.push(mark);
        }
    }
    Ok((resolved, notes))
}

/// Returns the entry for the sequence `target`, and adds a note if that changes its name.
fn redirect(
    mut mark: Mark,
    target: &SequenceName,
    spelling: Spelling,
    notes: &mut Vec<String>,
) -> Mark {
    let applies = match spelling {
        Spelling::Written => return mark,
        Spelling::Additional => {
            // The settings describe the sequence that the entry names.
            mark.settings = CreateBody::default();
            "also applies"
        }
        Spelling::Substitute => "applies",
    };
    notes.push(format!(
        "{}: note: the mark of {} {applies} to {target}, which is the same counter",
        mark.location, mark.sequence
    ));
    mark.sequence = target.clone();
    mark
}

/// Adapts another system's counter to a sequence that exists.
async fn adapt(
    client: &Client,
    mark: &mut Mark,
    state: State,
    notes: &mut Vec<String>,
) -> Result<(), ClientError> {
    // An existing sequence must have only the increment of an exported counter.
    mark.settings.max_value = None;
    let source_start = mark.settings.start.take().and_then(Number::get);

    // A retired sequence rejects the entry, and a planned one cannot be read yet.
    if state != State::Active {
        return Ok(());
    }
    // Only the sequence knows the size of the last value's block.
    if mark.origin == Origin::LastValue {
        let found = client.show_sequence(&mark.sequence).await?;
        mark.cover_block(value(found.increment));
        return Ok(());
    }
    // A counter has a start only if its increment is above 1. Otherwise it is always in step.
    let Some(source_start) = source_start else {
        return Ok(());
    };
    let found = client.show_sequence(&mark.sequence).await?;
    let increment = value(found.increment).max(1);
    if source_start % increment != value(found.start) % increment {
        notes.push(format!(
            "{}: warning: {} exists with start {}, so its ids are not in step with the source's; \
             check that no other counter uses them, or see \
             docs/reference/import.md#interleaved-shards",
            mark.location, mark.sequence, found.start
        ));
    }
    Ok(())
}

/// Returns the existing sequences of each counter. It omits the names that need no decision, so a
/// list without `public.` costs one request.
async fn read_counters(client: &Client, marks: &[Mark]) -> Result<Counters, ClientError> {
    let mut counters = read_qualified(client).await?;
    let undecided: BTreeSet<_> = marks
        .iter()
        .filter(|mark| needs_decision(mark, &counters))
        .map(|mark| unqualified(&mark.sequence))
        .collect();
    let undecided = Vec::from_iter(undecided);
    // A dry run shows in bulk which sequences exist.
    for names in undecided.chunks(IMPORT_PARTS_MAX) {
        let bodies: Vec<_> = names
            .iter()
            .map(|name| without_settings(name, 0_u64.into()))
            .collect();
        let (_change, results) = client.changes(Run::Dry).import(&bodies).await?;
        for (name, imported) in names.iter().zip(results) {
            // An empty list records that the counter needs a decision and has no sequence.
            let targets = counters.entry(name.clone()).or_default();
            let Some(state) = state_in_dry_run(&imported) else {
                continue;
            };
            if targets.iter().all(|target| target.sequence != *name) {
                let sequence = name.clone();
                targets.insert(0, Target { sequence, state });
            }
        }
    }
    Ok(counters)
}

/// Returns the sequences whose names start with `public.`.
async fn read_qualified(client: &Client) -> Result<Counters, ClientError> {
    let mut counters = Counters::new();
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
            let targets = counters.entry(unqualified(&sequence)).or_default();
            targets.push(Target { sequence, state });
        }
        query.after = page.next;
        if query.after.is_none() {
            return Ok(counters);
        }
    }
}

/// Returns whether an entry depends on the existence of its unqualified name. `qualified` has the
/// sequences whose names start with `public.`.
fn needs_decision(mark: &Mark, qualified: &Counters) -> bool {
    // The entry of an export applies only to its own name.
    if mark.is_export() {
        return false;
    }
    let name = unqualified(&mark.sequence);
    // The entry names `public.x`, and `x` may exist.
    if name != mark.sequence {
        return true;
    }
    // An exported counter is adapted to a sequence that exists.
    if mark.origin != Origin::List {
        return true;
    }
    // The entry names `x`, and `public.x` exists.
    qualified.contains_key(&name)
}

/// Returns the state of a sequence, given a dry run of its import, or `None` if it does not exist.
fn state_in_dry_run(imported: &ImportedBody) -> Option<State> {
    if matches!(
        imported.result,
        ImportResult::Advanced | ImportResult::Unchanged
    ) {
        return Some(State::Active);
    }
    let problem = imported.problem.as_ref()?;
    (ProblemCode::of(problem) == Some(ProblemCode::Retired)).then_some(State::Retired)
}

/// Returns `x` for `public.x`, and any other name unchanged.
pub(super) fn unqualified(sequence: &SequenceName) -> SequenceName {
    if !sequence.as_str().starts_with(PREFIX) {
        return sequence.clone();
    }
    source::alias(sequence).unwrap_or_else(|| sequence.clone())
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
