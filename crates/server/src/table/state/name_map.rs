//! A compact ordered map from sequence names to values.
//!
//! Names and values are stored in rows, in insertion order, and the last row takes the place of a removed
//! one. Pages of row numbers provide name order, so each name is stored once. Clones share every page
//! until it changes.

use std::ops::Bound;
use std::sync::Arc;

use highwater_common::sequence::SequenceName;

use super::column::Column;

/// The number of rows at which a page of the order is split in two.
const SPLIT_ROWS: usize = 512;

/// An ordered map of fewer than 2^32 names.
#[derive(Debug, Clone)]
pub(crate) struct NameMap<T> {
    pub(super) names: Column<SequenceName>,
    pub(super) values: Column<T>,
    /// The row numbers in name order. No page is empty.
    order: Arc<Vec<Arc<Vec<u32>>>>,
}

impl<T> Default for NameMap<T> {
    fn default() -> Self {
        Self {
            names: Column::default(),
            values: Column::default(),
            order: Arc::default(),
        }
    }
}

impl<T: Clone> NameMap<T> {
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    pub(crate) fn get(&self, name: &SequenceName) -> Option<&T> {
        self.values.get(self.find(name)?)
    }

    pub(crate) fn get_mut(&mut self, name: &SequenceName) -> Option<&mut T> {
        self.values.get_mut(self.find(name)?)
    }

    /// Appends a row. The name must not be in the map.
    pub(crate) fn push(&mut self, name: SequenceName, value: T) {
        let (at, slot) = self.locate(Bound::Included(&name));
        let number = u32::try_from(self.len()).unwrap_or(u32::MAX);
        self.names.push(name);
        self.values.push(value);
        let pages = Arc::make_mut(&mut self.order);
        let Some(page) = pages.get_mut(at).map(Arc::make_mut) else {
            return pages.push(Arc::new(vec![number]));
        };
        page.insert(slot, number);
        if page.len() == SPLIT_ROWS {
            let upper = page.split_off(SPLIT_ROWS / 2);
            // Names that arrive in order never fill the lower half again.
            *page = page.as_slice().into();
            pages.insert(at + 1, Arc::new(upper));
        }
    }

    /// Removes a name, and returns its row number and value.
    pub(crate) fn remove(&mut self, name: &SequenceName) -> Option<(usize, T)> {
        let number = self.find(name)?;
        let (at, slot) = self.locate(Bound::Included(name));
        let (last_at, last_slot) = self.locate(Bound::Included(self.names.get(self.len() - 1)?));
        let pages = Arc::make_mut(&mut self.order);
        *Arc::make_mut(pages.get_mut(last_at)?).get_mut(last_slot)? = number.try_into().ok()?;
        let page = Arc::make_mut(pages.get_mut(at)?);
        page.remove(slot);
        if page.is_empty() {
            pages.remove(at);
        }
        self.names.swap_remove(number);
        Some((number, self.values.swap_remove(number)?))
    }

    /// Iterates in name order, starting at `from`.
    pub(crate) fn iter_from<'a>(
        &'a self,
        from: Bound<&SequenceName>,
    ) -> impl Iterator<Item = (&'a SequenceName, &'a T)> + use<'a, T> {
        self.numbers_from(from)
            .filter_map(|number| self.row(number))
    }

    /// Iterates over the names in the rows from this number on.
    pub(super) fn names_from_row(&self, first: usize) -> impl Iterator<Item = &SequenceName> {
        (first..self.len()).filter_map(|number| self.names.get(number))
    }

    /// Returns a map with other values, which shares the memory of the names. Calls `convert` in name
    /// order.
    pub(super) fn map<U: Clone + Default>(
        &self,
        mut convert: impl FnMut(&SequenceName, &T) -> U,
    ) -> NameMap<U> {
        let mut values = Column::default();
        (0..self.len()).for_each(|_| values.push(U::default()));
        for number in self.numbers_from(Bound::Unbounded) {
            if let Some(((name, old), new)) = self.row(number).zip(values.get_mut(number)) {
                *new = convert(name, old);
            }
        }
        NameMap {
            names: self.names.clone(),
            values,
            order: Arc::clone(&self.order),
        }
    }

    pub(super) fn row(&self, number: usize) -> Option<(&SequenceName, &T)> {
        self.names.get(number).zip(self.values.get(number))
    }

    /// Returns the row number of a name.
    pub(super) fn find(&self, name: &SequenceName) -> Option<usize> {
        let next = self.numbers_from(Bound::Included(name)).next();
        next.filter(|number| self.names.get(*number) == Some(name))
    }

    fn numbers_from<'a>(
        &'a self,
        from: Bound<&SequenceName>,
    ) -> impl Iterator<Item = usize> + use<'a, T> {
        let (at, slot) = self.locate(from);
        let numbers = self.order.iter().skip(at).flat_map(|page| page.iter());
        numbers.skip(slot).map(|number| *number as usize)
    }

    /// Returns the page and slot of the first name within the bound, or else the end of the last page.
    fn locate(&self, from: Bound<&SequenceName>) -> (usize, usize) {
        let is_before = |number: &u32| match (self.names.get(*number as usize), from) {
            (Some(name), Bound::Included(from)) => name < from,
            (Some(name), Bound::Excluded(from)) => name <= from,
            (None, _) | (_, Bound::Unbounded) => false,
        };
        let at = self
            .order
            .partition_point(|page| page.last().is_some_and(is_before));
        let at = at.min(self.order.len().saturating_sub(1));
        let page = self.order.get(at);
        (at, page.map_or(0, |page| page.partition_point(is_before)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn matches_btree_map_while_pages_split_and_empty() {
        let mut map = NameMap::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();

        // Fills the map, empties it in another order, and fills it again.
        for factor in [7_919, 1, 2_999] {
            for step in 0..3_000 {
                let name: SequenceName = format!("s{}", step * factor % 3_000).parse().unwrap();
                let removed = map.remove(&name).map(|(_, value)| value);
                assert_eq!(removed, model.remove(&name));
                if removed.is_none() {
                    map.push(name.clone(), step);
                    model.insert(name.clone(), step);
                }
                assert_eq!(map.get(&name), model.get(&name));
                for from in [Bound::Included(&name), Bound::Excluded(&name)] {
                    let expected = model.range::<SequenceName, _>((from, Bound::Unbounded));
                    assert!(map.iter_from(from).take(2).eq(expected.take(2)));
                }
                if step % 601 == 0 {
                    copies.push((map.map(|_, value| *value), model.clone()));
                }
            }
        }

        for (map, model) in copies {
            assert!(map.iter_from(Bound::Unbounded).eq(&model));
        }
    }
}
