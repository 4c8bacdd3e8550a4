//! Applies a plan.
//!
//! If the cluster has lost grants, the command first raises those marks. Only then does it link the
//! shards and give them a token, so that no shard can lease an id that another still holds. All
//! shards then rehearse every switch and create their buffers, and `sequence` converts one sequence
//! at a time.
//!
//! Each step is atomic on its shard and can be repeated, so another run finishes an interrupted one.
//!
//! A stand-in is one function for many sequences. All of those are prepared before it is replaced.
//! That precedes every switch, because a switched default would call the stand-in.

mod bands;
mod full_reserves;
mod journal;
mod native;
mod restored_name;
mod sequence;
mod setup;

use std::collections::BTreeMap;

use highwater_client::{Client, Run};
use highwater_common::sequence::SequenceName;

use crate::apply::full_reserves::FullReserves;
use crate::apply::sequence::Conversion;
use crate::decide::decision::{Decision, PlannedSequence, Supply};
use crate::decide::group::Part;
use crate::error::{Error, Finding};
use crate::plan::preview::Action;
use crate::plan::{LastStep, Options, Plan};
use crate::shard::link::Linker;
use crate::shard::roles::Tables;
use crate::shard::{End, Shard, each};

/// An event for the operator.
#[derive(Debug)]
pub enum Progress<'a> {
    Recovering,
    Linking,
    Rehearsing,
    /// The work on a sequence begins. `number` counts from 1.
    Sequence {
        name: &'a SequenceName,
        number: usize,
        action: Action,
    },
    Warning(&'a Finding),
    /// A problem that the preview could not show.
    Problem(&'a Finding),
}

/// Applies the plan, and updates its preview with the actual first ids and the findings.
pub async fn run(
    plan: &mut Plan<'_>,
    client: &Client,
    options: &Options,
    report: impl Fn(Progress<'_>),
) -> Result<(), Error> {
    let sequences = plan.comparison.sequences.iter();
    let conversions: Vec<_> = sequences
        .map(|it| Conversion::new(it, plan.shards, client, &plan.comparison.cluster, options))
        .collect();
    // The cluster could reject a sequence, for example for lack of the admin scope.
    for conversion in &conversions {
        conversion.import(conversion.planned(), Run::Dry).await?;
    }

    let linker = Linker::new(client, &options.listener, plan.new_server.as_ref()).await?;
    let lost: Vec<_> = (conversions
        .iter()
        .filter(|it| it.planned().lost_grants.is_some()))
    .collect();
    // These steps change the cluster without a link, so they need their own proof that it is the right one.
    if !lost.is_empty() || plan.new_server.is_none() {
        linker.rehearse(plan.shards).await?;
    }
    if !lost.is_empty() {
        report(Progress::Recovering);
        for conversion in &lost {
            conversion.recover().await?;
        }
    }

    if plan.new_server.is_some() {
        report(Progress::Linking);
    }
    let linked = setup::set_up_shards(plan, &linker, options).await;
    linker.revoke_unused_token().await;
    let warnings = linked?;
    warnings.iter().map(Progress::Warning).for_each(&report);

    report(Progress::Rehearsing);
    each(plan.shards, async |shard| {
        rehearse(&conversions, shard, options).await
    })
    .await?;
    each(plan.shards, async |shard| {
        setup::set_buffers(plan, shard, options).await
    })
    .await?;
    for conversion in conversions.iter().filter(|it| it.planned().needs_discard()) {
        conversion.discard().await?;
    }
    for conversion in &lost {
        conversion.resume().await?;
    }

    let applied = Box::pin(convert_all(plan, &conversions, options, &report)).await?;
    // Writers have kept inserting since the preview, and no later run compares these tables.
    for (name, decision) in &applied {
        let first_id = decision.limits.first_id;
        for table in plan.new_tables.get(name).into_iter().flatten() {
            if let Some(problem) = table.find_collision(plan.shards, first_id).await? {
                report(Progress::Problem(&problem));
                plan.preview.problems.push(problem);
            }
        }
    }
    setup::lift_caps(plan, options).await?;
    bands::finish(plan, options).await?;
    // This comes last, so that a blocked sequence does not keep another from getting a new range.
    for conversion in &conversions {
        let decision = applied.get(&conversion.sequence.group.name);
        conversion
            .update_starts(decision.unwrap_or_else(|| conversion.planned()))
            .await?;
    }
    for planned in &mut plan.preview.sequences {
        if let Some(decision) = applied.get(&planned.sequence) {
            planned.first_id = decision.limits.first_id.into();
        }
    }
    plan.preview.warnings.extend(warnings);
    Ok(())
}

/// Converts each sequence, and returns the decisions for those that it has changed.
async fn convert_all(
    plan: &Plan<'_>,
    conversions: &[Conversion<'_>],
    options: &Options,
    report: &impl Fn(Progress<'_>),
) -> Result<BTreeMap<SequenceName, Decision>, Error> {
    let mut prepared = replace_stand_ins(plan, conversions).await?;
    let full = FullReserves::read(plan).await?;
    let mut unproven: Vec<_> = plan.shards.iter().collect();
    let mut applied = BTreeMap::new();
    for conversion in conversions {
        let PlannedSequence { group, .. } = conversion.sequence;
        let name = &group.name;
        let action = conversion.sequence.action();
        if action == Action::None {
            conversion.refresh(&full).await?;
            continue;
        }
        let number = applied.len() + 1;
        report(Progress::Sequence {
            name,
            number,
            action,
        });
        let decision = match prepared.remove(name) {
            Some(decision) => decision,
            None => conversion.prepare().await?,
        };

        // All buffers need the same privileges, so a shard's first one proves them for the others.
        let is_buffered = matches!(
            decision.supply,
            Supply::Buffered(_) | Supply::Reconfigured(_)
        );
        let is_first = |shard: &mut &Shard| is_buffered && group.part(shard).is_some();
        each(unproven.extract_if(.., is_first), async |shard| {
            let tables = Tables::planned(&plan.comparison.sequences, shard);
            tables.take_as_each_role(shard, name.as_str()).await
        })
        .await?;
        if decision.is_native() || options.last_step == LastStep::Switch {
            conversion.switch_all(&decision).await?;
        }
        applied.insert(name.clone(), decision);
    }
    Ok(applied)
}

/// Runs each switch of a shard without a commit, and returns all failures.
async fn rehearse(
    conversions: &[Conversion<'_>],
    shard: &Shard,
    options: &Options,
) -> Result<(), Error> {
    if options.last_step != LastStep::Switch {
        return Ok(());
    }
    let mut problems = Vec::new();
    for conversion in conversions {
        let Some(part) = conversion.sequence.group.part(shard) else {
            continue;
        };
        match conversion
            .switch(shard, part, conversion.planned(), End::Rollback)
            .await
        {
            Ok(_) => {}
            Err(error) if error.is_dependency() => {
                let group = &conversion.sequence.group;
                let hint = group.repair_or_skip("remove that dependency");
                problems.push(Finding::new(error.to_string(), hint));
            }
            Err(error) => return Err(error),
        }
    }
    Error::unless_empty(problems)
}

/// Prepares the sequences that a stand-in supplies, and then replaces it. Returns their decisions.
async fn replace_stand_ins(
    plan: &Plan<'_>,
    conversions: &[Conversion<'_>],
) -> Result<BTreeMap<SequenceName, Decision>, Error> {
    let mut prepared = BTreeMap::new();
    if plan.new_server.is_none() {
        return Ok(prepared);
    }
    for conversion in conversions {
        let group = &conversion.sequence.group;
        if group.parts.iter().any(Part::uses_stand_in) {
            prepared.insert(group.name.clone(), conversion.prepare().await?);
        }
    }
    let shards = plan.shards.iter();
    each(shards.filter(|it| it.setup.has_stand_in), async |shard| {
        shard
            .execute("CALL highwater.inline_next_id()", End::Commit)
            .await
    })
    .await?;
    Ok(prepared)
}
