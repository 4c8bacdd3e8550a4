//! The summary that `highwater demo` prints at the end of a run.

use highwater_harness::{RunResult, RunVerdict, Summary};

use crate::cli::output::Table;

const PASSED: &str = "\
Passed: no id was granted twice, out of order, or lost after it was granted.
";
const GAPS: &str = "\
Gaps are ids that were skipped, and they are not errors. A time-based sequence
skips ahead to the clock. A cached sequence skips the rest of its reserved
window when a lease does not fit in it or the leader changes. In any other
sequence, every gap must be explained by a request that got no response (unknown
outcome).
";
const SPEED: &str = "\
The demo does not measure speed. For that, use an optimized build and see
highwater bench --help.
";

/// Returns the verdict on the first line, followed by the counts and their meaning.
pub(super) fn text(result: &RunResult<Summary>) -> String {
    let summary = &result.summary;
    let verdict = summary.verdict;
    let Some(report) = &result.report else {
        return verdict.to_string();
    };
    let mut counts = vec![
        ("grants", summary.grants),
        ("leader kills", summary.leader_kills),
        ("duplicates (I1)", summary.overlaps),
        ("out of order (I2)", summary.order_violations),
        ("lost (I3)", report.lost),
        ("unknown outcome", summary.unknown),
    ];
    // An unfinished run did not record its in-flight requests, so its gaps were not checked.
    if result.failure.is_none() {
        let counter_gaps = summary.cached_gaps + summary.uncached_gaps;
        counts.extend([
            (
                "gaps in demo-time",
                summary.gaps.saturating_sub(counter_gaps),
            ),
            ("gaps in demo-cached", summary.cached_gaps),
            ("gaps in demo (uncached)", summary.uncached_gaps),
            ("unexplained gaps", report.gaps_unexplained),
        ]);
    }
    if report.gaps_undecided > 0 {
        counts.push(("undecided gaps", report.gaps_undecided));
    }
    let table = counts
        .into_iter()
        .fold(Table::new(), |table, (label, count)| {
            table.row([label, &count.to_string()])
        });
    let table = table.row(["seconds", &summary.seconds.to_string()]);
    let meaning = match verdict {
        RunVerdict::Holds => format!("{PASSED}\n{GAPS}\n{SPEED}"),
        RunVerdict::Violated => "Failed: the checker found a violation.".to_owned(),
        RunVerdict::HarnessFailure => "Inconclusive: the run did not finish.".to_owned(),
    };
    format!("{verdict}\n{table}\n{meaning}")
}
