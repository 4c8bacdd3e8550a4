//! Rows without per-row overhead, which a snapshot can clone in constant time.

use std::mem::replace;
use std::sync::Arc;

/// Rows per copy-on-write page. A full table has about 1,024 pages, whose pointers stay in the CPU
/// cache. Copying would scatter smaller pages across memory and slow down the next snapshot.
pub(super) const PAGE_ROWS: usize = 1024;

/// A vector in copy-on-write pages. imbl's `Vector` needs twice as many steps to
/// reach a row.
#[derive(Debug, Clone)]
pub(super) struct Column<T>(Arc<Vec<Arc<Vec<T>>>>);

impl<T> Default for Column<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Clone> Column<T> {
    pub(super) fn get(&self, number: usize) -> Option<&T> {
        self.0.get(number / PAGE_ROWS)?.get(number % PAGE_ROWS)
    }

    pub(super) fn get_mut(&mut self, number: usize) -> Option<&mut T> {
        let page = Arc::make_mut(&mut self.0).get_mut(number / PAGE_ROWS)?;
        Arc::make_mut(page).get_mut(number % PAGE_ROWS)
    }

    pub(super) fn push(&mut self, part: T) {
        let pages = Arc::make_mut(&mut self.0);
        match pages.last_mut().filter(|last| last.len() < PAGE_ROWS) {
            Some(last) => Arc::make_mut(last).push(part),
            None => pages.push(Arc::new(vec![part])),
        }
    }

    fn pop(&mut self) -> Option<T> {
        let pages = Arc::make_mut(&mut self.0);
        let part = Arc::make_mut(pages.last_mut()?).pop();
        pages.pop_if(|last| last.is_empty());
        part
    }

    pub(super) fn len(&self) -> usize {
        let last = self.0.last();
        last.map_or(0, |last| (self.0.len() - 1) * PAGE_ROWS + last.len())
    }

    /// Removes a row, and moves the last row to its place.
    pub(super) fn swap_remove(&mut self, number: usize) -> Option<T> {
        let last = self.pop()?;
        Some(match self.get_mut(number) {
            Some(row) => replace(row, last),
            None => last,
        })
    }

    /// Removes the first [`PAGE_ROWS`] rows, which must exist. The others are renumbered.
    pub(super) fn remove_first_page(&mut self) {
        Arc::make_mut(&mut self.0).remove(0);
    }
}
