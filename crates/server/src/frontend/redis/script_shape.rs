//! Recognizes the well-known Lua scripts of counters. Highwater has no interpreter.
//!
//! A script is reduced to words, without its comments, quotes, parentheses and letter case. All of
//! its words must then match one shape.

use super::request::integer;

const CALL: &str = "redis.call";
/// No script with more words is recognized. Substituting declarations takes quadratic time.
const WORDS: usize = 128;
const KEY: &str = "keys[1]";

/// What a recognized script does with `KEYS[1]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// Increments the key, may set its expiry, and returns the new value.
    Increment {
        count: Operand,
        expiry: Option<Operand>,
    },
    /// Increments the key if it exists, and otherwise returns null, as django-redis does.
    IncrementExisting { count: Operand },
    /// Sets the key with an expiry unless it exists, as Laravel does.
    Add { value: Operand, expiry: Operand },
}

/// A number in a script. An index starts at 1, as in Lua.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operand {
    Literal(i64),
    Key(usize),
    Argument(usize),
}

impl Shape {
    /// Returns `None` for any other script.
    pub(super) fn of(script: &[u8]) -> Option<Self> {
        let text = str::from_utf8(script).ok()?.to_ascii_lowercase();
        // A block comment can end within its line, and the rest of that line would be lost.
        if text.contains("--[") {
            return None;
        }
        let lines = text
            .split(['\n', '\r'])
            .filter_map(|line| line.split("--").next());
        let code = lines.collect::<Vec<_>>().join(" ");
        let code = code
            .replace(['(', ')', ',', ';', '\'', '"'], " ")
            .replace('=', " = ")
            .replace('<', " < ");
        let words = code
            .split_whitespace()
            .filter(|word| !matches!(*word, "local" | "tonumber"));
        let words = Some(words.collect::<Vec<_>>()).filter(|words| words.len() <= WORDS)?;
        Self::of_words(&without_declarations(words))
    }

    fn of_words(words: &[&str]) -> Option<Self> {
        Some(match words {
            [
                "return",
                CALL,
                "exists",
                KEY,
                "<",
                "1",
                "and",
                CALL,
                "setex",
                KEY,
                expiry,
                value,
            ] => {
                let value = operand(value)?;
                let expiry = operand(expiry)?;
                Self::Add { value, expiry }
            }
            ["return", call @ ..] => {
                let (count, []) = increment(call)? else {
                    return None;
                };
                Self::Increment {
                    count,
                    expiry: None,
                }
            }
            [
                set,
                "=",
                CALL,
                "exists",
                KEY,
                "if",
                read,
                "=",
                "=",
                "1",
                "then",
                "return",
                call @ ..,
            ] if set == read => {
                let (count, ["else", "return", "false" | "nil", "end"]) = increment(call)? else {
                    return None;
                };
                Self::IncrementExisting { count }
            }
            [set, "=", body @ .., "return", read] if set == read && is_name(set) => {
                let (count, rest) = increment(body)?;
                let expiry = if rest.is_empty() {
                    None
                } else {
                    Some(expiry(rest)?)
                };
                Self::Increment { count, expiry }
            }
            _ => return None,
        })
    }
}

/// Removes the leading `local name` and `local name = ARGV[n]`, and substitutes the latter's value.
fn without_declarations(mut words: Vec<&str>) -> Vec<&str> {
    loop {
        words = match words.as_slice() {
            [name, "=", value, rest @ ..] if is_name(name) && operand(value).is_some() => rest
                .iter()
                .map(|word| if word == name { *value } else { *word })
                .collect(),
            [name, rest @ ..] if is_name(name) && matches!(rest, [_, "=", ..]) => rest.to_vec(),
            _ => return words,
        };
    }
}

fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| !first.is_ascii_digit())
        && word
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || character == '_')
        && !matches!(word, "if" | "return" | "while" | "until")
}

/// Parses a call of `INCR` or `INCRBY`. Returns its count and the words after it.
fn increment<'a>(words: &'a [&'a str]) -> Option<(Operand, &'a [&'a str])> {
    match words {
        [CALL, "incr", KEY, rest @ ..] => Some((Operand::Literal(1), rest)),
        [CALL, "incrby", KEY, count, rest @ ..] => Some((operand(count)?, rest)),
        _ => None,
    }
}

/// Parses a call of `EXPIRE`, and returns its time. An expiry has no effect, so the call may have any
/// condition that only reads.
fn expiry(words: &[&str]) -> Option<Operand> {
    let (condition, call) = match words {
        ["if", rest @ .., "end"] => {
            let mut parts = rest.splitn(2, |word| *word == "then");
            (parts.next()?, parts.next()?)
        }
        _ => (&[][..], words),
    };
    let only_reads = condition.iter().zip(0..).all(|(word, at)| {
        !word.contains("redis") || matches!(condition.get(at..), Some([CALL, "ttl" | "pttl", ..]))
    });
    match call {
        [
            CALL,
            "expire" | "pexpire" | "expireat" | "pexpireat",
            KEY,
            time,
        ] if only_reads => operand(time),
        _ => None,
    }
}

fn operand(word: &str) -> Option<Operand> {
    let index = |table: &str| word.strip_prefix(table)?.strip_suffix(']')?.parse().ok();
    (integer(word.as_bytes()).map(Operand::Literal))
        .or_else(|| index("argv[").map(Operand::Argument))
        .or_else(|| index("keys[").map(Operand::Key))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::Operand::{Argument, Key, Literal};
    use super::*;

    const fn counts(count: Operand, expiry: Option<Operand>) -> Shape {
        Shape::Increment { count, expiry }
    }

    /// Scripts with a space between their words.
    const KNOWN: [(&str, Shape); 6] = [
        (
            "return redis.call('INCR', KEYS[1])",
            counts(Literal(1), None),
        ),
        (
            "local id ; id = redis.call(\"incr\", KEYS[1]) if tonumber(id) == 1 then \
             redis.call('expire', KEYS[1], ARGV[1]) end return id",
            counts(Literal(1), Some(Argument(1))),
        ),
        (
            "local id local step = tonumber(ARGV[2]) id = redis.call('incrby', KEYS[1], step) \
             if redis.call('PTTL', KEYS[1]) < 0 then redis.call('PEXPIRE', KEYS[1], KEYS[2]) end return id",
            counts(Argument(2), Some(Key(2))),
        ),
        (
            "local n=redis.call('incrby', KEYS[1], 10) redis.call('expire', KEYS[1], 60) return n;",
            counts(Literal(10), Some(Literal(60))),
        ),
        (
            "local found = redis.call('EXISTS', KEYS[1]) if found == 1 then return \
             redis.call('INCRBY', KEYS[1], ARGV[1]) else return false end",
            Shape::IncrementExisting { count: Argument(1) },
        ),
        (
            "return redis.call('exists', KEYS[1]) < 1 and redis.call('setex', KEYS[1], ARGV[2], ARGV[1])",
            Shape::Add {
                value: Argument(1),
                expiry: Argument(2),
            },
        ),
    ];

    #[test]
    fn script_with_another_result_is_not_recognized() {
        let take = "local n = redis.call('incr', KEYS[1])";
        for rest in [
            "",
            "return n-1",
            "return n - 1",
            "return {n}",
            "return tostring(n)",
            "return m",
            "n = n * 2 return n",
            "--[[ x ]] n = 0\nreturn n",
            "if n > 9 then redis.call('set', KEYS[1], 0) end return n",
            "if n == 1 then redis.call('expire', KEYS[2], 9) end return n",
            "if n > 9 then return 0 end if n == 1 then redis.call('expire', KEYS[1], 9) end return n",
        ] {
            assert_eq!(
                Shape::of(format!("{take} {rest}").as_bytes()),
                None,
                "{rest}"
            );
        }
        assert_eq!(
            Shape::of(b"return redis.call('incr', KEYS[1]..':id')"),
            None
        );
    }

    proptest! {
        #[test]
        fn shape_does_not_depend_on_spacing_or_comments(
            (script, shape) in select(&KNOWN[..]),
            space in "[ \t\n]{1,3}| -- [a-zé;()]{0,9}\r?\n",
        ) {
            prop_assert_eq!(Shape::of(script.replace(' ', &space).as_bytes()), Some(shape));
        }

        #[test]
        fn script_with_one_more_write_is_not_recognized((script, _) in select(&KNOWN[..]), at: Index) {
            let mut words: Vec<&str> = script.split(' ').collect();
            words.insert(at.index(words.len() + 1), "redis.call('del', KEYS[1])");

            prop_assert_eq!(Shape::of(words.join(" ").as_bytes()), None);
        }
    }
}
