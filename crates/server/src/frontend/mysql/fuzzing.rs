//! The fuzz target for the MySQL front end's parsers.

use super::login::{self, Credentials};
use super::packet::{self, HEADER_BYTES, Reader};
use super::prepared::{self, PreparedStatements};
use super::statement::Statement;
use crate::frontend::sql::{Dialect, Tokens, tokenize};

/// Fuzzes the parsers of packets, logins, statements and parameters. The input up to its first zero
/// byte is also prepared as a statement, and the rest is bound to it.
///
/// # Panics
/// Panics if a parser misbehaves.
pub fn mysql(bytes: &[u8]) {
    if let Some((size, sequence)) = packet::header(bytes)
        && let Some(payload) = bytes.get(HEADER_BYTES..size)
    {
        assert!(bytes.starts_with(&packet::framed(sequence, payload)));
    }
    if let Some(number) = Reader::new(bytes).integer() {
        let mut encoded = Vec::new();
        packet::put_integer(&mut encoded, number);
        assert_eq!(Reader::new(&encoded).integer(), Some(number));
    }
    let handshake = Credentials::from_handshake(bytes);
    assert!(handshake.is_none() || !login::is_tls_request(bytes));
    if let Some(credentials) = Credentials::from_change_user(bytes) {
        assert!(!credentials.database.contains(&0));
    }

    let mut parts = bytes.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    for cursor in tokenize(&text, Dialect::Mysql)
        .iter()
        .flat_map(Tokens::statements)
    {
        if let Err(error) = Statement::parse(cursor) {
            assert!(!error.failure.line().contains(char::is_control));
        }
    }
    let mut statements = PreparedStatements::default();
    let Ok(description) = statements.prepare(&text) else {
        return;
    };
    // No parser may stop before the end of its statement.
    let extended = format!("{text}\n)");
    assert!(prepared::parse(&extended).is_err(), "{extended}");
    let body = [
        &description.id.to_le_bytes(),
        parts.next().unwrap_or_default(),
    ]
    .concat();
    if let Ok((statement, parameters)) = statements.bind(&body) {
        assert_eq!(parameters.len(), description.parameters);
        assert_eq!(statement.columns(), description.columns);
        if let Statement::Insert(insert) = statement {
            assert_ne!(insert.count_tickets(&parameters), Ok(0));
        }
    }
}
