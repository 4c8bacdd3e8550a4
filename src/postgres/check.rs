//! Checks that shards are still converted. It commits nothing and takes no id.
//!
//! The rules are those of "Check" in docs/reference/shards.md.

use std::collections::{BTreeMap, BTreeSet};

use highwater_client::Client;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::SequenceStatusBody;
use serde::Serialize;
use tokio_postgres::error::SqlState;

use super::buffer::{Buffer, Mode};
use super::error::{Error, Finding};
use super::keys::{Key, Source, Survey};
use super::link::Probe;
use super::roles::Tables;
use super::rules::{self, CONVERT_HINT};
use super::selection::Selection;
use super::shard::{End, Transaction, each};
use super::{positions, sql};
use crate::import::existing::{self, value};

/// The result of a check. It has failed if there are problems.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) cluster: String,
    pub(crate) shards: Vec<ShardReport>,
    pub(crate) problems: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ShardReport {
    pub(crate) shard: String,
    /// The number of shared sequences that its keys use.
    pub(crate) sequences: usize,
    pub(crate) buffers: Vec<Buffer>,
}

impl ShardReport {
    pub(crate) fn of(survey: &Survey) -> Self {
        let names: BTreeSet<_> = survey.converted().map(|(_, name)| name).collect();
        let used = names.iter().filter_map(|name| survey.buffers.get(*name));
        Self {
            shard: survey.shard.to_string(),
            sequences: names.len(),
            buffers: used.cloned().collect(),
        }
    }
}

/// The findings on one shard.
#[derive(Debug)]
struct Inspection<'a> {
    survey: &'a Survey,
    /// The converted keys of each sequence, and their highest id.
    sequences: BTreeMap<SequenceName, (Vec<&'a Key>, u64)>,
    problems: Vec<Finding>,
    warnings: Vec<Finding>,
}

pub(crate) async fn run(
    surveys: &[Survey],
    client: &Client,
    selection: &Selection,
) -> Result<Report, Error> {
    Error::unless_empty(selection.unmatched(surveys))?;
    let cluster = client.cluster_id().await?;
    let inspections = each(surveys, async |survey| {
        let mut inspection = Inspection::of_keys(survey, selection);
        for (keys, stored_id) in inspection.sequences.values_mut() {
            *stored_id = positions::stored_id(&survey.shard, keys).await?;
        }
        inspection.check_link(&cluster).await?;
        Ok(inspection)
    })
    .await?;
    let names = inspections.iter().flat_map(|it| it.sequences.keys());
    let existing = existing::read(client, names).await?;

    let mut report = Report {
        cluster,
        shards: surveys.iter().map(ShardReport::of).collect(),
        problems: rules::disagreements(surveys, selection),
        warnings: split_tables(surveys, selection),
    };
    for inspection in inspections {
        let Survey { shard, buffers, .. } = inspection.survey;
        report.problems.extend(inspection.problems);
        report.warnings.extend(inspection.warnings);
        report.warnings.extend(shard.version_warning());
        let used = inspection.sequences.keys();
        let used = used.filter_map(|name| buffers.get(name.as_str()));
        report
            .warnings
            .extend(empty_reserves(used).map(|it| it.on(shard)));
        for (name, (keys, stored_id)) in &inspection.sequences {
            let found = existing.get(name);
            let checked = rules::require_covered(name, found, *stored_id)
                .and_then(|()| require_usable(name, found, keys, buffers.get(name.as_str())));
            report.problems.extend(checked.err().map(|it| it.on(shard)));
        }
    }
    report.problems = Finding::merge(report.problems);
    report.warnings = Finding::merge(report.warnings);
    Ok(report)
}

impl<'a> Inspection<'a> {
    fn of_keys(survey: &'a Survey, selection: &Selection) -> Self {
        let mut sequences: BTreeMap<_, (Vec<_>, u64)> = BTreeMap::new();
        let mut problems = Vec::new();
        let mut warnings = Vec::new();
        for key in survey.keys.iter().filter(|key| selection.includes(key)) {
            let counts_locally = |hint| Finding::new(format!("{key} counts locally"), hint);
            match &key.source {
                // The cluster has not granted a stand-in's ids, so they do not show that it has lost any.
                Source::Highwater { .. } if survey.shard.setup.has_stand_in => {}
                Source::Highwater { sequence } => match rules::sequence_name(key, sequence) {
                    Ok(name) => sequences.entry(name).or_default().0.push(key),
                    Err(problem) => problems.push(problem),
                },
                Source::Local(sequence) => {
                    problems.push(counts_locally(format!(
                        "{CONVERT_HINT}; {}",
                        sequence.mark_hint()
                    )));
                }
                Source::Unsupported(sequence) => {
                    problems.push(counts_locally(sequence.mark_hint()));
                }
                // Only the application knows whether these ids are unique.
                Source::Function | Source::UnusedSequence => warnings.push(Finding::new(
                    format!(
                        "{key} is not checked: {}",
                        key.source.skip_reason().unwrap_or("")
                    ),
                    "if its ids are unique or may repeat, add --skip for its table",
                )),
                Source::Marked | Source::Migrations | Source::Extension | Source::Application => {}
            }
        }
        let on_shard = |all: Vec<Finding>| all.into_iter().map(|it| it.on(&survey.shard)).collect();
        Self {
            survey,
            sequences,
            problems: on_shard(problems),
            warnings: on_shard(warnings),
        }
    }

    async fn check_link(&mut self, cluster: &str) -> Result<(), Error> {
        let shard = &self.survey.shard;
        let finding = |what, hint| Finding::new(what, hint).on(shard);
        if shard.setup.has_stand_in {
            let what = "highwater.next_id is the stand-in, which counts locally";
            let hint =
                "if this database is a shard, run `highwater postgres convert` on all shards";
            self.problems.push(finding(what, hint));
            return Ok(());
        }
        if self.sequences.is_empty() {
            self.warnings.extend(self.problems.is_empty().then(|| {
                finding(
                    "this database has no converted key",
                    "check that it is a shard",
                )
            }));
            return Ok(());
        }
        if shard.setup.server.is_none() {
            self.problems.push(finding(
                "the foreign server highwater is missing",
                CONVERT_HINT,
            ));
            return Ok(());
        }
        if !shard.setup.has_guard {
            let hint = "run `highwater postgres convert` as a role that may create event triggers";
            self.warnings.push(finding(
                "no guard keeps a migration from removing a default",
                hint,
            ));
        }

        let mut tables = Tables::default();
        for (name, (keys, _)) in &self.sequences {
            let keys = keys.iter().map(|key| (*key, name.as_str()));
            match self.survey.buffers.get(name.as_str()) {
                Some(_) => tables.buffered.extend(keys),
                None => tables.unbuffered.extend(keys),
            }
        }
        let work = async |transaction: Transaction<'_>| probe(transaction, &tables, cluster).await;
        match shard.transaction(End::Rollback, work).await {
            Ok(warnings) => self.warnings.extend(warnings),
            Err(Error::Problems(problems)) => self.problems.extend(problems),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Fails unless the shard and each of its roles can lease from the cluster. Returns the warnings.
async fn probe(
    transaction: Transaction<'_>,
    tables: &Tables<'_>,
    cluster: &str,
) -> Result<Vec<Finding>, Error> {
    let shard = transaction.shard();
    require_intact(transaction).await?;
    let mut warnings = Vec::new();
    if !shard.setup.has_routines {
        // The scripts have converted this shard. The rollback removes the routines again.
        transaction.execute(&sql::install()).await?;
    } else if transaction
        .read::<bool>("SELECT to_json(highwater.is_shard())")
        .await?
        != [true]
    {
        let what = "this database is a copy of a shard, and leases from the same cluster";
        let hint = "run `highwater postgres convert` if it is a shard, and otherwise `detach`";
        warnings.push(Finding::new(what, hint).on(shard));
    }
    let probe = Probe::run(transaction).await?;
    warnings.extend(
        probe
            .verify(transaction, cluster, &tables.sequences())
            .await?,
    );
    tables.verify(transaction).await?;
    Ok(warnings)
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

/// Fails unless the sequence can supply these keys.
fn require_usable(
    name: &SequenceName,
    found: Option<&SequenceStatusBody>,
    keys: &[&Key],
    buffer: Option<&Buffer>,
) -> Result<(), Finding> {
    let Some(found) = found else {
        return Err(Finding::new(
            format!("the sequence {name} does not exist"),
            CONVERT_HINT,
        ));
    };
    rules::require_active(found)?;
    let is_exhausted = |key: &&&Key| found.next.is_none_or(|next| value(next) > key.max_value);
    if let Some(key) = keys.iter().find(is_exhausted) {
        let what = format!("the sequence {name} has no ids left for {key}");
        return Err(Finding::new(
            what,
            "see docs/guide/sequences.md#widen-a-sequence",
        ));
    }
    let Some(buffer) = buffer else {
        return Ok(());
    };
    if buffer.increment != value(found.increment) {
        return Err(Finding::new(
            format!("the increment of {name} has changed"),
            CONVERT_HINT,
        ));
    }
    if found.time.is_some() && matches!(buffer.mode, Mode::ReserveMs(_)) {
        let what = format!("{name} is time-based, so the ids of its reserve carry an old time");
        return Err(Finding::new(what, CONVERT_HINT));
    }
    Ok(())
}

/// Returns a warning if an outage that began now would immediately fail the inserts of a reserve.
fn empty_reserves<'a>(buffers: impl Iterator<Item = &'a Buffer>) -> Option<Finding> {
    let mut empty = buffers.filter(|it| matches!(it.mode, Mode::ReserveMs(_)) && it.ids_left == 0);
    let first = &empty.next()?.sequence;
    let what = match empty.count() {
        0 => format!("the reserve of {first} is empty"),
        others => format!("the reserves of {first} and {others} more sequences are empty"),
    };
    let hint = "a restart empties the reserves, so schedule CALL highwater.fill_reserves(); after \
        `convert` has installed it; see docs/guide/shards.md#cover-an-outage";
    Some(Finding::new(what, hint))
}

/// Returns a warning for each table name that has different sequences in different schemas. That is
/// a fault only if the schemas are shards.
fn split_tables(surveys: &[Survey], selection: &Selection) -> Vec<Finding> {
    let mut tables: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (key, name) in surveys.iter().flat_map(Survey::converted) {
        if selection.includes(key) {
            let schemas = tables.entry((&key.table, &key.column)).or_default();
            schemas.insert(&key.schema, name);
        }
    }
    let mut warnings = Vec::new();
    for ((table, column), schemas) in tables {
        if BTreeSet::from_iter(schemas.values()).len() > 1 {
            let what = format!("{table}.{column} has different sequences in different schemas");
            let hint = "if those schemas are shards, see docs/reference/shards.md#repair-a-key";
            warnings.push(Finding::new(what, hint));
        }
    }
    warnings
}
