//! Chooses among the names that one counter of another system may have here.
//!
//! Any of them may have issued the counter's ids, so the one with the highest position takes
//! precedence. Another sequence that is created or used later then cannot move the counter back.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::iter;

use highwater_common::sequence::{SequenceName, source};

use super::{RequestContext, Service, ServiceError};
use crate::config::Protocol;
use crate::table::Table;

/// The number of spellings that a search without regard to letter case follows.
const CASE_VARIANTS: usize = 16;

/// The names of one counter. The alias of the first name is one of them too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spellings {
    /// The name that a new sequence preferably gets.
    pub(crate) first: SequenceName,
    /// The other names of a MySQL counter row, whose key matches in any letter case.
    pub(crate) others: Vec<SequenceName>,
}

impl From<SequenceName> for Spellings {
    fn from(first: SequenceName) -> Self {
        let others = Vec::new();
        Self { first, others }
    }
}

impl Spellings {
    fn listed(&self) -> impl Iterator<Item = SequenceName> {
        let listed = iter::once(&self.first).chain(&self.others);
        listed.cloned().chain(source::alias(&self.first))
    }

    /// Returns the listed names, and for a counter row also their other letter cases in the table.
    fn names(&self, table: &Table) -> impl Iterator<Item = SequenceName> {
        let mut searched = BTreeSet::new();
        let keyed = self.listed().filter(move |name| {
            !self.others.is_empty() && searched.insert(name.as_str().to_ascii_lowercase())
        });
        self.listed()
            .chain(keyed.flat_map(|name| in_any_case(table, &name)))
    }
}

impl Service {
    /// Returns the counter's sequence. If it has none, returns the name that it would get.
    pub(crate) async fn resolve(
        &self,
        context: RequestContext<'_>,
        spellings: &Spellings,
    ) -> Result<SequenceName, ServiceError> {
        let tables = self.consensus.tables();
        if let Some(name) = tables.with_table(|table| highest(table, spellings.names(table))) {
            return Ok(name);
        }
        // Only a table that has all committed entries may start a counter at its first id.
        let (table, _) = Box::pin(self.table_for_write(context.deadline)).await?;
        Ok(self.choose(&table, spellings, context.protocol))
    }

    /// Returns the result of [`Self::resolve`] according to this node's table, which may be stale.
    pub(crate) fn resolve_locally(
        &self,
        spellings: &Spellings,
        protocol: Protocol,
    ) -> SequenceName {
        let tables = self.consensus.tables();
        tables.with_table(|table| self.choose(table, spellings, protocol))
    }

    fn choose(&self, table: &Table, spellings: &Spellings, protocol: Protocol) -> SequenceName {
        highest(table, spellings.names(table))
            .or_else(|| (spellings.names(table)).find(|name| table.get(name).is_some()))
            .or_else(|| {
                (spellings.listed()).find(|name| self.settings_for(name, protocol).is_some())
            })
            .unwrap_or_else(|| spellings.first.clone())
    }
}

/// Returns the first name with the highest position. A sequence that starts at 1 has none until it
/// is used. A purged name may have had any position.
fn highest(table: &Table, names: impl Iterator<Item = SequenceName>) -> Option<SequenceName> {
    let position = |name: &SequenceName| match table.get(name) {
        Some(found) => found.high.max(
            found
                .settings
                .start()
                .checked_sub(1)
                .filter(|&below| 0 < below),
        ),
        None => (!table.is_unused(name)).then_some(u64::MAX),
    };
    let positions = names.filter_map(|name| Some((position(&name)?, name)));
    positions
        .min_by_key(|(position, _)| Reverse(*position))
        .map(|(_, name)| name)
}

/// Returns the spellings of `name`, in any letter case, with which the name of a sequence starts.
fn in_any_case(table: &Table, name: &SequenceName) -> Vec<SequenceName> {
    let mut prefixes = vec![None];
    for character in name.as_str().chars() {
        let mut characters = vec![
            character.to_ascii_lowercase(),
            character.to_ascii_uppercase(),
        ];
        characters.dedup();
        let longer = prefixes.iter().flat_map(|prefix: &Option<SequenceName>| {
            let prefix = prefix.as_ref().map_or("", SequenceName::as_str);
            characters
                .iter()
                .map(move |character| format!("{prefix}{character}").parse().ok())
        });
        let used = longer.filter(|prefix| table.page(prefix.as_ref(), None).next().is_some());
        prefixes = used.take(CASE_VARIANTS).collect();
    }
    prefixes.into_iter().flatten().collect()
}
