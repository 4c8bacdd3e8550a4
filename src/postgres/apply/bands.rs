//! Stores each shard's band, and drops the triggers that have moved new keys into it.
//!
//! A shard gets another band only after its keys are converted. Until then, a sequence could enter
//! the band in which that of another shard already counts.

use crate::postgres::apply::setup;
use crate::postgres::decide::bands::Bands;
use crate::postgres::error::Error;
use crate::postgres::plan::{Options, Plan};
use crate::postgres::shard::locks::Ddl;
use crate::postgres::shard::{End, Shard, each};
use crate::postgres::sql::identifier;
use crate::postgres::state::keys::Key;

const UNUSED_TRIGGERS: &str =
    "SELECT json_build_array(relation, trigger_name) FROM highwater.unused_band_triggers()";

/// Returns the bands that the shards should have after the run.
pub(super) fn decide(plan: &Plan<'_>, options: &Options) -> Bands {
    let selection = &options.wanted.selection;
    let mut linked = plan.surveys.iter().flat_map(|it| it.linked_keys());
    // All keys are native after this run, so a new key would become native too.
    if plan.new_server.is_none() && linked.all(|(key, _)| selection.includes(key)) {
        return Bands::Off;
    }
    Bands::decide(
        plan.surveys,
        &plan.comparison.sequences,
        &plan.comparison.peers,
    )
}

/// Returns the statement that stores the start of a shard's band.
pub(super) fn statement(start: Option<u64>) -> String {
    let start = start.map_or("NULL".to_owned(), |start| start.to_string());
    format!("CREATE OR REPLACE FUNCTION highwater.band() RETURNS bigint RETURN {start}::bigint")
}

/// Assigns the bands and drops the unused triggers, after the last switch.
pub(super) async fn finish(plan: &Plan<'_>, options: &Options) -> Result<(), Error> {
    let bands = decide(plan, options);
    tracing::debug!(?bands, "decided the bands for new keys");
    let shards = plan.shards.iter();
    let shards = shards.filter(|shard| setup::gets_all_routines(plan, shard));
    each(shards, async |shard| {
        if let Bands::Assigned(starts) = &bands {
            let statement = statement(starts.get(&shard.id).copied());
            shard.execute(&statement, End::Commit).await?;
        }
        drop_unused_triggers(shard, options).await
    })
    .await?;
    Ok(())
}

async fn drop_unused_triggers(shard: &Shard, options: &Options) -> Result<(), Error> {
    for (relation, trigger) in shard.read::<(String, String)>(UNUSED_TRIGGERS).await? {
        let trigger = identifier(&trigger);
        let table = Key {
            relation,
            ..Key::default()
        };
        let ddl = Ddl {
            subject: &table.relation,
            keys: &[&table],
            statement: format!("DROP TRIGGER IF EXISTS {trigger} ON {}", table.relation),
            end: End::Commit,
        };
        ddl.run(shard, options.lock_timeout).await?;
    }
    Ok(())
}
