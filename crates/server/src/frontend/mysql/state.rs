//! Runs statements, and holds what they leave behind on a connection.

use std::collections::VecDeque;

use highwater_common::sequence::Range;
use highwater_common::wire::ProblemCode;

use super::error::{COLUMN_EXHAUSTED, Error, SEQUENCE_EXHAUSTED, UNKNOWN_SEQUENCE, UNKNOWN_TABLE};
use super::reply::{AUTOCOMMIT, IN_TRANSACTION, Reply};
use super::select::Expression;
use super::statement::Statement;
use super::value::Value;
use crate::frontend::session::{
    ClientSession, Failure, Lease, Reported, Spellings, quoted, sequence_name,
};
use crate::frontend::sql::Position;

/// The number of sequences for which a connection remembers `LASTVAL`.
/// Test: `lastval_remembers_the_256_most_recent_sequences`.
const LAST_VALUES_MAX: usize = 256;
/// The number of bytes of a database's name that `DATABASE()` returns.
const DATABASE_NAME_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct State {
    /// Only `DATABASE()` uses it. All databases have the same sequences.
    database: Option<String>,
    /// `None` at first and after an error. MySQL returns 0 and the old value, which a client that has
    /// reconnected or missed the error would use as its id.
    insert_id: Option<u64>,
    /// The latest `NEXTVAL` of each sequence, oldest first.
    last_values: VecDeque<(String, u64)>,
    /// Transactions have no effect, but clients rely on the status that reports them.
    is_autocommit: bool,
    is_in_transaction: bool,
}

impl Default for State {
    fn default() -> Self {
        Self {
            database: None,
            insert_id: None,
            last_values: VecDeque::new(),
            is_autocommit: true,
            is_in_transaction: false,
        }
    }
}

impl State {
    /// Forgets everything except the database.
    pub(super) fn reset(&mut self) {
        *self = Self {
            database: self.database.take(),
            ..Self::default()
        };
    }

    pub(super) fn use_database(&mut self, name: &[u8]) {
        let name = name.get(..DATABASE_NAME_BYTES).unwrap_or(name);
        self.database = (!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned());
    }

    /// Makes `LAST_INSERT_ID()` fail until the next statement that sets it. A transient error also
    /// makes `LASTVAL` null.
    pub(super) fn forget_ids(&mut self, error: &Error) {
        if error.failure.is_transient() {
            self.last_values.clear();
        }
        self.insert_id = None;
    }

    /// Returns the status flags of a reply.
    pub(super) fn status(&self) -> u16 {
        let autocommit = if self.is_autocommit { AUTOCOMMIT } else { 0 };
        autocommit
            | if self.is_in_transaction {
                IN_TRANSACTION
            } else {
                0
            }
    }

    pub(super) async fn run(
        &mut self,
        session: &ClientSession,
        statement: Statement,
        parameters: &[Value],
    ) -> Result<Reply, Error> {
        let row = |values| Ok(Reply::Rows(statement.columns(), vec![values]));
        match &statement {
            Statement::Insert(insert) => {
                let count = insert.count_tickets(parameters)?;
                let range = lease(session, sequence_name(&insert.table)?, count.into()).await;
                let range =
                    range.map_err(|error| error.recode(SEQUENCE_EXHAUSTED, COLUMN_EXHAUSTED))?;
                // JDBC drivers derive one generated key per affected row, so `REPLACE` must not
                // count a deleted row as MySQL does.
                return Ok(self.written(range.count(), range.first()));
            }
            Statement::Increment(increment) => {
                let sequence = increment.sequence(session, parameters)?;
                let range = lease(session, sequence, increment.count(parameters)?).await?;
                return Ok(self.written(increment.affected_rows(), range.last()));
            }
            Statement::Fixed(reply) => {
                let value = |cell: Option<&str>| {
                    cell.map_or(Value::Null, |text| Value::Text(text.to_owned()))
                };
                let rows = reply.rows().map(|row| row.map(value).collect());
                return Ok(Reply::Rows(statement.columns(), rows.collect()));
            }
            Statement::Select(_, expressions) => {
                return row(self.select(session, expressions).await?);
            }
            Statement::NextValues { sequence, count } => {
                let count = count.resolve(parameters)?.integer()?;
                let range = lease(session, sequence_name(sequence)?, count).await?;
                return row(vec![Value::Integer(range.first().into())]);
            }
            Statement::SetValue {
                column,
                sequence,
                value,
                usage,
            } => {
                let value = value.resolve(parameters)?.integer()?;
                let position = Position::new(value, *usage).ok_or_else(out_of_range)?;
                let higher = position.set(session, &sequence_name(sequence)?).await?;
                if column.is_some() {
                    return row(vec![higher.map_or(Value::Integer(value), |_| Value::Null)]);
                }
            }
            Statement::DropMissing(table) => {
                if session.get_active(&sequence_name(table)?).await?.is_some() {
                    let detail = format!(
                        "table {} exists, and DROP TABLE is not supported",
                        quoted(table)
                    );
                    return Err(Error::syntax(
                        detail,
                        "to load a dump, use highwater sequence import",
                    ));
                }
            }
            Statement::Define(definition) => {
                Box::pin(definition.execute(session)).await?;
                self.is_in_transaction = false;
            }
            Statement::Use(database) => self.use_database(database.as_bytes()),
            Statement::Autocommit { is_on } => {
                // Switching it on commits.
                self.is_in_transaction &= self.is_autocommit || !is_on;
                self.is_autocommit = *is_on;
            }
            Statement::Begin => self.is_in_transaction = true,
            Statement::End => self.is_in_transaction = false,
            Statement::NoEffect => {}
        }
        Ok(Reply::OK)
    }

    fn written(&mut self, affected_rows: u64, insert_id: u64) -> Reply {
        self.insert_id = Some(insert_id);
        self.is_in_transaction |= !self.is_autocommit;
        Reply::Done {
            affected_rows,
            insert_id,
        }
    }

    /// Evaluates a row. All of its `NEXTVAL` calls are granted atomically.
    async fn select(
        &mut self,
        session: &ClientSession,
        expressions: &[Expression],
    ) -> Result<Vec<Value>, Error> {
        let mut leases = Vec::new();
        for expression in expressions {
            match expression {
                Expression::NextValue(name) => {
                    leases.push(Lease::new(sequence_name(name)?, 1, Reported::InFull)?);
                }
                Expression::LastInsertId if self.insert_id.is_none() => {
                    let detail = "LAST_INSERT_ID() has no value, because this connection has taken no id \
                        since it was opened or since its last error";
                    return Err(Error::unsupported(
                        detail,
                        "repeat the statement that takes an id, on the same connection",
                    ));
                }
                _ => {}
            }
        }
        let granted = match leases.as_slice() {
            [] => Ok(Vec::new()),
            [lease] => session.lease(lease).await.map(|range| vec![range]),
            leases => session.lease_all(leases).await,
        };
        // After a failure this yields no ids, so `LASTVAL` becomes null instead of staying stale.
        let mut ids = granted.iter().flatten().map(Range::first);
        let values = expressions.iter();
        let values = values
            .map(|expression| self.evaluate(expression, &mut ids))
            .collect();
        granted?;
        Ok(values)
    }

    fn evaluate(&mut self, expression: &Expression, ids: &mut impl Iterator<Item = u64>) -> Value {
        let number = match expression {
            Expression::Constant(value) => return value.clone(),
            Expression::Database => return self.database.clone().map_or(Value::Null, Value::Text),
            Expression::Autocommit => Some(self.is_autocommit.into()),
            Expression::LastInsertId => self.insert_id,
            Expression::LastValue(name) => {
                let found = self.last_values.iter().find(|(other, _)| other == name);
                found.map(|(_, id)| *id)
            }
            Expression::NextValue(name) => {
                let id = ids.next();
                self.last_values.retain(|(other, _)| other != name);
                self.last_values.extend(id.map(|id| (name.clone(), id)));
                if self.last_values.len() > LAST_VALUES_MAX {
                    self.last_values.pop_front();
                }
                id
            }
        };
        number.map_or(Value::Null, |number| Value::Integer(number.into()))
    }
}

/// Leases a block from a table. The reply describes it by one of its ids.
async fn lease(
    session: &ClientSession,
    name: impl Into<Spellings>,
    count: i128,
) -> Result<Range, Error> {
    let lease = Lease::new(name, count, Reported::AsOneNumber)?;
    let range = session.lease(&lease).await;
    range.map_err(|failure| Error::from(failure).recode(UNKNOWN_SEQUENCE, UNKNOWN_TABLE))
}

fn out_of_range() -> Failure {
    let hint = "use a positive value up to the sequence's MAXVALUE";
    Failure::new(
        ProblemCode::InvalidBody,
        "the value of SETVAL is out of range",
        hint,
    )
}
