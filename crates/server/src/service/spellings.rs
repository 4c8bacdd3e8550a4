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
//!
//! A MySQL row never takes ids from a *fallback*, which is named after only its table or its key.
//! Nodes before 0.13.0 do, also during a rolling upgrade, so the row's sequence must be past those
//! names too.

mod conflict;
mod lookalike;

use std::collections::BTreeSet;

use highwater_common::sequence::{Range, SequenceName, source};
use highwater_common::sync::IgnorePoison as _;
use tokio::time::Instant;
use tracing::Level;

pub(crate) use self::conflict::NameConflict;
use super::{Permission, RequestContext, Service, ServiceError};
use crate::config::Protocol;
use crate::table::Table;

/// The number of spellings that a search without regard to letter case follows.
const CASE_VARIANTS: usize = 16;

/// The names that the sequence of one counter may have.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Spellings {
    /// A key, table or sequence. Its other name is its alias, with or without `public.`.
    Named(SequenceName),
    /// A MySQL counter row.
    Row(Row),
}

/// The names of a MySQL counter row. Each matches in any letter case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    /// `table:key`.
    pub(crate) own: SequenceName,
    /// `table:7` for the key `'007'`. It equals `own` for other keys, and with `--mysql-exact-rows`.
    pub(crate) unpadded: SequenceName,
    /// The other names that the row may have used: its fallbacks, and `table:Key` in the client's
    /// letter case. A table in `--mysql-exact-rows` has none.
    pub(crate) others: Vec<SequenceName>,
    pub(crate) key_type: KeyType,
}

/// The type with which a client has sent a row's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyType {
    Number,
    /// A string or a date.
    Text,
}

/// Whether a request creates its sequence if that is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    Never,
    /// Only if an auto-create rule covers the name, as for a lease.
    ByRule,
    Always,
}

/// The sequence of a counter according to one table.
#[derive(Debug)]
pub(crate) struct Choice {
    pub(crate) name: SequenceName,
    /// The highest position among the counter's other names.
    floor: Option<Floor>,
    is_provisional: bool,
}

/// The highest id that a counter may have received under another name.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Floor {
    mark: u64,
    name: SequenceName,
}

impl From<SequenceName> for Spellings {
    fn from(name: SequenceName) -> Self {
        Self::Named(name)
    }
}

impl Spellings {
    /// Returns the name in the request, or `table:key` for a counter row.
    pub(crate) fn own(&self) -> &SequenceName {
        match self {
            Self::Named(name) => name,
            Self::Row(row) => &row.own,
        }
    }

    /// Returns the counter's names in the order in which rules may create them.
    fn listed(&self) -> Vec<SequenceName> {
        let mut listed = Vec::new();
        if let Self::Row(row) = self {
            listed.push(row.unpadded.clone());
            listed.extend_from_slice(&row.others);
        }
        listed.push(self.own().clone());
        listed.extend(source::alias(self.own()));
        listed
    }

    /// Returns the listed names, and for a counter row also their other letter cases.
    fn names(&self, table: &Table) -> Vec<SequenceName> {
        let mut names = self.listed();
        if let Self::Row(_) = self {
            let mut searched = BTreeSet::new();
            let distinct = names
                .iter()
                .filter(|name| searched.insert(name.as_str().to_ascii_lowercase()));
            let variants = Vec::from_iter(distinct.flat_map(|name| in_any_case(table, name)));
            names.extend(variants);
        }
        names
    }

    fn is_fallback(&self, name: &SequenceName) -> bool {
        matches!(self, Self::Row(row) if !row.is_own(name))
    }

    /// Returns the counter's sequence, or the name that it would get, and any reason not to use it.
    fn choose(
        &self,
        table: &Table,
        has_rule: impl Fn(&SequenceName) -> bool,
    ) -> (Choice, Option<NameConflict>) {
        let names = self.names(table);
        let name = match self.known_name(table, &names) {
            Some(name) => name.clone(),
            None => self.new_name(has_rule),
        };
        let choice = Choice {
            floor: highest_other(table, &names, &name),
            is_provisional: self.can_be_overturned(table, &name),
            name,
        };
        let conflict = self.conflict(table, &names, &choice);
        (choice, conflict)
    }

    /// Returns the name that takes precedence among those that the table knows.
    fn known_name<'a>(
        &'a self,
        table: &Table,
        names: &'a [SequenceName],
    ) -> Option<&'a SequenceName> {
        // A purged name may have had any mark, so no other name is safe. Its leases fail.
        if let Some(purged) = names.iter().find(|name| table.is_purged(name)) {
            return Some(purged);
        }
        if let Self::Row(row) = self
            && let Some(name) = row.name_with_key(table, names)
        {
            return Some(name);
        }
        if let Some(active) = names.iter().find(|name| is_active(table, name)) {
            return Some(active);
        }
        // A retired sequence fails its leases, whereas a new one would restart the counter.
        names.iter().find(|name| table.get(name).is_some())
    }

    /// Returns the name for a counter without a sequence: the first that a rule can create.
    fn new_name(&self, has_rule: impl Fn(&SequenceName) -> bool) -> SequenceName {
        let mut listed = self.listed().into_iter();
        let by_rule = listed.find(|name| !self.is_fallback(name) && has_rule(name));
        by_rule.unwrap_or_else(|| self.own().clone())
    }

    /// Returns whether the creation of another sequence would take precedence over this name.
    fn can_be_overturned(&self, table: &Table, name: &SequenceName) -> bool {
        if !is_active(table, name) {
            return true;
        }
        match self {
            Self::Named(_) => false,
            Self::Row(row) => *name != row.own,
        }
    }

    /// Returns the reason, if any, why the chosen sequence could repeat the counter's ids.
    fn conflict(
        &self,
        table: &Table,
        names: &[SequenceName],
        choice: &Choice,
    ) -> Option<NameConflict> {
        // The state machine rejects the lease with its own error.
        if table.is_purged(&choice.name) {
            return None;
        }
        // Requests that spell the counter differently would use both sequences at the same time.
        if let Some(other) = self.other_request_name()
            && is_active(table, self.own())
            && is_active(table, &other)
        {
            let name = self.own().clone();
            return Some(NameConflict::BothActive { name, other });
        }
        // A new sequence would restart a row that has used a fallback.
        let mut fallbacks = names.iter().filter(|name| self.is_fallback(name));
        if !is_active_or_lost(table, &choice.name)
            && let Some(fallback) = fallbacks.find(|name| is_active_or_lost(table, name))
        {
            let floor = choice.floor.as_ref();
            return Some(NameConflict::RowWithoutSequence {
                name: self.own().clone(),
                other: floor.map_or(fallback, |floor| &floor.name).clone(),
                mark: floor.map(|floor| floor.mark),
            });
        }
        choice.behind(position(table, &choice.name))
    }

    /// Returns the own name of a request that spells this counter in the other way.
    fn other_request_name(&self) -> Option<SequenceName> {
        match self {
            Self::Named(name) => source::alias(name),
            Self::Row(row) if row.unpadded != row.own => Some(row.unpadded.clone()),
            Self::Row(_) => None,
        }
    }
}

impl Row {
    /// Returns whether the name has both the row's table and its key.
    fn is_own(&self, name: &SequenceName) -> bool {
        let is_name = |own: &SequenceName| own.as_str().eq_ignore_ascii_case(name.as_str());
        if is_name(&self.own) || is_name(&self.unpadded) {
            return true;
        }
        source::alias(&self.own).is_some_and(|alias| is_name(&alias))
    }

    /// Returns `table:key` if the row must use it instead of its other names.
    fn name_with_key(&self, table: &Table, names: &[SequenceName]) -> Option<&SequenceName> {
        if is_active_or_lost(table, &self.own) {
            return Some(&self.own);
        }
        let active: BTreeSet<_> = names.iter().filter(|name| is_active(table, name)).collect();
        // A fallback may be another counter, such as that of the table's primary keys.
        if active.iter().any(|name| !self.is_own(name)) {
            return Some(&self.unpadded);
        }
        // The row may have used any of several spellings, so it needs a sequence that is past all.
        if active.len() > 1 {
            return Some(&self.unpadded);
        }
        None
    }
}

impl Choice {
    /// Returns the conflict if another name of the counter is ahead of this position.
    fn behind(&self, position: Option<u64>) -> Option<NameConflict> {
        let floor = self.floor.as_ref()?;
        if position.is_some_and(|position| floor.mark <= position) {
            return None;
        }
        Some(NameConflict::Behind {
            name: self.name.clone(),
            other: floor.name.clone(),
            mark: Some(floor.mark),
        })
    }

    /// Returns the reason, if any, not to use a range that was granted from this sequence. If the
    /// choice is provisional, `table` must contain the grant.
    fn recheck(&self, spellings: &Spellings, table: &Table, range: Range) -> Option<NameConflict> {
        // The mark is not enough: a cached sequence grants ids below it.
        let position = range.first().checked_sub(1);
        if !self.is_provisional {
            return self.behind(position);
        }
        let (now, conflict) = spellings.choose(table, |_| false);
        if conflict.is_some() {
            return conflict;
        }
        if now.name != self.name {
            return Some(NameConflict::Changed);
        }
        // A purge has removed the mark that would keep another name above this grant.
        if table.is_purged(&now.name) {
            return Some(NameConflict::Changed);
        }
        now.behind(position)
    }
}

impl Service {
    /// Returns the counter's sequence. If it has none, returns the name that it would get.
    pub(crate) async fn resolve(
        &self,
        context: RequestContext<'_>,
        spellings: &Spellings,
        creation: Creation,
    ) -> Result<Choice, ServiceError> {
        let has_rule = |name: &SequenceName| self.settings_for(name, context.protocol).is_some();
        let local = self.consensus.tables().with_table(|table| {
            let (choice, conflict) = spellings.choose(table, has_rule);
            (conflict.is_none() && is_in_use(table, &choice.name)).then_some(choice)
        });
        if let Some(choice) = local {
            return Ok(choice);
        }
        // Only a table that has all committed entries may start a counter or reject the request.
        let table = Box::pin(self.table_for_write(context.deadline)).await?;
        let (choice, mut conflict) = spellings.choose(&table, has_rule);
        let may_create = match creation {
            Creation::Never => false,
            Creation::ByRule => has_rule(&choice.name),
            Creation::Always => true,
        };
        if conflict.is_none() && may_create {
            conflict = lookalike::conflict(&table, context.protocol, spellings, &choice.name);
        }
        if tracing::enabled!(Level::DEBUG) && self.is_log_due(spellings, &choice, conflict.as_ref())
        {
            tracing::debug!(
                ?spellings,
                sequence = %choice.name,
                exists = table.get(&choice.name).is_some(),
                may_create,
                floor = ?choice.floor,
                is_provisional = choice.is_provisional,
                ?conflict,
                "chose the sequence of a counter"
            );
        }
        reject(context, &choice, conflict)?;
        // The warning precedes the creation, which can commit although its request times out.
        if may_create && let Spellings::Row(row) = spellings {
            self.warn_of_same_number(&table, row, &choice.name);
        }
        Ok(choice)
    }

    /// Warns if creating `name` may restart a counter that exists under another spelling of its key.
    fn warn_of_same_number(&self, table: &Table, row: &Row, name: &SequenceName) {
        let Some(other) = lookalike::with_same_number(table, row, name) else {
            return;
        };
        let mut logged = self.logged_same_numbers.lock().ignore_poison();
        if logged.is_due(row.own.as_str(), Instant::now()) {
            tracing::warn!(
                row = %row.own,
                %other,
                hint = "if the key column is numeric, they are one row and its ids may repeat; see \
                        docs/reference/mysql.md#spelling-of-keys",
                "creating a counter row although another row has the same number as its key"
            );
        }
    }

    /// Returns whether to log a choice. Every request for a missing or conflicting name repeats it.
    fn is_log_due(
        &self,
        spellings: &Spellings,
        choice: &Choice,
        conflict: Option<&NameConflict>,
    ) -> bool {
        let key = format!("{} {} {}", spellings.own(), choice.name, conflict.is_some());
        let mut logged = self.logged_choices.lock().ignore_poison();
        logged.is_due(&key, Instant::now())
    }

    /// Returns the counter's sequence according to this node's table, which may be stale.
    pub(crate) fn resolve_locally(
        &self,
        spellings: &Spellings,
        protocol: Protocol,
    ) -> SequenceName {
        let has_rule = |name: &SequenceName| self.settings_for(name, protocol).is_some();
        let tables = self.consensus.tables();
        let (choice, _) = tables.with_table(|table| spellings.choose(table, has_rule));
        choice.name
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
    let caller = context.caller;
    caller.check_sequence(Permission::ReadSequence, &choice.name)?;
    if let NameConflict::Behind { other, mark, .. }
    | NameConflict::RowWithoutSequence { other, mark, .. } = &mut conflict
        && caller
            .check_sequence(Permission::ReadSequence, other)
            .is_err()
    {
        *mark = None;
    }
    Err(Box::new(conflict).into())
}

/// Returns the highest position among `names`, except that of `chosen`.
fn highest_other(table: &Table, names: &[SequenceName], chosen: &SequenceName) -> Option<Floor> {
    let others = names.iter().filter(|name| *name != chosen);
    let floors = others.filter_map(|name| {
        let mark = position(table, name)?;
        let name = name.clone();
        Some(Floor { mark, name })
    });
    floors.max()
}

/// Returns whether the sequence is active and has a mark.
fn is_in_use(table: &Table, name: &SequenceName) -> bool {
    let found = table.get(name);
    found.is_some_and(|found| !found.retired && found.high.is_some())
}

fn is_active(table: &Table, name: &SequenceName) -> bool {
    table.get(name).is_some_and(|found| !found.retired)
}

/// Returns whether the sequence is active, or a restore has left only its floor.
fn is_active_or_lost(table: &Table, name: &SequenceName) -> bool {
    is_active(table, name) || table.restore_steps().floor(name).is_some()
}

/// Returns the highest id that may have been issued under a name. A sequence that starts at 1 has
/// none until it is used.
fn position(table: &Table, name: &SequenceName) -> Option<u64> {
    let Some(found) = table.get(name) else {
        return table.restore_steps().floor(name);
    };
    let below_start = found.settings.start().checked_sub(1);
    found.high.max(below_start.filter(|&below| below > 0))
}

/// Returns the spellings of `name`, in any letter case, with which a known name starts.
fn in_any_case(table: &Table, name: &SequenceName) -> Vec<SequenceName> {
    let mut characters = name.as_str().chars();
    let Some(first) = characters.next() else {
        return Vec::new();
    };
    let mut starts = with_character(table, [""], first);
    for character in characters {
        if starts.is_empty() {
            break;
        }
        starts = with_character(table, starts.iter().map(SequenceName::as_str), character);
    }
    starts
}

fn with_character<'a>(
    table: &Table,
    starts: impl IntoIterator<Item = &'a str>,
    character: char,
) -> Vec<SequenceName> {
    let mut cases = vec![
        character.to_ascii_lowercase(),
        character.to_ascii_uppercase(),
    ];
    cases.dedup();
    starts
        .into_iter()
        .flat_map(|start| cases.iter().map(move |case| format!("{start}{case}")))
        .filter_map(|longer| longer.parse().ok())
        .filter(|longer| table.has_prefix(longer))
        .take(CASE_VARIANTS)
        .collect()
}

#[cfg(test)]
mod tests;
