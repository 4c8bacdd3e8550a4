//! The records that `convert` keeps in a shard. They hold what the catalog cannot show: the state
//! that the shard should have, and the settings with which a lost sequence is created again.
//!
//! Each record is a function that returns its JSON. Unlike a table, a function is in no publication
//! and in every schema dump, and a data-only restore cannot replace it. The command reads the JSON
//! from the catalog, so it needs no privilege and no other routine.
//!
//! The record of a shared sequence lists all of its local sequences, and thousands of schemas can have one.
//! A run therefore stores the change to a single local sequence as an amendment. Writing the whole
//! record removes its amendments, so only an unfinished run leaves any.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use highwater_common::sequence::TimeLayout;
use serde::{Deserialize, Serialize};

use crate::sql::literal;
use crate::state::buffer::Mode;
use crate::state::database::{DatabaseNames, Setup};
use crate::state::keys::{Key, KeyPath, LocalSequence};

/// The shared sequence and the setting of each recorded key.
pub(crate) type ExpectedKeys = BTreeMap<KeyPath, (String, Option<Mode>)>;

/// All records of a shard.
#[derive(Debug, Default)]
pub(crate) struct Records {
    /// `None` if only release 0.7.0 or the scripts have converted the shard.
    pub(crate) shard: Option<ShardRecord>,
    /// Each record includes its amendments.
    pub(crate) sequences: BTreeMap<String, SequenceRecord>,
    /// The names of the records that have amendments.
    pub(crate) amended: BTreeSet<String>,
    /// Each capped sequence as it was before, by its cap and its name, and by its cap and its number.
    capped_by_name: BTreeMap<(u64, String), LocalSequence>,
    capped_by_oid: BTreeMap<(u64, u32), LocalSequence>,
    /// The name of the record that has each range, by the bounds and the increment of the range.
    range_names: BTreeMap<[u64; 3], String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    Shard(ShardRecord),
    Sequence(SequenceRecord),
    Amendments(AmendmentPage),
}

/// Consecutive amendments to the record of one shared sequence.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AmendmentPage {
    pub(crate) name: String,
    /// The position among the pages of that record.
    pub(crate) number: usize,
    pub(crate) amendments: Vec<Amendment>,
}

/// The change to a record when one local sequence gets a range, or is dropped or restored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Amendment {
    pub(crate) local: LocalRecord,
    /// The name that a restored sequence had before its switch.
    pub(crate) former_relation: Option<String>,
    /// The additions to the record's fields of the same names.
    pub(crate) keys: Vec<KeyPath>,
    pub(crate) former_ranges: Vec<[u64; 2]>,
}

/// The record of the shard itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ShardRecord {
    /// The name under which the other shards record this one.
    pub(crate) id: String,
    /// The numbers of its server and its database. They differ in a database that has replaced it.
    pub(crate) location: Option<String>,
    /// The address of each other shard that `convert` has listed with this one, by its id.
    pub(crate) peers: BTreeMap<String, String>,
    /// The start of the names of new sequences.
    pub(crate) prefix: String,
    /// The release of Highwater that has installed the routines.
    pub(crate) release: String,
    /// The major release of PostgreSQL that has computed their digests.
    pub(crate) postgres_release: u32,
    /// The digest of each routine, by its signature.
    pub(crate) routines: BTreeMap<String, String>,
    /// Whether `convert` has created the extension, which `uninstall` then drops.
    pub(crate) has_created_dblink: bool,
}

/// The record of one shared sequence on one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SequenceRecord {
    pub(crate) name: String,
    /// The id of the cluster that has granted the ids in its buffer.
    pub(crate) cluster: Option<String>,
    pub(crate) settings: Option<SharedSettings>,
    pub(crate) mode: Option<Mode>,
    /// The mark of the shared sequence at the latest `convert`. It covers the shards that are gone.
    pub(crate) mark: Option<u64>,
    /// The latest size of a native range that the operator has chosen for any key.
    pub(crate) range_size: Option<u64>,
    /// The keys whose defaults take their ids from it.
    pub(crate) keys: BTreeSet<KeyPath>,
    /// The local sequences that it replaces or has replaced.
    pub(crate) locals: LocalRecords,
    /// The bounds of the ids that its sequences could use earlier. A clone of its disk may still have them.
    pub(crate) former_ranges: Vec<[u64; 2]>,
}

/// The settings of a sequence in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedSettings {
    pub(crate) start: u64,
    pub(crate) increment: u64,
    pub(crate) max_value: u64,
    pub(crate) max_lease: u64,
    pub(crate) cache: u64,
    pub(crate) time: Option<TimeLayout>,
}

/// The records of local sequences, by their names. A shard stores them as a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<LocalRecord>", into = "Vec<LocalRecord>")]
pub(crate) struct LocalRecords(BTreeMap<String, LocalRecord>);

impl LocalRecords {
    pub(crate) fn iter(&self) -> btree_map::Values<'_, String, LocalRecord> {
        self.0.values()
    }
}

impl<'a> IntoIterator for &'a LocalRecords {
    type Item = &'a LocalRecord;
    type IntoIter = btree_map::Values<'a, String, LocalRecord>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl From<Vec<LocalRecord>> for LocalRecords {
    fn from(locals: Vec<LocalRecord>) -> Self {
        let named = (locals.into_iter()).map(|it| (it.original.relation.clone(), it));
        Self(named.collect())
    }
}

impl From<LocalRecords> for Vec<LocalRecord> {
    fn from(locals: LocalRecords) -> Self {
        locals.0.into_values().collect()
    }
}

/// A local sequence as it was before the conversion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalRecord {
    pub(crate) original: LocalSequence,
    /// The maximum that `convert` has given it.
    pub(crate) cap: Option<u64>,
    /// Its ids, if it is native.
    pub(crate) range: Option<NativeRange>,
    pub(crate) keys: BTreeSet<KeyPath>,
    /// The numbers of their tables, which a rename keeps and a restore does not.
    #[serde(default)]
    pub(crate) relation_oids: BTreeSet<u32>,
    /// The key that it belongs to.
    pub(crate) owner: Option<KeyPath>,
}

/// The part of a shared sequence that one native sequence has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NativeRange {
    /// The bounds and the increment of the native sequence.
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) increment: u64,
    /// The number of its ids, including its free ends.
    pub(crate) size: u64,
    /// The shared sequence's mark at the end of the range.
    pub(crate) mark: u64,
    pub(crate) owner: DatabaseNames,
    /// The number of the sequence that owns it. Release 0.8.0 has recorded only that of a table.
    pub(crate) sequence_oid: Option<u32>,
    /// The address of the database that owns it. Release 0.8.0 has recorded none.
    pub(crate) address: Option<String>,
    /// The size that the operator has chosen for this sequence, which the range may not have got.
    pub(crate) chosen_size: Option<u64>,
}

impl LocalRecord {
    pub(crate) fn new(
        original: LocalSequence,
        keys: &[&Key],
        cap: Option<u64>,
        range: Option<NativeRange>,
    ) -> Self {
        let owner = keys.iter().find(|key| key.owns_sequence);
        Self {
            original,
            cap,
            range,
            keys: keys.iter().map(|key| key.owned_path()).collect(),
            relation_oids: keys.iter().map(|key| key.relation_oid).collect(),
            owner: owner.map(|key| key.owned_path()),
        }
    }
}

impl NativeRange {
    /// Returns whether a sequence has the bounds and the increment of the range.
    pub(crate) fn confines(&self, sequence: &LocalSequence) -> bool {
        options_of(sequence) == Some(self.options())
    }

    const fn options(&self) -> [u64; 3] {
        [self.first, self.last, self.increment]
    }

    /// Returns whether the key is in the table that had the range.
    pub(crate) fn is_anchored_at(&self, key: &Key) -> bool {
        self.owner.has_relation(key.relation_oid)
    }

    pub(crate) const fn bounds(&self) -> [u64; 2] {
        [self.first, self.last]
    }

    /// Returns the `START` of its sequence, which is its middle value. A schema-only copy and
    /// `RESTART IDENTITY` continue there, far above the ids that the shard uses first.
    pub(crate) fn start(&self) -> u64 {
        let steps = (self.last.saturating_sub(self.first)).checked_div(self.increment);
        self.first + steps.unwrap_or(0) / 2 * self.increment
    }

    /// Returns whether the sequence has the `START` of this range.
    pub(crate) fn sets_start_of(&self, sequence: &LocalSequence) -> bool {
        u64::try_from(sequence.start) == Ok(self.start())
    }

    /// Returns whether this very sequence has received the range. Any other one may have been rewound,
    /// or may have an original that still uses the range.
    pub(crate) fn belongs_to(
        &self,
        setup: &Setup,
        sequence: &LocalSequence,
        keys: &[&Key],
    ) -> bool {
        let is_same_sequence = match self.sequence_oid {
            Some(oid) => oid == sequence.oid,
            None => keys.iter().any(|key| self.is_anchored_at(key)),
        };
        is_same_sequence && self.owner.is_database_of(setup)
    }

    /// Returns whether this database may be the range's owner, or its successor after `pg_upgrade` or a
    /// restore in place.
    pub(crate) fn may_belong_to(&self, setup: &Setup, key: &Key) -> bool {
        self.owner.matches(&setup.names(key.relation_oid))
    }
}

impl Records {
    pub(crate) fn new(found: Vec<Record>) -> Self {
        let mut records = Self::default();
        let mut pages = Vec::new();
        for record in found {
            match record {
                Record::Shard(record) => records.shard = Some(record),
                Record::Sequence(record) => {
                    records.sequences.insert(record.name.clone(), record);
                }
                Record::Amendments(page) => pages.push(page),
            }
        }
        pages.sort_by_key(|page| page.number);
        for page in pages {
            if let Some(record) = records.sequences.get_mut(&page.name) {
                for amendment in page.amendments {
                    record.amend(amendment);
                }
            }
            records.amended.insert(page.name);
        }
        records.index();
        records
    }

    fn index(&mut self) {
        for (name, record) in &self.sequences {
            for LocalRecord {
                original,
                cap,
                range,
                ..
            } in &record.locals
            {
                if let Some(cap) = *cap {
                    let by_name = self.capped_by_name.entry((cap, original.relation.clone()));
                    by_name.or_insert_with(|| original.clone());
                    let by_oid = self.capped_by_oid.entry((cap, original.oid));
                    by_oid.or_insert_with(|| original.clone());
                }
                if let Some(range) = range {
                    let by_range = self.range_names.entry(range.options());
                    by_range.or_insert_with(|| name.clone());
                }
            }
        }
    }

    /// Returns the keys that these records list.
    pub(crate) fn expected_keys<'a>(records: impl IntoIterator<Item = &'a Self>) -> ExpectedKeys {
        let mut expected = ExpectedKeys::new();
        for record in records
            .into_iter()
            .flat_map(|records| records.sequences.values())
        {
            let keys = record.keys.iter().cloned();
            expected.extend(keys.map(|path| (path, (record.name.clone(), record.mode))));
        }
        expected
    }

    /// Returns the record with the range whose bounds a sequence has.
    pub(crate) fn with_range_of(&self, sequence: &LocalSequence) -> Option<&SequenceRecord> {
        self.sequences
            .get(self.range_names.get(&options_of(sequence)?)?)
    }

    /// Returns a sequence as it was before its cap, if it still has that cap.
    pub(crate) fn before_cap(&self, sequence: &LocalSequence) -> Option<&LocalSequence> {
        let cap = u64::try_from(sequence.max_value).ok()?;
        // A restore changes the number of a sequence, and a migration may change its name.
        let by_name = self.capped_by_name.get(&(cap, sequence.relation.clone()));
        let original = by_name.or_else(|| self.capped_by_oid.get(&(cap, sequence.oid)))?;
        (original.max_value > sequence.max_value).then_some(original)
    }
}

impl ShardRecord {
    /// Returns the statement that stores the record.
    pub(crate) fn statement(&self) -> String {
        statement("shard", &Record::Shard(self.clone()))
    }
}

impl AmendmentPage {
    /// Returns the statement that stores the page.
    pub(crate) fn statement(self) -> String {
        let subject = format!("{}_{}", subject_of(&self.name), self.number);
        statement(&subject, &Record::Amendments(self))
    }
}

impl SequenceRecord {
    /// Returns the statements that store the record, and remove its amendments.
    pub(crate) fn statement(&self) -> String {
        let subject = subject_of(&self.name);
        let store = statement(&subject, &Record::Sequence(self.clone()));
        format!("{store}; CALL highwater.drop_amendments('record_of_{subject}')")
    }

    /// Returns the highest id that the local sequences could reach before their first ranges, or 0.
    pub(crate) fn highest_local_id(&self) -> u64 {
        // Only a sequence without a range starts that low.
        let local = self.former_ranges.iter().filter(|[first, _]| *first <= 1);
        let below_start = self
            .settings
            .map_or(0, |settings| settings.start.saturating_sub(1));
        local.map(|[_, last]| *last).fold(below_start, u64::max)
    }

    /// Adds the record of a local sequence, or replaces the earlier one.
    pub(crate) fn put(&mut self, local: LocalRecord) {
        self.locals.0.insert(local.original.relation.clone(), local);
    }

    /// Removes the records of the local sequences that have these ranges.
    pub(crate) fn remove_ranges<'a>(&mut self, ranges: impl Iterator<Item = &'a NativeRange>) {
        let ranges: BTreeSet<_> = ranges.map(NativeRange::options).collect();
        let is_listed = |range: &NativeRange| ranges.contains(&range.options());
        (self.locals.0).retain(|_, local| !local.range.as_ref().is_some_and(is_listed));
    }

    pub(crate) fn amend(&mut self, amendment: Amendment) {
        if let Some(relation) = &amendment.former_relation {
            self.locals.0.remove(relation);
        }
        self.put(amendment.local);
        self.keys.extend(amendment.keys);
        self.former_ranges.extend(amendment.former_ranges);
    }
}

/// Returns the bounds and the increment of a sequence, unless one of them is negative.
fn options_of(sequence: &LocalSequence) -> Option<[u64; 3]> {
    let options = [sequence.min_value, sequence.max_value, sequence.increment];
    let [first, last, increment] = options.map(|it| u64::try_from(it).ok());
    Some([first?, last?, increment?])
}

/// Returns a hash of a sequence's name, which can be longer than an identifier.
fn subject_of(name: &str) -> String {
    format!("{:.16}", blake3::hash(name.as_bytes()).to_string())
}

fn statement(subject: &str, record: &Record) -> String {
    // A dollar sign can only be in a string, where it must not end the quotes.
    let json = serde_json::json!(record)
        .to_string()
        .replace('$', r"\u0024");
    let body = literal(format!("SELECT $record${json}$record$::pg_catalog.json"));
    format!(
        "CREATE OR REPLACE FUNCTION highwater.record_of_{subject}() RETURNS json
         LANGUAGE sql AS {body};
         CALL highwater.adopt('highwater.record_of_{subject}()')"
    )
}
