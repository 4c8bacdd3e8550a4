//! Gives a copy of a shard the stand-in for `highwater.next_id`, and removes its token.

use std::collections::BTreeMap;

use highwater_common::wire::Number;
use serde::Serialize;

use crate::error::{Error, Finding};
use crate::read::positions;
use crate::shard::{End, Shard};
use crate::sql::{self, literal};
use crate::state::survey::Survey;

/// Lets stand_in.sql replace the function.
const DETACHING: &str = "SET LOCAL highwater.detaching = on;";

/// A sequence that now counts locally.
#[derive(Debug, Serialize)]
pub struct Detached {
    sequence: String,
    /// The highest stored id, or 0.
    above: Number,
}

/// Fails if the database is or may be a shard, whose stand-in would repeat the ids of the others.
pub async fn require_copy(survey: &Survey) -> Result<(), Error> {
    let shard = &survey.shard;
    let refuse = |what| {
        let hint = "a detached shard repeats the ids of the others; if this is a copy, see \
            docs/reference/shards.md#detach";
        Err(Finding::new(what, hint).on(shard).into())
    };
    if survey.has_own_range() {
        return refuse("this database is a shard, or a clone of a shard's files");
    }
    if shard.setup.has_stand_in {
        return Ok(());
    }
    // The database was never converted. A missing server alone may be an accident on a shard.
    if !shard.setup.has_routines && shard.setup.server.is_none() {
        return Ok(());
    }
    if !shard.setup.has_routines {
        return refuse("this database may be a shard, because the scripts have converted it");
    }
    if survey.is_original {
        return refuse("this database is a shard, or a clone of a shard's files");
    }
    // A new shard can come from a dump too.
    if survey.buffers.values().any(|buffer| buffer.has_leased) {
        return refuse("this database may be a shard, because it has leased ids");
    }
    Ok(())
}

/// Returns the latest id of a buffer. It covers the ids that a trigger or the application has stored
/// in unknown columns.
async fn latest_id(shard: &Shard, name: &str) -> Result<u64, Error> {
    let name = literal(name);
    let query = format!("SELECT greatest(highwater.load({name}, 'counter'), 0)");
    Ok(shard.read(&query).await?.pop().unwrap_or(0))
}

/// Installs the stand-in above the stored ids, in one transaction.
pub async fn run(shard: &Shard, survey: &Survey) -> Result<Vec<Detached>, Error> {
    let mut sequences: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (key, name) in survey.converted() {
        sequences.entry(name).or_default().push(key);
    }
    for name in survey.buffers.keys() {
        sequences.entry(name).or_default();
    }
    let mut statements = vec![
        format!("{DETACHING} {};", sql::UNLINK),
        sql::STAND_IN.to_owned(),
    ];
    let mut detached = Vec::new();
    for (name, keys) in sequences {
        let stored_id = if keys.is_empty() {
            latest_id(shard, name).await?
        } else {
            positions::stored_id(shard, &keys).await?
        };
        let increment = survey.buffers.get(name).map_or(1, |it| it.increment);
        statements.push(format!(
            "SELECT highwater.count_above({}, {stored_id}, {increment});",
            literal(name)
        ));
        detached.push(Detached {
            sequence: name.to_owned(),
            above: stored_id.into(),
        });
    }
    shard.execute(&statements.join("\n"), End::Commit).await?;
    Ok(detached)
}
