//! Decides what `convert` will do. It only reads the shards and the cluster.

mod comparison;
mod decision;
mod group;
mod preview;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use highwater_client::Client;
use highwater_common::sequence::SequenceName;
use serde::Deserialize;

pub(super) use self::comparison::{Comparison, PlannedSequence, StaleCap};
pub(crate) use self::decision::Change;
pub(super) use self::decision::Decision;
pub(super) use self::group::{Local, Part, Scope};
pub(crate) use self::preview::{Action, Planned, Preview};
use super::buffer::Mode;
use super::error::{Error, Finding};
use super::link::{self, Listener};
use super::selection::Selection;
use super::shard::each;
use super::survey::Survey;
use super::{constraints, sql};

/// The operator's choices about the state of the shards. Without any, they keep their state.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) selection: Selection,
    /// The one sequence for all selected tables.
    pub(crate) sequence: Option<SequenceName>,
    /// The start of the names of new sequences. `None` keeps that of the previous run.
    pub(crate) prefix: Option<String>,
    /// Whether the keys may change a sequence that only other databases use.
    pub(crate) joins: bool,
    /// `None` keeps the setting of a converted key.
    pub(crate) mode: Option<Mode>,
    pub(crate) margin: Option<NonZeroU64>,
    /// The addresses of recorded shards that are gone.
    pub(crate) forgotten: Vec<String>,
}

impl Wanted {
    pub(super) fn prefix(&self, surveys: &[Survey]) -> String {
        let records = surveys.iter().filter_map(|it| it.records.shard.as_ref());
        let recorded = records.map(|it| &it.prefix).find(|it| !it.is_empty());
        self.prefix
            .as_ref()
            .or(recorded)
            .cloned()
            .unwrap_or_default()
    }
}

/// The options of `convert`.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) wanted: Wanted,
    pub(crate) listener: Listener,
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
    pub(super) comparison: Comparison<'a>,
    /// The options of the foreign server for a shard without one.
    pub(super) new_server: link::ServerOptions,
    pub(crate) preview: Preview,
}

impl<'a> Plan<'a> {
    /// Plans the conversion, or returns all obstacles that it finds.
    pub(crate) async fn new(
        surveys: &'a [Survey],
        client: &Client,
        options: &Options,
    ) -> Result<Self, Error> {
        let selection = &options.wanted.selection;
        let scopes = [Scope::Keyless, Scope::Unselected];
        let comparison = Comparison::new(surveys, client, &options.wanted, &scopes).await?;
        let mut preview = Preview::new(surveys, selection, &comparison);

        let mut obstacles = selection.unmatched(surveys);
        obstacles.extend(selection.unconvertible(surveys));
        obstacles.extend(selection.omitted_stand_in_keys(surveys));
        obstacles.extend(
            surveys
                .iter()
                .flat_map(|it| unswitchable_keys(it, selection)),
        );
        obstacles.extend(comparison.obstacles.clone());
        let inspected = each(surveys, async |survey| {
            inspect(survey, &comparison.sequences, options).await
        });
        for found in inspected.await? {
            obstacles.extend(found.problems);
            preview.warnings.extend(found.warnings);
        }
        let new_server = options.listener.for_new_server(surveys);
        obstacles.extend(new_server.clone().err());
        Error::unless_empty(obstacles)?;
        preview.warnings = Finding::merge(preview.warnings);
        Ok(Self {
            surveys,
            comparison,
            new_server: new_server?,
            preview,
        })
    }
}

/// Returns the findings about the switches on one shard.
async fn inspect(
    survey: &Survey,
    sequences: &[PlannedSequence<'_>],
    options: &Options,
) -> Result<constraints::Rejections, Error> {
    let mut found = constraints::Rejections::default();
    let mut switched = Vec::new();
    for PlannedSequence { group, decision } in sequences {
        // A constraint on the remainder accepts only one of two consecutive ids.
        let first_id = decision.limits.first_id;
        let second_id = (first_id + decision.settings.increment).min(decision.limits.max_value);
        for local in group.part(&survey.shard).iter().flat_map(|it| &it.locals) {
            for key in local.keys.iter().filter(|key| !key.is_inherited) {
                let rejections =
                    constraints::test(&survey.shard, key, [first_id, second_id]).await?;
                found.problems.extend(rejections.problems);
                found.warnings.extend(rejections.warnings);
            }
            switched.push(local);
        }
    }
    let uses = sequence_uses(survey, &switched).await?;
    match options.last_step {
        LastStep::Cap => found.warnings.extend(uses),
        LastStep::Switch => found.problems.extend(uses),
    }
    Ok(found)
}

/// Returns a finding for each key of a selected sequence that the command may not change.
fn unswitchable_keys(survey: &Survey, selection: &Selection) -> Vec<Finding> {
    let mut problems = Vec::new();
    for keys in survey.counters().into_values() {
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
    }
    problems
}

/// Returns a finding for each object of a shard that would fail without one of these sequences.
async fn sequence_uses(survey: &Survey, switched: &[&Local<'_>]) -> Result<Vec<Finding>, Error> {
    #[derive(Deserialize)]
    struct Use {
        sequence: String,
        object: String,
    }
    let own = switched
        .iter()
        .map(|it| (&it.sequence.relation, it.sequence));
    let own: BTreeMap<_, _> = own.collect();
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
