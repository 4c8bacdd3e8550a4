//! `highwater verify`: runs the checker on recorded histories and prints its report.

mod history_file;

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use highwater_history::{Checker, GapRule, Report, Verdict, Violation};
use serde_json::{Value, json};

use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, Table};

const EXAMPLES: &str = "\
Examples:
  highwater demo --history demo.ndjson && highwater verify demo.ndjson
  highwater verify worker-*.ndjson   check all workers of one machine together
  cat worker-*.ndjson | highwater verify -
  highwater verify demo.ndjson --witness few.ndjson; highwater verify few.ndjson

A history has one JSON object per line, and one line per request. A lease:
  {\"v\":1,\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",\"count\":3,\"key\":null,
   \"sent_ns\":1,\"received_ns\":2,\"outcome\":\"granted\",
   \"first\":1,\"last\":3,\"increment\":1}
A read (use final_read if all other requests have finished; before the first
grant, high is null and start is the first id of the sequence):
  {\"v\":2,\"op\":\"read\",\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",
   \"sent_ns\":3,\"received_ns\":4,\"high\":3}
An advance:
  {\"v\":2,\"op\":\"advance\",\"worker\":\"w1\",\"node\":2,\"sequence\":\"photos\",
   \"to\":9,\"sent_ns\":5,\"received_ns\":6,\"outcome\":\"advanced\",
   \"previous\":3,\"high\":9}
The outcome is granted or advanced, not_applied, or unknown. All times come from
one machine's CLOCK_MONOTONIC.

If the history violates a guarantee, the command prints the lines that prove it
and exits with code 10. A line is limited to 64 KiB, and a history to 1,000,000
sequences. A large history needs about 20% of its size in TMPDIR.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Histories to check together; - reads standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Count gaps but do not treat them as violations; use this for cached sequences, or if other clients also leased ids
    #[arg(long)]
    allow_gaps: bool,
    /// Write the lines that prove each violation to this new file, as a history
    #[arg(long, value_name = "FILE")]
    witness: Option<PathBuf>,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let rule = if args.allow_gaps {
        GapRule::Allowed
    } else {
        GapRule::MustBeExplained
    };
    let mut checker = Checker::new(rule);
    for file in &args.files {
        checker = checker.source(history_file::source(file)?);
    }
    let report = checker.check_telling(&|lines| output.progress(format_args!("{lines} lines")));
    output.progress("");
    let report = report.map_err(history_file::explain)?;
    if report.sequences == 0 {
        return Err(history_file::empty(&args.files));
    }
    output.data(text(&report), &value(&report))?;
    match report.verdict() {
        Verdict::Holds => Ok(Exit::Ok),
        Verdict::Violated => {
            if let Some(path) = &args.witness {
                write_witnesses(&report, path)?;
            }
            Ok(Exit::VerificationFailed)
        }
    }
}

/// Writes the lines that prove the violations, as a history. Never overwrites a file, which may be
/// the only evidence of an earlier violation.
fn write_witnesses(report: &Report, path: &Path) -> Result<(), CliError> {
    let lines: String = report
        .witnesses()
        .iter()
        .map(|witness| format!("{}\n", witness.line.to_json()))
        .collect();
    let created = OpenOptions::new().write(true).create_new(true).open(path);
    let written = created.and_then(|mut file| file.write_all(lines.as_bytes()));
    written.map_err(|source| CliError::Write {
        path: path.to_owned(),
        source,
    })
}

/// Formats the report as text: the verdict, the counts and the violations.
pub(super) fn text(report: &Report) -> String {
    let verdict = match report.verdict() {
        Verdict::Holds => "holds",
        Verdict::Violated => "violated",
    };
    let counts = [
        ("grants", report.grants),
        ("idempotent replays", report.replays),
        ("reads", report.reads),
        ("advances", report.advances),
        ("not applied", report.not_applied),
        ("unknown outcome", report.unknown),
        ("duplicates (I1)", report.overlaps),
        ("out of order (I2)", report.order_violations),
        ("lost (I3)", report.lost),
        ("idempotency key conflicts (I4)", report.key_conflicts),
        ("stale reads (I6)", report.read_violations),
        ("malformed grants", report.malformed),
        ("gaps", report.gaps),
        ("unexplained gaps", report.gaps_unexplained),
        ("undecided gaps", report.gaps_undecided),
        ("sequences", report.sequences),
    ];
    let table = counts
        .into_iter()
        .fold(Table::new(), |table, (what, count)| {
            table.row([what, &count.to_string()])
        });
    let mut text = format!("{verdict}\n{table}");
    for violation in &report.violations {
        text.push_str(&format!("{violation}\n"));
    }
    text
}

fn value(report: &Report) -> Value {
    json!({
        "verdict": report.verdict(),
        "sequences": report.sequences,
        "grants": report.grants,
        "replays": report.replays,
        "reads": report.reads,
        "advances": report.advances,
        "not_applied": report.not_applied,
        "unknown": report.unknown,
        "overlaps": report.overlaps,
        "order_violations": report.order_violations,
        "lost": report.lost,
        "key_conflicts": report.key_conflicts,
        "read_violations": report.read_violations,
        "malformed": report.malformed,
        "gaps": report.gaps,
        "gaps_unexplained": report.gaps_unexplained,
        "gaps_undecided": report.gaps_undecided,
        "violations": report.violations.iter().map(violation_value).collect::<Vec<_>>(),
    })
}

fn violation_value(violation: &Violation) -> Value {
    let lines: Vec<Value> = violation
        .witnesses
        .iter()
        .map(|witness| {
            json!({"source": witness.source, "number": witness.number, "line": witness.line})
        })
        .collect();
    json!({
        "kind": violation.kind,
        "sequence": violation.sequence,
        "text": violation.text,
        "lines": lines,
    })
}
