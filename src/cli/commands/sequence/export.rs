//! `highwater sequence export`: prints sequences as a list that `sequence import` reads.
//!
//! The list is a JSON array with one entry per line. It is printed page by page, and the closing
//! bracket comes last, so an import rejects the output of an export that failed midway.
//!
//! The rules are those of "Exports" in docs/reference/import.md.

use std::collections::BTreeSet;

use highwater_client::{Client, Consistency, ListQuery, Reads};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{Number, SequenceBody};
use serde::Serialize;

use crate::cli::args::{Connect, block_on};
use crate::cli::error::CliError;
use crate::cli::output::{Output, PipeState};
use highwater_import::PAGE_MAX;
use highwater_import::existing::value;
use highwater_import::marks::{SequenceState, UNUSED};

const EXAMPLES: &str = "\
Examples:
  highwater sequence export > sequences.json
  highwater sequence export --prefix eu. > eu.json
  highwater sequence export orders --move > moved.json

Prints each sequence's settings, mark and state as a JSON list, which
`highwater sequence import` reads. A retired sequence stays retired, unless you
name it with --move.

An export of a running cluster is not a backup: it lacks the ids that are
granted afterward, the tokens and the purged names. See `highwater backup`.";

const ACTIVE_WARNING: &str = "warning: this export is not a backup; a cluster that imports it \
    repeats the ids that this cluster grants from now on";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Sequences to export [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<SequenceName>,
    /// Export only names that start with this prefix
    #[arg(long, conflicts_with = "names")]
    prefix: Option<SequenceName>,
    /// Export these retired sequences as active, so that another cluster continues them
    #[arg(long = "move", requires = "names", conflicts_with = "prefix")]
    is_move: bool,
    #[command(flatten)]
    connect: Connect,
}

/// One sequence of the list.
#[derive(Debug, Serialize)]
struct Entry<'a> {
    sequence: &'a SequenceName,
    at_least: AtLeast,
    start: Number,
    increment: Number,
    max_value: Number,
    cache: u64,
    max_lease: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_layout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    highwater_state: Option<&'static str>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum AtLeast {
    Mark(Number),
    Unused(&'static str),
}

pub(super) fn run(args: &Args, output: &Output) -> Result<(), CliError> {
    let client = args.connect.client()?;
    block_on(export(args, &client, output))?
}

async fn export(args: &Args, client: &Client, output: &Output) -> Result<(), CliError> {
    // A stale mark could be below an id that was granted before the export.
    let reads = client.reads(Consistency::Linearizable);
    let mut printer = Printer {
        output,
        entries: 0,
        has_active: false,
    };
    if args.names.is_empty() {
        let mut query = ListQuery {
            prefix: args.prefix.clone(),
            limit: Some(PAGE_MAX),
            ..ListQuery::default()
        };
        loop {
            let page = reads.list_sequences(&query).await?;
            if printer.print(&page.sequences, args)? == PipeState::Closed {
                return Ok(());
            }
            query.after = page.next;
            if query.after.is_none() {
                break;
            }
        }
    } else {
        printer.print(&read_named(args, reads).await?, args)?;
    }
    printer.finish()
}

/// Reads every named sequence before any is printed.
async fn read_named(args: &Args, reads: Reads<'_>) -> Result<Vec<SequenceBody>, CliError> {
    let mut sequences = Vec::new();
    for name in BTreeSet::from_iter(&args.names) {
        let found = reads.sequence(name).await;
        let found = found.map_err(CliError::for_sequence(name))?;
        // Only the mark of a retired sequence is final.
        if args.is_move && !found.retired {
            return Err(CliError::usage(&format!(
                "{name} is active, so both clusters would grant the same ids; retire it first, as \
                 in docs/operate/capacity.md#move-a-sequence-to-another-cluster"
            )));
        }
        sequences.push(found);
    }
    Ok(sequences)
}

/// Returns the state of a moved sequence. An entry without a state is an ordinary line of a list,
/// whose import reports the ids that the new cluster has granted too early.
fn moved_state(found: &SequenceBody) -> Option<SequenceState> {
    // A time-based sequence has no early grants, and needs a state to be far ahead of the clock.
    found.time.map(|_| SequenceState::Active)
}

/// Prints the array in parts.
struct Printer<'a> {
    output: &'a Output,
    entries: usize,
    has_active: bool,
}

impl Printer<'_> {
    fn print(&mut self, page: &[SequenceBody], args: &Args) -> Result<PipeState, CliError> {
        let mut text = String::new();
        for found in page {
            let mut entry = self.entry(found);
            if args.is_move {
                entry.highwater_state = moved_state(found).map(SequenceState::name);
            }
            let line = serde_json::to_string(&entry).map_err(|error| CliError::Output {
                source: error.into(),
            })?;
            text.push_str(if self.entries == 0 { "[\n" } else { ",\n" });
            text.push_str(&line);
            self.entries += 1;
            self.has_active |= !found.retired;
        }
        self.output.fragment(&text)
    }

    fn entry<'a>(&self, found: &'a SequenceBody) -> Entry<'a> {
        let mut max_value = found.max_value;
        // A restore can raise a mark above the maximum, which an import rejects. A lower mark would
        // repeat ids once the maximum is raised.
        if let Some(high) = found.high.filter(|high| value(max_value) < value(*high)) {
            self.output.note(format_args!(
                "warning: {} is exhausted; its max_value {max_value} is exported as its mark, {high}",
                found.sequence
            ));
            max_value = high;
        }
        Entry {
            sequence: &found.sequence,
            // The mark of a cached sequence covers its whole window.
            at_least: found.high.map_or(AtLeast::Unused(UNUSED), AtLeast::Mark),
            start: found.start,
            increment: found.increment,
            max_value,
            cache: found.cache,
            max_lease: found.max_lease,
            time_layout: found.time.map(|layout| layout.to_string()),
            highwater_state: Some(SequenceState::of(found).name()),
        }
    }

    fn finish(self) -> Result<(), CliError> {
        if self.entries == 0 {
            self.output.note("warning: there is no sequence to export");
            return self.output.fragment("[]\n").map(drop);
        }
        self.output.fragment("\n]\n")?;
        if self.has_active {
            self.output.note(ACTIVE_WARNING);
        }
        Ok(())
    }
}
