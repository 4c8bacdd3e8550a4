//! Tests the first shared ids against the constraints of a key. It only reads, so a dry run and the
//! preview report the result too. clients/postgres/constraints.sql lists the rules.

use serde::Deserialize;
use tokio_postgres::error::SqlState;

use crate::postgres::error::{Error, Finding};
use crate::postgres::shard::Shard;
use crate::postgres::sql::{self, identifier, literal};
use crate::postgres::state::keys::Key;

/// A condition on the values of one column.
#[derive(Debug, Deserialize)]
struct Rule {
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

/// Returns a finding for each rule of these keys that rejects one of these ids.
pub(crate) async fn test(shard: &Shard, keys: &[&Key], ids: &[u64]) -> Result<Rejections, Error> {
    let mut rejections = Rejections::default();
    for key in keys
        .iter()
        .filter(|key| !key.is_inherited && !key.is_free_sequence())
    {
        test_key(shard, key, ids, &mut rejections).await?;
    }
    Ok(rejections)
}

async fn test_key(
    shard: &Shard,
    key: &Key,
    ids: &[u64],
    rejections: &mut Rejections,
) -> Result<(), Error> {
    let relation = &key.relation;
    let query = sql::CONSTRAINTS
        .replace("$2::", &format!("{}::", literal(&key.column)))
        .replacen("$1::", &format!("{}::", literal(relation)), 1);
    for rule in shard.read::<Rule>(&query).await? {
        let Some(id) = first_rejected(shard, key, &rule, ids).await? else {
            continue;
        };
        let Rule { name, hint, .. } = rule;
        if rule.is_advice {
            let what = format!("{relation} would get the id {id}, which fits only its {name}");
            rejections.warnings.push(Finding::new(what, hint).on(shard));
        } else {
            let what = format!("{relation} would get the id {id}, which its {name} rejects");
            rejections.problems.push(Finding::new(what, hint).on(shard));
        }
    }
    Ok(())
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
