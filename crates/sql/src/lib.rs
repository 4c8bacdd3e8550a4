//! The SQL tokenizer, and a cursor for matching a closed list of statements. This crate is internal:
//! the server's listeners and the reader of dumps share it.

mod cursor;
mod lexer;

pub use self::cursor::{Cursor, regclass};
pub use self::lexer::{Dialect, Token, Tokens};
