//! The SQL that the MySQL and PostgreSQL front ends share: a tokenizer, a cursor for matching a
//! closed list of statements, and the statements that define sequences.

mod cursor;
mod definition;
mod lexer;

pub use self::cursor::{Cursor, regclass};
pub(crate) use self::definition::{Defined, Definition};
pub use self::lexer::{Dialect, Token, Tokens};
