//! Compares the shards and the cluster with the state that they should have. `check` reports the
//! result, and `convert` removes the differences. The comparison only reads.
//!
//! The rules are those of "Check" in docs/reference/shards.md.

use highwater_client::Client;
use highwater_common::wire::ProblemCode;

use crate::decide::Wanted;
use crate::decide::decision::{Change, PlannedSequence};
use crate::decide::group::{self, Group, Part, Scope};
use crate::decide::peers::Peers;
use crate::decide::recovery::MARGIN_HINT;
use crate::decide::rules::{self, CONVERT_HINT, REPAIR, STAGING};
use crate::error::{Error, Finding, Risk};
use crate::plan::stored_code;
use crate::read::constraints::Constraints;
use crate::read::sequences::{self, has_code};
use crate::shard::{Shard, each, parts_of};
use crate::sql::RELEASE;
use crate::sql::identifier;
use crate::state::database::ShardId;
use crate::state::installation::release_numbers;
use crate::state::keys::{Key, LocalSequence, Source};
use crate::state::record::SequenceRecord;
use crate::state::survey::Survey;
use highwater_import::existing;

/// The number of damaged objects that a finding names.
const NAMED_OBJECTS: usize = 3;

/// A sequence that is marked as local, and still has the cap of an unfinished conversion.
#[derive(Debug)]
pub(crate) struct StaleCap<'a> {
    pub(crate) shard: ShardId,
    pub(crate) sequence: &'a LocalSequence,
    pub(crate) original: &'a LocalSequence,
}

/// The result of the comparison. Each finding except a warning fails `check`, and so does a recorded
/// shard that is not listed.
#[derive(Debug)]
pub(crate) struct Comparison<'a> {
    pub(crate) sequences: Vec<PlannedSequence<'a>>,
    pub(crate) stale_caps: Vec<StaleCap<'a>>,
    /// The constraints of the keys that have or will get a sequence of their own, or still count locally.
    pub(super) constraints: Constraints,
    pub(crate) peers: Peers,
    pub(crate) cluster: String,
    /// `convert` removes these.
    pub(crate) differences: Vec<Finding>,
    /// `convert` changes nothing until the operator has fixed these.
    pub(crate) obstacles: Vec<Finding>,
    /// The keys that count locally, and that `convert` would leave so.
    pub(crate) local_keys: Vec<Finding>,
    /// Only the operator can decide these, and `convert` leaves them.
    pub(crate) undecided: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
    /// Whether the cluster lacks grants of the shards, so that `convert` needs `--margin`.
    pub(crate) needs_margin: bool,
}

impl<'a> Comparison<'a> {
    /// Compares the selected keys, and the sequences of these other scopes.
    pub(crate) async fn new(
        shards: &[Shard],
        surveys: &'a [Survey],
        client: &Client,
        wanted: &Wanted,
        other_scopes: &[Scope],
    ) -> Result<Self, Error> {
        let cluster = client.cluster_id().await?;
        let peers = Peers::new(surveys, wanted, &cluster)?;
        let mut comparison = Self {
            sequences: Vec::new(),
            stale_caps: Vec::new(),
            constraints: Constraints::default(),
            differences: Vec::new(),
            obstacles: rules::disagreements(surveys, &wanted.selection),
            local_keys: Vec::new(),
            undecided: Vec::new(),
            warnings: Vec::new(),
            needs_margin: false,
            peers,
            cluster,
        };
        for survey in surveys {
            comparison.compare_installation(survey);
            comparison
                .undecided
                .extend(stored_code::unclear_names(survey, &wanted.selection));
            for key in &survey.keys {
                comparison.account_for(survey, key, wanted);
            }
        }
        let existing = existing::read(client, &group::candidate_names(surveys, wanted)).await?;
        let mut groups = group::group_keys(surveys, &existing, wanted, &mut comparison.obstacles);
        groups.retain(|it| it.scope == Scope::Selected || other_scopes.contains(&it.scope));
        comparison
            .compare_sequences(groups, shards, client, wanted)
            .await?;
        comparison.warnings.extend(comparison.peers.unknown());
        Ok(comparison)
    }

    fn compare_installation(&mut self, survey: &Survey) {
        let shard = &survey.shard;
        let setup = &shard.setup;
        self.warnings.extend(shard.version_warning());
        let release = survey.records.shard.as_ref().map(|it| &it.release);
        if let Some(release) = release.filter(|it| release_numbers(it) > release_numbers(RELEASE)) {
            let what = format!("release {release} has converted this shard, and this is {RELEASE}");
            self.obstacles
                .push(Finding::new(what, "upgrade this command").on(shard));
        }
        // A migration may have installed the stand-in in a shard whose keys do not need the function.
        let is_native = !survey.ranges.is_empty() && survey.linked_keys().next().is_none();
        if setup.has_stand_in && !is_native {
            let what = "highwater.next_id is the stand-in, which counts locally";
            let hint =
                "if this database is a shard, run `highwater postgres convert` on all shards";
            self.differences.push(
                Finding::new(what, hint)
                    .risking(Risk::RepeatedIds)
                    .on(shard),
            );
            return;
        }

        let mut differ = |what: &str| {
            self.differences
                .push(Finding::new(what, CONVERT_HINT).on(shard));
        };
        let damaged = &survey.installation.damaged;
        if !damaged.is_empty() {
            let named: Vec<_> = damaged.iter().take(NAMED_OBJECTS).cloned().collect();
            let mut names = named.join(", ");
            if damaged.len() > named.len() {
                names = format!("{names} and {} more", damaged.len() - named.len());
            }
            differ(&format!(
                "these objects in the schema highwater are missing or altered: {names}"
            ));
        } else if setup.server.is_some() && !setup.has_next_id {
            differ("the foreign server highwater exists, but highwater.next_id is missing");
        }
        if setup.server.is_none() && survey.linked_keys().next().is_some() {
            differ("the foreign server highwater is missing");
        }
        for schema in &survey.installation.schemas_without_currval {
            let what = format!(
                "the function {schema}.currval(text) is missing, outdated or not executable"
            );
            let finding = Finding::new(what, CONVERT_HINT).caused_by("missing currval", schema);
            self.differences.push(finding.on(shard));
        }
    }

    /// Requires that a key's sequence is converted, marked as local, or skipped for a known reason.
    fn account_for(&mut self, survey: &'a Survey, key: &'a Key, wanted: &Wanted) {
        let shard = &survey.shard;
        if !wanted.selection.includes(key) {
            return;
        }
        let (sequence, mut local) = match &key.source {
            Source::Marked(sequence) => {
                if let Some(original) = survey.records.before_cap(sequence) {
                    let what = format!(
                        "{key} is marked as local, but is capped at {}",
                        sequence.max_value
                    );
                    self.differences
                        .push(Finding::new(what, CONVERT_HINT).on(shard));
                    self.stale_caps.push(StaleCap {
                        shard: shard.id,
                        sequence,
                        original,
                    });
                }
                if let Some(record) = survey.records.with_range_of(sequence) {
                    let what = format!(
                        "{key} is marked as local, but still has a range, which nothing renews"
                    );
                    let hint = unbinding_hint(key, sequence, record);
                    self.undecided.push(Finding::new(what, hint).on(shard));
                }
                return;
            }
            Source::Unsupported(sequence) => {
                let what = format!("{key} counts locally");
                (sequence, Finding::new(what, survey.mark_hint(sequence)))
            }
            Source::Named(sequence) => {
                let relation = &sequence.relation;
                let what = format!(
                    "the sequence {relation} counts locally, and is not the default of a key"
                );
                let hint = format!(
                    "if nothing calls it, drop it; if its values are keys, run `highwater postgres convert \
                     --native` with --table {}; {}",
                    sequence.argument(),
                    survey.mark_hint(sequence)
                );
                let finding = Finding::new(what, hint).caused_by("named sequence", relation);
                (sequence, finding)
            }
            Source::LateBound(sequence) => {
                let what =
                    format!("{key} counts locally, through a default that `convert` cannot switch");
                let bind = key.bind_statement(sequence);
                let hint = format!("run {bind}; and then `highwater postgres convert`");
                // A skip or a mark of the sequence would also leave its convertible keys local.
                if survey.is_counter(sequence) {
                    let finding = Finding::new(what, hint).risking(Risk::RepeatedIds);
                    return self.local_keys.push(finding.on(shard));
                }
                let hint = format!("{hint}; {}", survey.mark_hint(sequence));
                (sequence, Finding::new(what, hint))
            }
            // The comparison of its shared sequence covers a key with one. No local sequence supplies the others.
            Source::Highwater { .. }
            | Source::Lost { .. }
            | Source::Local(_)
            | Source::MarkedTable
            | Source::Migrations
            | Source::Extension
            | Source::Function
            | Source::Application => return,
        };
        local.hint = format!(
            "to ignore it, add --skip {}; {}",
            sequence.argument(),
            local.hint
        );
        self.local_keys
            .push(local.risking(Risk::RepeatedIds).on(shard));
    }

    async fn compare_sequences(
        &mut self,
        groups: Vec<Group<'a>>,
        shards: &[Shard],
        client: &Client,
        wanted: &Wanted,
    ) -> Result<(), Error> {
        let mut readings = Vec::new();
        let found = sequences::ids_of_each(&groups, shards, &self.cluster).await?;
        for (group, reading) in groups.into_iter().zip(found) {
            match reading {
                Ok(reading) => readings.push((group, reading)),
                Err(problems) => self.obstacles.extend(problems),
            }
        }
        let existing = existing::read(client, readings.iter().map(|(it, _)| &it.name)).await?;
        // The full status waits for a frozen member, so only a recovery requests it.
        let is_replaced = readings.iter().any(|(_, it)| it.former_cluster.is_some());
        let epoch = if is_replaced {
            Some(client.cluster().await?.epoch)
        } else {
            None
        };
        for (group, reading) in readings {
            let found = existing.get(&group.name);
            let is_selected = group.scope == Scope::Selected;
            // A return to local sequences leaves the buffer of a retired sequence behind.
            if !is_selected && found.is_none() && is_purged(client, &group).await {
                continue;
            }
            let is_behind = found.is_some_and(|it| !it.retired && it.next.is_some())
                && group.lost_grants(&reading, found).is_some();
            match group.decide(&reading, found, wanted) {
                Ok(mut decision) => {
                    if group.needs_margin(&reading, found, &self.cluster, epoch) {
                        self.needs_margin = true;
                        if let Some(finding) = &mut decision.lost_grants {
                            MARGIN_HINT.clone_into(&mut finding.hint);
                        }
                    }
                    self.add(PlannedSequence { group, decision });
                }
                // A new token would let the shards lease from this sequence too.
                Err(obstacle) if is_selected || is_behind => self.obstacles.push(obstacle),
                Err(_) => {}
            }
        }
        self.constraints = Constraints::read(shards, &self.sequences).await?;
        for sequence in &self.sequences {
            let rejected = sequence.rejected_native_ids(shards, &self.constraints);
            self.undecided.extend(rejected.await?);
            self.undecided
                .extend(stored_code::null_lookups(sequence, &wanted.selection));
        }
        Ok(())
    }

    fn add(&mut self, sequence: PlannedSequence<'a>) {
        let PlannedSequence { group, decision } = &sequence;
        let name = &group.name;
        if group.scope == Scope::Unselected {
            self.obstacles
                .extend(decision.lost_grants.clone().map(|it| Finding {
                    hint: "select its tables too, so that the command can recover it".to_owned(),
                    ..it
                }));
            return;
        }
        let mut differences = Vec::from_iter(decision.lost_grants.clone());
        let is_missing = matches!(decision.change, Change::Create | Change::Recreate);
        if is_missing && differences.is_empty() && group.parts.iter().any(Part::is_leasing) {
            differences.push(
                Finding::new(format!("the sequence {name} does not exist"), CONVERT_HINT)
                    .caused_by("missing sequence", name),
            );
        }
        if decision.has_repeating_buffer {
            let what =
                format!("a buffer of {name} has unused ids that a shard already stores or holds");
            let finding = Finding::new(what, CONVERT_HINT).risking(Risk::RepeatedIds);
            differences.push(finding.caused_by("repeating buffer", name));
        }
        for part in &group.parts {
            differences.extend(
                sequence
                    .differences_of(part)
                    .into_iter()
                    .map(|it| it.on(part.shard())),
            );
        }
        if group.scope == Scope::Selected || !differences.is_empty() {
            self.differences.extend(differences);
            self.warnings.extend(decision.warnings.clone());
            self.warnings
                .extend(group.parts.iter().flat_map(index_warnings));
            self.sequences.push(sequence);
        }
    }
}

impl PlannedSequence<'_> {
    /// Returns a finding for each constraint that rejects the next id of an intact range. The ranges are
    /// far apart, so a migration that works on one shard can fail the inserts of another.
    async fn rejected_native_ids(
        &self,
        shards: &[Shard],
        constraints: &Constraints,
    ) -> Result<Vec<Finding>, Error> {
        let Some(ranges) = self.decision.ranges() else {
            return Ok(Vec::new());
        };
        let rejected = each(parts_of(&self.group, shards), async |(shard, part)| {
            let mut problems = Vec::new();
            for local in &part.locals {
                if let Some(kept) = ranges.kept.get(&part.id_of(local)) {
                    problems.extend(
                        constraints
                            .test(shard, &local.keys, &[kept.next_id])
                            .await?
                            .problems,
                    );
                }
            }
            Ok(problems)
        });
        Ok(rejected.await?.concat())
    }

    fn differences_of(&self, part: &Part<'_>) -> Vec<Finding> {
        let name = &self.group.name;
        let mut differences = Vec::new();
        for local in &part.locals {
            let relation = &local.sequence.relation;
            if local.range.is_some() {
                let id = (part.shard().id, local.sequence.oid);
                let (state, risk) =
                    match self.decision.ranges().map(|ranges| ranges.defects.get(&id)) {
                        Some(Some(defect)) => (defect.to_string(), defect.risk()),
                        Some(None) => continue,
                        None => ("is still native".to_owned(), Risk::Other),
                    };
                let what = format!("the sequence {relation} {state}");
                let hint = format!(
                    "if this database is a shard, {CONVERT_HINT}; for a staging copy, see {STAGING}"
                );
                differences.push(
                    Finding::new(what, hint)
                        .risking(risk)
                        .caused_by(state, relation),
                );
                continue;
            }
            let hint = format!("{CONVERT_HINT}; {}", part.survey.mark_hint(local.sequence));
            let is_capped = part.survey.records.before_cap(local.sequence).is_some();
            let room = self
                .decision
                .limits
                .room_now(part.shard().id, local.sequence);
            let cap = match room.filter(|_| is_capped) {
                Some(room) => format!(", and has room for {room} ids below its cap"),
                None => String::new(),
            };
            let keys = local.keys.iter();
            differences.extend(keys.map(|key| {
                Finding::new(format!("{key} counts locally{cap}"), &hint)
                    .risking(Risk::RepeatedIds)
                    .caused_by(format_args!("counts locally{cap}"), key)
            }));
        }
        if self.decision.is_native() {
            let leasing = part
                .converted
                .iter()
                .filter(|key| matches!(key.source, Source::Highwater { .. }));
            differences.extend(leasing.map(|key| {
                Finding::new(format!("{key} is not native yet"), CONVERT_HINT)
                    .caused_by("not native", key)
            }));
        }
        for key in part
            .lost_keys()
            .chain(part.unbound_keys().map(|(key, _)| key))
        {
            differences.push(
                Finding::new(
                    format!("{key} was converted to {name}, but has no default"),
                    format!("{CONVERT_HINT}, or mark its table as local if that has no other key; see {REPAIR}"),
                )
                .caused_by("lost default", key),
            );
        }
        let Some(buffer) = part.buffer.filter(|_| !part.shard().setup.has_stand_in) else {
            return differences;
        };
        let what = if !buffer.is_intact {
            format!("a part of the buffer of {name} is missing or altered")
        } else if buffer.increment != self.decision.settings.increment {
            format!("the increment of {name} has changed")
        } else if self.decision.settings.time.is_some() && buffer.mode.is_reserve() {
            format!("{name} is time-based, so the ids of its reserve carry an old time")
        } else {
            return differences;
        };
        let cause = what.replace(name.as_str(), "");
        differences.push(Finding::new(what, CONVERT_HINT).caused_by(cause, name));
        differences
    }
}

/// Returns a warning for each key whose stored ids cost a scan of its table.
fn index_warnings(part: &Part<'_>) -> Vec<Finding> {
    let warning = |key: &Key| {
        let concurrently = if key.is_partitioned {
            ""
        } else {
            " CONCURRENTLY"
        };
        let what =
            format!("no index starts with {key}, so `check` and `convert` read its whole table");
        let hint = format!(
            "run CREATE INDEX{concurrently} ON {} ({});",
            key.relation,
            identifier(&key.column)
        );
        Finding::new(what, hint).on(part.shard())
    };
    part.keys()
        .filter(|key| key.needs_index)
        .map(warning)
        .collect()
}

/// Returns the statements that take a sequence out of its range.
fn unbinding_hint(key: &Key, sequence: &LocalSequence, record: &SequenceRecord) -> String {
    let relation = &sequence.relation;
    let unbind = format!("ALTER SEQUENCE {relation} NO MINVALUE NO MAXVALUE START 1;");
    let highest_id = record.highest_local_id();
    if key.is_free_sequence() || highest_id == 0 {
        return format!("if it needs small values again, also call setval; run {unbind}");
    }
    let column = identifier(&key.column);
    format!(
        "run {unbind} SELECT setval('{}', greatest(max({column}), 0)::bigint + {}, false) FROM {} \
         WHERE {column} <= {highest_id}; to keep its large ids, omit the second statement",
        relation.replace('\'', "''"),
        sequence.increment,
        key.relation
    )
}

async fn is_purged(client: &Client, group: &Group<'_>) -> bool {
    let status = sequences::shared(group, client).await;
    status.is_err_and(|error| has_code(&error, ProblemCode::Retired))
}
