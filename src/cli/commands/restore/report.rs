//! The output of a completed restore.

use highwater_common::sequence::SequenceName;
use highwater_common::shell::quote;
use highwater_common::wire::Number;
use highwater_server::offline::{RaisePolicy, RestoreSummary, was_reset};
use highwater_server::table::Sequence;
use serde::Serialize;

use super::source::Backups;
use super::warnings::Warnings;
use super::{Args, SHOWN_MAX, Sources};
use crate::cli::output::{Table, or_dash};

/// The result of a restore.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    cluster: String,
    epoch: u64,
    data_dir: String,
    sequences: Vec<Row>,
    /// Whether new sequences are advanced until the operator finishes the restore.
    pending: bool,
    #[serde(flatten)]
    sources: Sources,
    #[serde(flatten)]
    pub(super) warnings: Warnings,
}

/// One sequence in the preview or the report.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) sequence: SequenceName,
    /// The high-water mark in the backup.
    high: Option<Number>,
    /// The next value that the restored cluster would grant now.
    next: Option<Number>,
    retired: bool,
}

/// The column headings for [`Row::cells`].
pub(super) const HEADING: [&str; 4] = ["SEQUENCE", "LAST IN BACKUP", "NEXT", "RETIRED"];

impl Row {
    /// Builds the row for a sequence whose high-water mark in the backup is `high`.
    pub(super) fn of(
        name: &SequenceName,
        sequence: &Sequence,
        high: Option<u64>,
        now_ms: u64,
    ) -> Self {
        let settings = &sequence.settings;
        let number = |value| Number::new(value, settings.id_form());
        Self {
            sequence: name.clone(),
            high: high.map(number),
            next: settings.next_above(sequence.position(now_ms)).map(number),
            retired: sequence.retired,
        }
    }

    pub(super) fn cells(&self) -> [String; 4] {
        let retired = if self.retired { "yes" } else { "no" };
        [
            self.sequence.to_string(),
            or_dash(self.high),
            or_dash(self.next),
            retired.to_owned(),
        ]
    }
}

impl Report {
    pub(super) fn new(
        args: &Args,
        backups: &Backups,
        restored: &RestoreSummary,
        raise: &RaisePolicy,
        sources: Sources,
    ) -> Self {
        let row = |(name, sequence)| {
            let before = backups
                .merged
                .table
                .get(name)
                .and_then(|before| before.high);
            Row::of(name, &sequence, before, raise.now_ms)
        };
        Self {
            cluster: restored.cluster.to_string(),
            epoch: restored.table.header().epoch,
            data_dir: args.data_dir.display().to_string(),
            sequences: restored.table.iter().map(row).collect(),
            pending: !restored.table.restore_steps().pending().is_empty(),
            sources,
            warnings: Warnings::new(backups, &restored.table, raise),
        }
    }

    pub(super) fn text(&self, args: &Args) -> String {
        let shown = self.sequences.iter().take(SHOWN_MAX);
        let table = shown.fold(Table::new().row(HEADING), |table, row| {
            table.row(row.cells())
        });
        let Self { cluster, epoch, .. } = self;
        let mut serve = format!("highwater serve --data-dir {}", quote(&self.data_dir));
        for (flag, address) in [("listen", &args.listen), ("peer-listen", &args.peer_listen)] {
            if let Some(address) = address {
                serve = format!("{serve} --{flag} {}", quote(&address.to_string()));
            }
        }
        let (runbook, next) = if was_reset(&args.data_dir) {
            let next = "start all nodes as before, after updating any --cluster-id";
            ("restore", next.to_owned())
        } else {
            let next = format!("{serve} --cluster-id {cluster}");
            ("restore-on-other-machines", next)
        };
        let mut more = more(self.sequences.len()) + &self.sources.floors_text();
        if self.pending {
            more.push_str("\nnew sequences are advanced too, until the restore is finished");
        }
        more.push_str(
            "\nonce the new cluster has granted ids, restoring this backup again would repeat them",
        );
        more.push_str(
            "\nbefore you start a node, read the remaining steps: docs/operate/backup.md#",
        );
        more.push_str(runbook);
        format!("{table}{more}\nrestored as cluster {cluster}, epoch {epoch}: {next}")
    }
}

/// Returns the note about sequences omitted from text output.
pub(super) fn more(sequences: usize) -> String {
    match sequences.saturating_sub(SHOWN_MAX) {
        0 => String::new(),
        more => format!("and {more} more; use --json to list all\n"),
    }
}
