//! Shards with the key `orders.id` in several schemas, and its shared sequence. A run applies a decision
//! to them as `apply` does.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use highwater_common::wire::SequenceBody;
use serde_json::json;

use crate::decide::Wanted;
use crate::decide::decision::Decision;
use crate::decide::group::group_keys;
use crate::decide::margin::Counter;
use crate::decide::ranges::bounds;
use crate::decide::reading::{Positions, Reading};
use crate::error::Finding;
use crate::state::buffer::Mode;
use crate::state::database::{Database, Setup, ShardId};
use crate::state::keys::{Key, LocalSequence, Reference, Source};
use crate::state::record::{LocalRecord, NativeRange, SequenceRecord, ShardRecord, SharedSettings};
use crate::state::survey::Survey;
use highwater_import::existing::Existing;

pub(super) const SMALLINT: u64 = (1 << 15) - 1;
pub(super) const INTEGER: u64 = (1 << 31) - 1;
pub(super) const BIGINT: u64 = (1 << 63) - 1;
const NAME: &str = "orders_id_seq";

#[derive(Debug, Clone)]
pub(super) struct Table {
    pub(super) sequence_oid: u32,
    pub(super) value: u64,
    pub(super) range: Option<NativeRange>,
}

#[derive(Debug, Clone)]
pub(super) struct Shard {
    pub(super) address: String,
    pub(super) server_id: u32,
    pub(super) database_oid: u32,
    /// One for each of the schemas `s0`, `s1` and so on.
    pub(super) tables: Vec<Table>,
    pub(super) is_listed: bool,
    record: Option<SequenceRecord>,
}

#[derive(Debug, Clone)]
pub(super) struct Model {
    pub(super) shards: Vec<Shard>,
    pub(super) column_max: u64,
    pub(super) reference_max: Option<u64>,
    /// The `START` of the local sequences.
    pub(super) start: i64,
    /// `None` if the cluster lacks the sequence.
    pub(super) shared: Option<(SharedSettings, u64)>,
    /// Whether a worker has leased from the sequence.
    pub(super) has_leases: bool,
    /// The prefix that the shards have recorded.
    pub(super) prefix: String,
    /// The shared sequence of another converted table. Its name must sort after that of `orders`.
    pub(super) other_sequence: Option<&'static str>,
}

pub(super) fn native() -> Wanted {
    Wanted {
        mode: Some(Mode::Native),
        ..Wanted::default()
    }
}

/// Returns the options `--range SIZE`, and `--table` with each of these names.
pub(super) fn range_of(size: u64, tables: &[&str]) -> Wanted {
    let mut wanted = native();
    wanted.range_size = NonZeroU64::new(size);
    wanted.selection.tables = tables.iter().map(|name| (*name).to_owned()).collect();
    wanted
}

pub(super) fn warnings(decision: &Decision) -> String {
    format!("{:?}", decision.warnings)
}

impl Model {
    /// Returns shards that count locally, each with this number of schemas.
    pub(super) fn new(column_max: u64, schemas: &[usize]) -> Self {
        let mut model = Self {
            shards: Vec::new(),
            column_max,
            reference_max: None,
            start: 1,
            shared: None,
            has_leases: false,
            prefix: String::new(),
            other_sequence: None,
        };
        for &count in schemas {
            model.add_shard(count);
        }
        model
    }

    pub(super) fn converted(column_max: u64, schemas: &[usize]) -> Self {
        let mut model = Self::new(column_max, schemas);
        model.run(&native()).unwrap();
        model
    }

    pub(super) fn add_shard(&mut self, schemas: usize) {
        let number = self.shards.len();
        self.shards.push(Shard {
            address: format!("db{number}:5432/shop"),
            server_id: u32::try_from(number).unwrap(),
            database_oid: 1,
            tables: Vec::new(),
            is_listed: true,
            record: None,
        });
        for _ in 0..schemas {
            self.add_table(number);
        }
    }

    pub(super) fn add_table(&mut self, shard: usize) {
        let tables = &mut self.shards[shard].tables;
        let highest_oid = tables.iter().map(|table| table.sequence_oid).max();
        tables.push(Table {
            sequence_oid: highest_oid.unwrap_or(0) + 1,
            value: 1,
            range: None,
        });
    }

    /// Adds a clone of a shard's disk at another address, and returns it.
    pub(super) fn clone_shard(&mut self, original: usize) -> &mut Shard {
        let clone = Shard {
            address: format!("db{}:5432/shop", self.shards.len()),
            is_listed: true,
            ..self.shards[original].clone()
        };
        self.shards.push(clone);
        self.shards.last_mut().unwrap()
    }

    pub(super) fn mark(&self) -> u64 {
        self.shared.map_or(0, |(_, mark)| mark)
    }

    /// Returns the size of each range, in the order of the shards and their schemas.
    pub(super) fn sizes(&self) -> Vec<u64> {
        let tables = self.shards.iter().flat_map(|shard| &shard.tables);
        tables
            .filter_map(|table| Some(table.range.as_ref()?.size))
            .collect()
    }

    /// Returns the surveys of the listed shards.
    pub(super) fn surveys(&self) -> Vec<Survey> {
        let listed = self
            .shards
            .iter()
            .enumerate()
            .filter(|(_, shard)| shard.is_listed);
        listed
            .map(|(number, shard)| self.survey(number, shard))
            .collect()
    }

    /// Decides as `convert --dry-run` does.
    pub(super) fn preview(&self, wanted: &Wanted) -> Result<Decision, Finding> {
        let surveys = self.surveys();
        let group = group_keys(&surveys, &Existing::new(), wanted, &mut Vec::new()).remove(0);
        let positions = group.parts.iter().map(|part| {
            let counters = part.locals.iter().map(|local| {
                let (shard, oid) = part.id_of(local);
                let tables = &self.shards[shard.0].tables;
                let table = tables.iter().find(|table| table.sequence_oid == oid).unwrap();
                let counter = json!({"value": table.value, "is_called": true, "increment": 1,
                    "max_value": local.sequence.max_value, "stored_id": table.value, "has_blocks": false});
                serde_json::from_value::<Counter>(counter).unwrap().with_id((shard, oid))
            });
            Positions {
                counters: counters.collect(),
                ..Positions::default()
            }
        });
        let reading = Reading::new(&group, &Vec::from_iter(positions), BTreeSet::new());
        group.decide(&reading, self.status().as_ref(), wanted)
    }

    /// Runs `convert` on the listed shards.
    pub(super) fn run(&mut self, wanted: &Wanted) -> Result<Decision, Finding> {
        let decision = self.preview(wanted)?;
        let surveys = self.surveys();
        let group = group_keys(&surveys, &Existing::new(), wanted, &mut Vec::new()).remove(0);

        let ranges = decision.ranges().unwrap();
        let mut mark = self.mark().max(decision.limits.first_id - 1);
        for (part, local) in group.locals() {
            let id = part.id_of(local);
            let shard = &mut self.shards[id.0.0];
            let table = shard
                .tables
                .iter_mut()
                .find(|table| table.sequence_oid == id.1)
                .unwrap();
            let Some(&size) = ranges.sizes.moved.get(&id) else {
                table.range = Some(ranges.kept[&id].range.clone());
                continue;
            };
            let [first, last] = bounds([mark, mark + size], 1, 1, 1).unwrap();
            mark += size;
            let record = shard.record.get_or_insert_default();
            record
                .former_ranges
                .extend(local.range.map(NativeRange::bounds));
            table.value = first;
            table.range = Some(NativeRange {
                first,
                last,
                increment: 1,
                size,
                mark,
                owner: part.shard().setup.names(local.keys[0].relation_oid),
                sequence_oid: Some(id.1),
                address: Some(shard.address.clone()),
                chosen_size: ranges.sizes.requested.or(part.chosen_size(local)),
            });
        }
        for part in &group.parts {
            let record = self.shards[part.shard().id.0]
                .record
                .get_or_insert_default();
            record.name = NAME.to_owned();
            record.settings = Some(decision.settings);
            record.mode = Some(Mode::Native);
            record.mark = Some(mark);
            record.range_size = part.remembered_size(ranges.sizes.requested);
        }
        self.shared = Some((decision.settings, mark));
        Ok(decision)
    }

    fn survey(&self, number: usize, shard: &Shard) -> Survey {
        let setup = Setup {
            server_id: shard.server_id.to_string(),
            database: "shop".to_owned(),
            database_oid: shard.database_oid,
            ..Setup::default()
        };
        let mut survey = Survey {
            shard: Database {
                id: ShardId(number),
                address: shard.address.clone(),
                setup,
            },
            ..Survey::default()
        };
        survey.records.shard = (!self.prefix.is_empty()).then(|| ShardRecord {
            prefix: self.prefix.clone(),
            ..ShardRecord::default()
        });
        let mut record = shard.record.clone();
        for (schema, table) in (0..).zip(&shard.tables) {
            let [min, max] = table
                .range
                .as_ref()
                .map_or([1, self.column_max], NativeRange::bounds);
            let sequence = LocalSequence {
                relation: format!("s{schema}.{NAME}"),
                oid: table.sequence_oid,
                min_value: min.try_into().unwrap(),
                max_value: max.try_into().unwrap(),
                start: self.start,
                increment: 1,
                ..LocalSequence::default()
            };
            let reference = self.reference_max.map(|max_value| Reference {
                max_value,
                name: "items.order_id".to_owned(),
            });
            let key = Key {
                relation_oid: schema,
                schema: format!("s{schema}"),
                table: "orders".to_owned(),
                column: "id".to_owned(),
                max_value: self.column_max,
                narrow_references: Vec::from_iter(reference),
                source: Source::Local(sequence.clone()),
                ..Key::default()
            };
            if let Some(record) = &mut record {
                record.put(LocalRecord::new(
                    sequence,
                    &[&key],
                    None,
                    table.range.clone(),
                ));
            }
            survey.keys.push(key);
        }
        survey
            .records
            .sequences
            .extend(record.map(|record| (NAME.to_owned(), record)));
        survey.match_records(&Default::default());
        let other = self.other_sequence.map(str::to_owned);
        (survey.records.sequences).extend(other.map(|name| (name, SequenceRecord::default())));
        survey
    }

    fn status(&self) -> Option<SequenceBody> {
        let (settings, mark) = self.shared?;
        let status = json!({"sequence": NAME, "start": settings.start, "increment": 1, "max_value": settings.max_value,
            "max_lease": settings.max_lease, "cache": 0, "high": mark, "next": mark + 1,
            "remaining": settings.max_value - mark, "used_ratio": 0.0, "retired": false, "index": self.has_leases.then_some(1)});
        Some(serde_json::from_value(status).unwrap())
    }
}
