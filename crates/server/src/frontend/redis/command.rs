//! The closed list of commands, and their parser.

use highwater_common::sequence::SequenceName;
use highwater_common::wire::ProblemCode;

use super::reply::{Error, Reply, Version};
use super::request::{Request, WORDS_MAX, integer};
use super::script::ScriptCommand;
use crate::frontend::session::{Failure, Lease, Reported, quoted, sequence_name};

/// The length of the longest command, subcommand or option.
const KEYWORD_BYTES: usize = "get-master-addr-by-name".len();
/// Maximum length of a Sentinel service name, channel or pattern, which a connection retains.
/// Test: `subscriptions_are_counted_and_limited`.
const LABEL_BYTES_MAX: usize = 128;

pub(super) const SUPPORTED: &str = "Highwater supports INCR, INCRBY, GET, MGET, EXISTS, TTL, \
    SETNX, a SET that moves forward, MULTI with EXEC, and well-known counter scripts";

/// A key that is read. `None` stands for a key that is not a valid name, and so cannot exist.
pub(super) type Key = Option<SequenceName>;

/// A parsed command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// `INCR`, or `INCRBY` with a positive count.
    Lease(Lease),
    Counter(CounterCommand),
    /// A command that also sets an expiry above 0. `EXPIRE` itself wraps its constant reply.
    Expiring(SequenceName, Box<Self>),
    Script(ScriptCommand),
    Multi,
    Exec,
    Discard,
    Auth(Vec<u8>),
    Hello {
        version: Option<Version>,
        password: Option<Vec<u8>>,
    },
    Ping(Option<Vec<u8>>),
    ClientId,
    Info,
    Role,
    /// A command that has no effect, with its reply.
    Constant(Reply),
    Quit,
    Sentinel(SentinelCommand),
    /// A line of an HTTP request, as a web page could send it.
    Http,
}

/// A command that reads or sets counters.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CounterCommand {
    Get(Key),
    GetMany(Vec<Key>),
    /// `INCRBY key 0`.
    AddZero(SequenceName),
    Exists(Vec<Key>),
    Ttl(Key),
    Type(Key),
    Set(SequenceName, u64),
    /// `SETNX` or `SET … NX`, with its replies for a new and for an existing key.
    SetIfAbsent(SequenceName, u64, [Reply; 2]),
}

/// A command that only the Sentinel listener serves.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SentinelCommand {
    Masters,
    Master(Vec<u8>),
    MasterAddress(Vec<u8>),
    Replicas,
    Sentinels,
    Subscribe(Topic, Vec<Vec<u8>>),
    Unsubscribe(Topic, Vec<Vec<u8>>),
}

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Channel,
    Pattern,
}

impl Command {
    /// Parses a request. Returns `None` for an empty one, which gets no reply.
    pub(super) fn parse(request: &Request<'_>) -> Option<Result<Self, Error>> {
        let name = request.name()?;
        let mut buffer = [0; KEYWORD_BYTES];
        Some(match (lowercase(name, &mut buffer), request.arguments()) {
            (b"post" | b"host:", _) => Ok(Self::Http),
            (_, None) => Err(Error::invalid(
                format!("a command can have at most {WORDS_MAX} words"),
                "send several commands",
            )),
            (keyword, Some(arguments)) => data_command(keyword, arguments)
                .transpose()
                .or_else(|| {
                    ScriptCommand::parse(keyword, arguments).map(|script| Ok(Self::Script(script)))
                })
                .or_else(|| connection_command(keyword, arguments).transpose())
                .or_else(|| sentinel_command(keyword, arguments).transpose())
                .unwrap_or_else(|| Err(unsupported(name))),
        })
    }
}

/// Returns `word` in lower case, or nothing if it is longer than any keyword.
fn lowercase<'a>(word: &[u8], buffer: &'a mut [u8; KEYWORD_BYTES]) -> &'a [u8] {
    let Some(lower) = buffer.get_mut(..word.len()) else {
        return &[];
    };
    lower.copy_from_slice(word);
    lower.make_ascii_lowercase();
    lower
}

pub(super) fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

fn is_any(word: &[u8], keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| is(word, keyword))
}

pub(super) fn data_command(keyword: &[u8], arguments: &[&[u8]]) -> Result<Option<Command>, Error> {
    let key = |word: &&[u8]| sequence_name(word).ok();
    let command = match (keyword, arguments) {
        (b"incr", [name]) => return increment(name, b"1").map(Some),
        (b"incrby", [name, count]) => {
            return increment(name, count).map(Some);
        }
        (b"get", [name]) => CounterCommand::Get(key(name)),
        (b"mget", [_, ..]) => CounterCommand::GetMany(arguments.iter().map(key).collect()),
        (b"exists", [_, ..]) => CounterCommand::Exists(arguments.iter().map(key).collect()),
        (b"ttl" | b"pttl", [name]) => CounterCommand::Ttl(key(name)),
        (b"type", [name]) => CounterCommand::Type(key(name)),
        (b"set", [name, value, options @ ..]) => return set(name, value, options),
        (b"setex" | b"psetex", [name, time, value]) => return set(name, value, &[b"ex", time]),
        (b"setnx", [name, value]) => {
            let replies = [1, 0].map(Reply::Integer);
            CounterCommand::SetIfAbsent(sequence_name(name)?, natural(value)?, replies)
        }
        (b"expire" | b"pexpire" | b"expireat" | b"pexpireat", [name, time, options @ ..])
            if options
                .iter()
                .all(|option| is_any(option, &["nx", "xx", "gt", "lt"])) =>
        {
            return expiring(name, time, Command::Constant(Reply::Integer(1))).map(Some);
        }
        _ => return Ok(None),
    };
    Ok(Some(Command::Counter(command)))
}

fn increment(name: &[u8], count: &[u8]) -> Result<Command, Error> {
    let count = number(count)?;
    let name = sequence_name(name)?;
    Ok(match count {
        0 => Command::Counter(CounterCommand::AddZero(name)),
        _ => Command::Lease(Lease::new(name, count, Reported::AsOneNumber)?),
    })
}

fn set(key: &[u8], value: &[u8], mut options: &[&[u8]]) -> Result<Option<Command>, Error> {
    let mut is_conditional = false;
    let mut expiry = None;
    loop {
        options = match options {
            [] => break,
            [option, rest @ ..] if is(option, "nx") => {
                is_conditional = true;
                rest
            }
            [option, time, rest @ ..]
                if is_any(option, &["ex", "px", "exat", "pxat"]) && expiry.is_none() =>
            {
                expiry = Some(time);
                rest
            }
            _ => return Ok(None),
        };
    }
    let name = sequence_name(key)?;
    let value = natural(value)?;
    let command = Command::Counter(if is_conditional {
        CounterCommand::SetIfAbsent(name, value, [Reply::OK, Reply::Null])
    } else {
        CounterCommand::Set(name, value)
    });
    match expiry {
        Some(time) => expiring(key, time, command).map(Some),
        None => Ok(Some(command)),
    }
}

pub(super) fn expiring(key: &[u8], time: &[u8], command: Command) -> Result<Command, Error> {
    if number(time)? <= 0 {
        let detail = "an expiry that is not positive would delete the counter";
        return Err(Error::invalid(detail, "use a new name to start again"));
    }
    Ok(Command::Expiring(sequence_name(key)?, Box::new(command)))
}

fn connection_command(keyword: &[u8], arguments: &[&[u8]]) -> Result<Option<Command>, Error> {
    Ok(Some(match (keyword, arguments) {
        (b"multi", []) => Command::Multi,
        (b"exec", []) => Command::Exec,
        (b"discard", []) => Command::Discard,
        (b"auth", [password] | [_, password]) => Command::Auth(password.to_vec()),
        (b"hello", _) => hello(arguments)?,
        (b"ping", [] | [_]) => Command::Ping(arguments.first().map(|text| text.to_vec())),
        (b"echo", [text]) => Command::Constant(Reply::Bulk(text.to_vec())),
        (b"quit", _) => Command::Quit,
        (b"info", _) => Command::Info,
        (b"role", []) => Command::Role,
        (b"select", [database]) => natural(database).map(|_| Command::Constant(Reply::OK))?,
        (b"client", [what]) if is(what, "id") => Command::ClientId,
        (b"client", [what]) if is(what, "getname") => Command::Constant(Reply::Null),
        (b"client", [what, _, ..])
            if is_any(what, &["setname", "setinfo", "maint_notifications"]) =>
        {
            Command::Constant(Reply::OK)
        }
        (b"command", []) => Command::Constant(Reply::Array(Vec::new())),
        (b"command", [what, ..]) if is(what, "docs") => Command::Constant(Reply::Map(Vec::new())),
        (b"config", [what, _, ..]) if is(what, "get") => Command::Constant(Reply::Map(Vec::new())),
        _ => return Ok(None),
    }))
}

fn hello(arguments: &[&[u8]]) -> Result<Command, Error> {
    let (version, mut options) = match arguments {
        [] => (None, arguments),
        [b"2", options @ ..] => (Some(Version::Resp2), options),
        [b"3", options @ ..] => (Some(Version::Resp3), options),
        _ => {
            let error = Error::invalid("unsupported protocol version", "use 2 or 3");
            return Err(error.refine("ERR", "NOPROTO"));
        }
    };
    let mut password = None;
    loop {
        options = match options {
            [] => return Ok(Command::Hello { version, password }),
            [option, _user, secret, rest @ ..] if is(option, "auth") => {
                password = Some(secret.to_vec());
                rest
            }
            [option, _name, rest @ ..] if is(option, "setname") => rest,
            _ => {
                let hint = "its options are AUTH user token, and SETNAME name";
                return Err(Error::invalid("syntax error in HELLO", hint));
            }
        };
    }
}

fn sentinel_command(keyword: &[u8], arguments: &[&[u8]]) -> Result<Option<Command>, Error> {
    let labels = || -> Result<Vec<_>, Error> { arguments.iter().copied().map(label).collect() };
    let command = match (keyword, arguments) {
        (b"sentinel", [query, rest @ ..]) => {
            match (lowercase(query, &mut [0; KEYWORD_BYTES]), rest) {
                (b"masters", []) => SentinelCommand::Masters,
                (b"master", [name]) => SentinelCommand::Master(label(name)?),
                (b"get-master-addr-by-name", [name]) => {
                    SentinelCommand::MasterAddress(label(name)?)
                }
                (b"replicas" | b"slaves", [_]) => SentinelCommand::Replicas,
                (b"sentinels", [_]) => SentinelCommand::Sentinels,
                _ => return Ok(None),
            }
        }
        (b"subscribe", [_, ..]) => SentinelCommand::Subscribe(Topic::Channel, labels()?),
        (b"psubscribe", [_, ..]) => SentinelCommand::Subscribe(Topic::Pattern, labels()?),
        (b"unsubscribe", _) => SentinelCommand::Unsubscribe(Topic::Channel, labels()?),
        (b"punsubscribe", _) => SentinelCommand::Unsubscribe(Topic::Pattern, labels()?),
        _ => return Ok(None),
    };
    Ok(Some(Command::Sentinel(command)))
}

fn label(word: &[u8]) -> Result<Vec<u8>, Error> {
    if word.len() > LABEL_BYTES_MAX {
        let detail = format!("a service name or channel can have at most {LABEL_BYTES_MAX} bytes");
        return Err(Error::invalid(detail, "use a shorter one"));
    }
    Ok(word.to_vec())
}

fn number(word: &[u8]) -> Result<i64, Error> {
    integer(word).ok_or_else(|| {
        let detail = "value is not an integer or out of range";
        let hint = "use a decimal 64-bit integer";
        Failure::new(ProblemCode::InvalidCount, detail, hint).into()
    })
}

fn natural(word: &[u8]) -> Result<u64, Error> {
    u64::try_from(number(word)?)
        .map_err(|_negative| Error::invalid("value is negative", "use 0 or more"))
}

/// Returns the error for an unknown command, or for a known one with other arguments. Clients look
/// for its first two words when they probe for a command.
fn unsupported(name: &[u8]) -> Error {
    let detail = format!("unknown command {}, or unsupported arguments", quoted(name));
    Error::invalid(detail, SUPPORTED)
}
