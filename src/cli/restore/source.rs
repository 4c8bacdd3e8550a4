//! Reads the backup to restore from a file, a named pipe or standard input.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use highwater_server::offline::Backup;

use crate::cli::backup::PipedBackup;
use crate::cli::error::CliError;
use crate::cli::input::display_name;

/// Reads and verifies the backup at `path`. The path `-` is standard input.
pub(super) fn read(path: &Path) -> Result<Backup, CliError> {
    let name = display_name(path);
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            return Err(CliError::usage(
                "cannot read a backup from a terminal; redirect standard input, or name a file",
            ));
        }
        return read_pipe(io::stdin(), name);
    }
    let file = match File::open(path) {
        Ok(file) => file,
        Err(source) => return Err(CliError::Open { name, source }),
    };
    if (file.metadata()).is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        return read_pipe(file, name);
    }
    Ok(Backup::read(file, path)?)
}

/// Reads the whole stream into memory, because the checksum at its end is verified before anything
/// is decoded.
fn read_pipe(mut pipe: impl Read, name: String) -> Result<Backup, CliError> {
    let mut bytes = PipedBackup::default();
    match io::copy(&mut pipe, &mut bytes) {
        Ok(_) => Ok(bytes.decode(Path::new(&name))?),
        Err(source) => Err(CliError::Read { name, source }),
    }
}
