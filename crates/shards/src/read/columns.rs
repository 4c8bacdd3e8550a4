//! Adds the foreign keys and the indexes of a shard to its keys. clients/postgres/columns.sql lists them.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::error::Error;
use crate::shard::Shard;
use crate::sql;
use crate::state::keys::{Key, Reference};

#[derive(Debug, Deserialize)]
struct Row {
    relation_oid: u32,
    #[serde(flatten)]
    fact: Fact,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "fact", rename_all = "snake_case")]
enum Fact {
    ForeignKey {
        column: String,
    },
    NarrowReference {
        column: String,
        name: String,
        max_value: u64,
    },
    /// The table has an index that starts with each of these columns.
    LargeTable {
        indexed: Vec<String>,
    },
}

pub(super) async fn describe(shard: &Shard, keys: &mut [Key]) -> Result<(), Error> {
    let mut facts: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for row in shard.read::<Row>(sql::COLUMNS).await? {
        facts.entry(row.relation_oid).or_default().push(row.fact);
    }
    for key in keys {
        for fact in facts.get(&key.relation_oid).into_iter().flatten() {
            match fact {
                Fact::ForeignKey { column } => key.is_reference |= *column == key.column,
                Fact::NarrowReference {
                    column,
                    name,
                    max_value,
                } if *column == key.column && *max_value < key.max_value => {
                    key.narrow_references.push(Reference {
                        max_value: *max_value,
                        name: name.clone(),
                    });
                }
                Fact::NarrowReference { .. } => {}
                Fact::LargeTable { indexed } => key.needs_index |= !indexed.contains(&key.column),
            }
        }
    }
    Ok(())
}
