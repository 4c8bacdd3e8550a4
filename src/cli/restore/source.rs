//! Reads concatenated backups from a file or a pipe, and chooses the one to restore.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use highwater_server::offline::Backup;
use serde::Serialize;

use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::input::display_name;
use crate::cli::output::or_dash;

/// Maximum size of one backup. A backup of 1,000,000 sequences with the longest names is less than
/// half as large.
const BACKUP_BYTES_MAX: u64 = 1 << 30;

/// One backup of an input.
pub(super) struct Part {
    /// The input's name, and the position in it if it has several backups.
    pub(super) source: String,
    pub(super) backup: Backup,
}

/// The backups of one input.
pub(super) struct Backups {
    /// The most recent backup, which is restored.
    pub(super) base: Part,
    /// The other backups, most recent first.
    pub(super) others: Vec<Part>,
}

/// A backup in the preview or the report.
#[derive(Debug, Serialize)]
pub(super) struct PartSummary {
    source: String,
    cluster: String,
    epoch: u64,
    index: Option<u64>,
}

impl Backups {
    /// Reads and verifies the backups at `path`. The path `-` is standard input.
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let name = display_name(path);
        let mut others = if path != Path::new("-") {
            match File::open(path) {
                Ok(file) => read_parts(file, &name)?,
                Err(source) => return Err(CliError::Open { name, source }),
            }
        } else if io::stdin().is_terminal() {
            return Err(CliError::usage(
                "cannot read a backup from a terminal; redirect standard input, or name a file",
            ));
        } else {
            read_parts(io::stdin(), &name)?
        };
        others.sort_by_key(|Part { backup, .. }| Reverse((recency(backup), backup.last)));
        for (one, other) in others.iter().zip(others.iter().skip(1)) {
            check_comparable(&one.summary(), &other.summary())?;
        }
        // `read_parts` rejects an input without backups.
        let base = others.remove(0);
        Ok(Self { base, others })
    }

    fn iter(&self) -> impl Iterator<Item = &Part> {
        [&self.base].into_iter().chain(&self.others)
    }

    /// Returns the cluster's most recent backup with grant rates, or else the base. A backup of a
    /// data directory has no rates, and adding one must not discard those of another backup.
    pub(super) fn rate_source(&self) -> &Part {
        let has_rates = |Part { backup, .. }: &&Part| {
            backup.cluster == self.base.backup.cluster && 0 < backup.growth.window_ms
        };
        self.iter().find(has_rates).unwrap_or(&self.base)
    }

    /// Describes each backup, starting with the base.
    pub(super) fn summaries(&self) -> Vec<PartSummary> {
        self.iter().map(Part::summary).collect()
    }

    /// Returns a paragraph that names the base, or nothing if there is only one backup.
    pub(super) fn text(&self) -> String {
        if self.others.is_empty() {
            return String::new();
        }
        let PartSummary {
            source,
            cluster,
            epoch,
            index,
        } = self.base.summary();
        let mut others = self.others.iter().map(Part::summary);
        let warning = others.find(|other| other.cluster != cluster).map(|other| {
            format!(
                "warning: {} is of cluster {}; check that {cluster} is its successor, not a clone\n",
                other.source, other.cluster
            )
        });
        let warning = warning.unwrap_or_default();
        format!(
            "using the most recent backup, {source}: cluster {cluster}, epoch {epoch}, up to log entry {}\n{warning}\n",
            or_dash(index)
        )
    }
}

impl Part {
    fn summary(&self) -> PartSummary {
        let (epoch, index) = recency(&self.backup);
        PartSummary {
            source: self.source.clone(),
            cluster: self.backup.cluster.to_string(),
            epoch,
            index,
        }
    }
}

/// Reads at least one backup from `input`.
pub(super) fn read_parts(input: impl Read, name: &str) -> Result<Vec<Part>, CliError> {
    let backups = Backup::read_all(input, Path::new(name), BACKUP_BYTES_MAX)?;
    let count = backups.len();
    let part = |(number, backup)| {
        let source = match count {
            1 => name.to_owned(),
            _ => format!("{name} ({number} of {count})"),
        };
        Part { source, backup }
    };
    Ok((1..=count).zip(backups).map(part).collect())
}

/// Returns the epoch and the log index. The term does not show which backup is more recent, because
/// a majority that was rolled back elects a leader with a higher term.
pub(super) fn recency(backup: &Backup) -> (u64, Option<u64>) {
    (
        backup.table.header().epoch,
        backup.last.map(|last| last.index()),
    )
}

fn check_comparable(one: &PartSummary, other: &PartSummary) -> Result<(), CliError> {
    if one.epoch != other.epoch || one.cluster == other.cluster {
        return Ok(());
    }
    let what = format!(
        "the backups are of different clusters with epoch {}",
        one.epoch
    );
    let why = format!(
        "{} is of cluster {}, and {} is of cluster {}",
        one.source, one.cluster, other.source, other.cluster
    );
    Err(CliError::Input {
        code: "usage",
        diagnostic: Diagnostic::new(what)
            .because(why)
            .hint("restore the backups of one cluster"),
    })
}
