//! Runs statements, and keeps the transaction status that drivers rely on.
//!
//! A transaction only groups statements. Each takes effect immediately, and none is rolled back.

use highwater_common::wire::ProblemCode;

use super::error::Error;
use super::select::{CurrentValues, Rows};
use super::statement::{Access, Control, Statement};
use super::value::Value;
use super::{Backend, query, reply, settings};
use crate::frontend::sql::{Defined, Definition};

/// An open transaction block.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Transaction {
    pub(super) has_failed: bool,
    is_read_only: bool,
    /// Whether it has created, altered or dropped a sequence, which PostgreSQL could roll back.
    has_defined: bool,
}

/// The result of a statement.
pub(super) enum Outcome {
    Empty,
    /// The command tag of a statement without rows.
    Done(&'static str),
    Rows(Rows),
}

impl Backend {
    /// Fails if the transaction has failed, unless the statement recovers from that.
    pub(super) fn check_transaction(&self, statement: &Statement) -> Result<(), Error> {
        let is_allowed = *statement == Statement::Empty || is_transaction_exit(statement);
        if is_allowed || !self.transaction.is_some_and(|open| open.has_failed) {
            return Ok(());
        }
        let detail = "current transaction is aborted";
        Err(Error::new("25P02", detail, "end it with ROLLBACK"))
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.transaction.is_some_and(|open| open.is_read_only)
    }

    pub(super) fn check_writable(&self, action: &str) -> Result<(), Error> {
        if self.is_read_only() {
            let detail = format!("cannot execute {action} in a read-only transaction");
            return Err(Error::new("25006", detail, "use a read-write transaction"));
        }
        Ok(())
    }

    pub(super) async fn execute(
        &mut self,
        statement: &Statement,
        parameters: &[Value],
    ) -> Result<Outcome, Error> {
        if statement.is_health_check() {
            self.session.wait_until_healthy().await?;
        }
        match statement {
            // These two check the token themselves. A second check would charge its quota twice.
            Statement::Select(_) | Statement::Define(_) => {}
            // A client that is over its quota must still be able to end its transaction.
            _ if is_transaction_exit(statement) && self.transaction.is_some() => {
                match self.session.check() {
                    Err(failure) if failure.code == ProblemCode::Unauthenticated => {
                        return Err(failure.into());
                    }
                    _ => {}
                }
            }
            _ => self.session.check()?,
        }
        let tag = match statement {
            Statement::Empty => return Ok(Outcome::Empty),
            Statement::Select(select) => {
                return self.select(select, parameters).await.map(Outcome::Rows);
            }
            Statement::Define(definition) => Box::pin(self.define(definition)).await?,
            Statement::Control(control) => self.control(*control)?,
            Statement::Set { name, value } => settings::check(name, value).map(|()| "SET")?,
            Statement::Deallocate(name) => {
                let removed = self.statements.remove(name.as_bytes());
                removed.ok_or_else(|| query::unknown_statement(name.as_bytes()))?;
                "DEALLOCATE"
            }
            Statement::DeallocateAll => {
                self.statements.retain(|name, _| name.is_empty());
                "DEALLOCATE ALL"
            }
            Statement::CloseAll => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
            Statement::DiscardAll if self.transaction.is_some() => {
                let detail = "DISCARD ALL cannot run inside a transaction block";
                return Err(Error::new("25001", detail, "end the transaction first"));
            }
            Statement::DiscardAll => {
                self.statements.retain(|name, _| name.is_empty());
                self.portals.clear();
                self.current_values = CurrentValues::default();
                "DISCARD ALL"
            }
            Statement::DiscardSequences => {
                self.current_values = CurrentValues::default();
                "DISCARD SEQUENCES"
            }
            Statement::NoEffect(tag) => tag,
        };
        Ok(Outcome::Done(tag))
    }

    async fn define(&mut self, definition: &Definition) -> Result<&'static str, Error> {
        let tag = definition.tag();
        let name = &definition.name;
        self.check_writable(tag)?;
        if definition.execute(&self.session).await? == Defined::Skipped {
            let (state, reason) = match tag {
                "CREATE SEQUENCE" => ("42P07", "already exists"),
                _ => ("00000", "does not exist"),
            };
            let text = format!("sequence \"{name}\" {reason}, skipping");
            reply::notice(&mut self.connection.output, state, &text);
            return Ok(tag);
        }
        if tag != "ALTER SEQUENCE" {
            self.current_values.forget(name);
        }
        if let Some(transaction) = &mut self.transaction {
            transaction.has_defined = true;
        }
        Ok(tag)
    }

    fn control(&mut self, control: Control) -> Result<&'static str, Error> {
        let output = &mut self.connection.output;
        let Some(open) = &mut self.transaction else {
            let tag = match control {
                Control::Begin(tag, access) => {
                    self.transaction = Some(Transaction {
                        is_read_only: access == Some(Access::ReadOnly),
                        ..Transaction::default()
                    });
                    return Ok(tag);
                }
                Control::Savepoint(_) | Control::RollbackToSavepoint => {
                    let detail = "savepoints can only be used in transaction blocks";
                    return Err(Error::new("25P01", detail, "send BEGIN first"));
                }
                Control::SetTransaction(_) => "SET",
                Control::Commit => "COMMIT",
                Control::Rollback => "ROLLBACK",
            };
            reply::warning(output, "25P01", "there is no transaction in progress");
            return Ok(tag);
        };
        if let Control::Begin(_, Some(access)) | Control::SetTransaction(Some(access)) = control {
            open.is_read_only = access == Access::ReadOnly;
        }
        let tag = match control {
            Control::Begin(tag, _) => {
                reply::warning(output, "25001", "a transaction is already in progress");
                tag
            }
            Control::SetTransaction(_) => "SET",
            Control::Savepoint(tag) => tag,
            Control::Commit if !open.has_failed => "COMMIT",
            Control::Commit | Control::Rollback | Control::RollbackToSavepoint => {
                if open.has_defined {
                    let text = "CREATE, ALTER and DROP SEQUENCE are not rolled back";
                    reply::warning(output, "01000", text);
                }
                open.has_failed = false;
                "ROLLBACK"
            }
        };
        if let Control::Commit | Control::Rollback = control {
            self.transaction = None;
            self.portals.clear();
        }
        Ok(tag)
    }
}

fn is_transaction_exit(statement: &Statement) -> bool {
    matches!(
        statement,
        Statement::Control(Control::Commit | Control::Rollback | Control::RollbackToSavepoint)
    )
}
