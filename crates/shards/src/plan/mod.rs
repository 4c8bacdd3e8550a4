//! Plans what `convert` will do. It only reads the shards and the cluster.

pub(crate) mod comparison;
mod coverage;
mod early_grants;
mod late_shards;
pub mod other_changes;
pub(crate) mod overlaps;
pub mod preview;
mod stored_code;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::Client;
use highwater_common::sequence::SequenceName;
use serde::Deserialize;

use crate::decide::Wanted;
use crate::decide::bands::{Bands, ConvertedKeys};
use crate::decide::decision::{Change, PlannedSequence};
use crate::decide::group::{Local, Scope};
use crate::decide::selection::Selection;
use crate::error::{Error, Finding};
use crate::plan::comparison::Comparison;
use crate::plan::coverage::Gaps;
use crate::plan::overlaps::{Overlaps, Table};
use crate::plan::preview::{Action, Preview};
use crate::read::constraints;
use crate::shard::link::{self, Listener};
use crate::shard::{Shard, each};
use crate::sql;
use crate::state::buffer::Mode;
use crate::state::survey::Survey;

/// The options of `convert`.
#[derive(Debug)]
pub struct Options {
    pub wanted: Wanted,
    pub listener: Listener,
    /// The longest time for which a waiting lock may block the application.
    pub lock_timeout: Duration,
    pub last_step: LastStep,
}

/// The last step for each sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastStep {
    /// Both sequences work, so that code can move from `nextval` to `highwater.next_id`.
    Cap,
    Switch,
}

/// The work of one run.
#[derive(Debug)]
pub struct Plan<'a> {
    pub(super) shards: &'a [Shard],
    pub(super) surveys: &'a [Survey],
    pub(super) comparison: Comparison<'a>,
    /// The options of the foreign server for a shard without one. `None` if all keys are native, so
    /// that no shard needs a link.
    pub(super) new_server: Option<link::ServerOptions>,
    pub(super) bands: Bands,
    /// The tables that can get their first collision until the run has converted them.
    pub(super) new_tables: BTreeMap<SequenceName, Vec<Table<'a>>>,
    pub preview: Preview,
}

impl<'a> Plan<'a> {
    /// Plans the conversion, or returns all obstacles that it finds.
    pub async fn new(
        shards: &'a [Shard],
        surveys: &'a [Survey],
        client: &Client,
        options: &Options,
    ) -> Result<Self, Error> {
        let selection = &options.wanted.selection;
        let scopes = [Scope::Keyless, Scope::Unselected];
        let comparison = Comparison::new(shards, surveys, client, &options.wanted, &scopes).await?;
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
        let gaps = Gaps::new(&comparison, surveys, &options.wanted);
        obstacles.extend(gaps.obstacles);
        preview.warnings.extend(gaps.warnings);
        obstacles.extend(late_shards::obstacles(shards, &comparison, &options.wanted).await?);
        let inspected = each(shards.iter().zip(surveys), async |(shard, survey)| {
            inspect(shard, survey, &comparison, options).await
        });
        for found in inspected.await? {
            obstacles.extend(found.problems);
            preview.warnings.extend(found.warnings);
        }
        let sequences = &comparison.sequences;
        let is_native = is_native(surveys, sequences, &options.wanted);
        // A sequence with another name would repeat the ids of the other shards.
        let creates_all = !sequences.is_empty()
            && sequences
                .iter()
                .all(|it| it.decision.change == Change::Create);
        if options.wanted.joins && creates_all {
            obstacles.push(Finding::new(
                "--join has no sequence to join",
                "list the other shards, or pass their --url, --prefix and --sequence; for a first \
                 conversion, remove --join",
            ));
        }
        let needs_margin = |it: &PlannedSequence<'_>| {
            it.decision.lost_grants.is_some() || it.action() == Action::Convert
        };
        if options.wanted.margin.is_some() && !sequences.iter().any(needs_margin) {
            preview.warnings.push(Finding::new(
                "--margin has no effect, because no key counts locally and no mark is too low",
                "to skip ids, run `highwater sequence advance`",
            ));
        }
        preview
            .warnings
            .extend(unused_native_flags(sequences, &options.wanted));
        let new_server = (!is_native)
            .then(|| options.listener.for_new_server(surveys))
            .transpose();
        let missing_link = new_server.clone().err();
        obstacles.extend(missing_link.map(|problem| offer_native(problem, surveys, options)));
        Error::unless_empty(obstacles)?;
        let overlaps = Overlaps::find(shards, sequences, &options.wanted).await?;
        preview.warnings.extend(overlaps.warnings);
        preview.other_changes = other_changes::list(shards, surveys, &comparison).await?;
        preview.problems = early_grants::problems(shards, sequences).await?;
        preview.problems.extend(overlaps.problems);
        let mut linked = surveys.iter().flat_map(Survey::linked_keys);
        let converted = if is_native && linked.all(|(key, _)| selection.includes(key)) {
            ConvertedKeys::AllNative
        } else {
            ConvertedKeys::SomeBuffered
        };
        let bands = Bands::decide(surveys, sequences, &comparison.peers, converted);
        tracing::debug!(?bands, "decided the bands for new keys");
        let warnings = surveys.iter().filter_map(|it| bands.warning(&it.shard));
        preview.warnings.extend(warnings);
        preview.warnings = Finding::merge(preview.warnings);
        Ok(Self {
            shards,
            surveys,
            comparison,
            new_server: new_server?,
            bands,
            new_tables: overlaps.new_tables,
            preview,
        })
    }

    /// Returns whether a buffer will replace a local sequence.
    pub fn drops_sequences(&self) -> bool {
        let mut sequences = self.comparison.sequences.iter();
        sequences.any(|it| !it.decision.is_native() && it.group.locals().next().is_some())
    }
}

/// Returns a warning for each flag that applies only to native keys, if no such key is selected.
fn unused_native_flags(sequences: &[PlannedSequence<'_>], wanted: &Wanted) -> Vec<Finding> {
    let mut warnings = Vec::new();
    if sequences.iter().any(|it| it.decision.is_native()) {
        return warnings;
    }
    if wanted.renews {
        warnings.push(Finding::new(
            "--renew has no effect, because no selected key is native",
            "to drop the ids of buffers, run `highwater postgres discard`",
        ));
    }
    if wanted.range_size.is_some() {
        warnings.push(Finding::new(
            "--range has no effect, because no selected key is native",
            "add --native, or remove --range",
        ));
    }
    warnings
}

/// Returns whether the run needs no link.
fn is_native(surveys: &[Survey], sequences: &[PlannedSequence<'_>], wanted: &Wanted) -> bool {
    if !sequences.is_empty() {
        return sequences.iter().all(|it| it.decision.is_native());
    }
    let has_only_been_native =
        |it: &Survey| it.records.shard.is_some() && !it.shard.setup.has_routines;
    wanted.mode.map_or_else(
        || surveys.iter().any(has_only_been_native),
        |mode| mode == Mode::Native,
    )
}

/// Returns the findings about the switches on one shard.
async fn inspect(
    shard: &Shard,
    survey: &Survey,
    comparison: &Comparison<'_>,
    options: &Options,
) -> Result<constraints::Rejections, Error> {
    let mut found = constraints::Rejections::default();
    let mut switched = Vec::new();
    for PlannedSequence { group, decision } in &comparison.sequences {
        let Some(part) = group.part(shard) else {
            continue;
        };
        let mut keys: Vec<_> = part.locals.iter().flat_map(|it| it.keys.clone()).collect();
        let limits = &decision.limits;
        let mut first_id = limits.first_id;
        let mut last_id = None;
        match decision.ranges() {
            None => switched.extend(&part.locals),
            Some(ranges) => {
                let Some(&[first, last]) = ranges.expected.get(&shard.id) else {
                    continue;
                };
                keys.extend(&part.converted);
                first_id = first;
                last_id = Some(last);
            }
        }
        // A constraint on the remainder accepts only one of two consecutive ids.
        let second_id = (first_id + decision.settings.increment).min(limits.max_value);
        let ids = Vec::from_iter([first_id, second_id].into_iter().chain(last_id));
        let mut rejections = comparison.constraints.test(shard, &keys, &ids).await?;
        for problem in rejections
            .problems
            .iter_mut()
            .filter(|_| decision.is_native())
        {
            problem.hint = format!("choose a smaller --range, or else: {}", problem.hint);
        }
        found.problems.extend(rejections.problems);
        found.warnings.extend(rejections.warnings);
    }
    let uses = sequence_uses(shard, survey, &switched).await?;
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

/// Adds `--native` to the fixes for a missing link, unless the operator has chosen a buffer.
fn offer_native(mut problem: Finding, surveys: &[Survey], options: &Options) -> Finding {
    // The flag would conflict with these options.
    if options.wanted.mode.is_some() || options.last_step == LastStep::Cap {
        return problem;
    }
    // The flag would change the setting of these keys.
    if surveys.iter().any(|it| it.linked_keys().next().is_some()) {
        return problem;
    }
    problem.hint = format!(
        "add --native, which needs no listener; if you create shards by copying them or need order \
         across shards, see docs/guide/shards.md#choose-a-setting, and instead {}",
        problem.hint
    );
    problem
}

/// Returns a finding for each object of a shard that would fail without one of these sequences.
async fn sequence_uses(
    shard: &Shard,
    survey: &Survey,
    switched: &[&Local<'_>],
) -> Result<Vec<Finding>, Error> {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    struct Use {
        object: String,
        sequence: String,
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
        let mark = survey.mark_hint(own.get(&sequence)?);
        let what = format!("{object} uses the sequence {sequence}, which the switch drops");
        let hint = format!(
            "add --native, or see docs/reference/shards.md#code-that-names-a-sequence; {mark}"
        );
        Some(Finding::new(what, hint).on(shard))
    };
    let mut uses = BTreeSet::from_iter(shard.read::<Use>(&query).await?);
    for Local { sequence, keys, .. } in switched {
        let readers = keys
            .iter()
            .flat_map(|key| survey.currval_calls.readers_of(key));
        uses.extend(readers.map(|object| Use {
            object: object.clone(),
            sequence: sequence.relation.clone(),
        }));
    }
    Ok(uses.into_iter().filter_map(finding).collect())
}
