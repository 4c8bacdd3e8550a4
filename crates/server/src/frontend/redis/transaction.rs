//! `MULTI` and `EXEC`. A transaction is one atomic batch of leases.

use highwater_common::sequence::SequenceName;
use highwater_common::wire::ProblemCode;

use super::command::{Command, CounterCommand};
use super::counters::{check_expiry, set_if_absent};
use super::reply::{Error, Reply};
use crate::frontend::session::{ClientSession, Failure, Lease};
use crate::table::GRANT_PARTS_MAX;

/// Maximum number of commands in a transaction: each lease may have an `EXPIRE`.
/// Test: `transaction_beyond_its_limits_grants_nothing`.
const QUEUED_MAX: usize = 2 * GRANT_PARTS_MAX;

/// The commands since `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    leases: Vec<Lease>,
    queued: Vec<Queued>,
    /// Set once a command is rejected. `EXEC` then applies nothing.
    pub(super) is_aborted: bool,
}

#[derive(Debug)]
enum Queued {
    Lease,
    Constant(Reply),
    SetIfAbsent(SequenceName, u64, [Reply; 2]),
}

impl Transaction {
    pub(super) fn queue(
        &mut self,
        session: &ClientSession,
        command: Command,
    ) -> Result<Reply, Error> {
        let is_lease = matches!(command, Command::Lease(_));
        if self.queued.len() >= QUEUED_MAX || is_lease && self.leases.len() >= GRANT_PARTS_MAX {
            let detail = format!(
                "a transaction can have at most {GRANT_PARTS_MAX} leases and {QUEUED_MAX} commands"
            );
            return Err(Error::invalid(detail, "use a pipeline without MULTI"));
        }
        let (command, is_expiring) = match command {
            Command::Expiring(name, inner) => {
                check_expiry(session, &name).map(|()| (*inner, true))?
            }
            command => (command, false),
        };
        session.check()?;
        let queued = match command {
            Command::Lease(lease) => {
                self.leases.push(lease);
                Queued::Lease
            }
            Command::Constant(reply) if is_expiring => Queued::Constant(reply),
            Command::Counter(CounterCommand::SetIfAbsent(name, value, replies))
                if self.leases.is_empty() =>
            {
                Queued::SetIfAbsent(name, value, replies)
            }
            _ => {
                return Err(Error::invalid(
                    "this command is not supported in a transaction",
                    "a transaction can have SETNX or SET with NX, and then only INCR, INCRBY with \
                     a positive count, and EXPIRE",
                ));
            }
        };
        self.queued.push(queued);
        Ok(Reply::Status("QUEUED"))
    }

    /// Creates the missing counters, and then grants all leases or none.
    pub(super) async fn execute(self, session: &ClientSession) -> Result<Reply, Error> {
        let mut has_created = false;
        let result = if self.is_aborted {
            let detail = "Transaction discarded because of previous errors";
            Err(Failure::new(
                ProblemCode::InvalidRequest,
                detail,
                "correct the rejected command",
            ))
        } else {
            self.apply(session, &mut has_created).await
        };
        result.map_err(|failure| {
            let failure = if has_created {
                failure.after_lease()
            } else {
                failure
            };
            Error::from(failure)
                .refine("ERR", "EXECABORT")
                .refine("REFUSED", "EXECABORT")
        })
    }

    async fn apply(
        self,
        session: &ClientSession,
        has_created: &mut bool,
    ) -> Result<Reply, Failure> {
        let mut replies = Vec::new();
        for queued in self.queued {
            replies.push(match queued {
                Queued::Lease => None,
                Queued::Constant(reply) => Some(reply),
                Queued::SetIfAbsent(name, value, [if_new, otherwise]) => {
                    let is_new = set_if_absent(session, &name, value).await?;
                    *has_created |= is_new;
                    Some(if is_new { if_new } else { otherwise })
                }
            });
        }
        let granted = if self.leases.is_empty() {
            session.check().map(|()| Vec::new())?
        } else {
            session.lease_all(&self.leases).await?
        };
        let mut ids = granted.into_iter().map(Reply::last_id);
        let replies = replies
            .into_iter()
            .filter_map(|reply| reply.or_else(|| ids.next()));
        Ok(Reply::Array(replies.collect()))
    }
}
