//! `highwater inspect`: shows the contents of a stopped node's data directory, and whether the node
//! would start from it. It also verifies and describes a backup file.

use std::path::{Path, PathBuf};

use highwater_common::sequence::SequenceName;
use highwater_common::wire::Number;
use highwater_server::offline::{
    Backup, EntryView, Inspection, MarkView, Verdict, VoteView, inspect,
};
use serde::Serialize;

use crate::cli::error::{CliError, Exit};
use crate::cli::input::Input;
use crate::cli::output::{Output, Table, or_dash};

/// Maximum number of sequences in text output. JSON output lists all of them.
const MARKS_SHOWN_MAX: usize = 50;

const EXAMPLES: &str = "\
Examples:
  highwater inspect ./highwater-data
  highwater inspect /var/lib/highwater --json
  highwater inspect photos.backup

The node must be stopped. DIR is not modified: the database is copied to TMPDIR
and opened there. High-water marks include the whole log, even entries that are
not committed. In JSON they are latest_sequences; sequences has those of the
last snapshot. Write permissions on DIR are not checked.

A backup file is verified, and shown as in the preview of `highwater restore`.

Exit codes: 0 a node would start or the backup is intact, 1 a node would refuse
to start (the first line gives the reason) or the backup is unusable, 2 DIR is
not a data directory or a backup";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Data directory of a stopped node, or a backup file
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    if is_backup(&args.directory) {
        return super::restore::describe(&args.directory, output);
    }
    let inspection = inspect(&args.directory)?;
    output.data(text(&inspection), &InspectionJson::from(&inspection))?;
    Ok(match inspection.verdict {
        Verdict::Starts => Exit::Ok,
        Verdict::Refused => Exit::Internal,
    })
}

fn is_backup(path: &Path) -> bool {
    path.is_file()
        && Input::open(path).is_ok_and(|input| Backup::has_signature(input.head().as_bytes()))
}

/// The JSON form of an inspection. Values are numbers or strings according to their sequence's id
/// form, as in the API.
#[derive(Serialize)]
struct InspectionJson<'a> {
    #[serde(flatten)]
    inspection: &'a Inspection,
    sequences: Vec<MarkJson<'a>>,
    latest_sequences: Option<Vec<MarkJson<'a>>>,
}

#[derive(Serialize)]
struct MarkJson<'a> {
    name: &'a SequenceName,
    high: Option<Number>,
    next: Option<Number>,
    retired: bool,
}

impl<'a> From<&'a Inspection> for InspectionJson<'a> {
    fn from(inspection: &'a Inspection) -> Self {
        let json = |mark: &'a MarkView| MarkJson {
            name: &mark.name,
            high: mark.high.map(|high| Number::new(high, mark.form)),
            next: mark.next.map(|next| Number::new(next, mark.form)),
            retired: mark.retired,
        };
        let latest = inspection.latest_sequences.as_ref();
        Self {
            inspection,
            sequences: inspection.sequences.iter().map(json).collect(),
            latest_sequences: latest.map(|marks| marks.iter().map(json).collect()),
        }
    }
}

fn text(inspection: &Inspection) -> String {
    let mut text = format!("{}\n\n{}", verdict(inspection), parts(inspection));
    let (all, caveat) = match &inspection.latest_sequences {
        Some(latest) => (latest, ""),
        None => (
            &inspection.sequences,
            "These marks are from the snapshot, and exclude later grants.\n",
        ),
    };
    if !all.is_empty() {
        text.push_str(&format!("\n{caveat}{}", marks(all)));
    }
    text
}

fn verdict(inspection: &Inspection) -> String {
    let cluster = inspection
        .identity
        .as_ref()
        .map(|identity| &identity.cluster);
    match (&inspection.reason, cluster) {
        (Some(reason), _) => format!("refused: {reason}"),
        (None, Some(Some(_))) => {
            "starts: the vote and all acknowledged entries are intact".to_owned()
        }
        (None, Some(None)) => "starts: the directory does not belong to a cluster yet".to_owned(),
        (None, None) => "starts: the directory is empty and would become a new node".to_owned(),
    }
}

fn parts(inspection: &Inspection) -> Table {
    let mut rows: Vec<(&str, String)> = Vec::new();
    if let Some(identity) = &inspection.identity {
        let cluster = or_dash(identity.cluster.as_ref());
        rows.push(("cluster", cluster));
        rows.push(("node", or_dash(identity.node)));
        rows.push(("incarnation", identity.incarnation.clone()));
        for member in &identity.members {
            let id = member.id;
            let api = &member.api;
            let peer = &member.peer;
            rows.push(("initial member", format!("{id}, API {api}, peer {peer}")));
        }
    }
    rows.push(("vote", or_dash(inspection.vote.map(vote))));
    if let Some(log) = &inspection.log {
        rows.push(("log", log_range(log.first, log.last, log.records)));
        rows.push(("log purged to", or_dash(log.purged.map(entry))));
        rows.push(("log committed to", or_dash(log.committed.map(entry))));
    }
    let snapshot = inspection.snapshot.as_ref();
    rows.push(("snapshot", or_dash(snapshot.map(|found| &found.file))));
    if let Some(last) = snapshot.and_then(|snapshot| snapshot.last) {
        rows.push(("snapshot up to", entry(last)));
    }
    if let Some(table) = &inspection.table {
        let sequences = table.sequences;
        let epoch = table.epoch;
        rows.push((
            "snapshot table",
            format!("{sequences} sequences, epoch {epoch}"),
        ));
        if table.purged_ranges > 0 {
            rows.push(("purged ranges", table.purged_ranges.to_string()));
        }
    }
    if let Some(superblock) = &inspection.superblock {
        let snapshot = superblock.snapshot.as_ref();
        rows.push(("superblock vote", or_dash(superblock.vote.map(vote))));
        rows.push(("superblock log", or_dash(superblock.last.map(entry))));
        rows.push(("superblock purge", or_dash(superblock.purged.map(entry))));
        rows.push(("superblock snapshot", or_dash(snapshot)));
    }
    for unreadable in &inspection.unreadable {
        let part = unreadable.part;
        let reason = &unreadable.reason;
        let why = if Some(reason) == inspection.reason.as_ref() {
            "see above"
        } else {
            reason
        };
        rows.push(("unreadable", format!("{part}: {why}")));
    }
    rows.into_iter().fold(Table::new(), |table, (what, value)| {
        table.row([what, &value])
    })
}

fn marks(all: &[MarkView]) -> String {
    let shown = all.iter().take(MARKS_SHOWN_MAX);
    let heading = Table::new().row(["SEQUENCE", "HIGH", "NEXT", "RETIRED"]);
    let table = shown.fold(heading, |table, mark| {
        let retired = if mark.retired { "yes" } else { "no" };
        table.row([
            mark.name.to_string(),
            or_dash(mark.high),
            or_dash(mark.next),
            retired.to_owned(),
        ])
    });
    match all.len().saturating_sub(MARKS_SHOWN_MAX) {
        0 => table.to_string(),
        more => format!("{table}and {more} more; use --json to list all\n"),
    }
}

fn vote(vote: VoteView) -> String {
    let VoteView {
        term,
        node,
        committed,
    } = vote;
    let granted = if committed {
        ", granted by a quorum"
    } else {
        ""
    };
    format!("term {term} for node {node}{granted}")
}

fn entry(entry: EntryView) -> String {
    let EntryView { index, term, node } = entry;
    format!("{index} (term {term}, node {node})")
}

fn log_range(first: Option<EntryView>, last: Option<EntryView>, records: u64) -> String {
    match (first, last) {
        (Some(first), Some(last)) => {
            format!("{} to {}, {records} records", entry(first), entry(last))
        }
        _ => "no records".to_owned(),
    }
}
