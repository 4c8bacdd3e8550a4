//! A connection's prepared statements, and the binary encoding of their parameters.

use std::collections::BTreeMap;

use highwater_common::wire::ProblemCode;

use super::error::{Error, TOO_MANY_STATEMENTS, UNKNOWN_STATEMENT};
use super::packet::Reader;
use super::reply::Description;
use super::statement::Statement;
use super::type_code;
use super::value::Value;
use crate::frontend::session::Failure;
use crate::frontend::sql::{Dialect, Token, tokenize};

/// Maximum number of prepared statements on one connection.
/// Test: `prepared_statements_are_limited_in_number_and_size`.
const STATEMENTS_MAX: usize = 512;
/// Maximum total size of the text of one connection's prepared statements.
/// Test: `prepared_statements_are_limited_in_number_and_size`.
const STATEMENT_BYTES_MAX: usize = 64 * 1024;
/// The bit that marks an integer as unsigned, in the byte after a parameter's type code.
const UNSIGNED_FLAG: u8 = 0x80;

#[derive(Debug, Default)]
pub(super) struct PreparedStatements {
    by_id: BTreeMap<u32, Prepared>,
    /// Survives a reset, so that a stale id cannot refer to another statement.
    last_id: u32,
}

#[derive(Debug)]
struct Prepared {
    /// Parsed again for each execution, because the size of a syntax tree is harder to limit.
    text: String,
    /// Two bytes per parameter. A client may send them with the first execution only.
    types: Vec<u8>,
    has_long_data: bool,
}

impl PreparedStatements {
    pub(super) fn prepare(&mut self, text: &str) -> Result<Description, Error> {
        let (statement, parameters) = parse(text)?;
        let bytes: usize = self.by_id.values().map(|other| other.text.len()).sum();
        let has_room =
            self.by_id.len() < STATEMENTS_MAX && bytes + text.len() <= STATEMENT_BYTES_MAX;
        let Some(id) = self.last_id.checked_add(1).filter(|_| has_room) else {
            let detail = format!(
                "a connection may have {STATEMENTS_MAX} prepared statements with \
                 {STATEMENT_BYTES_MAX} bytes in total"
            );
            let failure = Failure::new(ProblemCode::InvalidRequest, detail, "close unused ones");
            return Err(Error::new(TOO_MANY_STATEMENTS, failure));
        };
        let prepared = Prepared {
            text: text.to_owned(),
            types: Vec::new(),
            has_long_data: false,
        };
        self.by_id.insert(id, prepared);
        self.last_id = id;
        Ok(Description {
            id,
            parameters,
            columns: statement.columns(),
        })
    }

    /// Returns the statement and the parameters of a `COM_STMT_EXECUTE`.
    pub(super) fn bind(&mut self, body: &[u8]) -> Result<(Statement, Vec<Value>), Error> {
        let mut reader = Reader::new(body);
        let prepared = self.find(&mut reader)?;
        let (statement, count) = parse(&prepared.text)?;
        let values = parameters(&mut reader, count, &mut prepared.types);
        if std::mem::take(&mut prepared.has_long_data) {
            let hint = "bind an integer or a string";
            return Err(Error::unsupported(
                "streamed parameters are not supported",
                hint,
            ));
        }
        Ok((statement, values.ok_or_else(Error::malformed)?))
    }

    /// Makes the statement's next execution fail, because `COM_STMT_SEND_LONG_DATA` has no reply.
    pub(super) fn note_long_data(&mut self, body: &[u8]) {
        if let Ok(prepared) = self.find(&mut Reader::new(body)) {
            prepared.has_long_data = true;
        }
    }

    pub(super) fn reset(&mut self, body: &[u8]) -> Result<(), Error> {
        self.find(&mut Reader::new(body))?.has_long_data = false;
        Ok(())
    }

    pub(super) fn close(&mut self, body: &[u8]) {
        if let Some(id) = Reader::new(body).u32() {
            self.by_id.remove(&id);
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_id.clear();
    }

    fn find(&mut self, reader: &mut Reader<'_>) -> Result<&mut Prepared, Error> {
        let id = reader.u32().ok_or_else(Error::malformed)?;
        self.by_id.get_mut(&id).ok_or_else(|| {
            let detail = format!("prepared statement {id} does not exist");
            let failure = Failure::new(ProblemCode::InvalidRequest, detail, "prepare it again");
            Error::new(UNKNOWN_STATEMENT, failure)
        })
    }
}

/// Parses a text that must have one statement. Also returns the number of its parameters.
pub(super) fn parse(text: &str) -> Result<(Statement, usize), Error> {
    let tokens = tokenize(text, Dialect::Mysql)?;
    let mut statements = tokens.statements();
    let not_one_statement = || {
        let detail = "the text does not have exactly one statement";
        Error::syntax(detail, "prepare each statement separately")
    };
    let mut cursor = statements.next().ok_or_else(not_one_statement)?;
    if statements.next().is_some() {
        return Err(not_one_statement());
    }
    let statement = Statement::parse(cursor)?;
    let all = std::iter::from_fn(|| cursor.token());
    let count = all
        .filter(|token| matches!(token, Token::Parameter(_)))
        .count();
    Ok((statement, count))
}

fn parameters(reader: &mut Reader<'_>, count: usize, types: &mut Vec<u8>) -> Option<Vec<Value>> {
    // The server may ignore a request for a cursor, and the iteration count is always 1.
    reader.bytes(5)?;
    if count == 0 {
        return Some(Vec::new());
    }
    let nulls = reader.bytes(count.div_ceil(8))?;
    if reader.u8()? != 0 {
        *types = reader.bytes(2 * count)?.to_vec();
    }
    let mut types = Reader::new(types);
    let mut values = Vec::new();
    for index in 0..count {
        let kind = types.array()?;
        let is_null = nulls.get(index / 8)? >> (index % 8) & 1 == 1;
        values.push(if is_null {
            Value::Null
        } else {
            parameter(reader, kind)?
        });
    }
    reader.is_done().then_some(values)
}

fn parameter(reader: &mut Reader<'_>, [code, flags]: [u8; 2]) -> Option<Value> {
    let width = match code {
        type_code::TINY => 1,
        type_code::SHORT => 2,
        type_code::LONG | type_code::INT24 => 4,
        type_code::LONGLONG => 8,
        // JavaScript clients send every number as a `DOUBLE`. A whole one prints as an integer.
        type_code::FLOAT => {
            return Some(Value::Decimal(
                f32::from_le_bytes(reader.array()?).to_string(),
            ));
        }
        type_code::DOUBLE => {
            return Some(Value::Decimal(
                f64::from_le_bytes(reader.array()?).to_string(),
            ));
        }
        type_code::NULL => return Some(Value::Null),
        // Some drivers send every date as a `DATETIME`.
        type_code::TIMESTAMP | type_code::DATE | type_code::DATETIME => {
            return date(reader.string()?).map(Value::Text);
        }
        type_code::DECIMAL | type_code::NEWDECIMAL => return text(reader).map(Value::Decimal),
        type_code::VARCHAR
        | type_code::JSON
        | type_code::ENUM
        | type_code::SET
        | type_code::TINY_BLOB
        | type_code::MEDIUM_BLOB
        | type_code::LONG_BLOB
        | type_code::BLOB
        | type_code::VAR_STRING
        | type_code::STRING => return text(reader).map(Value::Text),
        _ => return None,
    };
    let number = i128::from(reader.unsigned(width)?);
    let modulus = 1 << (8 * width);
    let is_negative = flags & UNSIGNED_FLAG == 0 && modulus <= 2 * number;
    Some(Value::Integer(if is_negative {
        number - modulus
    } else {
        number
    }))
}

fn text(reader: &mut Reader<'_>) -> Option<String> {
    Some(String::from_utf8_lossy(reader.string()?).into_owned())
}

/// Returns a binary date as its literal, which has a time only if it is not midnight.
fn date(bytes: &[u8]) -> Option<String> {
    // A client may omit trailing fields that are 0.
    let mut fields = [0; 11];
    fields.get_mut(..bytes.len())?.copy_from_slice(bytes);
    let [low, high, month, day, time @ ..] = fields;
    let date = format!("{:04}-{month:02}-{day:02}", u16::from_le_bytes([low, high]));
    Some(match time {
        [0, 0, 0, 0, 0, 0, 0] => date,
        [hour, minute, second, ..] => format!("{date} {hour:02}:{minute:02}:{second:02}"),
    })
}
