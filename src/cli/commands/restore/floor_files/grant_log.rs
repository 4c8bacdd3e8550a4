//! Finds the highest id of each sequence in grant logs. Memory grows only with the number of names.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read};

use highwater_common::sequence::SequenceName;
use highwater_server::offline::GrantLine;

use crate::cli::commands::restore::floors::{Floors, GrantLogRow, Kind};
use crate::cli::input::decode_stream;
use crate::cli::output::Output;

/// The start of every record. It cannot occur in a JSON string, where quotes are escaped.
const RECORD_START: &str = "{\"at\":";
/// Maximum number of bytes that are read as one line.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// The form of a record's time up to the second, with 0 for each digit.
const TIME_FORM: &str = "0000-00-00T00:00:00";

/// The summary of a grant log.
#[derive(Default)]
pub(in crate::cli::commands::restore) struct GrantLog {
    highest: BTreeMap<SequenceName, u64>,
    grants: u64,
    /// The latest time of a grant, in UTC.
    last_grant: Option<String>,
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

impl GrantLog {
    /// Adds the highest id of each sequence to `floors`, and warns about the gaps in the log.
    pub(in crate::cli::commands::restore) fn add_to(
        self,
        floors: &mut Floors<'_>,
        name: &str,
        output: &Output,
    ) {
        for (count, what) in [
            (self.torn_lines, "torn or invalid lines"),
            (self.corrupt_lines, "corrupt lines that were skipped"),
            (self.missing, "requests that were not logged"),
        ] {
            if count > 0 {
                output.note(format_args!(
                    "{name}: warning: {what}: {count}; their ids may be above the floors"
                ));
            }
        }
        if self.unverified > 0 {
            output.note(format_args!(
                "{name}: warning: lines without a checksum: {}; check that the floors are plausible",
                self.unverified
            ));
        }
        if self.highest.is_empty() {
            output.note(format_args!("{name}: warning: the log has no grants"));
        }
        floors.add(Kind::GrantLog, name, self.highest);
        floors.grant_logs.push(GrantLogRow {
            source: name.to_owned(),
            grants: self.grants,
            last_grant: self.last_grant,
        });
    }

    pub(in crate::cli::commands::restore) fn read(input: impl Read) -> io::Result<Self> {
        let mut input = BufReader::new(decode_stream(input));
        let mut line = Vec::new();
        let mut summary = Self::default();
        while input
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?
            > 0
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
            if is_grant && let Some(time) = time(line) {
                self.last_grant = self.last_grant.take().max(Some(format!("{time}Z")));
            }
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
            self.grants += 1;
            self.unverified += u64::from(!has_checksum);
            let highest = self.highest.entry(name).or_default();
            *highest = last.max(*highest);
        }
    }
}

/// Returns the time at the start of a line, up to the second.
fn time(line: &str) -> Option<&str> {
    let value = line.strip_prefix(RECORD_START)?.strip_prefix('"')?;
    let time = value.get(..TIME_FORM.len())?;
    let form = time.replace(|letter: char| letter.is_ascii_digit(), "0");
    (form == TIME_FORM).then_some(time)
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
        let intact = GrantLog::read(&line[..]).unwrap().highest;
        assert_eq!(intact.len(), 1);

        for bit in 0..line.len() * 8 {
            let mut line = *line;
            line[bit / 8] ^= 1 << (bit % 8);

            let summary = GrantLog::read(&line[..]).unwrap();

            let warns = summary.torn_lines + summary.corrupt_lines > 0;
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
            let summary = GrantLog::read(format!("{torn}{rest}").as_bytes()).unwrap();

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
