//! Combines each counter of a complete dump with the columns that store its ids.

use std::iter::successors;

use super::super::counter::{Counter, Meaning, Unusable};
use super::super::report::{Doubt, Warning};
use super::super::{List, Origin, Purpose};
use super::objects::{Kind, Object, Source, TableColumn};

const NO_DEFINITIONS: &str = "the dump does not define its sequences, as with --data-only, so a \
    new sequence gets increment 1; if the source has a larger one, ids can repeat, so import a dump \
    with the schema";
/// Parts of the names that applications give to their own counter tables and columns.
const COUNTER_WORDS: [&str; 6] = ["seq", "counter", "next", "last", "max", "current"];
/// Maximum number of levels of partitions or inheritance that are followed, which ends a cycle.
/// Test: `rows_of_partitions_and_child_tables_belong_to_the_counter_of_the_parent`.
const ANCESTORS_MAX: usize = 64;

/// A column, with its table.
type Place<'a> = (&'a Object, &'a TableColumn);

/// Adds the counter of each object to `list`, or reports why it has none.
pub(super) fn add(objects: &[Object], list: &mut List<'_>) {
    // MySQL omits `AUTO_INCREMENT=1`, but some tools remove the option from every table.
    let has_options = (objects.iter())
        .any(|table| table.kind == Kind::AutoIncrement && table.counter.position.is_some());
    for (object, places) in objects.iter().zip(id_columns(objects)) {
        let (line, mut counter) = (object.line, object.counter.clone());
        if list.is_skipped(&counter.name) {
            continue;
        } else if may_hold_counters(object) {
            list.report.doubt(line, &counter.name, Doubt::OwnCounters);
        }
        counter.stored = places
            .iter()
            .map(|(_, column)| column.highest)
            .max()
            .unwrap_or(0);
        counter.narrow(places.iter().filter_map(|(_, column)| column.limit));
        let mut origin = Origin::Counter;
        match (object.kind, counter.position) {
            _ if object.layout.is_some() && object.has_data => {
                list.report.doubt(line, &counter.name, Doubt::NoColumn);
                continue;
            }
            _ if object.layout.is_some() => {
                list.omit(line, &counter.name, Unusable::NoRows);
                continue;
            }
            // Stored ids miss the deleted rows, but a restore needs only a lower bound.
            (_, None) if list.purpose == Purpose::Floors && 0 < counter.stored => {
                list.report.doubt(line, &counter.name, Doubt::NoPosition);
                counter.raise(Meaning::Last, counter.stored.into());
            }
            // The row is probably a placeholder, and a mark cannot be lowered.
            (_, Some((_, position)))
                if list.purpose == Purpose::Marks && is_exhausted_by_rows(&counter, position) =>
            {
                list.omit(line, &counter.name, Unusable::StoredAtLimit);
                continue;
            }
            (Kind::Undefined | Kind::Table | Kind::Domain, None) if !object.is_counter => continue,
            (Kind::Undefined, Some((meaning, _))) => {
                list.report.warn_once(line, Warning::Caveat(NO_DEFINITIONS));
                if meaning == Meaning::Last && counter.increment.is_none() {
                    origin = Origin::LastValue;
                }
            }
            (Kind::AutoIncrement, None) if object.has_data || !has_options => {
                list.omit(line, &counter.name, Unusable::NoAutoIncrement);
                continue;
            }
            (Kind::AutoIncrement, None) => counter.raise(Meaning::Next, 1),
            _ => {}
        }
        list.add_counter(line, &counter, origin);
        if places.is_empty() {
            list.report.doubt(line, &counter.name, Doubt::NoColumn);
        } else if places
            .iter()
            .any(|(table, column)| column.rows_read < table.rows)
        {
            list.report.doubt(line, &counter.name, Doubt::UnreadIds);
        } else if places.iter().all(|(table, _)| !table.has_data) {
            list.report.doubt(line, &counter.name, Doubt::NoRows);
        }
    }
}

fn is_exhausted_by_rows(counter: &Counter, position: i128) -> bool {
    counter
        .limit
        .is_some_and(|limit| position < limit && limit <= counter.stored.into())
}

/// Returns, for each object, the columns that store its ids.
fn id_columns(objects: &[Object]) -> Vec<Vec<Place<'_>>> {
    let inherited = |(table, column): &Place<'_>| {
        // A partition also gets rows through its parent, whatever its own default is.
        (table.is_partition || column.source == Source::None).then_some(())?;
        let mut parents = table.parents.iter().filter_map(|index| objects.get(*index));
        parents
            .find_map(|parent| Some((parent, parent.columns.get(parent.position(&column.name)?)?)))
    };
    let mut places = vec![Vec::new(); objects.len()];
    for table in objects {
        for column in &table.columns {
            for (_, ancestor) in successors(Some((table, column)), inherited).take(ANCESTORS_MAX) {
                if let Source::Counter(index) = ancestor.source
                    && let Some(places) = places.get_mut(index)
                {
                    places.push((table, column));
                }
            }
        }
    }
    places
}

/// Returns whether the rows resemble counters of the application's own design. This causes only a
/// warning, and never changes a mark.
fn may_hold_counters(table: &Object) -> bool {
    let has_word = |name: &str| {
        COUNTER_WORDS
            .iter()
            .any(|word| name.to_lowercase().contains(word))
    };
    let may_be_counter = |column: &TableColumn| {
        let is_key = column.name.to_lowercase().ends_with("id");
        let has_shape = table.width <= 3 && (table.rows == 1 || !is_key);
        let has_name = table.width <= 8 && has_word(&column.name) || has_word(&table.counter.name);
        let is_number = 0 < column.highest && Some(u8::MAX.into()) < column.limit;
        column.source == Source::None && is_number && (has_shape || has_name)
    };
    table.parents.is_empty() && table.columns.iter().any(may_be_counter)
}
