//! Keeps a shard's record up to date while its local sequences change one at a time.
//!
//! Each change stores its amendment in its own transaction, so an interrupted run loses none. The last
//! change stores the whole record instead.

use crate::state::record::{Amendment, AmendmentPage, SequenceRecord};

/// The number of amendments in one function. Each change rewrites its page, and the last change locks
/// all pages to drop them.
const PAGE_SIZE: usize = 16;

/// A record, and the amendments since the shard has stored it.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) record: SequenceRecord,
    amendments: Vec<Amendment>,
    /// The number of changes in this run.
    changes: usize,
}

impl Journal {
    /// Starts from a record that the shard has stored without amendments.
    pub(super) fn new(record: SequenceRecord, changes: usize) -> Self {
        Self {
            record,
            amendments: Vec::new(),
            changes,
        }
    }

    /// Amends the record, and returns the statement that stores the change.
    pub(super) fn amend(&mut self, amendment: Amendment) -> String {
        let number = self.amendments.len() / PAGE_SIZE;
        self.record.amend(amendment.clone());
        self.amendments.push(amendment);
        if self.amendments.len() == self.changes {
            return self.record.statement();
        }
        let amendments = self.amendments.iter().skip(number * PAGE_SIZE);
        let page = AmendmentPage {
            name: self.record.name.clone(),
            number,
            amendments: amendments.cloned().collect(),
        };
        page.statement()
    }
}
