//! `highwater backup`: writes a backup file from a running node, or from the data directory of a
//! stopped one.
//!
//! The file appears under its final name only after it has been fsynced and verified.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use highwater_client::Client;
use highwater_server::offline::{Backup, salvage};
use serde::Serialize;
use tempfile::NamedTempFile;

use super::args::{Connect, block_on};
use super::error::{CliError, Exit};
use super::output::{Output, or_dash};

const EXAMPLES: &str = "\
Examples:
  highwater backup photos.backup              back up a running cluster
  highwater backup photos.backup --force      overwrite an existing file
  highwater backup last.backup --from-dir ./data/2
                                              recover after losing the quorum

A backup contains every sequence's settings and high-water mark, the tokens and
the feature level, from one point in time after the request. It does not cover
later grants, so `highwater restore` must raise the marks. With --from-dir the
node must be stopped. Its directory is verified as at startup, and not modified.

Exit codes: 0 backup verified and on disk, 1 the directory failed verification,
4 FILE already exists, 8 no node sent a backup";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Output file; created only after the backup is complete and verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Overwrite FILE if it exists
    #[arg(long)]
    force: bool,
    /// Read a stopped node's data directory, including its entire log, instead of the cluster
    #[arg(long, value_name = "DIR")]
    from_dir: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let file = args.file.as_path();
    if !args.force && file.exists() {
        return Err(CliError::Exists { path: file.into() });
    }
    let failed = |source| CliError::Write {
        path: file.into(),
        source,
    };
    let directory = match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    // Create it in the target directory, so that the rename is atomic. It is deleted if dropped
    // earlier.
    let mut temporary = tempfile::Builder::new()
        .prefix(".highwater-backup-")
        .tempfile_in(directory)
        .map_err(failed)?;
    match &args.from_dir {
        Some(directory) => salvage(directory)?
            .write(BufWriter::new(temporary.as_file()))
            .map_err(failed)?,
        None => {
            let client = args.connect.client()?;
            let downloaded = block_on(download(&client, &mut temporary, (file, output)));
            output.progress("");
            downloaded??;
        }
    }
    temporary.as_file().sync_all().map_err(failed)?;
    let backup = Backup::read(temporary.reopen().map_err(failed)?, file)?;
    let bytes = temporary.as_file().metadata().map_err(failed)?.len();

    let persisted = if args.force {
        temporary.persist(file)
    } else {
        temporary.persist_noclobber(file)
    };
    persisted.map_err(|error| match error.error.kind() {
        io::ErrorKind::AlreadyExists => CliError::Exists { path: file.into() },
        _ => failed(error.error),
    })?;
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(failed)?;
    let summary = BackupSummary::new(file, &backup, bytes);
    output.data(summary.text(), &summary)?;
    Ok(Exit::Ok)
}

async fn download(
    client: &Client,
    temporary: &mut NamedTempFile,
    (file, output): (&Path, &Output),
) -> Result<(), CliError> {
    let mut stream = client.backup().await?;
    let mut received: u64 = 0;
    while let Some(piece) = stream.piece().await? {
        temporary
            .write_all(&piece)
            .map_err(|source| CliError::Write {
                path: file.into(),
                source,
            })?;
        received = received.saturating_add(piece.len() as u64);
        output.progress(format_args!(
            "{} KiB from {}",
            received / 1024,
            stream.node()
        ));
    }
    Ok(())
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
    /// When the backup was taken, in milliseconds since the Unix epoch.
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

    fn text(&self) -> String {
        let Self {
            file,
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
