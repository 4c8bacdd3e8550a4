//! Installs what all sequences of a shard need: the routines, the link, the grants, the guard and
//! the buffers.

use crate::apply::bands;
use crate::decide::decision::PlannedSequence;
use crate::error::{Error, Finding};
use crate::plan::comparison::StaleCap;
use crate::plan::other_changes::schemas_with_buffers;
use crate::plan::{Options, Plan};
use crate::read::installation;
use crate::shard::link::Linker;
use crate::shard::locks::Ddl;
use crate::shard::roles::Tables;
use crate::shard::{End, Shard, Transaction, buffer, currval, each};
use crate::sql::{self, RELEASE};
use crate::state::record::ShardRecord;
use crate::state::survey::Survey;

/// The number of buffers that one transaction creates. It locks each of their registers, and it
/// rewrites the settings of all buffers.
const BUFFERS_PER_TRANSACTION: usize = 50;

/// Makes the buffers forget their latest ranges. A detached copy has those of its original, and may
/// join a cluster with lower marks.
const FORGET_RANGES: &str =
    "SELECT highwater.store(name, 'last', -1) FROM jsonb_object_keys(highwater.settings()) AS name";

/// Sets up each shard in one transaction. Returns the warnings.
pub(super) async fn set_up_shards(
    plan: &Plan<'_>,
    linker: &Linker<'_>,
    options: &Options,
) -> Result<Vec<Finding>, Error> {
    let warnings = each(
        plan.shards.iter().zip(plan.surveys),
        async |(shard, survey)| {
            let work = async |transaction: Transaction<'_>| {
                let warnings = set_up(transaction, survey, plan, linker).await?;
                write_records(transaction, survey, plan, options).await?;
                Ok(warnings)
            };
            Box::pin(shard.transaction(End::Commit, work)).await
        },
    );
    Ok(Finding::merge(warnings.await?.concat()))
}

/// Returns whether a shard gets all routines, and not only those for native sequences.
pub(super) fn gets_all_routines(plan: &Plan<'_>, shard: &Shard) -> bool {
    // A shard that has the function keeps it up to date, although these keys do not need it.
    let is_linked =
        shard.setup.server.is_some() || shard.setup.has_routines && !shard.setup.has_stand_in;
    plan.new_server.is_some() || is_linked
}

async fn set_up(
    transaction: Transaction<'_>,
    survey: &Survey,
    plan: &Plan<'_>,
    linker: &Linker<'_>,
) -> Result<Vec<Finding>, Error> {
    let shard = transaction.shard();
    let sequences = &plan.comparison.sequences;
    if !gets_all_routines(plan, shard) {
        transaction.execute(&sql::install_native()).await?;
        return Ok(Vec::new());
    }
    if shard.setup.has_stand_in {
        transaction
            .execute("SET LOCAL highwater.keeps_stand_in = on")
            .await?;
    }
    transaction.execute(&sql::install()).await?;
    // The sequences of this run may grant the ids of a band.
    if plan.bands.removed.contains_key(&shard.id) {
        transaction.execute(&bands::statement(None)).await?;
    }
    let sizes = sequences.iter().map(|PlannedSequence { group, decision }| {
        (
            &group.name,
            decision.limits.max_value / decision.settings.increment,
        )
    });
    transaction
        .execute(&buffer::floors_statement(sizes))
        .await?;

    let tables = Tables::planned(sequences, shard);
    let mut warnings = linker.link(transaction, &tables.sequences()).await?;
    if shard.setup.has_stand_in {
        transaction.execute(FORGET_RANGES).await?;
    }
    currval::create(transaction, &schemas_with_buffers(survey, sequences)).await?;
    if plan.new_server.is_some() {
        tables.grant(transaction).await?;
        tables.verify(transaction).await?;
    }
    transaction
        .execute("SELECT highwater.record_shard()")
        .await?;
    let created: Vec<bool> = transaction
        .read("SELECT to_json(highwater.create_guard())")
        .await?;
    if created != [true] {
        let what = "this role may not create an event trigger, so no guard keeps a migration from \
            removing a default, or gives a new table a band";
        let hint = "run `highwater postgres check` after each migration";
        warnings.push(Finding::new(what, hint).on(shard));
    }
    Ok(warnings)
}

/// Writes the shard's own record, and removes each key that is no longer converted from the others.
async fn write_records(
    transaction: Transaction<'_>,
    survey: &Survey,
    plan: &Plan<'_>,
    options: &Options,
) -> Result<(), Error> {
    let shard = &survey.shard;
    let peers = &plan.comparison.peers;
    let record = ShardRecord {
        id: peers.id_of(shard),
        location: Some(shard.setup.location()),
        peers: peers.of(shard),
        prefix: options.wanted.prefix(plan.surveys),
        release: RELEASE.to_owned(),
        postgres_release: shard.setup.release(),
        routines: installation::digests(transaction).await?,
        has_created_dblink: !shard.setup.has_dblink && plan.new_server.is_some()
            || survey
                .records
                .shard
                .as_ref()
                .is_some_and(|it| it.has_created_dblink),
    };
    let mut statements = vec![record.statement()];
    statements.extend(
        survey
            .records_without_former_keys()
            .map(|it| it.statement()),
    );
    transaction.execute(&statements.join(";\n")).await
}

/// Creates, changes and repairs the buffers of a shard. No default uses a new one before its switch.
pub(super) async fn set_buffers(
    plan: &Plan<'_>,
    shard: &Shard,
    options: &Options,
) -> Result<(), Error> {
    let sequences = plan.comparison.sequences.iter();
    let changes = sequences.filter_map(|PlannedSequence { group, decision }| {
        let mode = decision.change_of(group.part(shard)?)?;
        Some((&group.name, decision.settings.increment, mode))
    });
    for batch in Vec::from_iter(changes).chunks(BUFFERS_PER_TRANSACTION) {
        let ddl = Ddl {
            subject: "the buffers in the schema highwater",
            keys: &[],
            statement: buffer::set_statement(batch),
            end: End::Commit,
        };
        ddl.run(shard, options.lock_timeout).await?;
    }
    Ok(())
}

/// Gives each sequence that is marked as local the bounds that it had before its cap.
pub(super) async fn lift_caps(plan: &Plan<'_>, options: &Options) -> Result<(), Error> {
    for StaleCap {
        shard: id,
        sequence,
        original,
    } in &plan.comparison.stale_caps
    {
        let Some(shard) = plan.shards.iter().find(|shard| shard.id == *id) else {
            continue;
        };
        let ddl = Ddl {
            subject: &sequence.relation,
            keys: &[],
            statement: format!(
                "ALTER SEQUENCE {} MAXVALUE {}",
                sequence.relation, original.max_value
            ),
            end: End::Commit,
        };
        ddl.run(shard, options.lock_timeout).await?;
    }
    Ok(())
}
