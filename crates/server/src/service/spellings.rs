//! Maps a listener's name or a MySQL counter row to its sequence.
//!
//! The choice depends on which sequences exist, and never on their marks. A mark can only reject a
//! request: any name of a counter may have issued its ids, so the chosen sequence must be past all.
//!
//! A node chooses before the lease commits, and its table may be stale. A counter leaves its
//! sequence in two ways, and each stops the leases that are in flight:
//!
//! - The sequence is retired or purged. The state machine then rejects the lease.
//! - A sequence that takes precedence is created. A choice that this can overturn is *provisional*,
//!   and [`Service::confirm`] repeats it on a linearizable read after the grant. If it still holds,
//!   every table that has the new sequence also has this grant.

use std::collections::BTreeSet;

use highwater_common::sequence::{Range, SequenceName, source};

use super::{Permission, RequestContext, Service, ServiceError};
use crate::config::Protocol;
use crate::table::Table;

/// The number of spellings that a search without regard to letter case follows.
const CASE_VARIANTS: usize = 16;

/// The names of one counter. The alias of the first name is one of them too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spellings {
    /// The name in the request, or `table:key` for a counter row.
    pub(crate) first: SequenceName,
    /// All names of a counter row, in the order in which rules may create them. Each matches in
    /// any letter case. The list is empty for any other counter.
    pub(crate) row: Vec<SequenceName>,
}

/// The sequence of a counter according to one table.
#[derive(Debug)]
pub(crate) struct Choice {
    pub(crate) name: SequenceName,
    /// The highest position among the counter's other names.
    floor: Option<(u64, SequenceName)>,
    is_provisional: bool,
}

/// The reason why a counter's sequence could repeat the counter's ids.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NameConflict {
    #[error(
        "sequences {name} and {other} both exist; to keep {name}, run `highwater sequence retire \
         {other}`"
    )]
    BothActive {
        name: SequenceName,
        other: SequenceName,
    },
    #[error(
        "this counter may have used {other}, which is ahead of {name}; run {}`highwater sequence \
         advance {name} {}`",
        if *is_active { String::new() } else { creation(name) },
        mark.map_or_else(|| format!("<mark of {other}>"), |mark| mark.to_string())
    )]
    Behind {
        name: SequenceName,
        is_active: bool,
        other: SequenceName,
        /// `None` if the caller may not read the other sequence.
        mark: Option<u64>,
    },
    #[error("this counter's sequence changed during the request; retry")]
    Changed,
}

fn creation(name: &SequenceName) -> String {
    format!("`highwater sequence create {name}` with the counter's settings, and then ")
}

impl From<SequenceName> for Spellings {
    fn from(first: SequenceName) -> Self {
        let row = Vec::new();
        Self { first, row }
    }
}

impl Spellings {
    fn listed(&self) -> impl Iterator<Item = SequenceName> {
        let listed = self.row.iter().chain([&self.first]);
        listed.cloned().chain(source::alias(&self.first))
    }

    /// Returns the listed names, and for a counter row also their other letter cases in the table.
    fn names(&self, table: &Table) -> impl Iterator<Item = SequenceName> {
        let mut searched = BTreeSet::new();
        let keyed = self.listed().filter(move |name| {
            !self.row.is_empty() && searched.insert(name.as_str().to_ascii_lowercase())
        });
        self.listed()
            .chain(keyed.flat_map(|name| in_any_case(table, &name)))
    }

    /// Returns the counter's sequence, or the name that it would get, and any reason not to use it.
    fn choose(
        &self,
        table: &Table,
        has_rule: impl Fn(&SequenceName) -> bool,
    ) -> (Choice, Option<NameConflict>) {
        let (first, is_row) = (&self.first, !self.row.is_empty());
        let names: Vec<_> = self.names(table).collect();
        let mut active = names.iter().filter(|name| is_active(table, name));
        let one = active.next();
        let another = active.find(|name| Some(*name) != one);
        // A purged name may have had any mark, so it takes precedence, and its leases fail.
        let purged = names.iter().find(|name| table.is_purged(name));
        // A floor shows that the row's own sequence existed before a restore.
        let has_own = is_active(table, first) || table.restore_steps().floor(first).is_some();
        // For the key '007', this is the name of the row 7. For other keys, it is `first`.
        let unpadded = self.row.first();
        let own = (is_row && has_own)
            .then_some(first)
            .or(another.and(unpadded));
        let name = (purged.or(own).or(one))
            .or_else(|| names.iter().find(|name| table.get(name).is_some()))
            .cloned()
            .or_else(|| self.listed().find(has_rule))
            .unwrap_or_else(|| first.clone());
        let others = names.iter().filter(|other| **other != name);
        let floors = others.filter_map(|other| Some((position(table, other)?, other.clone())));
        let choice = Choice {
            floor: floors.max(),
            is_provisional: !is_active(table, &name) || is_row && name != *first,
            name,
        };
        // Requests that spell the counter differently would use this sequence at the same time.
        let rival = unpadded
            .or(another)
            .filter(|other| *other != first && is_active(table, other));
        let conflict = match rival {
            _ if purged.is_some() => None,
            Some(other) if is_active(table, first) => Some(NameConflict::BothActive {
                name: first.clone(),
                other: other.clone(),
            }),
            _ => choice.behind(table, position(table, &choice.name)),
        };
        (choice, conflict)
    }
}

impl Choice {
    /// Returns the conflict if another name of the counter is ahead of this position.
    fn behind(&self, table: &Table, position: Option<u64>) -> Option<NameConflict> {
        let (mark, other) = self.floor.as_ref()?;
        (position < Some(*mark)).then(|| NameConflict::Behind {
            name: self.name.clone(),
            is_active: is_active(table, &self.name),
            other: other.clone(),
            mark: Some(*mark),
        })
    }

    /// Returns the reason, if any, not to use a range that was granted from this sequence. If the
    /// choice is provisional, `table` must contain the grant.
    fn recheck(&self, spellings: &Spellings, table: &Table, range: Range) -> Option<NameConflict> {
        // The mark is not enough: a cached sequence grants ids below it.
        let position = range.first().checked_sub(1);
        if !self.is_provisional {
            return self.behind(table, position);
        }
        let (now, conflict) = spellings.choose(table, |_| false);
        if now.name == self.name && !table.is_purged(&now.name) {
            return conflict.or_else(|| now.behind(table, position));
        }
        conflict.or(Some(NameConflict::Changed))
    }
}

impl Service {
    /// Returns the counter's sequence. If it has none, returns the name that it would get.
    pub(crate) async fn resolve(
        &self,
        context: RequestContext<'_>,
        spellings: &Spellings,
    ) -> Result<Choice, ServiceError> {
        let has_rule = |name: &SequenceName| self.settings_for(name, context.protocol).is_some();
        let local = self.consensus.tables().with_table(|table| {
            let (choice, conflict) = spellings.choose(table, has_rule);
            let is_used = (table.get(&choice.name))
                .is_some_and(|found| !found.retired && found.high.is_some());
            (is_used && conflict.is_none()).then_some(choice)
        });
        if let Some(choice) = local {
            return Ok(choice);
        }
        // Only a table that has all committed entries may start a counter or reject the request.
        let (table, _) = Box::pin(self.table_for_write(context.deadline)).await?;
        let (choice, conflict) = spellings.choose(&table, has_rule);
        reject(context, &choice, conflict).map(|()| choice)
    }

    /// Returns the counter's sequence according to this node's table, which may be stale.
    pub(crate) fn resolve_locally(
        &self,
        spellings: &Spellings,
        protocol: Protocol,
    ) -> SequenceName {
        let has_rule = |name: &SequenceName| self.settings_for(name, protocol).is_some();
        let tables = self.consensus.tables();
        tables.with_table(|table| spellings.choose(table, has_rule).0.name)
    }

    /// Fails if the counter must not use a range that was granted from the chosen sequence.
    pub(crate) async fn confirm(
        &self,
        context: RequestContext<'_>,
        spellings: &Spellings,
        choice: &Choice,
        range: Range,
    ) -> Result<(), ServiceError> {
        if choice.is_provisional {
            Box::pin(self.table_for_write(context.deadline)).await?;
        }
        let tables = self.consensus.tables();
        let conflict = tables.with_table(|table| choice.recheck(spellings, table, range));
        reject(context, choice, conflict)
    }
}

/// Returns a conflict as an error, without a mark that the caller may not read.
fn reject(
    context: RequestContext<'_>,
    choice: &Choice,
    conflict: Option<NameConflict>,
) -> Result<(), ServiceError> {
    let Some(mut conflict) = conflict else {
        return Ok(());
    };
    let check = |name: &SequenceName| {
        context
            .caller
            .check_sequence(Permission::ReadSequence, name)
    };
    check(&choice.name)?;
    if let NameConflict::Behind { other, mark, .. } = &mut conflict {
        *mark = mark.filter(|_| check(other).is_ok());
    }
    Err(Box::new(conflict).into())
}

fn is_active(table: &Table, name: &SequenceName) -> bool {
    table.get(name).is_some_and(|found| !found.retired)
}

/// Returns the highest id that may have been issued under a name. A sequence that starts at 1 has
/// none until it is used.
fn position(table: &Table, name: &SequenceName) -> Option<u64> {
    let Some(found) = table.get(name) else {
        return table.restore_steps().floor(name);
    };
    let below_start = found.settings.start().checked_sub(1);
    found.high.max(below_start.filter(|&below| 0 < below))
}

/// Returns the spellings of `name`, in any letter case, with which a known name starts.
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
        let used = longer.filter(|prefix: &Option<SequenceName>| {
            prefix
                .as_ref()
                .is_some_and(|prefix| table.has_prefix(prefix))
        });
        prefixes = used.take(CASE_VARIANTS).collect();
    }
    prefixes.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests;
