//! Chooses among the names that one counter of another system may have here.
//!
//! The first name that has a position takes precedence. A sequence that was only created has none, so
//! it cannot hide a mark that was imported under another spelling.

use std::iter;

use highwater_common::sequence::{SequenceName, source};

use super::{RequestContext, Service, ServiceError};
use crate::config::Protocol;
use crate::table::Table;

/// The names of one counter, in order of precedence. The alias of the first name comes last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spellings {
    pub(crate) first: SequenceName,
    pub(crate) others: Vec<SequenceName>,
}

impl From<SequenceName> for Spellings {
    fn from(first: SequenceName) -> Self {
        let others = Vec::new();
        Self { first, others }
    }
}

impl Spellings {
    fn find(&self, accepts: impl Fn(&SequenceName) -> bool) -> Option<SequenceName> {
        let listed = iter::once(&self.first).chain(&self.others);
        let alias = iter::once_with(|| source::alias(&self.first)).flatten();
        listed.cloned().chain(alias).find(accepts)
    }
}

impl Service {
    /// Returns the counter's sequence. If it has none, returns the name that it would get.
    pub(crate) async fn resolve(
        &self,
        context: RequestContext<'_>,
        spellings: &Spellings,
    ) -> Result<SequenceName, ServiceError> {
        // A stale table suffices here, because a name never loses its position.
        let tables = self.consensus.tables();
        if tables.with_table(|table| has_position(table, &spellings.first)) {
            return Ok(spellings.first.clone());
        }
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
        (spellings.find(|name| has_position(table, name)))
            .or_else(|| spellings.find(|name| table.get(name).is_some()))
            .or_else(|| spellings.find(|name| self.settings_for(name, protocol).is_some()))
            .unwrap_or_else(|| spellings.first.clone())
    }
}

/// Returns whether the sequence has a mark, starts above 1 or is purged.
fn has_position(table: &Table, name: &SequenceName) -> bool {
    match table.get(name) {
        Some(found) => found.high.is_some() || 1 < found.settings.start(),
        None => !table.is_unused(name),
    }
}
