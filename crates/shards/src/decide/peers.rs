//! Tracks which databases are shards of one another, so that a command notices one that is missing.
//!
//! The rules are those of "Listed shards" in docs/reference/shards.md.

use std::collections::{BTreeMap, BTreeSet};

use highwater_common::shell;

use crate::decide::Wanted;
use crate::decide::rules::{CONVERT_HINT, STAGING};
use crate::error::Finding;
use crate::state::database::{Database, ShardId};
use crate::state::survey::Survey;

/// The argument of `--forget` that stands for all shards that are not listed. No address has this form.
pub const UNLISTED: &str = "unlisted";

/// The listed shards, and the shards that they have recorded.
#[derive(Debug)]
pub(crate) struct Peers {
    /// The id under which the others record each listed shard.
    ids: BTreeMap<ShardId, String>,
    /// The address of each listed shard, by that id.
    listed: BTreeMap<String, String>,
    /// The same for the recorded shards that are not listed.
    unlisted: BTreeMap<String, String>,
    /// Whether a recorded shard is forgotten, or another database has replaced it.
    pub(crate) has_lost_shard: bool,
    /// The addresses of the recorded shards that this run forgets.
    pub(crate) forgotten: BTreeSet<String>,
    /// Whether the operator has confirmed the list, as a whole or by correcting a record of this
    /// cluster's shards.
    pub(crate) is_confirmed: bool,
    /// The addresses to forget that no record has.
    unknown: Vec<String>,
    /// Whether every listed database is a detached copy.
    are_detached: bool,
}

impl Peers {
    /// Fails if an address to forget is that of a listed shard.
    pub(crate) fn new(surveys: &[Survey], wanted: &Wanted, cluster: &str) -> Result<Self, Finding> {
        let mut ids = BTreeMap::new();
        let mut listed = BTreeMap::new();
        // A copy has the record of its original, so the originals choose first.
        let (originals, copies): (Vec<_>, Vec<_>) = surveys.iter().partition(|it| it.is_original);
        for survey in originals.into_iter().chain(copies) {
            let shard = &survey.shard;
            let recorded = survey.records.shard.as_ref().filter(|_| survey.is_original);
            let recorded = recorded.map(|record| record.id.clone());
            // An interrupted run must choose the same id again. A clone of a shard's files also
            // has its location, but not its address.
            let location = &shard.setup.location();
            let mut candidates = recorded.into_iter().chain([hash(location)]);
            let id = candidates.find(|id| !listed.contains_key(id));
            let id = id.unwrap_or_else(|| hash(&format!("{location} {shard}")));
            listed.insert(id.clone(), shard.to_string());
            ids.insert(shard.id, id);
        }

        let records = surveys.iter().filter_map(|it| it.records.shard.as_ref());
        let mut unlisted: BTreeMap<_, _> = records.flat_map(|it| it.peers.clone()).collect();
        unlisted.retain(|id, _| !listed.contains_key(id));
        let recorded_count = unlisted.len();
        // A database at the address of a recorded shard has replaced it.
        let addresses = BTreeSet::from_iter(listed.values());
        unlisted.retain(|_, address| !addresses.contains(address));
        if let Some(address) = wanted.forgotten.iter().find(|it| addresses.contains(it)) {
            let what = format!("{address} is listed, and also passed to --forget");
            return Err(Finding::new(what, "remove one of them"));
        }
        let is_gone =
            |address: &String| wanted.forgets_unlisted || wanted.forgotten.contains(address);
        let forgotten = unlisted.extract_if(.., |_, address| is_gone(address));
        let forgotten = forgotten.map(|(_, address)| address).collect();
        let recorded: BTreeSet<_> = surveys.iter().flat_map(recorded_addresses).collect();
        let mut unknown = wanted.forgotten.clone();
        unknown.retain(|address| !recorded.contains(address));
        // The records of another cluster's shards do not name the shards of this cluster.
        let corrects_record = (surveys.iter())
            .filter(|survey| survey.records_cluster(cluster))
            .flat_map(recorded_addresses)
            .any(|address| wanted.forgotten.contains(address));
        Ok(Self {
            has_lost_shard: unlisted.len() < recorded_count || surveys.iter().any(is_restored),
            forgotten,
            is_confirmed: wanted.forgets_unlisted || corrects_record,
            unknown,
            are_detached: surveys.iter().all(Survey::is_detached),
            ids,
            listed,
            unlisted,
        })
    }

    pub(crate) fn id_of(&self, shard: &Database) -> String {
        self.ids.get(&shard.id).cloned().unwrap_or_default()
    }

    /// Returns the other shards that this one must record.
    pub(crate) fn of(&self, shard: &Database) -> BTreeMap<String, String> {
        let mut peers = self.unlisted.clone();
        peers.extend(self.listed.clone());
        peers.remove(&self.id_of(shard));
        peers
    }

    /// Returns a finding for each shard whose record lacks a listed shard.
    pub(crate) fn unrecorded(&self, surveys: &[Survey]) -> impl Iterator<Item = Finding> {
        surveys.iter().filter_map(|survey| {
            let recorded = &survey.records.shard.as_ref()?.peers;
            let own_id = self.id_of(&survey.shard);
            let mut others = self.listed.iter().filter(|(id, _)| **id != own_id);
            let (_, address) = others.find(|(id, _)| !recorded.contains_key(*id))?;
            let what = format!("{address} is not recorded as a shard, so a recovery could omit it");
            Some(Finding::new(what, CONVERT_HINT).on(&survey.shard))
        })
    }

    /// Returns a finding that names all recorded shards that are not listed, if there are any.
    pub(crate) fn missing(&self) -> Option<Finding> {
        let addresses = BTreeSet::from_iter(self.unlisted.values().map(String::as_str));
        let addresses = Vec::from_iter(addresses);
        let forget = forget_hint(&addresses);
        let staging = if self.are_detached {
            "if the listed databases are staging copies and --url is staging's own cluster, add \
             --forget unlisted"
                .to_owned()
        } else {
            format!("if the listed databases are staging copies, see {STAGING}")
        };
        match addresses.as_slice() {
            [] => None,
            [only] => Some(Finding::new(
                format!("{only} was converted with these shards, but is not listed"),
                format!(
                    "{staging}; otherwise list it; if it no longer exists or has another address, {forget}"
                ),
            )),
            [others @ .., last] => Some(Finding::new(
                format!(
                    "{} and {last} were converted with these shards, but are not listed",
                    others.join(", ")
                ),
                format!(
                    "{staging}; otherwise list them; if they no longer exist or have other addresses, {forget}"
                ),
            )),
        }
    }

    /// Returns a finding for each address that cannot be forgotten.
    pub(crate) fn unknown(&self) -> impl Iterator<Item = Finding> {
        self.unknown.iter().map(|address| {
            Finding::new(
                format!("--forget has no effect for {address}, because no listed shard has recorded that address"),
                "if it is already forgotten, remove the flag; otherwise copy the address from the message about that shard",
            )
        })
    }
}

/// Returns whether a database has taken the name and the records of a shard since the last `convert`.
fn is_restored(survey: &Survey) -> bool {
    let recorded = survey
        .records
        .shard
        .as_ref()
        .and_then(|record| record.location.as_ref());
    survey.is_original
        && recorded.is_some_and(|location| *location != survey.shard.setup.location())
}

pub(crate) fn forget_hint(addresses: &[&str]) -> String {
    let arguments = Vec::from_iter(addresses.iter().copied().map(shell::quote));
    format!(
        "run `convert` with --forget {}",
        arguments.join(" --forget ")
    )
}

/// Returns the addresses of a shard's peers, and those at which it has received its ranges.
fn recorded_addresses(survey: &Survey) -> impl Iterator<Item = &String> {
    let peers = survey
        .records
        .shard
        .iter()
        .flat_map(|record| record.peers.values());
    peers.chain(
        survey
            .ranges
            .values()
            .filter_map(|(_, range)| range.address.as_ref()),
    )
}

fn hash(text: &str) -> String {
    format!("{:.16}", blake3::hash(text.as_bytes()).to_string())
}
