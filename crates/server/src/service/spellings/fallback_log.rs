//! Warns about tables whose counter rows take their ids from a fallback name.
//!
//! A row that was never imported continues from its fallback, which may be the table's primary
//! keys. Programs written against earlier releases rely on that, so the request must succeed.

use std::collections::BTreeSet;
use std::sync::Mutex;

use highwater_common::sequence::{SequenceName, source};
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
        if is_spelling_of_row(row, used) {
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

/// Returns whether the name has both the row's table and its key.
fn is_spelling_of_row(row: &Row, name: &SequenceName) -> bool {
    let is_name = |own: &SequenceName| own.as_str().eq_ignore_ascii_case(name.as_str());
    if is_name(&row.own) || is_name(&row.unpadded) {
        return true;
    }
    source::alias(&row.own).is_some_and(|alias| is_name(&alias))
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
