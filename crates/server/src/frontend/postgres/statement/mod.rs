//! Parses the closed list of supported statements. A statement must match to its last token.

mod select;

use self::select::COLUMNS_MAX;
pub(super) use self::select::{Argument, Column, Expression, Select, Source};
use super::error::Error;
use super::value::Oid;
use crate::frontend::sql::{Cursor, Definition, Token};

/// Maximum parameters of a statement.
/// Test: `columns_and_parameters_of_a_statement_are_limited`.
pub(super) const PARAMETERS_MAX: usize = 64;

/// A supported statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Statement {
    Empty,
    Select(Select),
    Define(Definition),
    Control(Control),
    Set {
        name: String,
        value: String,
    },
    /// `DEALLOCATE` of one prepared statement.
    Deallocate(String),
    DeallocateAll,
    CloseAll,
    DiscardAll,
    DiscardSequences,
    /// A statement that resets state which this server does not have, with its command tag.
    NoEffect(&'static str),
}

/// A statement that controls a transaction. A string is its command tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Control {
    Begin(&'static str, Option<Access>),
    SetTransaction(Option<Access>),
    Commit,
    Rollback,
    /// `SAVEPOINT` or `RELEASE`.
    Savepoint(&'static str),
    /// `ROLLBACK TO` or `ROLLBACK AND CHAIN`, after which a transaction is still open.
    RollbackToSavepoint,
}

/// The access mode of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ReadWrite,
    ReadOnly,
}

impl Statement {
    /// Parses one statement. Adds the inferred type of each parameter that `types` leaves open.
    pub(super) fn parse(cursor: Cursor<'_>, types: &mut Vec<Oid>) -> Result<Self, Error> {
        if let Some(definition) =
            Definition::parse(cursor).or_else(|| Definition::parse_identity(cursor))
        {
            return Ok(Self::Define(definition?));
        }
        let mut rest = cursor;
        let statement = if rest.eat("select") {
            Select::parse(&mut rest, types).map(Self::Select)
        } else if rest.eat("show") {
            Select::parse_show(&mut rest).map(Self::Select)
        } else if rest.eat("set") {
            set(&mut rest)
        } else if let Some(control) = control(&mut rest) {
            Some(Self::Control(control))
        } else {
            rest = cursor;
            reset(&mut rest)
        };
        let statement = statement.filter(|_| rest.is_done());
        let columns = statement.as_ref().map_or(0, |it| it.columns().len());
        if columns > COLUMNS_MAX {
            let detail =
                format!("the result has {columns} columns, and the limit is {COLUMNS_MAX}");
            return Err(Error::new("0A000", detail, "use several statements"));
        }
        let statement = statement.or_else(|| Select::fixed(cursor, types).map(Self::Select));
        statement.ok_or_else(|| Error::unsupported(cursor.text()))
    }

    /// Returns whether clients use the statement to test a connection: it is empty, or it returns
    /// rows that involve no sequence.
    pub(super) fn is_health_check(&self) -> bool {
        let is_local = |column: &Column| {
            matches!(
                column.expression,
                Expression::Constant(_) | Expression::Now | Expression::Setting(_)
            )
        };
        matches!(self, Self::Empty | Self::Select(_)) && self.columns().iter().all(is_local)
    }

    /// Returns the columns of the result. A statement without a result has none.
    pub(super) fn columns(&self) -> &[Column] {
        match self {
            Self::Select(select) => &select.columns,
            _ => &[],
        }
    }
}

fn control(cursor: &mut Cursor<'_>) -> Option<Control> {
    let noise = ["work", "transaction"];
    if cursor.eat("begin") {
        cursor.eat_any(&noise);
        Some(Control::Begin("BEGIN", transaction_modes(cursor)))
    } else if cursor.eat("start transaction") {
        let access = transaction_modes(cursor);
        Some(Control::Begin("START TRANSACTION", access))
    } else if cursor.eat_any(&["commit", "end"]) {
        cursor.eat_any(&noise);
        Some(Control::Commit)
    } else if cursor.eat_any(&["rollback", "abort"]) {
        cursor.eat_any(&noise);
        if cursor.eat("and chain") {
            return Some(Control::RollbackToSavepoint);
        }
        if cursor.eat_any(&["to savepoint", "to"]) {
            return cursor.identifier().and(Some(Control::RollbackToSavepoint));
        }
        Some(Control::Rollback)
    } else if cursor.eat("savepoint") {
        (cursor.identifier()).and(Some(Control::Savepoint("SAVEPOINT")))
    } else if cursor.eat_any(&["release savepoint", "release"]) {
        cursor.identifier().and(Some(Control::Savepoint("RELEASE")))
    } else {
        None
    }
}

/// Consumes transaction modes, and returns the last access mode. Sequences ignore the others.
fn transaction_modes(cursor: &mut Cursor<'_>) -> Option<Access> {
    let ignored = [
        "isolation level serializable",
        "isolation level repeatable read",
        "isolation level read committed",
        "isolation level read uncommitted",
        "deferrable",
        "not deferrable",
        ",",
    ];
    let mut access = None;
    loop {
        if cursor.eat("read only") {
            access = Some(Access::ReadOnly);
        } else if cursor.eat("read write") {
            access = Some(Access::ReadWrite);
        } else if !cursor.eat_any(&ignored) {
            return access;
        }
    }
}

/// Parses what follows `SET`.
fn set(cursor: &mut Cursor<'_>) -> Option<Statement> {
    if cursor.eat("session authorization default") {
        return Some(Statement::NoEffect("SET"));
    }
    if cursor.eat("session characteristics as transaction") {
        let is_read_only = transaction_modes(cursor) == Some(Access::ReadOnly);
        return Some(Statement::Set {
            name: "default_transaction_read_only".to_owned(),
            value: is_read_only.to_string(),
        });
    }
    cursor.eat_any(&["session", "local"]);
    if cursor.eat("transaction") {
        let access = transaction_modes(cursor);
        return Some(Statement::Control(Control::SetTransaction(access)));
    }
    let name = if cursor.eat("time zone") {
        "timezone".to_owned()
    } else if cursor.eat("names") {
        "client_encoding".to_owned()
    } else {
        let name = cursor.object_name()?;
        cursor.eat_any(&["to", "="]).then_some(name)?
    };
    let mut value = String::new();
    while let Some(token) = cursor.token() {
        match token {
            Token::Word(text) | Token::Digits(text) => value.push_str(&text.to_ascii_lowercase()),
            Token::Text(text) | Token::Quoted(text) => value.push_str(text),
            Token::Symbol(symbol @ (',' | '.' | '-' | '+')) => value.push(*symbol),
            Token::Symbol(_) | Token::Parameter(_) => return None,
        }
    }
    Some(Statement::Set { name, value })
}

/// Parses the statements with which drivers and pools reset a connection, and those without effect.
fn reset(cursor: &mut Cursor<'_>) -> Option<Statement> {
    Some(if cursor.eat_any(&["deallocate prepare", "deallocate"]) {
        if cursor.eat("all") {
            Statement::DeallocateAll
        } else {
            Statement::Deallocate(cursor.identifier()?)
        }
    } else if cursor.eat("close all") {
        Statement::CloseAll
    } else if cursor.eat("discard all") {
        Statement::DiscardAll
    } else if cursor.eat("discard sequences") {
        Statement::DiscardSequences
    } else if cursor.eat("discard plans") {
        Statement::NoEffect("DISCARD PLANS")
    } else if cursor.eat_any(&["discard temp", "discard temporary"]) {
        Statement::NoEffect("DISCARD TEMP")
    } else if cursor.eat("alter table") {
        // Older dumps name the owner of a sequence in this form.
        cursor.object_name()?;
        cursor.expect("owner to")?;
        cursor
            .identifier()
            .and(Some(Statement::NoEffect("ALTER TABLE")))?
    } else if cursor.eat("unlisten *") {
        Statement::NoEffect("UNLISTEN")
    } else {
        cursor.expect("reset")?;
        cursor.object_name()?;
        Statement::NoEffect("RESET")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::postgres::value::{BOOL, INT2, INT4, INT8, REGCLASS, TEXT};
    use crate::frontend::sql::{Dialect, tokenize};

    fn parse(text: &str, mut types: Vec<Oid>) -> Result<Vec<Oid>, &'static str> {
        let tokens = tokenize(text, Dialect::Postgres).unwrap();
        let parsed = Statement::parse(tokens.statements().next().unwrap(), &mut types);
        parsed.map(|_| types).map_err(|error| error.state)
    }

    #[test]
    fn parameter_types_are_inferred_unless_declared() {
        let series = "SELECT nextval($1::text::regclass) FROM generate_series(1, $2)";

        assert_eq!(parse(series, vec![]), Ok(vec![TEXT, INT4]));
        assert_eq!(parse(series, vec![0, INT2]), Ok(vec![TEXT, INT2]));
        assert_eq!(
            parse("SELECT setval($1, $2, $3)", vec![]),
            Ok(vec![REGCLASS, INT8, BOOL])
        );
    }

    #[test]
    fn statement_with_an_unknown_part_is_rejected() {
        for text in [
            "SELECT nextval('s') + 1",
            "SELECT nextval('s') WHERE false",
            "SELECT nextval('s') FROM t",
            "SELECT nextval('s') FROM generate_series(1, 9, 2)",
            "SELECT nextval('s') FROM generate_series(1, 9) LIMIT 1",
            "SELECT nextval('s') FOR UPDATE",
            "SELECT nextval('s')::boolean",
            "SELECT last_value",
            "SELECT last_value FROM s FOR UPDATE",
            "SELECT t.oid, t.typname, nextval('s') FROM pg_type as t",
            "SELECT setval('s', nextval('s') + 9)",
            "SELECT nextval('s'), setval('s', 9)",
            "SELECT pg_advisory_lock(1)",
            "SELECT 1 FROM generate_series(1, 9)",
            "COMMIT PREPARED 'a'",
            "COMMIT AND CHAIN",
            "SET ROLE admin",
            "SET SCHEMA 'shop'",
        ] {
            assert_eq!(parse(text, vec![]), Err("0A000"), "{text}");
        }
    }

    #[test]
    fn error_for_too_many_columns_names_the_limit() {
        let text = format!("SELECT 1{}", ",1".repeat(32));
        let tokens = tokenize(&text, Dialect::Postgres).unwrap();

        let parsed = Statement::parse(tokens.statements().next().unwrap(), &mut Vec::new());

        let error = format!("{:?}", parsed.unwrap_err());
        assert!(error.contains("33 columns, and the limit is 32"), "{error}");
    }

    #[test]
    fn columns_and_parameters_of_a_statement_are_limited() {
        let columns = |count: usize| format!("SELECT 1{}", ",1".repeat(count - 1));

        assert!(parse(&columns(32), vec![]).is_ok());
        assert_eq!(parse(&columns(33), vec![]), Err("0A000"));
        assert!(parse("SELECT nextval($64)", vec![]).is_ok());
        assert!(parse("SELECT nextval($65)", vec![]).is_err());
    }
}
