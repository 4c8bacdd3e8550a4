//! Detects the kind of a `--floors` source from its content, and reads it.

mod grant_log;
mod prometheus;

use std::io::{self, Cursor, Read};
use std::path::Path;

use highwater_server::offline::{Backup, salvage};

pub(super) use self::grant_log::GrantLog;
use super::floors::{Floors, Kind, marks};
use super::source::{Part, read_parts};
use crate::cli::error::CliError;
use crate::cli::input::{HEAD_BYTES, Input, decode, display_name};
use crate::cli::mark_files::read_floors;
use crate::cli::output::Output;
use highwater_import::marks::dump;

/// Adds the floors in a file or a data directory, and prints any warnings. `unpacked` is the content
/// of a file from an archive.
pub(super) fn read(
    path: &Path,
    unpacked: Option<Vec<u8>>,
    floors: &mut Floors<'_>,
    output: &Output,
) -> Result<(), CliError> {
    if unpacked.is_none() && path != Path::new("-") && path.is_dir() {
        let source = display_name(path);
        let backup = salvage(path)?;
        add_backup(Kind::Directory, &Part { source, backup }, floors, output);
        return Ok(());
    }
    let input = match unpacked {
        Some(bytes) => Input::new(display_name(path), 0, Box::new(Cursor::new(bytes))),
        None => Input::open(path),
    };
    let result = input.and_then(|input| read_file(input, floors, output));
    result.map_err(|error| match error {
        // `restore` reports every unreadable floors file with the code `cannot_open`.
        CliError::Read { name, source } => CliError::Open { name, source },
        other => other,
    })
}

fn read_file(input: Input, floors: &mut Floors<'_>, output: &Output) -> Result<(), CliError> {
    let name = input.name.clone();
    let head = input.head();
    if head.is_empty() {
        floors.empty_files.push(name);
        return Ok(());
    }
    let kind = detect(&head);
    match kind {
        Kind::Backup => {
            for part in read_parts(input.stream(), &name)? {
                add_backup(kind, &part, floors, output);
            }
        }
        Kind::GrantLog => match GrantLog::read(input.stream()) {
            Ok(log) => log.add_to(floors, &name, output),
            Err(source) => return Err(CliError::Read { name, source }),
        },
        Kind::Prometheus => floors.add(kind, &name, prometheus::read(input, output)?),
        _ => floors.add(
            kind,
            &name,
            read_floors(input, &floors.base().table, output)?,
        ),
    }
    Ok(())
}

/// Reads enough of an input to detect its kind.
pub(super) fn read_head(input: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Returns whether a file that starts with `head` is a grant log.
pub(super) fn is_grant_log(head: &[u8]) -> bool {
    detect(&decode(head)) == Kind::GrantLog
}

/// Returns the kind of a file that starts with `head`.
fn detect(head: &str) -> Kind {
    // A JSON list can have any other keys, and any punctuation and letter case in `at_least`.
    let mut keys = head.to_ascii_lowercase();
    keys.retain(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '"' | ':'));
    let is_json_list = keys.contains("\"atleast\":");
    if Backup::has_signature(head.as_bytes()) {
        Kind::Backup
    } else if dump::detect(head).is_some() {
        Kind::Dump
    } else if !is_json_list && prometheus::is_result(head) {
        Kind::Prometheus
    } else if !is_json_list && grant_log::is_log(head) {
        Kind::GrantLog
    } else {
        Kind::Exact
    }
}

fn add_backup(kind: Kind, part: &Part, floors: &mut Floors<'_>, output: &Output) {
    let Part { source, backup } = part;
    if backup.cluster != floors.base().cluster {
        output.note(format_args!(
            "{source}: warning: these marks are from another cluster, {}",
            backup.cluster
        ));
    } else {
        output.note(format_args!(
            "{source}: warning: --floors uses only its marks; restore it together with the other \
             backups to keep its sequences, purges and token revocations"
        ));
    }
    floors.add(kind, source, marks(&backup.table));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_with_the_keys_of_another_format_is_still_a_list() {
        for text in [
            r#"{"at":"today","sequence":"p","last":1,"At Least":5}"#,
            r#"[{"metric":{},"status":"ok","sequence":"p","at_least":5}]"#,
            "HWbkup,5",
        ] {
            assert_eq!(detect(text), Kind::Exact, "{text}");
        }
    }
}
