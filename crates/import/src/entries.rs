//! Sends one chunk of an import to the cluster.
//!
//! One commit imports the marks to round up with their numeric settings, and another the exact ones.
//! A commit cannot carry a time layout, a retirement or the absence of a mark, so those take further
//! requests for each new sequence.
//!
//! A sequence must never exist below its listed mark (uniqueness, I1). A time-based sequence is
//! therefore imported as a counter and then converted, instead of being created and then advanced.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use highwater_client::{ChangeStatus, Changes, Client, ClientError, Consistency, Run};
use highwater_common::clock;
use highwater_common::wire::{
    AlterBody, CreateBody, ImportResult, ImportedBody, Problem, ProblemCode, SequenceBody,
};

use super::conflict::{self, Difference};
use super::existing::{Existing, is_covered, value};
use super::margin::Margin;
use super::rejections::{self, local_problem};
use super::shell::ShellCommands;
use super::targets::without_settings;
use crate::marks::{Mark, SequenceState};

/// The number of entries whose own requests are in flight together.
const CONCURRENT_ENTRIES: usize = 32;

/// The result for one entry.
#[derive(Debug)]
pub struct Sent {
    pub imported: ImportedBody,
    pub status: ChangeStatus,
    /// The fix for a rejection, if the usual one for its code does not apply.
    pub fix: Option<String>,
}

impl Sent {
    fn new(mark: &Mark, result: ImportResult, status: ChangeStatus) -> Self {
        let imported = ImportedBody {
            sequence: mark.sequence.to_string(),
            result,
            changed: result == ImportResult::Created,
            previous: None,
            high: None,
            problem: None,
        };
        Self {
            imported,
            status,
            fix: None,
        }
    }

    fn unchanged(mark: &Mark, found: &SequenceBody) -> Self {
        let mut sent = Self::new(mark, ImportResult::Unchanged, ChangeStatus::NotNeeded);
        sent.imported.previous = found.high;
        sent.imported.high = found.high;
        sent
    }

    fn rejected(mark: &Mark, problem: Problem) -> Self {
        let mut sent = Self::new(mark, ImportResult::Refused, ChangeStatus::NotNeeded);
        sent.reject(problem);
        sent
    }

    fn reject(&mut self, problem: Problem) {
        self.imported.result = ImportResult::Refused;
        self.imported.problem = Some(problem);
    }
}

/// Whether the cluster rounds an entry's mark up, to leave room for a block of ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rounding {
    Up,
    None,
}

/// The cluster that receives an import.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    pub client: &'a Client,
    pub commands: &'a ShellCommands,
    pub run: Run,
    /// The listed sequences before the import.
    pub existing: &'a Existing,
    /// The margins of all entries, or none if the import leaves no margin.
    pub margins: &'a [Margin],
}

impl<'a> Destination<'a> {
    /// Imports the entries, and returns their results in order.
    pub async fn send(self, marks: &[Mark]) -> Result<Vec<Sent>, ClientError> {
        let mut sent = concurrently(marks.iter().map(|mark| self.settle(mark))).await?;
        for rounding in [Rounding::Up, Rounding::None] {
            let open = marks.iter().zip(&mut sent);
            let open = open.filter(|(mark, it)| it.is_none() && self.rounding(mark) == rounding);
            self.commit(open.collect(), rounding).await?;
        }
        let all = marks.iter().zip(sent.into_iter().flatten());
        concurrently(all.map(|(mark, sent)| self.complete(mark, sent))).await
    }

    fn rounding(self, mark: &Mark) -> Rounding {
        // Both have chosen the next value: the first above the margin, or the source's next one.
        if !self.margins.is_empty() || mark.follows_source() {
            return Rounding::None;
        }
        Rounding::Up
    }

    /// Imports the entries in one commit, and fills in the result of each.
    async fn commit(
        self,
        entries: Vec<(&Mark, &mut Option<Sent>)>,
        rounding: Rounding,
    ) -> Result<(), ClientError> {
        if entries.is_empty() {
            return Ok(());
        }
        let bodies = Vec::from_iter(entries.iter().map(|(mark, _)| mark.body()));
        let (status, results) = match rounding {
            Rounding::Up => self.changes().import(&bodies).await?,
            Rounding::None => self.changes().import_exact(&bodies).await?,
        };
        // The client has checked that there is one result for each body.
        for ((_, sent), imported) in entries.into_iter().zip(results) {
            *sent = Some(Sent {
                imported,
                status,
                fix: None,
            });
        }
        Ok(())
    }

    fn changes(self) -> Changes<'a> {
        self.client.changes(self.run)
    }

    /// Returns the result of an entry that has no part in the common commit.
    async fn settle(self, mark: &Mark) -> Result<Option<Sent>, ClientError> {
        let found = self.existing.get(&mark.sequence);
        if let Some(problem) =
            rejections::find(mark, found, clock::unix_ms(), self.commands, self.run)
        {
            let fix = Some(problem.hint.clone());
            let sent = Sent::rejected(mark, problem);
            return Ok(Some(Sent { fix, ..sent }));
        }
        let Some(found) = found else {
            if mark.value.is_none() {
                return self.create_unused(mark).await.map(Some);
            }
            return self.check_layout(mark).await;
        };
        // The commit rejects an entry for a retired name, which a repeated import must not do.
        if found.retired {
            let agrees = mark.is_retired() && is_covered(mark, found);
            return Ok(agrees.then(|| Sent::unchanged(mark, found)));
        }
        Ok(mark.value.is_none().then(|| Sent::unchanged(mark, found)))
    }

    /// Creates a sequence without a mark. An import would set the mark 0, which skips the id 0.
    async fn create_unused(self, mark: &Mark) -> Result<Sent, ClientError> {
        let created = self
            .changes()
            .create_sequence(&mark.sequence, &mark.settings)
            .await;
        Ok(match split_rejection(created)? {
            Ok((status, found)) => {
                let result = match status {
                    ChangeStatus::Made => ImportResult::Created,
                    // A dry run has the same status whether or not it would create the sequence.
                    _ if self.run == Run::Dry => ImportResult::Created,
                    ChangeStatus::NotNeeded | ChangeStatus::Uncertain => ImportResult::Unchanged,
                };
                let mut sent = Sent::new(mark, result, status);
                sent.imported.high = found.high;
                sent
            }
            Err(problem) => Sent::rejected(mark, problem),
        })
    }

    /// Rejects the entry of a new time-based sequence if its conversion would fail, so that it does
    /// not leave a counter behind.
    async fn check_layout(self, mark: &Mark) -> Result<Option<Sent>, ClientError> {
        // A retired sequence grants nothing, so it is imported even without its layout.
        if mark.settings.time.is_none() || mark.is_retired() {
            return Ok(None);
        }
        let settings = &mark.settings;
        if let Some(problem) = self.try_create(mark, settings).await? {
            return Ok(Some(Sent::rejected(mark, problem)));
        }
        // The commit explains a mark above the maximum.
        if settings
            .max_value
            .is_some_and(|max| value(max) < mark.at_least())
        {
            return Ok(None);
        }
        // The cluster compares a start with its clock as it does the mark of a counter.
        let at_mark = CreateBody {
            start: Some(settings.start.map_or(1, value).max(mark.at_least()).into()),
            ..settings.clone()
        };
        let Some(problem) = self.try_create(mark, &at_mark).await? else {
            return Ok(None);
        };
        let create = self.commands.create(&mark.sequence, settings);
        let mut sent = Sent::rejected(mark, problem);
        sent.fix = Some(format!(
            "the mark is ahead of this cluster's clock; if the layout is right, keep the \
             sequence's clients stopped, run `{create}` and repeat the import"
        ));
        Ok(Some(sent))
    }

    /// Returns the reason why the cluster would not create this time-based sequence, if any.
    async fn try_create(
        self,
        mark: &Mark,
        settings: &CreateBody,
    ) -> Result<Option<Problem>, ClientError> {
        let dry = self.client.changes(Run::Dry);
        let rejection = split_rejection(dry.create_sequence(&mark.sequence, settings).await)?.err();
        // The commit handles a sequence that exists by now, and raises its mark.
        Ok(rejection.filter(|problem| !is_conflict(problem)))
    }

    /// Finishes a sequence that the entry has created, or compares the entry with the one that exists.
    async fn complete(self, mark: &Mark, mut sent: Sent) -> Result<Sent, ClientError> {
        let before = self.existing.get(&mark.sequence);
        let is_new = match sent.imported.result {
            ImportResult::Created => true,
            // An attempt whose response was lost has created it.
            ImportResult::Unchanged => before.is_none() && sent.status == ChangeStatus::Uncertain,
            ImportResult::Advanced | ImportResult::Refused => false,
        };
        if is_new {
            self.finish_new(mark, &mut sent).await?;
            return Ok(sent);
        }
        match &sent.imported.problem {
            Some(problem) if is_conflict(problem) => self.raise(mark, &mut sent).await?,
            // Any other rejection, such as that of a retired sequence, does not depend on the settings.
            Some(_) => return Ok(sent),
            // The commit has compared all that the entry specifies.
            None if mark.value.is_some()
                && mark.settings.time.is_none()
                && mark.state.is_none() =>
            {
                return Ok(sent);
            }
            None => {}
        }
        let found = match before {
            Some(before) => Some(before.clone()),
            None => {
                let reads = self.client.reads(Consistency::Linearizable);
                split_rejection(reads.sequence(&mark.sequence).await)?.ok()
            }
        };
        // The settings of a retired sequence have no effect.
        if let Some(found) = found.filter(|found| !(found.retired && mark.is_retired())) {
            self.report_conflict(mark, &conflict::in_entry(mark, &found), &mut sent);
        }
        Ok(sent)
    }

    /// Gives a new sequence its layout and its state.
    async fn finish_new(self, mark: &Mark, sent: &mut Sent) -> Result<(), ClientError> {
        if self.run == Run::Dry {
            return Ok(());
        }
        if mark.settings.time.is_some() && mark.value.is_some() {
            let conversion = AlterBody {
                time: mark.settings.time,
                ..AlterBody::default()
            };
            let converted = self
                .changes()
                .alter_sequence(&mark.sequence, &conversion)
                .await;
            if let Err(problem) = split_rejection(converted)?
                && !mark.is_retired()
            {
                sent.reject(problem);
                sent.fix = Some(format!(
                    "{} was imported as a counter; see docs/guide/sequences.md#convert-a-counter",
                    mark.sequence
                ));
            }
        }
        if mark.is_retired() {
            self.changes().retire_sequence(&mark.sequence).await?;
        }
        Ok(())
    }

    /// Imports only the mark of an entry that was rejected for its settings, because the sequence
    /// would otherwise keep granting the old counter's ids. The entry stays rejected.
    async fn raise(self, mark: &Mark, sent: &mut Sent) -> Result<(), ClientError> {
        let Some(at_least) = mark.value else {
            return Ok(());
        };
        let body = without_settings(&mark.sequence, at_least);
        let (status, results) = self.changes().import(&[body]).await?;
        sent.status = combine(sent.status, status);
        for raised in results {
            sent.imported.changed = raised.changed;
            sent.imported.previous = raised.previous;
            sent.imported.high = raised.high;
        }
        Ok(())
    }

    /// Rejects the entry if there are differences, and names them.
    fn report_conflict(self, mark: &Mark, differences: &[Difference], sent: &mut Sent) {
        if differences.is_empty() {
            return;
        }
        let name = &mark.sequence;
        let differs = |setting| differences.iter().any(|it| it.setting == setting);
        // The sequence may have moved here, so an import never retires one that exists.
        if differs("state") && mark.state == Some(SequenceState::Retired) {
            let retire = self.commands.retire(name);
            sent.fix = Some(format!(
                "if {name} should stay active in this cluster, add --skip {name}; otherwise run \
                 `{retire}`"
            ));
        } else if differs("time") {
            sent.fix = Some(
                "correct the line, or see docs/guide/sequences.md#convert-a-counter".to_owned(),
            );
        }
        let problem = sent
            .imported
            .problem
            .take()
            .unwrap_or_else(conflict_problem);
        sent.reject(Problem {
            detail: conflict::describe(differences),
            ..problem
        });
    }
}

/// Returns the problem for a conflict that no node has reported.
fn conflict_problem() -> Problem {
    let hint = "correct the entry, or change the sequence";
    local_problem(ProblemCode::SequenceExists, String::new(), hint)
}

fn is_conflict(problem: &Problem) -> bool {
    ProblemCode::of(problem) == Some(ProblemCode::SequenceExists)
}

/// Separates the rejection of one entry from a failure that would affect all, such as a missing scope.
fn split_rejection<T>(result: Result<T, ClientError>) -> Result<Result<T, Problem>, ClientError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(error) => match error.problem() {
            Some(problem) if is_about_entry(problem) => Ok(Err(problem.clone())),
            _ => Err(error),
        },
    }
}

fn is_about_entry(problem: &Problem) -> bool {
    matches!(problem.status, 400 | 409 | 410)
        || ProblemCode::of(problem) == Some(ProblemCode::UnknownSequence)
}

async fn concurrently<T>(
    requests: impl Iterator<Item = impl Future<Output = Result<T, ClientError>>>,
) -> Result<Vec<T>, ClientError> {
    let responses = stream::iter(requests).buffered(CONCURRENT_ENTRIES);
    responses.try_collect().await
}

/// Returns the status of two requests together.
pub fn combine(earlier: ChangeStatus, later: ChangeStatus) -> ChangeStatus {
    if earlier == ChangeStatus::Uncertain || later == ChangeStatus::NotNeeded {
        earlier
    } else {
        later
    }
}
