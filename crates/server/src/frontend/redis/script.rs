//! `EVAL`, `EVALSHA` and `SCRIPT` for the scripts that `script_shape` recognizes.
//!
//! Connection pools spread related commands over connections, so the state here belongs to the node.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;
use std::time::Duration;

use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::ProblemCode;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::time::Instant;

use super::command::{Command, data_command, expiring, is};
use super::counters;
use super::reply::{Error, Reply};
use super::request::integer;
use super::script_shape::{Operand, Shape};
use crate::frontend::session::{ClientSession, Failure, sequence_name};

/// Maximum number of scripts that a node remembers for `EVALSHA`. Beyond it, one is forgotten, and
/// its `EVALSHA` gets `NOSCRIPT`.
/// Not reached: no test loads that many.
const SCRIPTS_MAX: usize = 1_024;
/// How long `SET` fails for a key after a script on that key has failed.
/// Not reached: a test would wait 60 s.
const SET_BLOCKED_FOR: Duration = Duration::from_secs(60);

/// The recognized scripts, by their SHA-1 in hexadecimal.
static SCRIPTS: Mutex<BTreeMap<Vec<u8>, Shape>> = Mutex::new(BTreeMap::new());
/// The time of the latest failed script, by [`slot`]. Keys that share a slot block each other.
static FAILURES: Mutex<BTreeMap<u16, Instant>> = Mutex::new(BTreeMap::new());

/// A command that concerns scripts.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScriptCommand {
    Eval(Vec<u8>, Call),
    EvalSha(Vec<u8>, Call),
    Load(Vec<u8>),
    Exists(Vec<Vec<u8>>),
}

/// The values of `KEYS` and `ARGV`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call {
    keys: Vec<Vec<u8>>,
    arguments: Vec<Vec<u8>>,
}

impl ScriptCommand {
    /// Returns `None` for any other command.
    pub(super) fn parse(keyword: &[u8], arguments: &[&[u8]]) -> Option<Self> {
        let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect();
        let call = |count: &[u8], rest: &[&[u8]]| {
            let (keys, arguments) = rest.split_at_checked(integer(count)?.try_into().ok()?)?;
            let keys = owned(keys);
            let arguments = owned(arguments);
            Some(Call { keys, arguments })
        };
        Some(match (keyword, arguments) {
            (b"eval", [script, count, rest @ ..]) => {
                Self::Eval(script.to_vec(), call(count, rest)?)
            }
            (b"evalsha", [hash, count, rest @ ..]) => {
                Self::EvalSha(hash.to_vec(), call(count, rest)?)
            }
            (b"script", [what, script]) if is(what, "load") => Self::Load(script.to_vec()),
            (b"script", [what, hashes @ ..]) if is(what, "exists") => Self::Exists(owned(hashes)),
            _ => return None,
        })
    }

    pub(super) async fn execute(self, session: &ClientSession) -> Result<Reply, Error> {
        // Only an authenticated client may change the node's state.
        session.check()?;
        let (shape, call) = match self {
            Self::Load(script) => return load(&script).map(|(hash, _)| Reply::Bulk(hash)),
            Self::Exists(hashes) => {
                let exists = |hash: &Vec<u8>| Reply::Integer(loaded(hash).is_ok().into());
                return Ok(Reply::Array(hashes.iter().map(exists).collect()));
            }
            Self::Eval(script, call) => (load(&script).map(|(_, shape)| shape), call),
            Self::EvalSha(hash, call) => (Ok(loaded(&hash)?), call),
        };
        let result = async { call.run(session, shape?).await }.await;
        // A client does not fall back to `SET` after `LOADING`, which is the prefix of an outage.
        if result
            .as_ref()
            .is_err_and(|error| !error.failure.code.status().is_server_error())
        {
            let slots = call.keys.iter().filter_map(|key| sequence_name(key).ok());
            let failures = slots.map(|name| (slot(session, &name), Instant::now()));
            FAILURES.lock().ignore_poison().extend(failures);
        }
        result
    }
}

impl Call {
    async fn run(&self, session: &ClientSession, shape: Shape) -> Result<Reply, Error> {
        let key = self.value(Operand::Key(1))?;
        let (command, expiry) = match shape {
            Shape::Increment { count, expiry } => (
                data_command(b"incrby", &[&key, &self.value(count)?])?,
                expiry,
            ),
            Shape::IncrementExisting { count } => {
                if session.get(&sequence_name(&key)?).await?.is_none() {
                    return Ok(Reply::Null);
                }
                (data_command(b"incrby", &[&key, &self.value(count)?])?, None)
            }
            Shape::Add { value, expiry } => (
                data_command(b"set", &[&key, &self.value(value)?, b"nx"])?,
                Some(expiry),
            ),
        };
        let mut command: Command = command.ok_or_else(unrecognized)?;
        if let Some(expiry) = expiry {
            command = expiring(&key, &self.value(expiry)?, command)?;
        }
        counters::run(session, command).await
    }

    fn value(&self, operand: Operand) -> Result<Vec<u8>, Error> {
        let (table, index) = match operand {
            Operand::Literal(number) => return Ok(number.to_string().into_bytes()),
            Operand::Key(index) => (&self.keys, index),
            Operand::Argument(index) => (&self.arguments, index),
        };
        let value = index.checked_sub(1).and_then(|index| table.get(index));
        value.cloned().ok_or_else(|| {
            Error::invalid(
                "the script uses a key or an argument that is missing",
                "pass all of them",
            )
        })
    }
}

/// Recognizes a script and remembers it. Returns its hash and its shape.
fn load(script: &[u8]) -> Result<(Vec<u8>, Shape), Error> {
    let shape = Shape::of(script).ok_or_else(unrecognized)?;
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, script);
    let digits = hash
        .as_ref()
        .iter()
        .flat_map(|byte| format!("{byte:02x}").into_bytes());
    let hash: Vec<u8> = digits.collect();
    let mut scripts = SCRIPTS.lock().ignore_poison();
    if scripts.len() >= SCRIPTS_MAX && !scripts.contains_key(&hash) {
        scripts.pop_first();
    }
    scripts.insert(hash.clone(), shape);
    Ok((hash, shape))
}

fn loaded(hash: &[u8]) -> Result<Shape, Error> {
    let shape = SCRIPTS
        .lock()
        .ignore_poison()
        .get(&hash.to_ascii_lowercase())
        .copied();
    // Some clients compare the start of this text, and not only its prefix.
    let missing = || Error::invalid("No matching script. Please use EVAL.", "or use SCRIPT LOAD");
    shape.ok_or_else(|| missing().refine("ERR", "NOSCRIPT"))
}

fn unrecognized() -> Error {
    let hint = "Highwater runs no Lua; use INCR, or a script that returns the result of INCR or \
        INCRBY and at most sets an expiry";
    Error::invalid("this script is not supported", hint)
}

/// Fails if a script of this token has just failed on this key. django-redis then computes the next id
/// from `GET` and stores it with `SET`, and concurrent clients would all get the same id.
pub(super) fn check_no_failed_script(
    session: &ClientSession,
    name: &SequenceName,
) -> Result<(), Failure> {
    let failed = FAILURES
        .lock()
        .ignore_poison()
        .get(&slot(session, name))
        .copied();
    if failed.is_none_or(|failed| failed.elapsed() > SET_BLOCKED_FOR) {
        return Ok(());
    }
    Err(Failure::new(
        ProblemCode::InvalidRequest,
        format!(
            "a script on {name} has just failed, and GET with SET in its place could repeat ids"
        ),
        "correct the script's error, or use INCRBY",
    ))
}

fn slot(session: &ClientSession, name: &SequenceName) -> u16 {
    let [low, high, ..] = BuildHasherDefault::<DefaultHasher>::default()
        .hash_one((session.token().map(|token| token.0), name))
        .to_le_bytes();
    u16::from_le_bytes([low, high])
}
