//! Parses `SELECT`.

use time::UtcDateTime;

use super::reply::{Column, ColumnType};
use super::statement::Statement;
use super::value::{Operand, Value, list, name_or_string, parenthesized};
use super::variables;
use crate::frontend::sql::{Cursor, Usage, timestamp};

/// Maximum number of columns in a `SELECT`.
/// Test: `select_has_at_most_64_columns`.
const COLUMNS_MAX: usize = 64;

pub(super) const SELECT_HINT: &str = "select up to 64 of LAST_INSERT_ID(), NEXTVAL(s), LASTVAL(s) \
    and common @@variables, without a table; or SETVAL(s, n); or NEXT n VALUES FROM s; for a \
    table with one counter per key, see docs/reference/mysql.md#counter-rows";

/// The source of a column's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Expression {
    Constant(Value),
    Autocommit,
    Database,
    LastInsertId,
    NextValue(String),
    LastValue(String),
}

impl Expression {
    fn column_type(&self) -> ColumnType {
        match self {
            Self::Constant(Value::Null | Value::Decimal(_) | Value::Text(_)) | Self::Database => {
                ColumnType::Text
            }
            Self::LastInsertId => ColumnType::Unsigned,
            _ => ColumnType::Signed,
        }
    }
}

/// Parses the rest of a `SELECT` statement.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Option<Statement> {
    let start = *cursor;
    if let Some(statement) = next_values(cursor) {
        return Some(statement);
    }
    *cursor = start;
    let statement = if cursor.eat("setval (") {
        set_value(Some(start), cursor)?
    } else {
        let items = list(cursor, |cursor| {
            let start = *cursor;
            let expression = expression(cursor)?;
            Some((column(start, cursor, expression.column_type())?, expression))
        });
        let items = items.filter(|items| items.len() <= COLUMNS_MAX)?;
        let (columns, expressions) = items.into_iter().unzip();
        Statement::Select(columns, expressions)
    };
    cursor.eat("from dual");
    cursor.eat("limit 1");
    Some(statement)
}

/// Parses Vitess's `NEXT n VALUES FROM s` and `NEXT VALUE FROM s`.
fn next_values(cursor: &mut Cursor<'_>) -> Option<Statement> {
    cursor.expect("next")?;
    let mut count = Operand::ONE;
    if !cursor.eat("value") {
        count = Operand::parse(cursor)?;
        cursor.expect("values")?;
    }
    cursor.expect("from")?;
    let sequence = cursor.object_name()?;
    Some(Statement::NextValues { sequence, count })
}

/// Parses the arguments of `SETVAL`. It must be the only column, so that a statement cannot fail
/// after half of it was applied. `start` is the position of the column, if there is one.
pub(super) fn set_value(start: Option<Cursor<'_>>, cursor: &mut Cursor<'_>) -> Option<Statement> {
    let sequence = cursor.object_name()?;
    cursor.expect(",")?;
    let value = Operand::parse(cursor)?;
    let usage = if cursor.eat_any(&[")", ", 1 )", ", true )"]) {
        Usage::Used
    } else if cursor.eat_any(&[", 0 )", ", false )"]) {
        Usage::Next
    } else {
        return None;
    };
    let column = match start {
        Some(start) => Some(column(start, cursor, ColumnType::Signed)?),
        None => None,
    };
    Some(Statement::SetValue {
        column,
        sequence,
        value,
        usage,
    })
}

/// Parses an optional alias. Without one, a column is named as its expression was written.
fn column(start: Cursor<'_>, cursor: &mut Cursor<'_>, kind: ColumnType) -> Option<Column> {
    let written = start.text_until(*cursor);
    let mut ahead = *cursor;
    let alias = if cursor.eat("as") {
        Some(name_or_string(cursor)?)
    } else if ahead.eat_any(&["from", "limit"]) {
        None
    } else {
        cursor.identifier()
    };
    Some(Column::new(alias.as_deref().unwrap_or(written), kind))
}

fn expression(cursor: &mut Cursor<'_>) -> Option<Expression> {
    let argument = |cursor: &mut Cursor<'_>| {
        let name = cursor.object_name()?;
        cursor.expect(")").map(|()| name)
    };
    if cursor.eat("last_insert_id ( )") {
        Some(Expression::LastInsertId)
    } else if cursor.eat("nextval (") {
        argument(cursor).map(Expression::NextValue)
    } else if cursor.eat("next value for") {
        cursor.object_name().map(Expression::NextValue)
    } else if cursor.eat("lastval (") {
        argument(cursor).map(Expression::LastValue)
    } else if cursor.eat("previous value for") {
        cursor.object_name().map(Expression::LastValue)
    } else if cursor.eat_any(&["database ( )", "schema ( )"]) {
        Some(Expression::Database)
    } else if cursor.eat("version ( )") {
        variables::value("version").map(Expression::Constant)
    } else if cursor.eat_any(&["user ( )", "current_user ( )", "current_user"]) {
        Some(Expression::Constant(Value::Text("highwater@%".to_owned())))
    } else if cursor.eat_any(&["now ( )", "current_timestamp ( )", "current_timestamp"]) {
        // A prepared statement is parsed again for each execution.
        Some(Expression::Constant(Value::Text(timestamp(
            UtcDateTime::now(),
        ))))
    } else if let Some(number) = cursor.sum() {
        i64::try_from(number)
            .ok()
            .map(|_| Expression::Constant(Value::Integer(number)))
    } else if cursor.eat("convert_tz") {
        // Django tests whether the server has time zone tables.
        parenthesized(cursor, Operand::parse)?;
        cursor.expect("is not null")?;
        Some(Expression::Constant(Value::Integer(0)))
    } else if cursor.eat_any(&["@ @ session .", "@ @ local .", "@ @ global .", "@ @"]) {
        match variables::name(cursor)?.as_str() {
            "identity" | "last_insert_id" => Some(Expression::LastInsertId),
            "autocommit" => Some(Expression::Autocommit),
            name => variables::value(name).map(Expression::Constant),
        }
    } else {
        match Operand::parse(cursor)? {
            Operand::Literal(value) => Some(Expression::Constant(value)),
            Operand::Parameter(_) => None,
        }
    }
}
