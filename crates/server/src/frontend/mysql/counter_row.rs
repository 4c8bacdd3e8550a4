//! Counters that use `LAST_INSERT_ID(id + n)`, in an `UPDATE` or after `ON DUPLICATE KEY UPDATE`.

use super::error::Error;
use super::value::{Operand, Value, parenthesized};
use crate::frontend::session::{ClientSession, KeyType, Row, Spellings, quoted, sequence_name};
use crate::frontend::sql::{Cursor, Token};

// A client that drops a key, or a part of it, would move its rows to another counter. A joined key
// needs an import, so the hints link to that procedure.
const UPDATE_HINT: &str = "a counter row has one key and one counter; use `UPDATE t SET id = \
    LAST_INSERT_ID(id + 1) WHERE name = 'key'`, and keep your whole key as in \
    docs/reference/mysql.md#counter-rows";
const UPSERT_HINT: &str = "a counter row has one key and one counter; use `INSERT INTO t (name, id) \
    VALUES ('key', 1) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id + 1)`, and keep your whole key \
    as in docs/reference/mysql.md#counter-rows";
// A client that adds a key would move to another counter too.
const NO_KEY_HINT: &str =
    "for a table with one counter, use `UPDATE t SET id = LAST_INSERT_ID(id + 1)`";

/// The reason why a statement on a counter row is not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Unsupported {
    #[error("the statement does not list its columns, followed by VALUES")]
    NoColumnList,
    #[error("the row has no key column")]
    NoKey,
    #[error("the row has several columns besides its counter")]
    SeveralColumns,
    #[error("the statement inserts several rows")]
    SeveralRows,
    #[error("a key or a value is not a string, an integer or a parameter")]
    ComputedValue,
    #[error("the statement sets another column besides the counter")]
    SeveralAssignments,
    #[error("the statement does not set the counter to LAST_INSERT_ID(counter + n)")]
    NoIncrement,
    #[error("the statement has several conditions")]
    SeveralConditions,
    #[error("the condition does not have the form key = value")]
    OtherCondition,
    #[error("the statement has an unsupported modifier or clause")]
    OtherClause,
}

impl Unsupported {
    fn error(self, statement: Cursor<'_>, hint: &'static str) -> Error {
        let text = quoted(statement.text());
        Error::unsupported(format!("{text} is not supported: {self}"), hint)
    }
}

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
    /// Parses a whole statement. Returns `None` unless it is an `UPDATE`, or an `INSERT` with
    /// `ON DUPLICATE KEY UPDATE`.
    pub(super) fn parse(statement: Cursor<'_>) -> Option<Result<Self, Error>> {
        let mut rest = statement;
        if rest.eat("update") {
            let has_key = contains(rest, "where");
            let hint = if has_key { UPDATE_HINT } else { NO_KEY_HINT };
            let parsed = Self::parse_update(rest);
            return Some(parsed.map_err(|cause| cause.error(statement, hint)));
        }
        if rest.eat("insert") && contains(rest, "on duplicate key update") {
            let parsed = Self::parse_upsert(rest);
            return Some(parsed.map_err(|cause| match cause {
                Unsupported::NoKey => cause.error(statement, NO_KEY_HINT),
                _ => cause.error(statement, UPSERT_HINT),
            }));
        }
        None
    }

    /// Parses an `UPDATE` after its first keyword.
    fn parse_update(mut cursor: Cursor<'_>) -> Result<Self, Unsupported> {
        let table = cursor.object_name().ok_or(Unsupported::OtherClause)?;
        cursor.expect("set").ok_or(Unsupported::OtherClause)?;
        let (counter, count) = only_assignment(&mut cursor)?;
        let mut key = None;
        if cursor.eat("where") {
            key = Some(condition(&mut cursor, &counter)?);
        }
        cursor.eat("limit 1");
        if !cursor.is_done() {
            return Err(Unsupported::OtherClause);
        }
        Ok(Self {
            table,
            count,
            key,
            initial: None,
        })
    }

    /// Parses an `INSERT` of one row with `ON DUPLICATE KEY UPDATE`, after its first keyword.
    fn parse_upsert(mut cursor: Cursor<'_>) -> Result<Self, Unsupported> {
        if cursor.eat_any(&["ignore", "low_priority", "high_priority"]) {
            return Err(Unsupported::OtherClause);
        }
        cursor.eat("into");
        let table = cursor.object_name().ok_or(Unsupported::OtherClause)?;
        let row = inserted_row(&mut cursor)?;
        let update = cursor.expect("on duplicate key update");
        update.ok_or(Unsupported::OtherClause)?;
        let (counter, count) = only_assignment(&mut cursor)?;
        if !cursor.is_done() {
            return Err(Unsupported::OtherClause);
        }
        let (mut initial, mut keys): (Vec<_>, Vec<_>) = row
            .into_iter()
            .partition(|(column, _)| column.eq_ignore_ascii_case(&counter));
        let key = keys.pop().ok_or(Unsupported::NoKey)?;
        if !keys.is_empty() {
            return Err(Unsupported::SeveralColumns);
        }
        Ok(Self {
            table,
            count,
            key: Some(key),
            initial: Some(initial.pop().map_or(Operand::NULL, |(_, value)| value)),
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
        let (mut unpadded, mut others) = match (key, key.integer().ok()) {
            // '007' may be the row 7 of an integer column, and may have used the table's sequence.
            (_, Some(number)) if !column.to_ascii_lowercase().contains("version") => {
                (format!("{table}:{number}"), vec![table.clone()])
            }
            // One character would be a stub.
            (Value::Decimal(written) | Value::Text(written), None) if written.len() > 1 => {
                (own.clone(), vec![format!("{table}:{text}"), folded, text])
            }
            _ => {
                let detail = "the key must be a name of 2 or more characters, or a number that is not a version";
                let hint = match self.initial {
                    Some(_) => UPSERT_HINT,
                    None => UPDATE_HINT,
                };
                return Err(Error::unsupported(detail, hint));
            }
        };
        if session.has_exact_rows(table) {
            unpadded.clone_from(&own);
            others.clear();
        }
        let unpadded = sequence_name(unpadded)?;
        Ok(Spellings::Row(Row {
            // The key '+7' has a valid name only as a number.
            own: sequence_name(own).unwrap_or_else(|_| unpadded.clone()),
            unpadded,
            others: others.iter().flat_map(sequence_name).collect(),
            key_type: match key {
                Value::Integer(_) | Value::Decimal(_) => KeyType::Number,
                Value::Text(_) | Value::Null => KeyType::Text,
            },
        }))
    }
}

/// Parses `(name, id) VALUES ('key', 1)`. Returns each column with its value.
fn inserted_row(cursor: &mut Cursor<'_>) -> Result<Vec<(String, Operand)>, Unsupported> {
    let columns = parenthesized(cursor, Cursor::identifier).ok_or(Unsupported::NoColumnList)?;
    // The order of several key columns would be one more way to spell a name.
    if columns.len() > 2 {
        return Err(Unsupported::SeveralColumns);
    }
    if !cursor.eat_any(&["values", "value"]) {
        return Err(Unsupported::NoColumnList);
    }
    let values = parenthesized(cursor, |cursor| {
        if !cursor.eat("last_insert_id (") {
            return Operand::parse(cursor);
        }
        Operand::parse(cursor).filter(|_| cursor.eat(")"))
    });
    let values = values.ok_or(Unsupported::ComputedValue)?;
    if values.len() != columns.len() {
        return Err(Unsupported::NoColumnList);
    }
    if cursor.eat(",") {
        return Err(Unsupported::SeveralRows);
    }
    Ok(columns.into_iter().zip(values).collect())
}

/// Parses `name = 'key'` after `WHERE`.
fn condition(cursor: &mut Cursor<'_>, counter: &str) -> Result<(String, Operand), Unsupported> {
    if contains(*cursor, "and") || contains(*cursor, "or") {
        return Err(Unsupported::SeveralConditions);
    }
    let column = cursor.identifier().ok_or(Unsupported::OtherCondition)?;
    // A condition on the counter is a compare-and-set.
    if column.eq_ignore_ascii_case(counter) {
        return Err(Unsupported::OtherCondition);
    }
    cursor.expect("=").ok_or(Unsupported::OtherCondition)?;
    let key = Operand::parse(cursor).ok_or(Unsupported::ComputedValue)?;
    // The key continues, as in `1.5` or `7 + 1`.
    if cursor.eat_any(&[".", "+", "-", "*", "/", "%"]) {
        return Err(Unsupported::ComputedValue);
    }
    Ok((column, key))
}

/// Parses a list of assignments, which must have only that of the counter.
fn only_assignment(cursor: &mut Cursor<'_>) -> Result<(String, Operand), Unsupported> {
    if contains(*cursor, ",") {
        return Err(Unsupported::SeveralAssignments);
    }
    assignment(cursor).ok_or(Unsupported::NoIncrement)
}

/// Returns whether the rest of the statement has `pattern` outside parentheses.
fn contains(mut cursor: Cursor<'_>, pattern: &str) -> bool {
    let mut depth = 0_usize;
    loop {
        if depth == 0 && cursor.eat(pattern) {
            return true;
        }
        match cursor.token() {
            Some(Token::Symbol('(')) => depth += 1,
            Some(Token::Symbol(')')) => depth = depth.saturating_sub(1),
            Some(_) => {}
            None => return false,
        }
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
