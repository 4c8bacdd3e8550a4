//! Counters that use `LAST_INSERT_ID(id + n)`, in an `UPDATE` or after `ON DUPLICATE KEY UPDATE`.

use super::error::Error;
use super::value::{Operand, Value, parenthesized};
use crate::frontend::session::{ClientSession, KeyType, Row, Spellings, sequence_name};
use crate::frontend::sql::Cursor;

pub(super) const UPDATE_HINT: &str =
    "use UPDATE t SET id = LAST_INSERT_ID(id + n), optionally with WHERE name = 'key'";

/// A statement that adds to the counter in one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Increment {
    table: String,
    count: Operand,
    /// The column and the value that select the row. A table without them has one row.
    key: Option<(String, Operand)>,
    /// The counter's value in a new row, if the statement is an `INSERT`.
    initial: Option<Operand>,
}

impl Increment {
    /// Parses an `UPDATE` after its first keyword.
    pub(super) fn parse_update(cursor: &mut Cursor<'_>) -> Option<Self> {
        let table = cursor.object_name()?;
        cursor.expect("set")?;
        let (counter, count) = assignment(cursor)?;
        let mut key = None;
        if cursor.eat("where") {
            // A condition on the counter is a compare-and-set.
            let column = cursor
                .identifier()
                .filter(|column| !column.eq_ignore_ascii_case(&counter))?;
            cursor.expect("=")?;
            key = Some((column, Operand::parse(cursor)?));
        }
        cursor.eat("limit 1");
        Some(Self {
            table,
            count,
            key,
            initial: None,
        })
    }

    /// Parses an `INSERT` of one row with `ON DUPLICATE KEY UPDATE`, after its first keyword.
    pub(super) fn parse_upsert(cursor: &mut Cursor<'_>) -> Option<Self> {
        cursor.eat("into");
        let table = cursor.object_name()?;
        let columns = parenthesized(cursor, Cursor::identifier)?;
        cursor.eat_any(&["values", "value"]).then_some(())?;
        let values = parenthesized(cursor, |cursor| {
            if !cursor.eat("last_insert_id (") {
                return Operand::parse(cursor);
            }
            Operand::parse(cursor).filter(|_| cursor.eat(")"))
        });
        let values = values.filter(|values| values.len() == columns.len())?;
        cursor.expect("on duplicate key update")?;
        let (counter, count) = assignment(cursor)?;
        let (mut initial, mut keys): (Vec<_>, Vec<_>) = (columns.into_iter().zip(values))
            .partition(|(column, _)| column.eq_ignore_ascii_case(&counter));
        let (key, initial) = (
            keys.pop()?,
            initial.pop().map_or(Operand::NULL, |(_, value)| value),
        );
        keys.is_empty().then_some(Self {
            table,
            count,
            key: Some(key),
            initial: Some(initial),
        })
    }

    /// Returns the number of rows that the reply reports. For an `INSERT` it is 2, as for an
    /// existing row in MySQL, because a client may take 1 to mean that its id is the initial value.
    pub(super) fn affected_rows(&self) -> u64 {
        1 + u64::from(self.initial.is_some())
    }

    /// Returns the number of ids.
    pub(super) fn count(&self, parameters: &[Value]) -> Result<i128, Error> {
        let count = self.count.resolve(parameters)?.integer()?;
        let initial = self
            .initial
            .as_ref()
            .unwrap_or(&Operand::NULL)
            .resolve(parameters)?;
        if *initial != Value::Null && count < initial.integer()? {
            let detail = "a new counter would start below the value in the statement";
            return Err(Error::unsupported(
                detail,
                "set the start in the sequence, and insert the step as the value",
            ));
        }
        Ok(count)
    }

    /// Returns the names that the row's sequence may have.
    pub(super) fn sequence(
        &self,
        session: &ClientSession,
        parameters: &[Value],
    ) -> Result<Spellings, Error> {
        let table = &self.table;
        // A stub selects the table's only row, so the sequence is the one that `REPLACE` uses.
        let key = self
            .key
            .as_ref()
            .filter(|(column, _)| !column.eq_ignore_ascii_case("stub"));
        let Some((column, key)) = key else {
            return Ok(sequence_name(table)?.into());
        };
        let key = key.resolve(parameters)?;
        // MySQL ignores letter case and trailing spaces.
        let text = match key {
            Value::Text(text) => text.trim_end_matches(' ').to_owned(),
            Value::Decimal(number) => number.clone(),
            Value::Integer(number) => number.to_string(),
            Value::Null => String::new(),
        };
        let folded = text.to_ascii_lowercase();
        let own = format!("{table}:{folded}");
        let mut names = match (key, key.integer()) {
            // '007' may be the row 7 of an integer column, and that row may be the table's only one.
            (_, Ok(number)) if !column.to_ascii_lowercase().contains("version") => {
                vec![format!("{table}:{number}"), table.clone()]
            }
            // One character would be a stub.
            (Value::Decimal(written) | Value::Text(written), Err(_)) if 1 < written.len() => {
                vec![own.clone(), format!("{table}:{text}"), folded, text]
            }
            _ => {
                let detail = "the key must be a name of 2 or more characters, or a number that is not a version";
                return Err(Error::unsupported(detail, UPDATE_HINT));
            }
        };
        if session.has_exact_rows(table) {
            names = vec![own.clone()];
        }
        // A fallback can be a valid name even if `table:key` is too long.
        let mut valid = names.iter().filter_map(|name| sequence_name(name).ok());
        let unpadded = match valid.next() {
            Some(name) => name,
            None => sequence_name(&own)?,
        };
        Ok(Spellings::Row(Row {
            own: sequence_name(own).unwrap_or_else(|_| unpadded.clone()),
            unpadded,
            fallbacks: valid.collect(),
            key_type: match key {
                Value::Integer(_) | Value::Decimal(_) => KeyType::Number,
                Value::Text(_) | Value::Null => KeyType::Text,
            },
        }))
    }
}

/// Parses `id = LAST_INSERT_ID(id + n)`. Returns the column and `n`.
fn assignment(cursor: &mut Cursor<'_>) -> Option<(String, Operand)> {
    let counter = cursor.identifier()?;
    cursor.expect("= last_insert_id (")?;
    cursor
        .identifier()
        .filter(|read| read.eq_ignore_ascii_case(&counter))?;
    cursor.expect("+")?;
    let count = Operand::parse(cursor)?;
    cursor.expect(")").map(|()| (counter, count))
}
