//! Reads backups from files, pipes and archives, and merges them.

use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::{Path, PathBuf};

use highwater_common::clock::unix_ms;
use highwater_common::shell::quote;
use highwater_server::offline::{AdvanceEstimator, Backup, BackupError};
use highwater_server::table::MergeConflicts;
use serde::Serialize;

use super::archive::{self, Content};
use super::floor_files::{GrantLog, is_grant_log, read_head};
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;
use crate::cli::humanize::precise_duration;
use crate::cli::input::display_name;
use crate::cli::output::{Table, or_dash};

/// Maximum size of one backup, or of an archive without its grant logs. A backup of 1,000,000
/// sequences with the longest names is less than half as large.
const BACKUP_BYTES_MAX: u64 = 1 << 30;

/// One backup of an input.
pub(super) struct Part {
    /// The input's name, and the position in it if it has several backups.
    pub(super) source: String,
    pub(super) backup: Backup,
}

/// The content of the input files.
#[derive(Default)]
pub(super) struct Files {
    pub(super) parts: Vec<Part>,
    /// The names of the empty files. `reset --backup` writes one for a lost disk, and a node that
    /// has served no lease has an empty grant log.
    empty: Vec<String>,
    /// The names of the files that have backups.
    backup_names: Vec<String>,
    /// The files in archives that `--floors` names.
    pub(super) floors: Vec<(PathBuf, Vec<u8>)>,
    pub(super) grant_logs: Vec<(PathBuf, GrantLog)>,
}

/// The names of the empty files, by what they may have been meant as.
#[derive(Default)]
pub(super) struct EmptyFiles {
    pub(super) backups: Vec<String>,
    pub(super) grant_logs: Vec<String>,
}

/// The backups of one restore.
pub(super) struct Backups {
    /// The most recent backup, with the merged table of all.
    pub(super) merged: Backup,
    pub(super) conflicts: MergeConflicts,
    /// A description of each backup, most recent first.
    pub(super) summaries: Vec<PartSummary>,
    /// The Unix time of the restore.
    pub(super) now_ms: u64,
    all: Vec<Backup>,
    empty: Vec<String>,
}

/// A backup in the preview or the report.
#[derive(Debug, Clone, Serialize)]
pub(super) struct PartSummary {
    pub(super) source: String,
    cluster: String,
    epoch: u64,
    index: Option<u64>,
    age_seconds: Option<u64>,
    age_is_lower_bound: bool,
}

impl Files {
    /// Reads and verifies the backups at `paths`. The path `-` is standard input.
    ///
    /// A shell expands `--floors *.grants` to one value of the option and further paths. With
    /// `floor_files`, a path can therefore also be a grant log, on the disk or in an archive.
    pub(super) fn read(paths: &[PathBuf], floor_files: &[PathBuf]) -> Result<Self, CliError> {
        let mut files = Self::default();
        let mut unopened = Vec::new();
        for path in paths {
            match open(path) {
                Ok(input) => files.read_input(path, input, floor_files)?,
                Err(error) if floor_files.is_empty() => return Err(error),
                Err(error) => unopened.push((path, error)),
            }
        }
        for (path, error) in unopened {
            if !files.has_grant_log(path) && !files.empty.contains(&display_name(path)) {
                return Err(error);
            }
        }
        if paths.iter().all(|path| files.has_grant_log(path)) {
            return Err(CliError::usage(
                "all the files are grant logs; name a backup too",
            ));
        }
        Ok(files)
    }

    /// Sorts the empty files by their extensions, because they have no content that shows their
    /// kind. A file is of both kinds unless only one of them has a file with its extension.
    pub(super) fn empty_files(&self, floor_files: &[PathBuf]) -> EmptyFiles {
        let mut sorted = EmptyFiles::default();
        for name in &self.empty {
            let is_alike = |other: &Path| other.extension() == Path::new(name).extension();
            let is_like_backup = self.backup_names.iter().map(Path::new).any(is_alike);
            let logs = self.grant_logs.iter().map(|(path, _)| path);
            let is_like_floors = logs.chain(floor_files).any(|path| is_alike(path));
            if is_like_backup || !is_like_floors {
                sorted.backups.push(name.clone());
            }
            if is_like_floors || !is_like_backup {
                sorted.grant_logs.push(name.clone());
            }
        }
        sorted
    }

    /// Returns whether the file at `path` has been read as a source of floors.
    pub(super) fn has_floors(&self, path: &Path) -> bool {
        self.has_grant_log(path) || self.floors.iter().any(|(name, _)| name == path)
    }

    fn has_grant_log(&self, path: &Path) -> bool {
        self.grant_logs.iter().any(|(name, _)| name == path)
    }

    fn read_input(
        &mut self,
        path: &Path,
        mut input: impl Read,
        floor_files: &[PathBuf],
    ) -> Result<(), CliError> {
        let name = display_name(path);
        let failed = |source| BackupError::unreadable(Path::new(&name), source);
        let head = read_head(&mut input).map_err(failed)?;
        let input = head.as_slice().chain(input);
        if !Backup::has_signature(&head) && archive::is_archive(&head) {
            for (path, content) in archive::unpack(input, BACKUP_BYTES_MAX).map_err(failed)? {
                self.add_unpacked(path, content, floor_files)?;
            }
            return Ok(());
        }
        if !floor_files.is_empty() && is_grant_log(&head) {
            let log = GrantLog::read(input).map_err(failed)?;
            self.grant_logs.push((path.to_path_buf(), log));
            return Ok(());
        }
        self.add(name, &head, input)
    }

    /// Adds a file from an archive.
    fn add_unpacked(
        &mut self,
        path: PathBuf,
        content: Content,
        floor_files: &[PathBuf],
    ) -> Result<(), CliError> {
        let name = path.display().to_string();
        match content {
            Content::GrantLog(log) if !floor_files.is_empty() => self.grant_logs.push((path, log)),
            Content::Bytes(bytes) if floor_files.contains(&path) => self.floors.push((path, bytes)),
            Content::Bytes(bytes) if bytes.is_empty() || Backup::has_signature(&bytes) => {
                self.add(name, &bytes, bytes.as_slice())?;
            }
            Content::GrantLog(_) | Content::Bytes(_) => {
                return Err(CliError::usage(&format!(
                    "{name} is not a backup, or its header is corrupt; if it holds floors, add \
                     --floors {}",
                    quote(&name)
                )));
            }
        }
        Ok(())
    }

    /// Adds the backups in `input`, which starts with `head`.
    fn add(&mut self, name: String, head: &[u8], input: impl Read) -> Result<(), CliError> {
        if head.is_empty() {
            self.empty.push(name);
            return Ok(());
        }
        self.parts.extend(read_parts(input, &name)?);
        self.backup_names.push(name);
        Ok(())
    }
}

fn open(path: &Path) -> Result<Box<dyn Read>, CliError> {
    if path != Path::new("-") {
        let name = display_name(path);
        let file = File::open(path).map_err(|source| CliError::Open { name, source })?;
        Ok(Box::new(file))
    } else if io::stdin().is_terminal() {
        Err(CliError::usage(
            "cannot read a backup from a terminal; redirect standard input, or name a file",
        ))
    } else {
        Ok(Box::new(io::stdin()))
    }
}

impl Backups {
    /// Merges the backups. Fails if there is none, or if two clusters have the same epoch.
    pub(super) fn merge(mut parts: Vec<Part>, empty: Vec<String>) -> Result<Self, CliError> {
        let now_ms = unix_ms();
        parts.sort_by_key(|Part { backup, .. }| Reverse((recency(backup), backup.last)));
        let summaries: Vec<_> = parts.iter().map(|part| part.summary(now_ms)).collect();
        for (one, other) in summaries.iter().zip(summaries.iter().skip(1)) {
            check_comparable(one, other)?;
        }
        let all: Vec<_> = parts.into_iter().map(|part| part.backup).collect();
        let Some((base, others)) = all.split_first() else {
            let name = empty.first().map_or("the archive", String::as_str);
            return Err(BackupError::empty(Path::new(name)).into());
        };
        let others: Vec<_> = others.iter().map(|backup| &backup.table).collect();
        let (table, conflicts) = base.table.merge(&others);
        let merged = Backup {
            table,
            growth: base.growth.clone(),
            ..*base
        };
        Ok(Self {
            merged,
            conflicts,
            summaries,
            now_ms,
            all,
            empty,
        })
    }

    pub(super) fn estimator(&self) -> AdvanceEstimator<'_> {
        AdvanceEstimator {
            backups: &self.all,
            now_ms: self.now_ms,
        }
    }

    /// Returns a paragraph that lists the files, or nothing if there is only one backup.
    pub(super) fn text(&self) -> String {
        if self.summaries.len() + self.empty.len() == 1 {
            return String::new();
        }
        let mut table = Table::new().row(["FILE", "AGE", "EPOCH", "LOG ENTRY"]);
        let cluster = self.merged.cluster.to_string();
        let mut notes = String::new();
        for part in &self.summaries {
            let bound = if part.age_is_lower_bound {
                "at least "
            } else {
                ""
            };
            let age = (part.age_seconds).map(|age| format!("{bound}{}", precise_duration(age)));
            let source = part.source.clone();
            let epoch = part.epoch.to_string();
            table = table.row([source, or_dash(age), epoch, or_dash(part.index)]);
            if part.cluster != cluster {
                notes += &format!(
                    "warning: {} is of cluster {}; check that {cluster} is its successor, not a clone\n",
                    part.source, part.cluster
                );
            }
        }
        for name in &self.empty {
            table = table.row([name.as_str(), "empty file", "-", "-"]);
        }
        format!("{table}{notes}\n")
    }
}

impl Part {
    fn summary(&self, now_ms: u64) -> PartSummary {
        let (epoch, index) = recency(&self.backup);
        PartSummary {
            source: self.source.clone(),
            cluster: self.backup.cluster.to_string(),
            epoch,
            index,
            age_seconds: self.backup.age_ms(now_ms).map(|age_ms| age_ms / 1_000),
            age_is_lower_bound: self.backup.growth.window_ms == 0,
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
fn recency(backup: &Backup) -> (u64, Option<u64>) {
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
