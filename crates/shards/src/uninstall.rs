//! Removes everything that `convert` has installed in a shard. The keys keep their own sequences.
//!
//! The first step removes whatever an insert could use. The others only drop objects, in batches
//! that fit the server's locks, so another run finishes an interrupted one.

use std::collections::BTreeSet;

use crate::decide::range_size::WIDE_RANGE_IDS;
use crate::error::{Error, Finding};
use crate::shard::{End, Shard, currval, each};
use crate::sql;
use crate::state::keys::Source;
use crate::state::survey::Survey;

/// The number of sequences that one transaction drops.
const SEQUENCES_PER_TRANSACTION: usize = 500;

/// Unlike the schema's removal, this fails if a default has started to use the function.
const DROP_FUNCTION: &str = "DROP FUNCTION IF EXISTS highwater.next_id(text) RESTRICT";
const SEQUENCES: &str = "SELECT to_json(c.oid::regclass::text) FROM pg_class c
    JOIN pg_namespace n ON n.oid = relnamespace AND nspname = 'highwater' WHERE relkind = 'S'";
const TOKEN_NAMES: &str = "SELECT to_json(option_value)
    FROM pg_user_mappings, pg_options_to_table(umoptions)
    WHERE srvname = 'highwater' AND option_name = 'user'";

/// Fails if a key or another object of a shard still needs what the command removes.
pub async fn require_unused(shards: &[Shard], surveys: &[Survey]) -> Result<(), Error> {
    let obstacles = each(shards.iter().zip(surveys), async |(shard, survey)| {
        let mut obstacles = unfinished_keys(survey);
        // The defaults of those keys would only appear again.
        if obstacles.is_empty() {
            let objects: Vec<String> = shard.read(sql::DEPENDENTS).await?;
            obstacles.extend(objects.into_iter().map(|object| {
                let what = format!("{object} needs the schema highwater");
                Finding::new(what, "change or drop that object first")
            }));
            obstacles.extend(currval::dependents(shard).await?);
        }
        Ok(Vec::from_iter(
            obstacles.into_iter().map(|it| it.on(&survey.shard)),
        ))
    });
    Error::unless_empty(obstacles.await?.concat())
}

fn unfinished_keys(survey: &Survey) -> Vec<Finding> {
    let hint = "run `highwater postgres convert --native` on all shards first";
    let unfinished = survey.keys.iter().filter_map(|key| match &key.source {
        Source::Highwater { .. } | Source::Lost { .. } => {
            Some(format!("{key} has no sequence of its own"))
        }
        Source::Local(sequence) | Source::Marked(sequence) => {
            let is_capped = survey.records.before_cap(sequence).is_some();
            is_capped.then(|| format!("{key} still has the cap of an unfinished conversion"))
        }
        _ => None,
    });
    unfinished.map(|what| Finding::new(what, hint)).collect()
}

/// Returns a warning for each shard with a range that inserts may use up, because nothing will renew it.
pub fn narrow_ranges(surveys: &[Survey]) -> Vec<Finding> {
    let warning = |survey: &Survey| {
        let ranges = survey
            .native_keys()
            .map(|(key, (_, range))| (range.size, key));
        let narrow = ranges.filter(|(size, _)| *size < WIDE_RANGE_IDS);
        let (size, key) = narrow.min_by_key(|(size, _)| *size)?;
        let what = format!(
            "nothing will renew the ranges, and the smallest, that of {key}, has only {size} ids"
        );
        let hint = "inserts fail at the end of a range, so first run `convert` with --table and a larger --range, \
            or monitor the ranges; see docs/operate/shards.md#uninstall";
        Some(Finding::new(what, hint).on(&survey.shard))
    };
    Finding::merge(surveys.iter().filter_map(warning).collect())
}

/// Uninstalls each shard. Returns the names of the tokens that they had.
pub async fn run(shards: &[Shard], surveys: &[Survey]) -> Result<BTreeSet<String>, Error> {
    let tokens = each(shards.iter().zip(surveys), async |(shard, survey)| {
        let tokens: Vec<String> = shard.read(TOKEN_NAMES).await?;
        let unlink = format!("{}; {DROP_FUNCTION}", sql::UNLINK);
        shard.execute(&unlink, End::Commit).await?;
        currval::drop_all(shard).await?;
        let sequences: Vec<String> = shard.read(SEQUENCES).await?;
        for batch in sequences.chunks(SEQUENCES_PER_TRANSACTION) {
            let drop = format!("DROP SEQUENCE {} CASCADE", batch.join(", "));
            shard.execute(&drop, End::Commit).await?;
        }
        drop_schema(shard, survey).await?;
        Ok(tokens)
    });
    Ok(tokens.await?.into_iter().flatten().collect())
}

/// Drops the schema, and `dblink` too if `convert` has created it and nothing else depends on it.
async fn drop_schema(shard: &Shard, survey: &Survey) -> Result<(), Error> {
    const DROP_SCHEMA: &str = "DROP SCHEMA IF EXISTS highwater CASCADE";
    let record = survey.records.shard.as_ref();
    if record.is_some_and(|it| it.has_created_dblink) {
        let both = format!("{DROP_SCHEMA}; DROP EXTENSION IF EXISTS dblink RESTRICT");
        match shard.execute(&both, End::Commit).await {
            Err(error) if error.is_dependency() => {}
            result => return result,
        }
    }
    shard.execute(DROP_SCHEMA, End::Commit).await
}
