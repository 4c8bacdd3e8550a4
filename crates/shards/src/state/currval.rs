//! The calls of `currval` in a shard's functions, views, defaults and other stored code.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::keys::Key;

/// The calls that a conversion can make wrong.
#[derive(Debug, Default)]
pub(crate) struct CurrvalCalls {
    /// The objects that call `currval(pg_get_serial_sequence(…))`, by the table's number and the column.
    pub(crate) lookups: BTreeMap<(u32, String), BTreeSet<String>>,
    /// Each object that is bound to Highwater's `currval(text)`, with a name that it passes and that
    /// several sequences have, or none.
    pub(crate) unclear_names: BTreeSet<(String, String)>,
}

impl CurrvalCalls {
    /// Returns the objects that need the key to have a sequence of its own.
    pub(crate) fn readers_of(&self, key: &Key) -> impl Iterator<Item = &String> + use<'_> {
        let objects = self.lookups.get(&(key.relation_oid, key.column.clone()));
        objects.into_iter().flatten()
    }
}
