//! Reads the files of `sequence import`, `sequence check` and `restore --floors` with the `marks`
//! module, and prints its progress and warnings.

use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use highwater_common::sequence::SequenceName;
use highwater_server::table::Table;

use super::diagnostic::Diagnostic;
use super::error::CliError;
use super::input::Input;
use super::output::Output;
use highwater_import::marks::{List, ListError, Mark, Purpose, dump};

/// Help text that describes the formats and their limits.
pub(super) const FORMATS: &str = "\
Formats (detected from the content):
  Table with a header row    sequence,at_least
                             photos,5000
  JSON array                 [{\"sequence\":\"photos\",\"at_least\":5000}]
  JSON Lines                 {\"sequence\":\"photos\",\"at_least\":5000}
  Highwater's own list       highwater sequence export
  Plain SQL dump             pg_dump, pg_dumpall, mysqldump or mariadb-dump
  SELECT * of a table        Leaf, TinyId, Hibernate, Vitess, pg_sequences or
                             information_schema.tables

A table can be CSV or TSV from a spreadsheet, or the output of psql, mysql,
sqlite3 or sqlcmd. The optional columns are start, increment, max_value, column,
cache, max_lease and time_layout, as in `sequence create`. Numbers are exact up
to 2^64 - 1. With the word unused as at_least, an entry has only settings.

Limits: 1,000,000 entries per command. A dump can have any size. Other files can
have 256 MiB, 4,000,000 lines, and 64 KiB per line or JSON object. See
docs/reference/file-formats.md.";

/// Interval between progress lines on a terminal.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum size of one file that is not a dump.
const LIST_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Whether a command reads dumps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dumps {
    Accepted,
    /// The command needs the positions of counters, and a dump's marks also cover its rows.
    Rejected,
}

/// Reads and validates the files, prints any warnings, and returns the entries in order. It omits
/// the counters named in `skip`.
pub(super) fn read(
    files: &[PathBuf],
    skip: &[String],
    dumps: Dumps,
    output: &Output,
) -> Result<Vec<Mark>, CliError> {
    let mut marks = Vec::new();
    for file in files {
        let input = Input::open(file)?;
        if dumps == Dumps::Rejected && dump::detect(&input.head()).is_some() {
            return Err(CliError::usage(
                "--margin does not accept a dump, whose rows and AUTO_INCREMENT values follow \
                 Highwater's ids: export only the counters, as in docs/guide/migrate.md",
            ));
        }
        let mut list = List::new(&input.name, Purpose::Marks, marks);
        list.skip = skip;
        marks = read_file(input, list, "invalid_list", output)?;
    }
    Ok(marks)
}

/// Reads the floors in a list or a dump, and prints any warnings. Fails if there are none. `backup`
/// supplies the increments that a dump lacks.
pub(super) fn read_floors(
    input: Input,
    backup: &Table,
    output: &Output,
) -> Result<Vec<(SequenceName, u64)>, CliError> {
    let list = List::new(&input.name, Purpose::Floors, Vec::new());
    let settings = |name: &SequenceName| backup.get(name).map(|found| found.settings);
    let marks = read_file(input, list, "usage", output)?.into_iter();
    Ok(marks.map(|mark| mark.into_floor(settings)).collect())
}

/// Appends the entries of one file to those of `list`. `code` is the error code for invalid content.
fn read_file(
    input: Input,
    mut list: List<'_>,
    code: &'static str,
    output: &Output,
) -> Result<Vec<Mark>, CliError> {
    let dialect = dump::detect(&input.head());
    let parsed = if let Some(dialect) = dialect {
        let name = input.name.clone();
        let mut source = Progress {
            name: &name,
            size: input.size,
            source: input.stream(),
            bytes: 0,
            shown: Instant::now(),
            output,
        };
        let read = dump::read(&mut source, dialect, &mut list);
        output.progress("");
        read.map_err(|source| CliError::Read { name, source })?;
        list.finish()
    } else {
        list.parse(&input.lossy_text(LIST_BYTES_MAX)?)
    };
    let (marks, warnings) = parsed.map_err(|ListError { what, why, fix }| CliError::Input {
        code,
        diagnostic: Diagnostic::new(what).because(why).hint(fix),
    })?;
    for warning in warnings {
        output.note(warning);
    }
    Ok(marks)
}

/// Shows how much of a dump has been read.
struct Progress<'a, R> {
    name: &'a str,
    /// The size of the file, or 0 for a stream.
    size: u64,
    source: R,
    bytes: usize,
    shown: Instant,
    output: &'a Output,
}

impl<R: Read> Read for Progress<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes = self.bytes.saturating_add(count);
        if self.shown.elapsed() > PROGRESS_INTERVAL {
            self.shown = Instant::now();
            let total = (self.size > 0).then(|| format!(" of {}", self.size >> 20));
            let name = self.name;
            let read = self.bytes >> 20;
            let total = total.unwrap_or_default();
            (self.output).progress(format_args!("{name}: read {read}{total} MiB"));
        }
        Ok(count)
    }
}
