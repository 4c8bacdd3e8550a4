//! Checks that shards are still converted. It commits nothing and takes no id.
//!
//! `plan::Comparison` finds the differences in the state. This module adds what only an attempt
//! shows: whether each shard and each of its roles can use the cluster.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::Client;
use serde::Serialize;
use tokio_postgres::error::SqlState;

use crate::decide::Wanted;
use crate::decide::bands::{Bands, ConvertedKeys};
use crate::decide::decision::PlannedSequence;
use crate::decide::group::Scope;
use crate::decide::rules::{CONVERT_HINT, SKIP_TABLE_HINT};
use crate::decide::selection::Selection;
use crate::error::{Error, Finding};
use crate::plan::comparison::Comparison;
use crate::read;
use crate::shard::link::Probe;
use crate::shard::roles::Tables;
use crate::shard::{End, Shard, Transaction, each};
use crate::sql;
use crate::sql::RELEASE;
use crate::state::buffer::{Buffer, Mode};
use crate::state::keys::{Key, Source};
use crate::state::survey::Survey;

/// The number of unchecked keys that a warning names.
const NAMED_KEYS: usize = 200;

/// The result of a check. It has failed if there are problems.
#[derive(Debug, Serialize)]
pub struct Report {
    pub(crate) cluster: String,
    pub shards: Vec<ShardReport>,
    pub problems: Vec<Finding>,
    pub warnings: Vec<Finding>,
    /// The keys whose ids come from the application or from a function, and so may repeat.
    pub unchecked_keys: BTreeSet<String>,
}

#[derive(Debug, Serialize)]
pub struct ShardReport {
    pub shard: String,
    /// The number of shared sequences that its keys use.
    pub sequences: usize,
    pub buffers: Vec<Buffer>,
}

impl ShardReport {
    pub fn of(survey: &Survey) -> Self {
        let names: BTreeSet<_> = survey.converted().map(|(_, name)| name).collect();
        let native: BTreeSet<_> = survey
            .ranges
            .values()
            .map(|(name, _)| name.as_str())
            .collect();
        let used = names.iter().filter_map(|name| survey.buffers.get(*name));
        Self {
            shard: survey.shard.to_string(),
            sequences: names.len() + native.difference(&names).count(),
            buffers: used.cloned().collect(),
        }
    }
}

pub async fn run(
    shards: &[Shard],
    surveys: &mut [Survey],
    client: &Client,
    selection: Selection,
) -> Result<Report, Error> {
    read::find_keys_in_cluster(surveys, client).await?;
    let surveys = &*surveys;
    Error::unless_empty(selection.unmatched(surveys))?;

    let covers_all = selection.tables.is_empty();
    let scopes = Vec::from_iter(covers_all.then_some(Scope::Keyless));
    let wanted = Wanted {
        selection,
        ..Wanted::default()
    };
    let comparison = Comparison::new(shards, surveys, client, &wanted, &scopes).await?;
    let selection = &wanted.selection;
    let band_warnings = missing_bands(surveys, &comparison);
    let cluster = comparison.cluster;

    let mut problems = [
        comparison.obstacles,
        comparison.differences,
        comparison.local_keys,
        Vec::from_iter(comparison.peers.missing()),
        comparison.undecided,
    ]
    .concat();
    let mut warnings = comparison.warnings;
    let keys = surveys.iter().flat_map(|survey| &survey.keys);
    let unchecked = keys.filter(|key| selection.includes(key) && is_unchecked(key));
    warnings.extend(keys_without_default(unchecked.clone()));
    warnings.extend(split_tables(surveys, selection));
    warnings.extend(band_warnings);
    warnings.extend(comparison.peers.unrecorded(surveys));
    warnings.extend(comparison.sequences.iter().filter_map(mixed_settings));
    warnings.extend(comparison.sequences.iter().filter_map(unrecorded_range));
    warnings.extend(comparison.sequences.iter().flat_map(misplaced_starts));
    let attempts = each(shards.iter().zip(surveys), async |(shard, survey)| {
        let tables = Tables::converted(survey, selection);
        Ok(try_link(shard, survey, &tables, &cluster).await)
    });
    for (survey, attempt) in surveys.iter().zip(attempts.await?) {
        let has_problem = problems
            .iter()
            .any(|it| it.shards.contains(&survey.shard.to_string()));
        if !has_problem && survey.converted().next().is_none() && survey.ranges.is_empty() {
            let what = "this database has no converted key";
            warnings.push(Finding::new(what, "check that it is a shard").on(&survey.shard));
        }
        warnings.extend(
            shard_warnings(survey, selection)
                .into_iter()
                .map(|it| it.on(&survey.shard)),
        );
        match attempt {
            Ok(found) => warnings.extend(found),
            Err(Error::Problems(found)) => problems.extend(found),
            Err(error) => return Err(error),
        }
    }
    Ok(Report {
        cluster,
        shards: surveys.iter().map(ShardReport::of).collect(),
        problems: Finding::merge(problems),
        warnings: Finding::merge(warnings),
        unchecked_keys: unchecked.map(ToString::to_string).collect(),
    })
}

/// Returns a warning for each shard that leases its ids, but has no band for its new tables.
fn missing_bands(surveys: &[Survey], comparison: &Comparison<'_>) -> Vec<Finding> {
    let Comparison {
        sequences, peers, ..
    } = comparison;
    let bands = Bands::decide(surveys, sequences, peers, ConvertedKeys::SomeBuffered);
    let leasing = surveys
        .iter()
        .filter(|it| !it.shard.setup.has_stand_in && it.linked_keys().next().is_some());
    leasing
        .filter_map(|it| bands.absence_warning(&it.shard))
        .collect()
}

/// Returns whether a key takes its ids from no sequence and from no other table.
fn is_unchecked(key: &Key) -> bool {
    match key.source {
        Source::Application => !key.is_reference,
        Source::Function => true,
        _ => false,
    }
}

/// Returns a warning that names the unchecked keys without a default.
fn keys_without_default<'a>(unchecked: impl Iterator<Item = &'a Key>) -> Option<Finding> {
    let mut keys = unchecked
        .filter(|key| key.source == Source::Application)
        .peekable();
    let example = &keys.peek().copied()?.relation;
    let names = Vec::from_iter(keys.map(ToString::to_string).collect::<BTreeSet<_>>());
    let (named, others) = names.split_at(names.len().min(NAMED_KEYS));
    let mut list = named.join(", ");
    if !others.is_empty() {
        list = format!("{list} and {} more, which --json lists", others.len());
    }
    Some(Finding::new(
        format!(
            "these keys have no default, so the check cannot know whether their ids repeat across shards: {list}"
        ),
        format!(
            "if a key's ids come from a converted sequence or are unique otherwise, {SKIP_TABLE_HINT}; only \
             if all its keys may repeat, mark the table as in COMMENT ON TABLE {example} IS 'highwater: local';"
        ),
    ))
}

/// Returns the weaknesses of a shard that neither repeat an id nor fail an insert now.
fn shard_warnings(survey: &Survey, selection: &Selection) -> Vec<Finding> {
    let setup = &survey.shard.setup;
    let mut warnings = Vec::new();
    // Only the application knows whether these ids are unique.
    let computed = survey
        .keys
        .iter()
        .filter(|key| key.source == Source::Function);
    for key in computed.filter(|key| selection.includes(key)) {
        warnings.push(Finding::new(
            format!("{key} is not checked: its ids come from a function of its own"),
            format!("if its ids are unique or may repeat, {SKIP_TABLE_HINT}"),
        ));
    }
    if setup.has_stand_in || survey.linked_keys().next().is_none() {
        return warnings;
    }
    if !setup.has_guard {
        let hint = "run `highwater postgres convert` as a role that may create event triggers";
        warnings.push(Finding::new(
            "no guard keeps a migration from removing a default, or gives a new table a band",
            hint,
        ));
    }
    if setup.has_routines && !survey.is_original {
        let what = "this database is a copy of a shard, and leases from the same cluster";
        let hint = "run `highwater postgres convert` if it is a shard, and otherwise `detach`";
        warnings.push(Finding::new(what, hint));
    }
    if survey
        .records
        .shard
        .as_ref()
        .is_none_or(|it| it.release != RELEASE)
    {
        let what = "an earlier release or the scripts have converted this shard, so the check cannot compare everything";
        warnings.push(Finding::new(what, CONVERT_HINT));
    }
    let selected = survey
        .converted()
        .filter(|(key, _)| selection.includes(key));
    let names: BTreeSet<_> = selected.map(|(_, name)| name).collect();
    warnings.extend(empty_reserves(
        names.iter().filter_map(|name| survey.buffers.get(*name)),
    ));
    warnings
}

/// Fails unless the shard and each of its roles can lease from the cluster. Returns the warnings.
async fn try_link(
    shard: &Shard,
    survey: &Survey,
    tables: &Tables<'_>,
    cluster: &str,
) -> Result<Vec<Finding>, Error> {
    let setup = &shard.setup;
    // The comparison has reported these, and an attempt would only fail less clearly.
    let is_broken =
        setup.has_stand_in || setup.server.is_none() || !survey.installation.damaged.is_empty();
    if is_broken || tables.sequences().is_empty() {
        return Ok(Vec::new());
    }
    let work = async |transaction: Transaction<'_>| {
        require_intact(transaction).await?;
        if !setup.has_routines {
            // The scripts have converted this shard. The rollback removes the routines again.
            transaction.execute(&sql::install()).await?;
        }
        // A missing privilege of an inserting role can also make the probe fail, so it comes first.
        tables.verify(transaction).await?;
        let probe = Probe::run(transaction).await?;
        probe
            .verify(transaction, cluster, &tables.sequences())
            .await
    };
    Box::pin(shard.transaction(End::Rollback, work)).await
}

/// Fails if the promotion of a replica has corrupted one of the function's unlogged sequences.
async fn require_intact(transaction: Transaction<'_>) -> Result<(), Error> {
    let query = "SELECT pg_sequence_last_value(oid) FROM pg_class
        WHERE relnamespace = to_regnamespace('highwater') AND relkind = 'S' AND relpersistence = 'u'";
    match transaction.execute(query).await {
        Err(Error::Sql { message, state, .. }) if state == Some(SqlState::INTERNAL_ERROR) => {
            let what = format!("a sequence in the schema highwater is corrupt: {message}");
            let finding = Finding::new(what, CONVERT_HINT).on(transaction.shard());
            Err(Error::Problems(vec![finding]))
        }
        result => result,
    }
}

/// Returns a warning if an outage that began now would immediately fail the inserts of a reserve.
fn empty_reserves<'a>(buffers: impl Iterator<Item = &'a Buffer>) -> Option<Finding> {
    let mut empty = buffers.filter(|it| it.mode.is_reserve() && it.ids_left == 0);
    let first = &empty.next()?.sequence;
    let what = match empty.count() {
        0 => format!("the reserve of {first} is empty"),
        others => format!("the reserves of {first} and {others} more sequences are empty"),
    };
    let hint = "a restart empties the reserves, so schedule CALL highwater.fill_reserves(); after \
        `convert` has installed it; see docs/guide/shards.md#cover-an-outage";
    Some(Finding::new(what, hint))
}

/// Returns a warning if a shard has got a range while another one was not listed.
fn unrecorded_range(sequence: &PlannedSequence<'_>) -> Option<Finding> {
    let group = &sequence.group;
    let highest = group
        .locals()
        .filter_map(|(_, local)| Some(local.range?.mark))
        .max()?;
    let mut parts = group.parts.iter();
    let behind = parts.find(|part| part.recorded_mark().is_some_and(|mark| mark < highest))?;
    let what = "this shard has not recorded the newest range of another, so a recovery could omit that range";
    Some(Finding::new(what, CONVERT_HINT).on(behind.shard()))
}

/// Returns a warning for each intact native sequence whose `START` is not the middle of its range.
fn misplaced_starts(sequence: &PlannedSequence<'_>) -> Vec<Finding> {
    let mut warnings = Vec::new();
    for (part, local) in sequence.misplaced_starts() {
        let relation = &local.relation;
        let what = format!(
            "the START of {relation} is not the middle of its range, so RESTART IDENTITY or a schema-only copy can repeat its ids"
        );
        let warning = Finding::new(what, CONVERT_HINT).caused_by("misplaced start", relation);
        warnings.push(warning.on(part.shard()));
    }
    warnings
}

/// Returns a warning if only some shards limit the age of a sequence's ids.
fn mixed_settings(sequence: &PlannedSequence<'_>) -> Option<Finding> {
    let PlannedSequence { group, decision } = sequence;
    let mut modes = group
        .parts
        .iter()
        .filter_map(|part| Some(part.buffer?.mode));
    let is_mixed = modes.clone().any(Mode::is_reserve) && !modes.all(Mode::is_reserve);
    (is_mixed && !decision.is_native()).then(|| {
        Finding::new(
            format!(
                "only some shards limit the age of the ids of {}, so the ids have no order",
                group.name
            ),
            format!("{CONVERT_HINT}, with --table and either --max-age or --reserve"),
        )
    })
}

/// Returns a warning for each table name that has different sequences in different schemas. That is
/// a fault only if the schemas are shards.
fn split_tables(surveys: &[Survey], selection: &Selection) -> Vec<Finding> {
    let mut tables: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (key, name) in surveys.iter().flat_map(Survey::shared_keys) {
        if selection.includes(key) {
            let schemas = tables.entry((&key.table, &key.column)).or_default();
            schemas.insert(&key.schema, name);
        }
    }
    let mut warnings = Vec::new();
    for ((table, column), schemas) in tables {
        if BTreeSet::from_iter(schemas.values()).len() > 1 {
            let what = format!("{table}.{column} has different sequences in different schemas");
            let hint = "if those schemas are shards, see docs/operate/shards.md#repair-a-key";
            warnings.push(Finding::new(what, hint));
        }
    }
    warnings
}
