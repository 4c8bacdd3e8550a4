//! Keeps a SQL listener from creating a name that its database could treat as an existing one.
//!
//! A database exports one spelling of a name, and the application may send another. Creating that
//! one would restart the imported counter. Only the operator knows whether they are one counter, so
//! the listener rejects the creation, and the HTTP API still allows it.
//!
//! Some keys cannot be rejected: `'1.10'` may be the row `1.1` of a `DECIMAL` column, but also a new
//! row of a text column. The listener creates such a row, and logs a warning.
//!
//! The check looks up a bounded number of spellings, and only for a name that does not exist.

mod row_key;

use highwater_common::sequence::{SequenceName, source};

use super::{NameConflict, Row, Spellings, in_any_case};
use crate::config::Protocol;
use crate::table::Table;

/// The length to which PostgreSQL truncates an identifier (`NAMEDATALEN - 1`).
const POSTGRES_IDENTIFIER_BYTES: usize = 63;

/// Returns the reason, if any, why this listener must not create `name` for the counter.
pub(super) fn conflict(
    table: &Table,
    protocol: Protocol,
    counter: &Spellings,
    name: &SequenceName,
) -> Option<NameConflict> {
    if !is_new(table, name) {
        return None;
    }
    let (database, other) = match (protocol, counter) {
        (Protocol::Postgres, _) => ("PostgreSQL", same_after_truncation(table, name)?),
        (Protocol::Mysql, Spellings::Named(_)) => ("MySQL", in_another_case(table, name)?),
        (Protocol::Mysql, Spellings::Row(row)) => ("MySQL", with_equal_key(table, row)?),
        _ => return None,
    };
    Some(NameConflict::Lookalike {
        name: name.clone(),
        other,
        database,
    })
}

/// Finds another row of the same table whose key is the same number, if `name` starts a new counter
/// for this row.
pub(super) fn with_same_number(
    table: &Table,
    row: &Row,
    name: &SequenceName,
) -> Option<SequenceName> {
    if !is_new(table, name) {
        return None;
    }
    let (table_name, key) = row.own.as_str().split_once(':')?;
    find_row(table, table_name, |prefix| {
        row_key::same_number(key, |start| {
            let start = format!("{prefix}{start}").parse();
            start.is_ok_and(|start| table.has_prefix(&start))
        })
    })
}

/// Returns whether the creation of this name would start a counter.
fn is_new(table: &Table, name: &SequenceName) -> bool {
    // The state machine rejects a purged name with its own error.
    !is_known(table, name) && !table.is_purged(name)
}

/// Returns whether a sequence has this name, or had it before a restore.
///
/// A purged name does not count, because a purge also covers names that never existed. The range
/// before `order:20260101` includes `order:2026-01-02`, which would block the next day's counter.
fn is_known(table: &Table, name: &SequenceName) -> bool {
    table.get(name).is_some() || table.restore_steps().floor(name).is_some()
}

/// Finds a name that differs only in letter case, which MySQL ignores in table names if
/// `lower_case_table_names` is set.
fn in_another_case(table: &Table, name: &SequenceName) -> Option<SequenceName> {
    let mut spellings = in_any_case(table, name).into_iter();
    spellings.find(|other| is_known(table, other))
}

/// Finds a row of the same table whose key is the same number, date or UUID.
fn with_equal_key(table: &Table, row: &Row) -> Option<SequenceName> {
    let (table_name, key) = row.own.as_str().split_once(':')?;
    let keys = row_key::equal_keys(key, row.key_type);
    if keys.is_empty() {
        return None;
    }
    find_row(table, table_name, |_| keys.clone())
}

/// Finds a known row of a MySQL table, whose name matches in any letter case. `keys` returns the
/// keys to look up after a prefix such as `Orders:`.
fn find_row(
    table: &Table,
    table_name: &str,
    keys: impl Fn(&SequenceName) -> Vec<String>,
) -> Option<SequenceName> {
    for prefix in in_any_case(table, &format!("{table_name}:").parse().ok()?) {
        let mut rows = keys(&prefix)
            .into_iter()
            .filter_map(|key| format!("{prefix}{key}").parse().ok());
        if let Some(other) = rows.find(|other| is_known(table, other)) {
            return Some(other);
        }
    }
    None
}

/// Finds a name that is equal to `name` once PostgreSQL has truncated both.
fn same_after_truncation(table: &Table, name: &SequenceName) -> Option<SequenceName> {
    let text = name.as_str();
    let (schema, object) = match text.split_once('.') {
        Some((schema, object)) => (format!("{}.", truncated(schema)), object),
        None => (String::new(), text),
    };
    let exported: SequenceName = format!("{schema}{}", truncated(object)).parse().ok()?;
    let alias = source::alias(&exported);
    for short in [exported].into_iter().chain(alias) {
        if is_known(table, &short) {
            return Some(short);
        }
        // The operator may have imported the name in full, as another client sends it.
        if object.len() >= POSTGRES_IDENTIFIER_BYTES
            && let Some((long, _)) = table.page(Some(&short), None).next()
        {
            return Some(long.clone());
        }
    }
    None
}

fn truncated(identifier: &str) -> &str {
    let start = identifier.get(..POSTGRES_IDENTIFIER_BYTES);
    start.unwrap_or(identifier)
}
