//! The SQL that the MySQL and PostgreSQL front ends share: a tokenizer, a cursor for matching a
//! closed list of statements, and the statements that define and move sequences.

mod cursor;
mod definition;
mod fixed_reply;
mod lexer;
mod position;

pub use self::cursor::{Cursor, regclass};
pub(crate) use self::definition::{Defined, Definition, Options};
pub(crate) use self::fixed_reply::FixedReply;
pub use self::lexer::{Dialect, Token, Tokens};
pub(crate) use self::position::{Position, Usage};

/// Formats a time as both databases do, to the second.
pub(crate) fn timestamp(time: time::UtcDateTime) -> String {
    let (hour, minute, second) = time.as_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}", time.date())
}
