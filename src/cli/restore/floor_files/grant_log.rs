//! Finds the highest id of each sequence in grant logs. Memory grows only with the number of names.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read};

use highwater_common::sequence::SequenceName;
use highwater_server::offline::GrantLine;

use crate::cli::error::CliError;
use crate::cli::input::Input;
use crate::cli::output::Output;

/// The start of every record. It cannot occur in a JSON string, where quotes are escaped.
const RECORD_START: &str = "{\"at\":";
/// Maximum number of bytes that are read as one line.
const LINE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Default)]
struct Summary {
    highest: BTreeMap<SequenceName, u64>,
    /// The number of requests that the nodes did not log.
    missing: u64,
    torn_lines: u64,
    corrupt_lines: u64,
    /// The number of grants without a checksum.
    unverified: u64,
}

/// Returns whether `head` is the start of a grant log, whose first line may be torn.
pub(super) fn is_log(head: &str) -> bool {
    let mut lines = head.lines().map(|line| line.trim_start_matches('\0'));
    lines.any(|line| {
        line.starts_with(RECORD_START) || parse(line).is_some_and(|record| record.last.is_some())
    })
}

/// Returns the highest id of each sequence, and warns about the gaps in the log.
pub(super) fn read(input: Input, output: &Output) -> Result<BTreeMap<SequenceName, u64>, CliError> {
    let name = input.name.clone();
    let summary = match Summary::read(input.stream()) {
        Ok(summary) => summary,
        Err(source) => return Err(CliError::Read { name, source }),
    };
    for (count, what) in [
        (summary.torn_lines, "torn or invalid lines"),
        (summary.corrupt_lines, "corrupt lines that were skipped"),
        (summary.missing, "requests that were not logged"),
    ] {
        if 0 < count {
            output.note(format_args!(
                "{name}: warning: {what}: {count}; their ids may be above the floors"
            ));
        }
    }
    if 0 < summary.unverified {
        output.note(format_args!(
            "{name}: warning: lines without a checksum: {}; check that the floors are plausible",
            summary.unverified
        ));
    }
    if summary.highest.is_empty() {
        output.note(format_args!("{name}: warning: the log has no grants"));
    }
    Ok(summary.highest)
}

impl Summary {
    fn read(input: impl Read) -> io::Result<Self> {
        let mut input = BufReader::new(input);
        let mut line = Vec::new();
        let mut summary = Self::default();
        while 0 < input
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?
        {
            summary.add_line(String::from_utf8_lossy(&line).trim());
            line.clear();
        }
        Ok(summary)
    }

    fn add_line(&mut self, line: &str) {
        if let Some(record) = parse(line) {
            // A corrupt field name leaves valid JSON.
            let is_grant = record.sequence.is_some() && record.last.is_some();
            self.torn_lines += u64::from(!is_grant && record.missing.is_none());
            self.add(record);
        } else if !line.is_empty() {
            self.torn_lines += 1;
            // A torn record has no line end, so the next record continues its line.
            for record in line.split(RECORD_START).filter_map(parse_fragment) {
                self.add(record);
            }
        }
    }

    fn add(&mut self, record: GrantLine) {
        self.missing = self.missing.saturating_add(record.missing.unwrap_or(0));
        let has_checksum = record.has_checksum();
        if record.is_corrupt() {
            self.corrupt_lines += 1;
        } else if let Some((name, last)) = record.sequence.zip(record.last) {
            self.unverified += u64::from(!has_checksum);
            let highest = self.highest.entry(name).or_default();
            *highest = last.max(*highest);
        }
    }
}

fn parse(text: &str) -> Option<GrantLine> {
    serde_json::from_str(text).ok()
}

/// Parses the text after [`RECORD_START`], without its last field if that is cut off.
fn parse_fragment(text: &str) -> Option<GrantLine> {
    parse(&format!("{RECORD_START}{text}")).or_else(|| {
        let (fields, _) = text.rsplit_once(',')?;
        parse(&format!("{RECORD_START}{fields}}}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_never_changes_a_floor_and_never_drops_one_silently() {
        let line = br#"{"at":"t","sequence":"p","last":500,"index":7,"cluster":"c","term":2,"checksum":2900786948}"#;
        let intact = Summary::read(&line[..]).unwrap().highest;
        assert_eq!(intact.len(), 1);

        for bit in 0..line.len() * 8 {
            let mut line = *line;
            line[bit / 8] ^= 1 << (bit % 8);

            let summary = Summary::read(&line[..]).unwrap();

            let warns = 0 < summary.torn_lines + summary.corrupt_lines;
            let is_skipped = summary.highest.is_empty() && warns;
            assert!(summary.highest == intact || is_skipped, "bit {bit}");
        }
    }

    #[test]
    fn record_torn_at_any_byte_hides_no_other_record() {
        let torn = r#"{"at":"t","sequence":"a","first":1,"last":18446744073709551615,"new":true}"#;
        let rest = r#"{"at":"t","sequence":"b","last":9}
            {"at":"t","sequence":"b","last":3}
            {"at":"t","missing":4}
            {"at":"t","cluster":"c"}"#;

        for length in 1..=torn.len() {
            let torn = &torn[..length];
            let summary = Summary::read(format!("{torn}{rest}").as_bytes()).unwrap();

            let highest = |name: &str| {
                summary
                    .highest
                    .get(&name.parse::<SequenceName>().unwrap())
                    .copied()
            };
            assert_eq!(highest("a"), torn.contains("615,").then_some(u64::MAX));
            assert_eq!(highest("b"), Some(9));
            assert_eq!((summary.torn_lines, summary.missing), (2, 4));
        }
    }
}
