//! Warns about tables whose counter rows take their ids from a fallback name.
//!
//! No row of such a table has a sequence. Either its counters have their fallbacks' names, or none
//! was imported. The node cannot know which, so the request succeeds.

use std::collections::BTreeSet;
use std::sync::Mutex;

use highwater_common::sequence::SequenceName;
use highwater_common::sync::IgnorePoison as _;

use super::Row;

/// Maximum number of tables that one process warns about. Further tables get no warning.
/// Test: `each_table_is_reported_once_up_to_the_limit`.
const TABLES_MAX: usize = 1_024;

/// The tables that this process has warned about.
#[derive(Debug, Default)]
pub(in crate::service) struct FallbackLog {
    tables: Mutex<BTreeSet<String>>,
}

impl FallbackLog {
    /// Records that the row has received ids from the sequence `used`.
    pub(super) fn record(&self, row: &Row, used: &SequenceName) {
        if row.is_own(used) {
            return;
        }
        let own = row.own.as_str();
        let table = own.split_once(':').map_or(own, |(table, _)| table);
        if self.insert(table) {
            tracing::warn!(
                table,
                row = own,
                sequence = %used,
                hint = "if the row had a counter that was not imported, its ids may repeat; see \
                        docs/reference/mysql.md#fallback-names",
                "a counter row has no sequence of its own, and takes its ids from a fallback"
            );
        }
    }

    /// Adds a table, and returns whether its warning is due.
    fn insert(&self, table: &str) -> bool {
        let mut tables = self.tables.lock().ignore_poison();
        tables.len() < TABLES_MAX && tables.insert(table.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_table_is_reported_once_up_to_the_limit() {
        let log = FallbackLog::default();

        for number in 0..TABLES_MAX {
            assert!(log.insert(&number.to_string()));
            assert!(!log.insert(&number.to_string()));
        }

        assert!(!log.insert("another"));
    }
}
