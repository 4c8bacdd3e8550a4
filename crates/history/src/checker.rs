//! The checker's entry point. The first pass evaluates the lines of all sources together. The
//! second pass fetches the lines that demonstrate each violation, and reduces them to a minimal
//! witness.

use std::collections::BTreeMap;
use std::io;

use crate::evaluator::{Evaluator, GapRule, RawViolation};
use crate::read::{LineReader, ReadError};
use crate::report::{Report, Violation, Witness};
use crate::source::Source;

/// The default memory budget, beyond which lines spill to temporary files.
const MEMORY_BYTES: usize = 256 * 1024 * 1024;
/// The maximum number of sequences in a history, which is also the maximum in a cluster. The
/// checker keeps a summary of each one in memory.
/// Test: `history_with_too_many_sequences_is_rejected_under_a_memory_cap`.
const SEQUENCES_MAX: usize = 1_000_000;
/// The number of lines between progress reports.
const PROGRESS_INTERVAL_LINES: u64 = 10_000;
/// The memory budget for evaluating the lines of one witness.
const WITNESS_BYTES: usize = 4 * 1024;

/// A checker for histories.
///
/// Add sources with [`Checker::source`], then call [`Checker::check`]. The checker examines every
/// line, and spills to temporary files to keep its memory use bounded.
#[derive(Debug)]
pub struct Checker {
    gap_rule: GapRule,
    memory_bytes: usize,
    sources: Vec<Source>,
}

impl Checker {
    /// Creates a checker with no sources.
    #[must_use]
    pub fn new(gap_rule: GapRule) -> Self {
        Self {
            gap_rule,
            memory_bytes: MEMORY_BYTES,
            sources: Vec::new(),
        }
    }

    /// Sets the memory budget, beyond which lines spill to temporary files. The default is 256 MiB.
    #[must_use]
    pub fn memory_bytes(mut self, memory_bytes: usize) -> Self {
        self.memory_bytes = memory_bytes;
        self
    }

    /// Adds a source. The lines of all sources form one history, whichever workers recorded them.
    #[must_use]
    pub fn source(mut self, source: Source) -> Self {
        self.sources.push(source);
        self
    }

    /// Checks the history and returns a report. Takes O(n log n) time for n lines, plus a bounded
    /// search to explain gaps.
    ///
    /// # Errors
    /// [`CheckError`] if a source cannot be read, a line is invalid, or the temporary files cannot
    /// be used.
    pub fn check(self) -> Result<Report, CheckError> {
        self.check_telling(&|_lines| {})
    }

    /// Checks the history like [`Checker::check`], and periodically calls `report_progress` with the number of
    /// lines read.
    ///
    /// # Errors
    /// As for [`Checker::check`].
    pub fn check_telling(mut self, report_progress: &dyn Fn(u64)) -> Result<Report, CheckError> {
        let mut evaluator = Evaluator::new(self.gap_rule, self.memory_bytes);
        let mut entry = 0;
        // The entry number at which each source ends.
        let mut ends = Vec::with_capacity(self.sources.len());
        for source in &mut self.sources {
            let name = source.name().to_owned();
            let mut reader = open(source)?;
            while let Some((number, line)) =
                reader.next_line().map_err(|source| CheckError::Read {
                    name: name.clone(),
                    source,
                })?
            {
                evaluator.add(entry, &line).map_err(spill_error)?;
                if evaluator.sequence_count() > SEQUENCES_MAX {
                    return Err(too_many_sequences(name, number));
                }
                entry += 1;
                if entry.is_multiple_of(PROGRESS_INTERVAL_LINES) {
                    report_progress(entry);
                }
            }
            ends.push(entry);
        }
        let (mut report, found) = evaluator.evaluate().map_err(spill_error)?;
        let lines = self.lines(&found, &ends)?;
        for found in found {
            let witnesses = found.entries.iter().filter_map(|entry| lines.get(entry));
            let witnesses = witnesses.cloned().collect();
            let text = &found.text;
            let count = found.count;
            report.violations.push(Violation {
                text: format!("{text} ({count} in total)"),
                witnesses: minimize_witness(self.gap_rule, &found, witnesses),
                kind: found.kind,
                sequence: found.sequence,
            });
        }
        Ok(report)
    }

    /// Reads the sources again and returns the lines that the violations refer to.
    fn lines(
        &mut self,
        found: &[RawViolation],
        ends: &[u64],
    ) -> Result<BTreeMap<u64, Witness>, CheckError> {
        let mut wanted: Vec<u64> = found
            .iter()
            .flat_map(|found| &found.entries)
            .copied()
            .collect();
        wanted.sort_unstable();
        wanted.dedup();
        let mut wanted = wanted.into_iter().peekable();
        let mut lines = BTreeMap::new();
        let mut begin = 0;
        for (source, end) in self.sources.iter_mut().zip(ends) {
            if wanted.peek().is_some_and(|entry| entry < end) {
                let name = source.name().to_owned();
                let mut reader = open(source)?;
                while let Some(entry) = wanted.next_if(|entry| entry < end) {
                    let (number, line) =
                        reader
                            .record(entry - begin)
                            .map_err(|source| CheckError::Read {
                                name: name.clone(),
                                source,
                            })?;
                    let witness = Witness {
                        source: name.clone(),
                        number,
                        line,
                    };
                    lines.insert(entry, witness);
                }
            }
            begin = *end;
        }
        Ok(lines)
    }
}

fn open(source: &mut Source) -> Result<LineReader<Box<dyn io::BufRead + '_>>, CheckError> {
    let name = source.name().to_owned();
    match source.open() {
        Ok(opened) => Ok(LineReader::new(opened)),
        Err(source) => Err(CheckError::Open { name, source }),
    }
}

fn too_many_sequences(name: String, number: u64) -> CheckError {
    let reason = format!("a history can name at most {SEQUENCES_MAX} sequences");
    let source = io::Error::new(io::ErrorKind::FileTooLarge, reason);
    CheckError::Read {
        name,
        source: ReadError::Io { number, source },
    }
}

fn spill_error(source: io::Error) -> CheckError {
    CheckError::Aside {
        directory: std::env::temp_dir(),
        source,
    }
}

/// Removes lines from a witness until each remaining line is needed to reproduce the violation.
fn minimize_witness(
    gap_rule: GapRule,
    found: &RawViolation,
    mut lines: Vec<Witness>,
) -> Vec<Witness> {
    let mut index = 0;
    while index < lines.len() {
        let mut fewer = lines.clone();
        fewer.remove(index);
        if reproduces(gap_rule, found, &fewer) {
            lines = fewer;
            // Start over, because the removal may have made an earlier line unnecessary.
            index = 0;
        } else {
            index += 1;
        }
    }
    lines
}

fn reproduces(gap_rule: GapRule, found: &RawViolation, lines: &[Witness]) -> bool {
    let mut evaluator = Evaluator::new(gap_rule, WITNESS_BYTES);
    for (entry, witness) in (0..).zip(lines) {
        if evaluator.add(entry, &witness.line).is_err() {
            return false;
        }
    }
    let is_same = |other: &RawViolation| other.kind == found.kind && other.text == found.text;
    let evaluated = evaluator.evaluate();
    evaluated.is_ok_and(|(_, others)| others.iter().any(is_same))
}

/// An error that prevents a history from being checked.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// A source cannot be opened.
    #[error("cannot open {name}")]
    Open {
        /// The name of the source.
        name: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A source cannot be read or contains an invalid line.
    #[error("{name}")]
    Read {
        /// The name of the source.
        name: String,
        /// The error and its line number.
        source: ReadError,
    },
    /// Temporary files cannot be created, written or read.
    #[error("cannot use temporary files in {directory}: set TMPDIR to another directory", directory = directory.display())]
    Aside {
        /// The directory for temporary files.
        directory: std::path::PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}
