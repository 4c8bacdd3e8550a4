//! Tests the first shared ids against the constraints of a key. It only reads, so a dry run and the
//! preview report the result too. clients/postgres/constraints.sql lists the rules.

use std::collections::BTreeMap;

use serde::Deserialize;
use tokio_postgres::error::SqlState;

use crate::decide::decision::PlannedSequence;
use crate::error::{Error, Finding};
use crate::shard::{Shard, each};
use crate::sql::{self, identifier};
use crate::state::database::ShardId;
use crate::state::keys::Key;

/// A condition on the values of one column.
#[derive(Debug, Deserialize)]
struct Rule {
    relation_oid: u32,
    column: String,
    name: String,
    condition: String,
    /// The column's type.
    r#type: String,
    hint: String,
    /// Whether an insert succeeds even if the condition fails.
    is_advice: bool,
}

/// The rules that reject an id.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    pub(crate) problems: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
}

/// The rules of keys, by the shard, the table's number and the column.
#[derive(Debug, Default)]
pub(crate) struct Constraints(BTreeMap<(ShardId, u32, String), Vec<Rule>>);

impl Constraints {
    /// Reads the rules of the keys that count locally, are native or become native.
    pub(crate) async fn read(
        shards: &[Shard],
        sequences: &[PlannedSequence<'_>],
    ) -> Result<Self, Error> {
        let found = each(shards, async |shard| {
            read_rules(shard, &tested_keys(shard, sequences)).await
        });
        let mut constraints = Self::default();
        for (shard, rules) in shards.iter().zip(found.await?) {
            for rule in rules {
                let key = (shard.id, rule.relation_oid, rule.column.clone());
                constraints.0.entry(key).or_default().push(rule);
            }
        }
        Ok(constraints)
    }

    /// Returns a finding for each rule of these keys that rejects one of these ids.
    pub(crate) async fn test(
        &self,
        shard: &Shard,
        keys: &[&Key],
        ids: &[u64],
    ) -> Result<Rejections, Error> {
        let mut rejections = Rejections::default();
        for key in keys {
            let relation = &key.relation;
            let rules = self
                .0
                .get(&(shard.id, key.relation_oid, key.column.clone()));
            // Each schema can have a narrow reference, and their common condition reads the table.
            let mut results = BTreeMap::new();
            for rule in rules.into_iter().flatten() {
                let rejected = match results.get(&rule.condition) {
                    Some(rejected) => *rejected,
                    None => first_rejected(shard, key, rule, ids).await?,
                };
                results.insert(&rule.condition, rejected);
                let Some(id) = rejected else {
                    continue;
                };
                let Rule { name, hint, .. } = rule;
                if rule.is_advice {
                    let what =
                        format!("{relation} would get the id {id}, which fits only its {name}");
                    rejections.warnings.push(Finding::new(what, hint).on(shard));
                } else {
                    let what =
                        format!("{relation} would get the id {id}, which its {name} rejects");
                    rejections.problems.push(Finding::new(what, hint).on(shard));
                }
            }
        }
        Ok(rejections)
    }
}

fn tested_keys<'a>(shard: &Shard, sequences: &[PlannedSequence<'a>]) -> Vec<&'a Key> {
    let mut keys: Vec<&Key> = Vec::new();
    for PlannedSequence { group, decision } in sequences {
        let Some(part) = group.part(shard) else {
            continue;
        };
        keys.extend(part.locals.iter().flat_map(|local| &local.keys));
        if decision.is_native() {
            keys.extend(&part.converted);
        }
    }
    keys.retain(|key| !key.is_inherited && !key.is_free_sequence());
    keys
}

/// Planning the query takes longer than running it for a key, so keys share one query. That query
/// keeps a lock on each partition, so a partitioned table gets its own.
async fn read_rules(shard: &Shard, keys: &[&Key]) -> Result<Vec<Rule>, Error> {
    let (partitioned, plain): (Vec<&Key>, Vec<&Key>) =
        keys.iter().partition(|key| key.is_partitioned);
    let batches = partitioned.chunks(1).chain([plain.as_slice()]);
    let mut rules = Vec::new();
    for batch in batches.filter(|batch| !batch.is_empty()) {
        let relations = sql::array(batch.iter().map(|key| key.relation_oid));
        let columns = sql::array(batch.iter().map(|key| &key.column));
        let query = sql::CONSTRAINTS
            .replace("$1::", &format!("{relations}::"))
            .replace("$2::", &format!("{columns}::"));
        rules.extend(shard.read::<Rule>(&query).await?);
    }
    Ok(rules)
}

async fn first_rejected(
    shard: &Shard,
    key: &Key,
    rule: &Rule,
    ids: &[u64],
) -> Result<Option<u64>, Error> {
    for &id in ids {
        let query = format!(
            "SELECT to_json(({}) IS NOT FALSE) FROM (SELECT {id}::{}) AS new ({})",
            rule.condition,
            rule.r#type,
            identifier(&key.column)
        );
        match shard.read::<bool>(&query).await {
            Ok(accepted) if accepted == [true] => {}
            Ok(_) => return Ok(Some(id)),
            // The cast to a domain has failed. The domain's own rule reports that.
            Err(error) if error.has_state(&[SqlState::CHECK_VIOLATION]) => {
                return Ok((rule.condition == "true").then_some(id));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
