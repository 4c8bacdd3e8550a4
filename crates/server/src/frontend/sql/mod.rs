//! The SQL that the MySQL and PostgreSQL front ends share: fixed replies, and the statements that
//! define and move sequences.

mod definition;
mod fixed_reply;
mod position;

use highwater_common::wire::ProblemCode;
pub(crate) use highwater_sql::{Cursor, Dialect, Token, Tokens, regclass};

pub(crate) use self::definition::{Defined, Definition, Options};
pub(crate) use self::fixed_reply::FixedReply;
pub(crate) use self::position::{Position, Usage};
use crate::frontend::session::Failure;

/// Tokenizes a client's text.
pub(crate) fn tokenize(text: &str, dialect: Dialect) -> Result<Tokens<'_>, Failure> {
    Tokens::parse(text, dialect).ok_or_else(|| {
        let detail = "syntax error: an unclosed quote or comment, or an invalid parameter";
        Failure::new(ProblemCode::InvalidQuery, detail, "correct the statement")
    })
}

/// Formats a time as both databases do, to the second.
pub(crate) fn timestamp(time: time::UtcDateTime) -> String {
    let (hour, minute, second) = time.as_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}", time.date())
}
