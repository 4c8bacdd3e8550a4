//! Applies a plan.
//!
//! All shards are first linked to the cluster, and rehearse every switch. Each sequence then goes
//! through these steps, each of which ends on all shards before the next begins:
//!
//! 1. Create the buffers.
//! 2. Create or advance the shared sequence, above a margin.
//! 3. Cap the local sequences at the end of that margin.
//! 4. Fill the buffers.
//! 5. Switch the defaults, and drop the local sequences.
//!
//! Invariant: before a shard takes an id of the shared sequence, the local sequences of all listed
//! shards are capped below that id. Each step is atomic on its shard and can be repeated, so another
//! run finishes an interrupted one. Only one sequence is capped at a time, so a margin has to last
//! only for these steps.
//!
//! The exception is a stand-in, which is one function for many sequences. All of those go through
//! steps 1 to 4 before it is replaced. That precedes every switch, because a switched default would
//! call the stand-in.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{Client, Run};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::ImportBody;
use tokio_postgres::error::SqlState;

use super::buffer::{self, Mode};
use super::error::{Error, Finding};
use super::keys::Survey;
use super::link::Linker;
use super::locks::Ddl;
use super::plan::{Action, Decision, Group, LastStep, Options, Part, Plan};
use super::roles::Tables;
use super::shard::{End, Transaction, each};
use super::sql::{self, literal};
use crate::import::existing::value;

/// The number of times that a shard tries to fill a buffer. Each attempt uses the next node.
const FILL_ATTEMPTS: usize = 3;
/// The time for one attempt, which covers an election.
const FILL_WAIT: Duration = Duration::from_secs(15);

/// An event for the operator.
#[derive(Debug)]
pub(crate) enum Progress<'a> {
    Linking,
    Rehearsing,
    /// The work on a sequence begins. `number` counts from 1.
    Sequence {
        name: &'a SequenceName,
        number: usize,
    },
    Warning(&'a Finding),
}

/// Applies the plan, and updates its preview with the actual first ids and the warnings.
pub(crate) async fn apply(
    plan: &mut Plan<'_>,
    client: &Client,
    options: &Options,
    report: impl Fn(Progress<'_>),
) -> Result<(), Error> {
    // The cluster could reject a sequence, for example for lack of the admin scope.
    for entry in &plan.imports {
        import(client, entry, Run::Dry).await?;
    }
    let tables: Vec<_> = plan.surveys.iter().map(|it| tables(plan, it)).collect();

    let sequences = plan.preview.sequences.iter();
    let floors = buffer::floors_statement(
        sequences.map(|it| (&it.sequence, value(it.max_value), it.increment)),
    );

    report(Progress::Linking);
    let linker = Linker::new(client, &options.listener, &plan.new_server).await?;
    let linked = each(
        plan.surveys.iter().zip(&tables),
        async |(survey, tables)| {
            let work = async |transaction: Transaction<'_>| {
                set_up(transaction, &linker, tables, &floors).await
            };
            Box::pin(survey.shard.transaction(End::Commit, work)).await
        },
    )
    .await;
    linker.revoke_unused_token().await;
    let warnings = Finding::merge(linked?.concat());
    warnings.iter().map(Progress::Warning).for_each(&report);

    report(Progress::Rehearsing);
    each(plan.surveys, async |survey| {
        rehearse(plan, survey, options).await
    })
    .await?;

    let mut prepared = replace_stand_ins(plan, client, options).await?;
    let mut first_ids = Vec::new();
    let mut unproven: Vec<_> = plan.surveys.iter().zip(&tables).collect();
    let mut number = 0;
    for (group, planned) in plan.groups.iter().zip(&plan.preview.sequences) {
        let name = &group.name;
        if planned.action == Action::None {
            first_ids.push(planned.first_id);
            // A restart has emptied the reserve of a quiet table.
            each(&group.parts, async |part| {
                fill(part, name, planned.mode).await
            })
            .await?;
            continue;
        }
        number += 1;
        report(Progress::Sequence { name, number });
        let decision = match prepared.remove(name) {
            Some(decision) => decision,
            None => prepare(group, client, options).await?,
        };
        first_ids.push(decision.limits.first_id.into());

        // All buffers need the same privileges, so a shard's first one proves them for the others.
        let is_first = |(it, _): &mut (&Survey, _)| decision.mode.and(group.part(it)).is_some();
        each(
            unproven.extract_if(.., is_first),
            async |(survey, tables)| tables.take_as_each_role(&survey.shard, name.as_str()).await,
        )
        .await?;
        if options.last_step == LastStep::Switch {
            each(&group.parts, async |part| {
                switch(part, name, End::Commit, options).await
            })
            .await?;
        }
    }
    for (planned, first_id) in plan.preview.sequences.iter_mut().zip(first_ids) {
        planned.first_id = first_id;
    }
    plan.preview.warnings.extend(warnings);
    Ok(())
}

fn tables<'a>(plan: &'a Plan<'_>, survey: &Survey) -> Tables<'a> {
    let mut tables = Tables::default();
    for (group, planned) in plan.groups.iter().zip(&plan.preview.sequences) {
        let keys = group.part(survey).into_iter().flat_map(Part::keys);
        let keys = keys.map(|key| (key, group.name.as_str()));
        match planned.mode {
            Some(_) => tables.buffered.extend(keys),
            None => tables.unbuffered.extend(keys),
        }
    }
    tables
}

/// Installs the routines, the link, the grants and the guard. Returns the warnings.
async fn set_up(
    transaction: Transaction<'_>,
    linker: &Linker<'_>,
    tables: &Tables<'_>,
    floors: &str,
) -> Result<Vec<Finding>, Error> {
    if transaction.shard().setup.has_stand_in {
        transaction
            .execute("SET LOCAL highwater.keeps_stand_in = on")
            .await?;
    }
    transaction.execute(&sql::install()).await?;
    transaction.execute(floors).await?;
    let mut warnings = linker.link(transaction, &tables.sequences()).await?;
    tables.grant(transaction).await?;
    tables.verify(transaction).await?;
    transaction
        .execute("SELECT highwater.record_shard()")
        .await?;
    let created: Vec<bool> = transaction
        .read("SELECT to_json(highwater.create_guard())")
        .await?;
    if created != [true] {
        let what = "this role may not create an event trigger, so no guard keeps a migration from \
            removing a default";
        let hint = "run `highwater postgres check` after each migration";
        warnings.push(Finding::new(what, hint).on(transaction.shard()));
    }
    Ok(warnings)
}

/// Tests the first ids against each key's constraints, and runs each switch without a commit.
async fn rehearse(plan: &Plan<'_>, survey: &Survey, options: &Options) -> Result<(), Error> {
    for (group, planned) in plan.groups.iter().zip(&plan.preview.sequences) {
        let Some(part) = group.part(survey) else {
            continue;
        };
        // A constraint on the remainder accepts only one of two consecutive ids.
        let first_id = value(planned.first_id);
        let second_id = (first_id + planned.increment).min(value(planned.max_value));
        let keys = part.counters.iter().flat_map(|(_, keys)| keys);
        for key in keys.filter(|key| !key.is_inherited) {
            let query = format!(
                "SELECT highwater.assert_accepts({}, {}, unnest(ARRAY[{first_id}, {second_id}]))",
                literal(&key.relation),
                literal(&key.column)
            );
            survey.shard.execute(&query, End::Rollback).await?;
        }
        if options.last_step == LastStep::Switch {
            switch(part, &group.name, End::Rollback, options).await?;
        }
    }
    Ok(())
}

/// Prepares the sequences that a stand-in supplies, and then replaces it. Returns their decisions.
async fn replace_stand_ins(
    plan: &Plan<'_>,
    client: &Client,
    options: &Options,
) -> Result<BTreeMap<SequenceName, Decision>, Error> {
    let mut prepared = BTreeMap::new();
    for group in &plan.groups {
        if group.parts.iter().any(Part::uses_stand_in) {
            prepared.insert(group.name.clone(), prepare(group, client, options).await?);
        }
    }
    let shards = plan.surveys.iter().map(|survey| &survey.shard);
    each(shards.filter(|it| it.setup.has_stand_in), async |shard| {
        shard
            .execute("CALL highwater.inline_next_id()", End::Commit)
            .await
    })
    .await?;
    Ok(prepared)
}

/// Runs steps 1 to 4, and returns the decision that they have applied.
async fn prepare(group: &Group<'_>, client: &Client, options: &Options) -> Result<Decision, Error> {
    let name = &group.name;
    // The counters have moved since the preview.
    let decision = group.decide(client, options).await?;
    each(&group.parts, async |part| {
        let Some(mode) = decision.change_of(part) else {
            return Ok(());
        };
        let ddl = Ddl {
            subject: name.as_str(),
            keys: &[],
            statement: buffer::set_statement(name, decision.increment(), mode),
            end: End::Commit,
        };
        ddl.run(&part.survey.shard, options.lock_timeout).await
    })
    .await?;

    if let Some(entry) = &decision.import {
        import(client, entry, Run::Real).await?;
    }

    let mut caps = decision.limits.caps.iter().copied();
    let caps = (group.parts.iter()).map(|it| Vec::from_iter(caps.by_ref().take(it.counters.len())));
    each(group.parts.iter().zip(caps), async |(part, caps)| {
        cap(part, &caps, options).await
    })
    .await?;

    each(&group.parts, async |part| {
        // The buffer's ids may be stored on a new shard, or too old for the new setting.
        let limits_age = matches!(decision.change_of(part), Some(Mode::MaxAgeMs(_)));
        if part.buffer.is_some() && (decision.import.is_some() || limits_age) {
            buffer::discard_one(&part.survey.shard, name.as_str()).await?;
        }
        fill(part, name, decision.mode).await
    })
    .await?;
    Ok(decision)
}

async fn import(client: &Client, entry: &ImportBody, run: Run) -> Result<(), Error> {
    let results = client
        .changes(run)
        .import(std::slice::from_ref(entry))
        .await?;
    let problems = results.into_iter().filter_map(|result| result.problem);
    let problems = problems.map(|it| {
        let what = format!("the cluster rejects {}: {}", entry.sequence, it.detail);
        Finding::new(
            what,
            "if another `convert` is running, wait for it and try again",
        )
    });
    Error::unless_empty(problems.collect())
}

async fn cap(part: &Part<'_>, caps: &[u64], options: &Options) -> Result<(), Error> {
    for ((sequence, _), cap) in part.counters.iter().zip(caps) {
        let ddl = Ddl {
            subject: &sequence.relation,
            keys: &[],
            statement: format!(
                "SELECT highwater.cap({}, {cap})",
                literal(&sequence.relation)
            ),
            end: End::Commit,
        };
        ddl.run(&part.survey.shard, options.lock_timeout).await?;
    }
    Ok(())
}

/// Fills a reserve. Taking an id from an empty one proves that the shard can lease, whereas the rest
/// is optional. `next_id` may still be the stand-in.
async fn fill(part: &Part<'_>, name: &SequenceName, mode: Option<Mode>) -> Result<(), Error> {
    if mode.is_none() {
        return Ok(());
    }
    let name = literal(name);
    let timeout = sql::statement_timeout(FILL_WAIT);
    let query = format!(
        "{timeout};
         SELECT highwater.take_slowly({name}) FROM highwater.reserves({name})
         WHERE ids_left = 0 AND reserve_seconds IS NOT NULL;
         SELECT highwater.fill_reserve({name}, true, true) WHERE highwater.settings() ? {name}"
    );
    let attempt = async || part.survey.shard.execute(&query, End::Commit).await;
    for _ in 1..FILL_ATTEMPTS {
        match attempt().await {
            // The node is frozen.
            Err(error) if error.has_state(&[SqlState::QUERY_CANCELED]) => {}
            result => return result,
        }
    }
    attempt().await
}

async fn switch(
    part: &Part<'_>,
    name: &SequenceName,
    end: End,
    options: &Options,
) -> Result<(), Error> {
    for (sequence, keys) in &part.counters {
        let source = literal(&sequence.relation);
        let ddl = Ddl {
            subject: keys.first().map_or(&sequence.relation, |key| &key.relation),
            keys,
            statement: format!(
                "SELECT highwater.switch_sequence({source}, {})",
                literal(name)
            ),
            end,
        };
        ddl.run(&part.survey.shard, options.lock_timeout).await?;
    }
    Ok(())
}
