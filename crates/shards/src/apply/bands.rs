//! Stores each shard's band, and drops the triggers that have moved new keys into it.
//!
//! A shard gets another band only after its keys are converted. Until then, a sequence could enter
//! the band in which that of another shard already counts.

use crate::apply::setup;
use crate::error::Error;
use crate::plan::{Options, Plan};
use crate::shard::locks::Ddl;
use crate::shard::{End, Shard, each};
use crate::sql::identifier;
use crate::state::keys::Key;

const UNUSED_TRIGGERS: &str =
    "SELECT json_build_array(relation, trigger_name) FROM highwater.unused_band_triggers()";

/// Returns the statement that stores the start of a shard's band.
pub(super) fn statement(start: Option<u64>) -> String {
    let start = start.map_or("NULL".to_owned(), |start| start.to_string());
    format!("CREATE OR REPLACE FUNCTION highwater.band() RETURNS bigint RETURN {start}::bigint")
}

/// Assigns the bands and drops the unused triggers, after the last switch.
pub(super) async fn finish(plan: &Plan<'_>, options: &Options) -> Result<(), Error> {
    let shards = plan.shards.iter();
    let shards = shards.filter(|shard| setup::gets_all_routines(plan, shard));
    each(shards, async |shard| {
        if let Some(&start) = plan.bands.assigned.get(&shard.id) {
            shard.execute(&statement(Some(start)), End::Commit).await?;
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
