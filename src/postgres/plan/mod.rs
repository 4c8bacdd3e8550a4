//! Decides what `convert` will do. It only reads the shards and the cluster.

mod group;
mod preview;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use highwater_client::Client;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::ImportBody;
use serde::Deserialize;

pub(super) use self::group::{Decision, Group, Part};
pub(crate) use self::preview::{Action, Planned, Preview};
use super::buffer::Mode;
use super::error::{Error, Finding};
use super::keys::{Key, LocalSequence, Survey};
use super::link::{self, Listener};
use super::names::{self, Names};
use super::selection::Selection;
use super::shard::each;
use super::{rules, sql};
use crate::import::existing;

/// The options of `convert`.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) selection: Selection,
    /// The one sequence for all selected tables.
    pub(crate) sequence: Option<SequenceName>,
    pub(crate) listener: Listener,
    /// `None` keeps the setting of a converted key.
    pub(crate) mode: Option<Mode>,
    pub(crate) margin: Option<NonZeroU64>,
    /// The longest time for which a waiting lock may block the application.
    pub(crate) lock_timeout: Duration,
    pub(crate) last_step: LastStep,
}

/// The last step for each sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastStep {
    /// Both sequences work, so that code can move from `nextval` to `highwater.next_id`.
    Cap,
    Switch,
}

/// The work of one run.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    pub(super) surveys: &'a [Survey],
    /// The keys of each sequence, in the order of `preview.sequences`.
    pub(super) groups: Vec<Group<'a>>,
    /// The changes to the cluster, as of the preview.
    pub(super) imports: Vec<ImportBody>,
    /// The options of the foreign server for a shard without one.
    pub(super) new_server: link::ServerOptions,
    pub(crate) preview: Preview,
}

/// A local sequence with its shard and its keys.
type Selected<'a> = (&'a Survey, &'a LocalSequence, Vec<&'a Key>);

impl<'a> Plan<'a> {
    /// Plans the conversion, or returns all problems that it finds.
    pub(crate) async fn new(
        surveys: &'a [Survey],
        client: &Client,
        options: &Options,
    ) -> Result<Self, Error> {
        let selection = &options.selection;
        let new_server = options.listener.for_new_server(surveys)?;
        let mut problems = selection.unmatched(surveys);
        problems.extend(selection.unconvertible(surveys));
        problems.extend(selection.omitted_stand_in_keys(surveys));
        problems.extend(rules::disagreements(surveys, selection));
        let selected = select_counters(surveys, selection, &mut problems);
        let mut preview = Preview::new(surveys, selection);
        let uses = each(surveys, async |survey| {
            sequence_uses(survey, &selected).await
        })
        .await?;
        match options.last_step {
            LastStep::Cap => preview.warnings.extend(uses.concat()),
            LastStep::Switch => problems.extend(uses.concat()),
        }
        Error::unless_empty(problems)?;

        let groups = group_keys(surveys, selected, client, options).await?;
        let mut problems = Vec::new();
        let mut imports = Vec::new();
        for group in &groups {
            match group.decide(client, options).await {
                Ok(decision) => {
                    preview.add(group, &decision);
                    imports.extend(decision.import);
                }
                Err(Error::Problems(found)) => problems.extend(found),
                Err(error) => return Err(error),
            }
        }
        Error::unless_empty(problems)?;
        preview.finish(surveys, &groups);
        Ok(Self {
            surveys,
            groups,
            imports,
            new_server,
            preview,
        })
    }
}

/// Returns the local sequences that supply a selected key. A switch drops the sequence, so it
/// includes the other keys of that sequence.
fn select_counters<'a>(
    surveys: &'a [Survey],
    selection: &Selection,
    problems: &mut Vec<Finding>,
) -> Vec<Selected<'a>> {
    let mut selected = Vec::new();
    for survey in surveys {
        for (sequence, keys) in survey.counters() {
            let Some(included) = keys.iter().find(|key| selection.includes(key)) else {
                continue;
            };
            for key in &keys {
                if selection.skips(key) {
                    let what = format!("{key} is skipped, but shares its sequence with {included}");
                    problems.push(Finding::new(what, "skip both or neither").on(&survey.shard));
                } else if let Some(owner) = &key.other_owner {
                    let role = &survey.shard.setup.role;
                    let what = format!("{key} belongs to the role {owner}");
                    let hint = format!("add --skip for its table, or run GRANT {owner} TO {role};");
                    problems.push(Finding::new(what, hint).on(&survey.shard));
                }
            }
            selected.push((survey, sequence, keys));
        }
    }
    selected
}

/// Returns a finding for each object of a shard that would fail without a selected sequence.
async fn sequence_uses(survey: &Survey, selected: &[Selected<'_>]) -> Result<Vec<Finding>, Error> {
    #[derive(Deserialize)]
    struct Use {
        sequence: String,
        object: String,
    }
    let own = selected
        .iter()
        .filter(|(it, ..)| it.shard.id == survey.shard.id);
    let own: BTreeMap<_, _> = own.map(|(_, it, _)| (&it.relation, it)).collect();
    if own.is_empty() {
        return Ok(Vec::new());
    }
    let query = sql::SEQUENCE_USES.replace("$1::", &format!("{}::", sql::array(own.keys())));
    let finding = |Use { sequence, object }| {
        let mark = own.get(&sequence)?.mark_hint();
        let what = format!("{object} uses the sequence {sequence}, which the switch drops");
        let hint = format!("see docs/reference/shards.md#code-that-names-a-sequence; {mark}");
        Some(Finding::new(what, hint).on(&survey.shard))
    };
    let uses = survey.shard.read(&query).await?;
    Ok(uses.into_iter().filter_map(finding).collect())
}

/// Groups the selected keys by their shared sequence.
async fn group_keys<'a>(
    surveys: &'a [Survey],
    mut selected: Vec<Selected<'a>>,
    client: &Client,
    options: &Options,
) -> Result<Vec<Group<'a>>, Error> {
    let mut groups = BTreeMap::new();
    let mut wanted = BTreeSet::new();
    let mut names = Names::default();
    let mut problems = Vec::new();
    for survey in surveys {
        for (key, name) in survey.converted() {
            let is_included = options.selection.includes(key);
            let name = match rules::sequence_name(key, name) {
                Ok(name) => name,
                Err(problem) => {
                    problems.extend(is_included.then(|| problem.on(&survey.shard)));
                    continue;
                }
            };
            if is_included && options.sequence.as_ref().is_some_and(|it| *it != name) {
                let what = format!("{key} already uses the sequence {name}");
                problems.push(Finding::new(what, "pass that name to --sequence").on(&survey.shard));
            }
            names.record(key, &name);
            wanted.extend(is_included.then(|| name.clone()));
            let group = groups.entry(name).or_insert_with_key(Group::new);
            group.add(survey, |part| part.converted.push(key));
        }
    }

    let candidates = selected
        .iter()
        .flat_map(|(_, it, keys)| names::candidates(it, keys));
    let existing = existing::read(client, &candidates.collect::<BTreeSet<_>>()).await?;
    // A sequence that supplies several keys on one shard decides their name on all shards.
    selected.sort_by_key(|(.., keys)| Reverse(keys.len()));
    for (survey, sequence, keys) in selected {
        match names.choose(sequence, &keys, options.sequence.as_ref(), &existing) {
            Ok(name) => {
                wanted.insert(name.clone());
                let group = groups.entry(name).or_insert_with_key(Group::new);
                group.add(survey, |part| part.counters.push((sequence, keys)));
            }
            Err(problem) => problems.push(problem.on(&survey.shard)),
        }
    }
    Error::unless_empty(problems)?;
    groups.retain(|name, _| wanted.contains(name));
    Ok(groups.into_values().collect())
}
