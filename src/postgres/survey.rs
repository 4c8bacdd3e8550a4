//! Reads the state of a shard: its keys, its records, its routines and its buffers.

use std::collections::{BTreeMap, BTreeSet};

use super::buffer::{self, Buffer};
use super::error::Error;
use super::installation::Installation;
use super::keys::{Key, LocalSequence, Source};
use super::record::{Records, SequenceRecord};
use super::shard::{Shard, each};
use super::{names, sql};

/// A shard and its state.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(super) shard: Shard,
    pub(super) keys: Vec<Key>,
    pub(super) records: Records,
    pub(super) installation: Installation,
    pub(super) buffers: BTreeMap<String, Buffer>,
    /// Whether `convert` has run in this database, and not only in one that it is a copy of.
    pub(super) is_original: bool,
}

impl Survey {
    pub(crate) async fn read_all(shards: Vec<Shard>) -> Result<Vec<Self>, Error> {
        each(shards, async |shard| Box::pin(Self::read(shard)).await).await
    }

    pub(crate) async fn read(shard: Shard) -> Result<Self, Error> {
        let records = Records::read(&shard).await?;
        let recorded = records.sequences.values().flat_map(|record| &record.keys);
        let keys = shard.read(&sql::keys(recorded)).await?;
        let mut installation = Installation::read(&shard, records.shard.as_ref()).await?;
        let modes = buffer::read_modes(&shard, &records).await?;
        installation.read_registers(&shard, modes.keys()).await?;
        let buffers = buffer::read(&shard, modes, &installation).await?;
        let is_original = is_original(&shard).await?;
        let mut survey = Self {
            shard,
            keys,
            records,
            installation,
            buffers,
            is_original,
        };
        survey.find_lost_defaults();
        Ok(survey)
    }

    /// Marks the keys that were converted and now have no default. As for the guard, a key may have
    /// moved to another column of its table.
    fn find_lost_defaults(&mut self) {
        let mut expected = BTreeMap::new();
        for (name, record) in &self.records.sequences {
            expected.extend(record.keys.iter().map(|path| (path, name)));
        }
        let table_of = |key: &Key, name: &str| (key.relation.clone(), name.to_owned());
        let present: BTreeSet<_> =
            (self.converted().map(|(key, name)| table_of(key, name))).collect();
        let used: BTreeSet<_> = present.iter().map(|(_, name)| name).collect();
        for key in &mut self.keys {
            if key.source != Source::Application {
                continue;
            }
            // Release 0.7.0 kept no record, but it has left a buffer with the key's name.
            let usual_name = names::usual_name(key);
            let is_orphan = self.buffers.contains_key(&usual_name)
                && !self.records.sequences.contains_key(&usual_name)
                && !used.contains(&usual_name);
            let recorded = expected.get(&key.owned_path()).copied().cloned();
            let sequence = recorded.or(is_orphan.then_some(usual_name));
            if let Some(sequence) = sequence.filter(|it| !present.contains(&table_of(key, it))) {
                key.source = Source::Lost { sequence };
            }
        }
    }

    /// Returns the records that list a key which is no longer converted, without those keys.
    pub(super) fn records_without_former_keys(&self) -> impl Iterator<Item = SequenceRecord> {
        let converted = self.converted().map(|(key, name)| (key.owned_path(), name));
        let converted: BTreeMap<_, _> = converted.collect();
        self.records.sequences.values().filter_map(move |record| {
            let mut current = record.clone();
            (current.keys).retain(|path| converted.get(path) == Some(&record.name.as_str()));
            (current != *record).then_some(current)
        })
    }

    /// Returns the converted keys, each with the name of its sequence.
    pub(super) fn converted(&self) -> impl Iterator<Item = (&Key, &str)> {
        (self.keys.iter()).filter_map(|key| Some((key, key.shared_sequence()?)))
    }

    /// Returns the local sequences that could be converted, each with the keys that it supplies.
    pub(super) fn counters(&self) -> BTreeMap<&LocalSequence, Vec<&Key>> {
        let mut counters: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in &self.keys {
            if let Source::Local(sequence) = &key.source {
                counters.entry(sequence).or_default().push(key);
            }
        }
        counters
    }
}

async fn is_original(shard: &Shard) -> Result<bool, Error> {
    if !shard.setup.has_routines {
        return Ok(false);
    }
    match shard
        .read::<bool>("SELECT to_json(highwater.is_shard())")
        .await
    {
        Ok(result) => Ok(result == [true]),
        // The function is damaged or withheld. To take a shard for a copy would be the worse error.
        Err(Error::Sql { state: Some(_), .. }) => Ok(true),
        Err(error) => Err(error),
    }
}
