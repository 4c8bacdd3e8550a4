//! The closed list of statements. A statement is accepted only if all of its text is recognized.

use super::counter_row::Increment;
use super::error::Error;
use super::fixed_replies::FIXED_REPLIES;
use super::reply::{Column, ColumnType};
use super::select::{self, Expression, SELECT_HINT};
use super::ticket_table::{self, CREATE_HINT, INSERT_HINT, Insert};
use super::value::{Operand, list};
use super::variables::{self, SET_HINT};
use crate::frontend::session::quoted;
use crate::frontend::sql::{Cursor, Definition, FixedReply, Usage};

const GENERAL_HINT: &str = "use REPLACE or INSERT on a ticket table, UPDATE with LAST_INSERT_ID, \
    SELECT LAST_INSERT_ID(), NEXTVAL, LASTVAL or SETVAL, CREATE TABLE, or CREATE, ALTER or DROP \
    SEQUENCE";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Statement {
    Insert(Insert),
    Increment(Increment),
    Fixed(&'static FixedReply<ColumnType>),
    Select(Vec<Column>, Vec<Expression>),
    /// Vitess's `SELECT NEXT count VALUES FROM sequence`.
    NextValues {
        sequence: String,
        count: Operand,
    },
    /// MariaDB's `SETVAL(sequence, value, is_used)`.
    SetValue {
        /// `None` after `DO`, which returns no result.
        column: Option<Column>,
        sequence: String,
        value: Operand,
        usage: Usage,
    },
    Define(Definition),
    /// `DROP TABLE IF EXISTS`, which precedes each table in a dump. It fails if the table exists.
    DropMissing(String),
    Use(String),
    Autocommit {
        is_on: bool,
    },
    Begin,
    /// `COMMIT` or `ROLLBACK`. As in MySQL, a rollback does not return ids.
    End,
    /// A savepoint, or a setting that cannot affect ids.
    NoEffect,
}

impl Statement {
    pub(super) fn parse(mut cursor: Cursor<'_>) -> Result<Self, Error> {
        type Reject = fn(String, &'static str) -> Error;
        if let Some(definition) = Definition::parse(cursor) {
            return Ok(Self::Define(definition?));
        }
        if let Some(increment) = Increment::parse(cursor) {
            return increment.map(Self::Increment);
        }
        let statement = cursor;
        let rest = &mut cursor;
        let (parsed, reject, hint): (_, Reject, _) = if rest.eat("select") {
            (select::parse(rest), Error::syntax, SELECT_HINT)
        } else if rest.eat("do setval (") {
            (select::set_value(None, rest), Error::syntax, SELECT_HINT)
        } else if rest.eat("drop table if exists") {
            (
                rest.object_name().map(Self::DropMissing),
                Error::syntax,
                GENERAL_HINT,
            )
        } else if rest.eat_any(&["insert", "replace"]) {
            (Insert::parse(rest), Error::unsupported, INSERT_HINT)
        } else if rest.eat("set") {
            (variables::parse_set(rest), Error::unsupported, SET_HINT)
        } else if rest.eat("create table") {
            let parsed = ticket_table::parse_create(rest).transpose()?;
            (parsed, Error::unsupported, CREATE_HINT)
        } else {
            (session_control(rest), Error::syntax, GENERAL_HINT)
        };
        let whole = parsed.filter(|_| cursor.is_done());
        let whole = whole.or_else(|| FixedReply::find(&FIXED_REPLIES, statement).map(Self::Fixed));
        whole.ok_or_else(|| {
            reject(
                format!("{} is not supported", quoted(statement.text())),
                hint,
            )
        })
    }

    /// Returns the columns of the result.
    pub(super) fn columns(&self) -> Vec<Column> {
        match self {
            Self::Select(columns, _) => columns.clone(),
            Self::NextValues { .. } => vec![Column::new("nextval", ColumnType::Signed)],
            Self::SetValue { column, .. } => column.iter().cloned().collect(),
            Self::Fixed(reply) => reply
                .columns
                .iter()
                .map(|&(name, kind)| Column::new(name, kind))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether clients use the statement to test a connection: it selects no id.
    pub(super) fn is_health_check(&self) -> bool {
        let is_id = |expression: &Expression| {
            matches!(
                expression,
                Expression::LastInsertId | Expression::NextValue(_) | Expression::LastValue(_)
            )
        };
        matches!(self, Self::Select(_, expressions) if !expressions.iter().any(is_id))
    }

    /// Returns whether the statement can succeed only through a call to the service.
    pub(super) fn calls_service(&self) -> bool {
        match self {
            Self::Insert(_)
            | Self::Increment(_)
            | Self::DropMissing(_)
            | Self::NextValues { .. }
            | Self::SetValue { .. }
            | Self::Define(_) => true,
            Self::Select(_, expressions) => expressions
                .iter()
                .any(|expression| matches!(expression, Expression::NextValue(_))),
            Self::Fixed(_)
            | Self::Use(_)
            | Self::Autocommit { .. }
            | Self::Begin
            | Self::End
            | Self::NoEffect => false,
        }
    }
}

fn session_control(cursor: &mut Cursor<'_>) -> Option<Statement> {
    let savepoints = [
        "savepoint",
        "release savepoint",
        "rollback to savepoint",
        "rollback to",
    ];
    if cursor.eat("use") {
        cursor.identifier().map(Statement::Use)
    } else if cursor.eat_any(&savepoints) {
        cursor.identifier().map(|_| Statement::NoEffect)
    } else if cursor.eat_any(&["begin work", "begin", "start transaction"]) {
        if !cursor.is_done() {
            list(cursor, variables::transaction_mode)?;
        }
        Some(Statement::Begin)
    } else {
        let ends = ["commit work", "commit", "rollback work", "rollback"];
        cursor.eat_any(&ends).then_some(Statement::End)
    }
}
