//! Reads and forward-only writes of counters.
//!
//! The value of a counter is its position: every granted id is at or below it, and every later id
//! is above it. Before the first lease it is one less than the sequence's start.

use std::slice;

use highwater_common::sequence::SequenceName;
use highwater_common::wire::ProblemCode;

use super::command::{Command, CounterCommand, Key, SUPPORTED};
use super::reply::{Error, Reply};
use super::script::check_no_failed_script;
use crate::frontend::session::{ClientSession, Failure, Permission, Positioned, starting_above};

async fn execute(session: &ClientSession, command: CounterCommand) -> Result<Reply, Failure> {
    let as_text = |value: Option<i128>| value.map_or(Reply::Null, Reply::text);
    Ok(match command {
        CounterCommand::Get(key) => as_text(read(session, &[key]).await?.pop().flatten()),
        CounterCommand::GetMany(keys) => {
            let values = read(session, &keys).await?;
            Reply::Array(values.into_iter().map(as_text).collect())
        }
        CounterCommand::Exists(keys) => {
            let mut count = 0;
            for key in &keys {
                count += usize::from(exists(session, key).await?);
            }
            Reply::count(count)
        }
        CounterCommand::Ttl(key) => {
            let is_known = exists(session, &key).await?;
            Reply::Integer(if is_known { -1 } else { -2 })
        }
        CounterCommand::Type(key) => {
            let is_known = exists(session, &key).await?;
            Reply::Status(if is_known { "string" } else { "none" })
        }
        CounterCommand::AddZero(name) => match value(session, &name).await?.unwrap_or(0) {
            value if value <= i64::MAX.into() => Reply::Integer(value),
            _ => {
                let detail = format!("the value of {name} does not fit in a signed 64-bit integer");
                return Err(Failure::new(ProblemCode::Exhausted, detail, "use GET"));
            }
        },
        CounterCommand::Set(name, to) => set(session, &name, to).await.map(|()| Reply::OK)?,
        CounterCommand::SetIfAbsent(name, to, [if_new, otherwise]) => {
            if set_if_absent(session, &name, to).await? {
                if_new
            } else {
                otherwise
            }
        }
    })
}

/// Runs a command that reads, leases or sets counters.
pub(super) async fn run(session: &ClientSession, mut command: Command) -> Result<Reply, Error> {
    if let Command::Expiring(name, inner) = command {
        check_expiry(session, &name)?;
        command = *inner;
    }
    match command {
        Command::Lease(lease) => session
            .lease(&lease)
            .await
            .map(Reply::last_id)
            .map_err(Error::from),
        Command::Counter(command) => Ok(execute(session, command).await?),
        Command::Constant(reply) => Ok(session.check().map(|()| reply)?),
        _ => Err(Error::invalid(
            "this command does not concern a counter",
            SUPPORTED,
        )),
    }
}

/// Succeeds if the client may set an expiry on this counter. The expiry has no effect.
pub(super) fn check_expiry(session: &ClientSession, name: &SequenceName) -> Result<(), Failure> {
    if session.accepts_expiry(name) {
        return Ok(());
    }
    session.check()?;
    Err(Failure::new(
        ProblemCode::InvalidRequest,
        format!("sequence {name} cannot expire, because its ids would repeat"),
        "omit the expiry; or, if the date is in the name, start the nodes with \
         --auto-create-prefix 'PREFIX* expire=ignore'",
    ))
}

/// Returns the value of a counter. A retired sequence keeps its value.
async fn value(session: &ClientSession, name: &SequenceName) -> Result<Option<i128>, Failure> {
    let mut positions = session.positions(slice::from_ref(name)).await?;
    Ok(positions.pop().flatten().map(value_of))
}

fn value_of(found: Positioned) -> i128 {
    let before_start = i128::from(found.settings.start()) - 1;
    let position = found.position.map_or(before_start, i128::from);
    position.max(before_start)
}

/// Returns the value of each key. A key that is not a valid name is missing.
async fn read(session: &ClientSession, keys: &[Key]) -> Result<Vec<Option<i128>>, Failure> {
    let names: Vec<SequenceName> = keys.iter().flatten().cloned().collect();
    let mut positions = session.positions(&names).await?.into_iter();
    let values = keys.iter().map(|key| {
        let found = key.as_ref().and_then(|_| positions.next()?);
        found.map(value_of)
    });
    Ok(values.collect())
}

async fn exists(session: &ClientSession, key: &Key) -> Result<bool, Failure> {
    match key {
        Some(name) => Ok(session.get(name).await?.is_some()),
        None => session.check().map(|()| false),
    }
}

/// Raises a counter to `to`, or creates it there, with room for a block above it. Fails if it is
/// known to be higher, because the client would otherwise assume that the counter went back.
async fn set(session: &ClientSession, name: &SequenceName, to: u64) -> Result<(), Failure> {
    let backward = |current: i128| {
        Failure::new(
            ProblemCode::BelowGranted,
            format!("cannot set {name} to {to}, because it is at {current}"),
            "a sequence only moves forward",
        )
    };
    let mut found = session.get(name).await?;
    check_no_failed_script(session, name)?;
    if found.is_none() {
        if create(session, name, to).await? {
            return Ok(());
        }
        found = session.get(name).await?;
    }
    let found = found.ok_or_else(|| Failure::unknown_sequence(name))?;
    // A `SET` that creates the counter puts its start less than two increments above `to`.
    let two_increments = found.settings.increment().get().saturating_mul(2);
    if to.saturating_add(two_increments) <= found.settings.start() {
        let current = value(session, name).await?;
        return Err(current.map_or_else(|| Failure::unknown_sequence(name), backward));
    }
    let mark = found.settings.round_up(to);
    // A client that emulates `INCR` with `GET` and `SET` could repeat an id, so a token that only
    // leases must never succeed here.
    let higher = session.set_position(name, &found, mark, Permission::Admin);
    higher
        .await?
        .map_or(Ok(()), |mark| Err(backward(mark.into())))
}

/// Returns whether this call created the counter. It reads first, so that a token that only leases
/// can run `SETNX` on an existing one. A retired sequence exists, so `SETNX` cannot revive it.
pub(super) async fn set_if_absent(
    session: &ClientSession,
    name: &SequenceName,
    to: u64,
) -> Result<bool, Failure> {
    Ok(session.get(name).await?.is_none() && create(session, name, to).await?)
}

/// Creates a sequence that starts above `value`. Returns false if the name exists.
async fn create(session: &ClientSession, name: &SequenceName, value: u64) -> Result<bool, Failure> {
    let rule = session.rule(name).unwrap_or_default();
    let settings = starting_above(rule, rule.round_up(value))?;
    session.create_above(name, settings, value).await
}
