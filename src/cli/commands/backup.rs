//! `highwater backup`: writes a backup file from a running node, or from the data directory of a
//! stopped one.
//!
//! The file appears under its final name only after it has been fsynced and verified. A backup for
//! standard output is verified in memory first, so it needs no writable directory.

mod old_file;

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use highwater_client::Client;
use highwater_server::offline::{Backup, BackupError, salvage};
use serde::Serialize;

use self::old_file::{OldFile, Verdict};
use crate::cli::args::{Connect, block_on};
use crate::cli::atomic_file::{Draft, IfExists, write_error};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Format, Output, or_dash};

/// Maximum size of a backup that is held in memory because it passes through a pipe. A backup of
/// 1,000,000 sequences with the longest names is less than half as large.
const PIPED_BYTES_MAX: usize = 1 << 30;

const EXAMPLES: &str = "\
Examples:
  highwater backup photos.backup              back up a running cluster
  highwater backup photos.backup --force      overwrite an existing file
  highwater backup - | gzip > photos.gz       write to standard output
  highwater backup last.backup --from-dir ./data/2
                                              recover after losing the quorum

A backup contains the tokens and every sequence's settings and high-water mark,
from one point in time after the request. It does not cover later grants, so
`highwater restore` must raise the marks. With --from-dir the node must be
stopped. Its directory is verified as at startup, and not modified.

With -, nothing is written until the whole backup is verified, and the summary
goes to standard error. Use `set -o pipefail` to see a failure in a pipeline.

Exit codes: 0 backup verified and written, 1 verification or a write failed,
4 FILE already exists and was kept, 8 no node sent a backup";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Output file, or - for standard output; written only after the backup is verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Overwrite FILE if it exists, unless it has a higher mark or is of an unrelated cluster
    #[arg(long)]
    force: bool,
    /// Read a stopped node's data directory, including its entire log, instead of the cluster
    #[arg(long, value_name = "DIR")]
    from_dir: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    if args.file == Path::new("-") {
        reject_terminal()?;
        write_stdout(args.source(), output)?;
    } else {
        write_file(args, output)?;
    }
    Ok(Exit::Ok)
}

/// Fails if standard output is a terminal.
pub(super) fn reject_terminal() -> Result<(), CliError> {
    if io::stdout().is_terminal() {
        return Err(CliError::usage(
            "cannot write a backup to a terminal; redirect standard output to a file",
        ));
    }
    Ok(())
}

/// Writes a verified backup to standard output, and its summary to standard error.
pub(super) fn write_stdout(from: Source<'_>, output: &Output) -> Result<(), CliError> {
    let mut bytes = PipedBackup::default();
    from.fetch(&mut bytes, |source| CliError::Output { source }, output)?;
    let backup = bytes.decode(Path::new("received data"))?;
    // Unlike other output, a backup is useless in part, so a closed pipe is an error.
    let mut stdout = io::stdout().lock();
    (stdout.write_all(&bytes.0))
        .and_then(|()| stdout.flush())
        .and_then(|()| sync_if_file(&stdout))
        .map_err(|source| CliError::Output { source })?;
    let summary = BackupSummary::new(Path::new("-"), &backup, bytes.0.len() as u64);
    match output.format() {
        Format::Text => output.note(summary.text("standard output")),
        Format::Json => output.note(serde_json::json!(summary)),
    }
    Ok(())
}

/// Makes redirected output durable, which also reveals a delayed write error.
fn sync_if_file(output: &impl std::os::fd::AsFd) -> io::Result<()> {
    let file = File::from(output.as_fd().try_clone_to_owned()?);
    if file.metadata()?.is_file() {
        file.sync_all()?;
    }
    Ok(())
}

fn write_file(args: &Args, output: &Output) -> Result<(), CliError> {
    let file = args.file.as_path();
    if !args.force && file.exists() {
        return Err(CliError::Exists { path: file.into() });
    }
    let failed = write_error(file);
    let directory = match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let mut draft = Draft::create(directory, file, ".highwater-backup-")?;
    let old_file = args.force.then(|| OldFile::read(file));
    args.source().fetch(&mut draft.temporary, failed, output)?;
    draft.sync()?;
    let backup = Backup::read(draft.temporary.reopen().map_err(failed)?, file)?;
    let bytes = draft.temporary.as_file().metadata().map_err(failed)?.len();

    let verdict = old_file.map(|old| old.compare(&backup)).transpose()?;
    let summary = match verdict {
        None => {
            draft.rename(IfExists::Fail)?;
            BackupSummary::new(file, &backup, bytes)
        }
        Some(Verdict::Replace) => {
            draft.rename(IfExists::Replace)?;
            BackupSummary::new(file, &backup, bytes)
        }
        Some(Verdict::KeepLater { backup, bytes }) => {
            output.note("another job has written a later backup to this file, so it was kept");
            BackupSummary::new(file, &backup, bytes)
        }
    };
    output.data(summary.text(&summary.file), &summary)
}

impl Args {
    fn source(&self) -> Source<'_> {
        let directory = self.from_dir.as_deref();
        directory.map_or(Source::Cluster(&self.connect), Source::Directory)
    }
}

/// The origin of a backup.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Cluster(&'a Connect),
    Directory(&'a Path),
}

impl Source<'_> {
    /// Writes an unverified backup to `target`. `failed` describes an error of that writer.
    fn fetch(
        self,
        target: &mut impl Write,
        failed: impl Fn(io::Error) -> CliError,
        output: &Output,
    ) -> Result<(), CliError> {
        let connect = match self {
            Self::Cluster(connect) => connect,
            Self::Directory(path) => {
                return salvage(path)?.write(BufWriter::new(target)).map_err(failed);
            }
        };
        connect.read(output, |client| {
            let downloaded = block_on(download(client, target, failed, output));
            output.progress("");
            downloaded?
        })
    }
}

async fn download(
    client: &Client,
    target: &mut impl Write,
    failed: impl Fn(io::Error) -> CliError,
    output: &Output,
) -> Result<(), CliError> {
    let mut stream = client.backup().await?;
    let mut received: u64 = 0;
    while let Some(piece) = stream.piece().await? {
        target.write_all(&piece).map_err(&failed)?;
        received = received.saturating_add(piece.len() as u64);
        output.progress(format_args!(
            "{} KiB from {}",
            received / 1024,
            stream.node()
        ));
    }
    Ok(())
}

/// The bytes of a backup that passes through a pipe, up to [`PIPED_BYTES_MAX`].
#[derive(Default)]
struct PipedBackup(Vec<u8>);

impl PipedBackup {
    /// Verifies and decodes the backup. An error names `source`.
    fn decode(&self, source: &Path) -> Result<Backup, BackupError> {
        Backup::from_bytes(&self.0, source)
    }
}

impl Write for PipedBackup {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len().saturating_add(bytes.len()) > PIPED_BYTES_MAX {
            let limit = PIPED_BYTES_MAX >> 20;
            let reason =
                format!("the backup exceeds the limit of {limit} MiB for a pipe; use a file");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A description of the backup that was written.
#[derive(Debug, Serialize)]
struct BackupSummary {
    file: String,
    bytes: u64,
    cluster: String,
    epoch: u64,
    /// Index of the last log entry in the backup.
    index: Option<u64>,
    /// When the backup was taken, in milliseconds since the Unix epoch. For a directory, it is the
    /// time of the last write, and the data may be older.
    taken_ms: u64,
    sequences: usize,
}

impl BackupSummary {
    fn new(file: &Path, backup: &Backup, bytes: u64) -> Self {
        Self {
            file: file.display().to_string(),
            bytes,
            cluster: backup.cluster.to_string(),
            epoch: backup.table.header().epoch,
            index: backup.last.map(|last| last.index()),
            taken_ms: backup.taken_ms,
            sequences: backup.table.len(),
        }
    }

    fn text(&self, file: &str) -> String {
        let Self {
            bytes,
            cluster,
            epoch,
            index,
            sequences,
            ..
        } = self;
        let index = or_dash(*index);
        let plural = if *sequences == 1 { "" } else { "s" };
        format!(
            "{file}: {sequences} sequence{plural} of cluster {cluster}, epoch {epoch}, up to log entry {index}, {bytes} bytes"
        )
    }
}
