//! The preview that `restore` prints before the operator decides: the backup's contents, its age,
//! and an estimate of how many ids were granted since.

use std::collections::BTreeMap;

use highwater_common::sequence::{NUMBER_SAFE_MAX, SequenceName};
use highwater_server::offline::AdvanceEstimator;
use highwater_server::table::{Skip, Table as Sequences};
use serde::Serialize;

use super::source::Backups;
use super::{HEADING, Row, SHOWN_MAX, more};
use crate::cli::humanize::precise_duration;
use crate::cli::output::{Table, or_dash};

/// The preview of a backup, with suggested advances.
#[derive(Debug, Serialize)]
pub(super) struct Advice {
    cluster: String,
    epoch: u64,
    /// Index of the last log entry in the backup.
    index: Option<u64>,
    taken_ms: u64,
    /// `None` if the backup has no timestamp, or the local clock is behind it.
    age_seconds: Option<u64>,
    /// Whether the data may be older. A backup without rates may come from a data directory, whose
    /// files show only when they were last written or copied.
    age_is_lower_bound: bool,
    /// The period over which rates were measured, or `None` if the backup has no rates.
    window_seconds: Option<u64>,
    /// The most recent backup with rates, unless it is the most recent of all.
    rates_from: Option<String>,
    /// One value for `--advance-by`. It must suit the smallest sequence, so it can be far below the
    /// suggestion for a large one.
    suggested_advance: u64,
    sequences: Vec<AdviceRow>,
    #[serde(skip)]
    has_time_based: bool,
    /// Whether a counter's `max_value` is above 2^53.
    #[serde(skip)]
    has_wide_counter: bool,
}

/// A sequence as it would be restored, and its suggested advance.
#[derive(Debug, Serialize)]
struct AdviceRow {
    #[serde(flatten)]
    row: Row,
    suggested_advance: u64,
}

impl Advice {
    /// Builds the preview. `raised` is the table after the restore, if the operator has chosen one.
    pub(super) fn of(backups: &Backups, raised: Option<&Sequences>) -> Self {
        let backup = &backups.merged;
        let estimator = backups.estimator();
        let now_ms = backups.now_ms;

        // A restore adds and removes no sequence, so both tables have the same names.
        let raised = raised.unwrap_or(&backup.table);
        let pairs = backup.table.iter().zip(raised.iter());
        let rows = pairs.map(|((name, sequence), (_, raised))| AdviceRow {
            row: Row::of(name, &raised, sequence.high, now_ms),
            suggested_advance: estimator.suggested(name, &sequence),
        });
        let sequences: Vec<AdviceRow> = rows.collect();

        // A backup of a data directory has no rates, so they may come from a less recent backup.
        let lacks_rates = backup.growth.window_ms == 0;
        let mut window_seconds = None;
        let mut rates_from = None;
        let mut parts = estimator.backups.iter().zip(&backups.summaries);
        if let Some((part, summary)) = parts.find(|(part, _)| part.growth.window_ms > 0) {
            window_seconds = Some(part.growth.window_ms / 1_000);
            if lacks_rates {
                rates_from = Some(summary.source.clone());
            }
        }

        Self {
            cluster: backup.cluster.to_string(),
            epoch: backup.table.header().epoch,
            index: backup.last.map(|last| last.index()),
            taken_ms: backup.taken_ms,
            age_seconds: backup.age_ms(now_ms).map(|age_ms| age_ms / 1_000),
            age_is_lower_bound: lacks_rates,
            window_seconds,
            rates_from,
            suggested_advance: estimator.common_advance(&backup.table),
            sequences,
            has_time_based: (backup.table.iter()).any(|(_, sequence)| sequence.time.is_some()),
            has_wide_counter: backup.table.iter().any(|(_, sequence)| {
                sequence.time.is_none() && sequence.settings.max_value() > NUMBER_SAFE_MAX
            }),
        }
    }

    /// Returns the suggested advance of each sequence.
    pub(super) fn estimates(self) -> BTreeMap<SequenceName, u64> {
        let rows = self.sequences.into_iter();
        rows.map(|shown| (shown.row.sequence, shown.suggested_advance))
            .collect()
    }

    pub(super) fn text(&self) -> String {
        let heading = HEADING.into_iter().chain(["SUGGESTED ADVANCE"]);
        let shown = self.sequences.iter().take(SHOWN_MAX);
        let table = shown.fold(Table::new().row(heading), |table, shown| {
            let suggested = shown.suggested_advance.to_string();
            table.row(shown.row.cells().into_iter().chain([suggested]))
        });
        let Self {
            cluster,
            epoch,
            index,
            age_seconds,
            ..
        } = self;
        let index = or_dash(*index);
        let taken = match age_seconds {
            Some(age) if self.age_is_lower_bound => {
                format!("with data that is at least {} old", precise_duration(*age))
            }
            Some(age) => format!("taken {} ago", precise_duration(*age)),
            None if self.taken_ms == 0 => "with data of unknown age".to_owned(),
            None => "with a timestamp ahead of this machine's clock".to_owned(),
        };
        let rates = match self.window_seconds {
            Some(_) => format!(
                "or, if larger,\n{} times any backup's age multiplied by the grant rate before it",
                AdvanceEstimator::SAFETY_FACTOR,
            ),
            None => "because the backup has no rates".to_owned(),
        };
        let time_based = if self.has_time_based {
            "\nA time-based sequence continues at this machine's clock. If it was ahead, it skips at least 1 hour."
        } else {
            ""
        };
        let wide = if self.has_wide_counter {
            "\nA counter skips less than that percentage if a sufficient advance keeps its ids below 2^53."
        } else {
            ""
        };
        format!(
            "backup of cluster {cluster}, epoch {epoch}, up to log entry {index}, {taken}\n\n\
             {table}{more}\n\
             Ids granted after that entry are not in the backup. --advance-suggested applies the last column.\n\
             It is an estimate: {percent}% of each counter's remaining ids, {rates}.{wide}{time_based}",
            percent = Skip::PERCENT,
            more = more(self.sequences.len()),
        )
    }
}

#[cfg(test)]
mod tests {
    use highwater_common::sequence::{RangeCount, Settings};
    use highwater_server::offline::{Backup, MarkGrowth};
    use highwater_server::table::Sequence;
    use highwater_server::types::ClusterId;

    use super::super::source::Part;
    use super::*;

    fn name(text: &str) -> SequenceName {
        text.parse().unwrap()
    }

    /// Builds a backup in which `busy` rose by 500 in 100 s and `idle` did not change. The largest
    /// lease is 100.
    fn backup() -> Backup {
        let mut table = Sequences::default();
        for text in ["busy", "idle"] {
            let settings = Settings::new(1, 1, 1_000_000, RangeCount::constant(100)).unwrap();
            let sequence = Sequence {
                settings,
                high: Some(1_000),
                last_grant_index: None,
                retired: false,
                time: None,
            };
            table.restore(name(text), sequence);
        }
        Backup {
            cluster: ClusterId::default(),
            taken_ms: 1,
            growth: MarkGrowth {
                window_ms: 100_000,
                by_name: BTreeMap::from([(name("busy"), 500)]),
            },
            last: None,
            table,
        }
    }

    fn advice_at(now_ms: u64, backups: &[&Backup]) -> Advice {
        let parts = backups.iter().zip(1..).map(|(&backup, number)| Part {
            source: format!("file {number}"),
            backup: backup.clone(),
        });
        let mut backups = Backups::merge(parts.collect(), Vec::new()).unwrap();
        backups.now_ms = now_ms;
        Advice::of(&backups, None)
    }

    #[test]
    fn text_shows_contents_age_and_suggested_advance() {
        let known = backup();
        let unknown = Backup {
            growth: MarkGrowth::default(),
            ..backup()
        };
        let advice = advice_at(known.taken_ms + 65 * 60 * 1_000, &[&known]);

        assert_eq!(advice.suggested_advance, 195_000);
        assert_eq!(
            advice.text(),
            "backup of cluster 00000000000000000000000000000000, epoch 1, up to log entry -, taken 1 h 5 min ago\n\n\
             SEQUENCE  LAST IN BACKUP  NEXT  RETIRED  SUGGESTED ADVANCE\n\
             busy      1000            1001  no       195000\n\
             idle      1000            1001  no       99900\n\n\
             Ids granted after that entry are not in the backup. --advance-suggested applies the last column.\n\
             It is an estimate: 10% of each counter's remaining ids, or, if larger,\n\
             10 times any backup's age multiplied by the grant rate before it."
        );
        let text = advice_at(unknown.taken_ms - 1, &[&unknown]).text();
        assert!(
            text.contains(", with a timestamp ahead of this machine's clock\n"),
            "{text}"
        );
        assert!(
            text.ends_with("remaining ids, because the backup has no rates."),
            "{text}"
        );
    }
}
