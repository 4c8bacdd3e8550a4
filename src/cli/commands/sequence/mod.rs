//! `highwater sequence`: create, show, list, alter, advance, retire, purge, import, export, check,
//! time.

mod advance;
mod alter;
mod baseline;
mod check;
mod column;
mod export;
mod import;
mod purge;
mod tables;
pub(super) mod time;

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use clap::Subcommand;
use futures::TryFutureExt as _;
use highwater_client::{ChangeStatus, Client, ClientError, Consistency, ListQuery, Reads, Run};
use highwater_common::exhaustion::sort_by_urgency;
use highwater_common::sequence::{SequenceName, TimeLayout};
use highwater_common::wire::{
    Column, CreateBody, Number, Problem, ProblemCode, SequenceBody, SequencesBody,
};

use crate::cli::args::{Connect, block_on};
use crate::cli::confirmation;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use highwater_import::shell::ShellCommands;
use highwater_import::{PAGE_MAX, blocks, conflict, existing};
use tables::{exhaustion_table, list_table, table};

const EXAMPLES: &str = "\
Examples:
  highwater sequence create photos
  highwater sequence show photos
  highwater sequence list";
const CREATE_EXAMPLES: &str = "\
Examples:
  highwater sequence create photos
  highwater sequence create even --start 2 --increment 2
  highwater sequence create orders --column integer
  highwater sequence create events --time js
  highwater sequence create wide --max-value 18446744073709551615
  highwater sequence create photos --dry-run

If the sequence already exists with the same settings, the command succeeds. If
its settings differ, the command fails with exit code 4. So does creating a
retired sequence without a setting that it had, unless that was the default.";
const SHOW_EXAMPLES: &str = "\
Examples:
  highwater sequence show photos
  highwater sequence show photos --json
  highwater sequence show photos --local     # read one node's copy";
const LIST_EXAMPLES: &str = "\
Examples:
  highwater sequence list
  highwater sequence list --prefix eu.
  highwater sequence list --limit 50 --after photos
  highwater sequence list --near-end         # sequences close to exhaustion
  highwater sequence list --json";
const ALTER_EXAMPLES: &str = "\
Examples:
  highwater sequence alter photos --max-lease 100000
  highwater sequence alter photos --max-value 1000000 --dry-run
  highwater sequence alter photos --column int8 --allow-string-ids
  highwater sequence alter photos --time js

The other settings do not change, except that --time may lower the lease limit.
The command fails with exit code 4 if the new maximum is below an id that was
already granted, or if it lowers the maximum past 2^53 - 1.

Raising the maximum past 2^53 - 1 permanently turns the ids into JSON strings.
Without --allow-string-ids, the command asks for confirmation on a terminal
(exit code 2 if you decline), and otherwise fails with exit code 4.";
const ADVANCE_EXAMPLES: &str = "\
Examples:
  highwater sequence advance photos 5000     # the next id is 5001
  highwater sequence advance photos 5000 --dry-run

The high-water mark never decreases. A value at or below it skips only cached
ids. Clients keep the ids that they have already leased.

With an increment above 1, the mark is rounded up to a value of the sequence.

An advance that would use up more than half of the remaining ids needs --yes, or
your confirmation on a terminal. Otherwise it fails with exit code 2.";
const RETIRE_EXAMPLES: &str = "\
Examples:
  highwater sequence retire photos
  highwater sequence retire photos --dry-run

Leases from a retired sequence fail with exit code 4. The name keeps its
high-water mark permanently, also if you use the alias delete or rm. If you
create the sequence again, it continues above that mark. Retiring a sequence
twice is not an error.";

/// The note that precedes the result of a dry run.
const DRY_RUN_NOTE: &str = "dry run: nothing was changed";

/// The number of sequences that a note names. It counts the others.
/// Test: `warning_counts_the_names_beyond_its_limit`.
const NOTE_NAMES_MAX: usize = 20;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    verb: SequenceCommand,
}

#[derive(Debug, Subcommand)]
enum SequenceCommand {
    /// Create a sequence
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Create),
    /// Show a sequence's settings and high-water mark
    #[command(visible_alias = "get", after_help = SHOW_EXAMPLES)]
    Show(Show),
    /// List sequences by name, including retired ones
    #[command(visible_alias = "ls", after_help = LIST_EXAMPLES)]
    List(List),
    /// Change a sequence's maximum, cache or lease limit, or make it time-based
    #[command(
        after_help = ALTER_EXAMPLES,
        override_usage = "highwater sequence alter [OPTIONS] <NAME>"
    )]
    Alter(alter::Args),
    /// Raise a sequence's high-water mark to skip ids
    #[command(after_help = ADVANCE_EXAMPLES)]
    Advance(advance::Args),
    /// Stop a sequence from granting ids; its name keeps its high-water mark
    #[command(visible_aliases = ["delete", "rm"], after_help = RETIRE_EXAMPLES)]
    Retire(Change),
    /// Remove old sequences with dated names, and forbid those names permanently
    Purge(purge::Args),
    /// Create or advance sequences from a list of marks
    Import(import::Args),
    /// Print the settings and marks of sequences as a list for import
    Export(export::Args),
    /// Check that no id in a list is above its sequence's high-water mark
    Check(check::Args),
    /// Print the time at which an id of a time-based sequence was leased
    Time(time::Args),
}

#[derive(Debug, clap::Args)]
struct Read {
    /// Read the contacted node's own copy, which may be stale
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, clap::Args)]
struct Show {
    /// Sequence name
    #[arg(value_name = "NAME")]
    sequence: SequenceName,
    #[command(flatten)]
    read: Read,
}

#[derive(Debug, clap::Args)]
struct List {
    /// List only names that start with this prefix
    #[arg(long)]
    prefix: Option<SequenceName>,
    /// List only names that sort after this one
    #[arg(long, value_name = "NAME")]
    after: Option<SequenceName>,
    /// Maximum number of sequences to list [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroU32>,
    /// List only sequences that have used 80% of their ids or will be exhausted within 30 days.
    /// --limit selects the first names, which are then sorted by urgency
    #[arg(long)]
    near_end: bool,
    #[command(flatten)]
    read: Read,
}

#[derive(Debug, clap::Args)]
struct Change {
    /// Sequence name
    #[arg(value_name = "NAME")]
    sequence: SequenceName,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, clap::Args)]
struct Create {
    #[command(flatten)]
    change: Change,
    /// First id, 0 or more [default: 1]
    #[arg(long)]
    start: Option<u64>,
    /// Step between consecutive ids, 1 or more [default: 1]
    #[arg(long)]
    increment: Option<u64>,
    /// Highest id that may be granted, up to 2^64 - 1 [default: 2^53 - 1]
    #[arg(long)]
    max_value: Option<u64>,
    /// Limit the ids to the SQL type of the column that stores them, such as smallint, integer,
    /// bigint or "int unsigned"; js means 2^53 - 1
    #[arg(long, value_name = "TYPE")]
    column: Option<Column>,
    /// Number of ids that the leader reserves per commit and grants from memory. A cache is faster,
    /// but a leader change skips its unused ids. With 0, every grant is committed [default: 0]
    #[arg(long)]
    cache: Option<u64>,
    /// Maximum number of ids in one lease [default: 1000000]
    #[arg(long)]
    max_lease: Option<u64>,
    /// Make the ids follow the clock: js, snowflake, tso or SINCE_MS:SHIFT. Except with js, the
    /// maximum then defaults to 2^63 - 1
    #[arg(long, value_name = "LAYOUT")]
    time: Option<TimeLayout>,
}

pub(in crate::cli) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    match args.verb {
        SequenceCommand::Create(args) => create(&args, output)?,
        SequenceCommand::Show(args) => show(&args, output)?,
        SequenceCommand::List(args) => list(&args, output)?,
        SequenceCommand::Alter(args) => alter::run(&args, output)?,
        SequenceCommand::Advance(args) => advance::run(&args, output)?,
        SequenceCommand::Retire(args) => retire(&args, output)?,
        SequenceCommand::Purge(args) => purge::run(&args, output)?,
        SequenceCommand::Import(args) => return import::run(&args, output),
        SequenceCommand::Export(args) => export::run(&args, output)?,
        SequenceCommand::Check(args) => return check::run(&args, output),
        SequenceCommand::Time(args) => time::run(&args, output)?,
    }
    Ok(Exit::Ok)
}

fn create(args: &Create, output: &Output) -> Result<(), CliError> {
    let max_value = column::limit(args.max_value, args.column)?;
    let settings = CreateBody {
        start: args.start.map(Number::from),
        increment: args.increment.map(Number::from),
        max_value,
        column: None,
        cache: args.cache.map(Number::from),
        max_lease: args.max_lease.map(Number::from),
        time: args.time,
    };
    let Change { sequence, .. } = &args.change;
    let client = args.change.connect.client()?;
    let changes = client.changes(args.change.run());
    let created = block_on(async {
        let request = changes.create_sequence(sequence, &settings);
        let mut created = match args.change.run() {
            Run::Real => request.await,
            Run::Dry => {
                let request = request.map_ok(|(_, result)| result);
                baseline::compare(&client, sequence, output, request).await
            }
        };
        if let Err(ClientError::Refused { problem }) = &mut created {
            explain_rejection(problem, &args.change, &client, &settings).await;
        }
        created
    });
    let (change, created) = args.change.with_context(created?)?;
    let text = match change {
        ChangeStatus::Made => format!("{sequence} created"),
        ChangeStatus::NotNeeded => format!("{sequence} already exists with these settings"),
        ChangeStatus::Uncertain => format!(
            "{sequence} exists with these settings; a response was lost, so this command may have \
             created it"
        ),
    };
    args.change.print_result(output, text, &created, change)?;
    let may_be_new = !args.change.dry_run && change != ChangeStatus::NotNeeded;
    if may_be_new && first_block_overlaps(&created) {
        output.note(format_args!(
            "note: a client that uses the ids below each value as a block, as Hibernate does, can \
             repeat stored ids of {sequence}, unless you advance it to the highest one; see \
             docs/guide/protocols.md#blocks-in-sql"
        ));
    }
    Ok(())
}

/// Adds to a rejected create how its settings differ from those of the sequence.
async fn explain_rejection(
    problem: &mut Problem,
    change: &Change,
    client: &Client,
    settings: &CreateBody,
) {
    let code = ProblemCode::of(problem);
    if !matches!(
        code,
        Some(ProblemCode::SequenceExists | ProblemCode::Retired)
    ) {
        return;
    }
    let reads = client.reads(Consistency::Linearizable);
    let Ok(found) = reads.sequence(&change.sequence).await else {
        return;
    };
    if code == Some(ProblemCode::SequenceExists) {
        let differences = conflict::in_create(settings, &found);
        if !differences.is_empty() {
            problem.detail = conflict::describe(&differences);
        }
    } else if let Some(retired) = existing::settings(&found)
        && let Some(complete) = settings.completed_from(retired, found.time)
    {
        let connection = change.connect.arguments();
        let command = ShellCommands { connection }.create(&change.sequence, &complete);
        problem.hint = format!("to keep them, run `{command}`");
    }
}

/// Returns whether a new sequence's first block has ids below the start that the operator chose.
fn first_block_overlaps(created: &SequenceBody) -> bool {
    let start = existing::value(created.start);
    // A start within the first increment only selects the remainder of the ids.
    let skips_values = existing::value(created.increment) < start;
    skips_values && blocks::next_block_holds(created, start - 1)
}

/// Joins the names for a note.
fn list_names(names: &BTreeSet<&SequenceName>) -> String {
    let listed = names.iter().take(NOTE_NAMES_MAX).map(|name| name.as_str());
    let listed = Vec::from_iter(listed).join(", ");
    match names.len().saturating_sub(NOTE_NAMES_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

fn show(args: &Show, output: &Output) -> Result<(), CliError> {
    let sequence = args.read.status(&args.sequence, output)?;
    output.data(table(&sequence), &sequence)
}

fn list(args: &List, output: &Output) -> Result<(), CliError> {
    let mut listed = args.read.connect.read(output, |client| {
        let reads = args.read.of(client);
        Ok(block_on(args.collect(reads))??)
    })?;
    let table = if args.near_end {
        sort_by_urgency(&mut listed.sequences);
        exhaustion_table(&listed)
    } else {
        list_table(&listed)
    };
    output.data(table, &listed)?;
    if args.near_end && listed.estimates_pending {
        output.note(
            "the node is still measuring usage, so counters with little time left may be missing; \
             repeat the command in 5 minutes",
        );
    }
    if let Some(last) = &listed.next {
        output.note(format_args!(
            "more sequences follow; continue with --after {last}"
        ));
    }
    Ok(())
}

fn retire(args: &Change, output: &Output) -> Result<(), CliError> {
    let client = args.connect.client()?;
    let changes = client.changes(args.run());
    let request = changes.retire_sequence(&args.sequence);
    let compared = baseline::compare(&client, &args.sequence, output, request);
    let (status, retired) = args.with_context(block_on(compared)?)?;
    let name = &retired.sequence;
    let text = match retired.high {
        Some(high) => {
            format!("{name} is retired; if you create it again, it continues above {high}")
        }
        None => format!("{name} is retired; it never granted an id"),
    };
    args.print_result(output, text, &retired, status)
}

impl Change {
    fn run(&self) -> Run {
        if self.dry_run { Run::Dry } else { Run::Real }
    }

    /// Returns whether a user is at a terminal and the change is not a dry run.
    fn can_confirm(&self) -> bool {
        !self.dry_run && confirmation::has_terminal()
    }

    /// Attaches the sequence name to a client error.
    fn with_context<T>(&self, result: Result<T, ClientError>) -> Result<T, CliError> {
        result.map_err(self.connect.for_sequence(&self.sequence))
    }

    /// Prints `message`, or the resulting sequence in a dry run.
    fn print_result(
        &self,
        output: &Output,
        message: String,
        sequence: &SequenceBody,
        status: ChangeStatus,
    ) -> Result<(), CliError> {
        match self.run() {
            Run::Real => output.with_changed(message, sequence, status),
            Run::Dry => {
                self.note_dry_run(output);
                output.with_changed(table(sequence), sequence, status)
            }
        }
    }

    fn note_dry_run(&self, output: &Output) {
        if self.run() == Run::Dry {
            output.note(DRY_RUN_NOTE);
        }
    }
}

impl Read {
    fn status(&self, name: &SequenceName, output: &Output) -> Result<SequenceBody, CliError> {
        self.connect.read(output, |client| {
            block_on(self.of(client).sequence(name))?.map_err(self.connect.for_sequence(name))
        })
    }

    fn of<'a>(&self, client: &'a Client) -> Reads<'a> {
        client.reads(if self.local {
            Consistency::Local
        } else {
            Consistency::Linearizable
        })
    }
}

impl List {
    /// Fetches pages until the limit or the end of the list. Memory use is bounded by the cluster's
    /// limit on sequences.
    async fn collect(&self, reads: Reads<'_>) -> Result<SequencesBody, ClientError> {
        let mut listed = SequencesBody {
            sequences: Vec::new(),
            next: self.after.clone(),
            estimates_pending: false,
        };
        let limit = self.limit.map_or(u32::MAX, NonZeroU32::get);
        loop {
            let have = u32::try_from(listed.sequences.len()).unwrap_or(u32::MAX);
            let Some(left) = NonZeroU32::new(limit.saturating_sub(have)) else {
                return Ok(listed);
            };
            let query = ListQuery {
                prefix: self.prefix.clone(),
                after: listed.next,
                limit: Some(left.min(PAGE_MAX)),
                near_end: self.near_end,
            };
            let page = reads.list_sequences(&query).await?;
            listed.sequences.extend(page.sequences);
            listed.next = page.next;
            listed.estimates_pending |= page.estimates_pending;
            if listed.next.is_none() {
                return Ok(listed);
            }
        }
    }
}
