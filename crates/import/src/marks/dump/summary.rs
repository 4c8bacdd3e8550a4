//! Combines each counter of a complete dump with the columns that store its ids.
//!
//! The rules are those of "Dumps" and "Stored ids" in docs/reference/file-formats.md.

use std::iter::successors;

use highwater_common::sequence::NUMBER_SAFE_MAX;

use super::super::counter::{Counter, Meaning, Unusable};
use super::super::report::{Doubt, Problem, Warning};
use super::super::{List, Origin, Purpose};
use super::objects::{Kind, Object, Objects, Source, TableColumn};

const NO_ROWS: &str = "the dump has no rows, so the import cannot see counter rows; if a table has \
    any, --skip it and import them as a list";
const NO_DEFAULTS: &str = "the dump has no column defaults, as with --data-only, so the ids from \
    highwater.next_id are not read and can repeat";
/// Parts of the names that applications give to their own counter tables and columns.
const COUNTER_WORDS: [&str; 6] = ["seq", "counter", "next", "last", "max", "current"];
/// Maximum number of levels of partitions or inheritance that are followed, which ends a cycle.
/// Test: `rows_of_partitions_and_child_tables_belong_to_the_counter_of_the_parent`.
const ANCESTORS_MAX: usize = 64;

/// A column, with its table.
#[derive(Debug, Clone, Copy)]
struct Place<'a> {
    table: &'a Object,
    column: &'a TableColumn,
}

/// What a complete dump shows about the counter of one table, sequence or domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The object has no counter.
    NoCounter,
    /// The object is another system's table, whose rows were added as they were read.
    CounterTable,
    /// The dump has the counter's definition and its position.
    Complete,
    /// The dump has the position but no definition, as with `pg_dump --data-only`.
    NoDefinition,
    /// The dump has the position, and leaves the definition to an extension.
    InExtension,
    /// The counter is an `AUTO_INCREMENT` that is still at 1.
    Unused,
    /// The counter has no position, and its stored ids are the floor of a restore.
    OnlyStoredIds,
    /// The counter has no position, as with `pg_dump --schema-only` or `--table`.
    NoPosition,
    /// The counter cannot be imported.
    Unusable(Unusable),
}

/// The facts about the whole dump that the state of a counter depends on.
#[derive(Debug, Clone, Copy)]
struct Context<'a> {
    objects: &'a Objects,
    purpose: Purpose,
    /// Whether the dump defines any table or sequence, which a data-only dump does not.
    has_definitions: bool,
    /// Whether any table has the option `AUTO_INCREMENT=`.
    has_auto_increment_values: bool,
}

/// Adds the counter of each object to `list`, or reports why it has none.
pub(super) fn add(dump: &Objects, list: &mut List<'_>) {
    let objects = &dump.all;
    let has_value =
        |table: &Object| table.kind == Kind::AutoIncrement && table.counter.position.is_some();
    let is_defined = |object: &Object| object.kind == Kind::Sequence || object.width > 0;
    let context = Context {
        objects: dump,
        purpose: list.purpose,
        has_definitions: objects.iter().any(is_defined),
        has_auto_increment_values: objects.iter().any(has_value),
    };
    let columns = id_columns(objects);
    let places_of = |index: usize| columns.get(index).map(Vec::as_slice).unwrap_or_default();
    for object in objects.iter().filter(|it| it.kind != Kind::Leased) {
        add_object(object, places_of(object.index), context, list);
    }
    // These come last, because the first entry of a name has the settings of a new sequence. A
    // sequence that a conversion has left in the database still has its increment.
    for object in dump.leased.values().filter_map(|index| objects.get(*index)) {
        add_leased(object, places_of(object.index), list);
    }
    warn_if_rows_are_missing(objects, list);
    report_missing_defaults(objects, list);
}

/// Reports a dump that has the data of a database with `highwater.next_id`, but not its schema.
fn report_missing_defaults(objects: &[Object], list: &mut List<'_>) {
    let mut internal = objects.iter().filter(|object| object.is_internal());
    let has_only_position =
        |object: &&Object| object.kind == Kind::Undefined && object.counter.position.is_some();
    let Some(sequence) = internal.find(has_only_position) else {
        return;
    };
    // A file without entries is an error, which would hide a warning.
    if list.is_empty() {
        let problem = Problem::new(NO_DEFAULTS, Unusable::NoRows.fix());
        return list.report.reject(sequence.line, problem);
    }
    list.report
        .warn(sequence.line, Warning::Caveat(NO_DEFAULTS));
}

/// Adds the highest stored id of a Highwater sequence, whose position and settings no dump has.
fn add_leased(object: &Object, places: &[Place<'_>], list: &mut List<'_>) {
    let line = object.line;
    let name = &object.counter.name;
    if list.is_skipped(name) {
        return;
    }
    if let Some(doubt) = unchecked_ids(places) {
        list.report.doubt(line, name, doubt);
    }
    // A dump without data does not show that the tables are empty.
    if places.iter().all(|place| !place.table.has_data) {
        return;
    }

    let mut counter = with_stored_ids(object, places);
    let stored = i128::from(counter.stored);
    if list.purpose == Purpose::Floors {
        list.report.doubt(line, name, Doubt::NoPosition);
    } else if counter.limit.is_some_and(|limit| stored >= limit) {
        // The row is probably a placeholder, and an import cannot be undone.
        return list.omit(line, name, Unusable::StoredAtLimit);
    }
    counter.raise(Meaning::Highest, stored);
    list.add_counter(line, &counter, Origin::StoredIds);
}

/// Returns the object's counter, with the highest id and the limit of its columns.
fn with_stored_ids(object: &Object, places: &[Place<'_>]) -> Counter {
    let mut counter = object.counter.clone();
    let highest_ids = places.iter().map(|place| place.column.highest);
    counter.stored = highest_ids.max().unwrap_or(0);
    counter.narrow(places.iter().filter_map(|place| place.column.limit));
    counter
}

/// Warns once about a MySQL dump without rows, in which `counter_columns` can find nothing.
fn warn_if_rows_are_missing(objects: &[Object], list: &mut List<'_>) {
    // A restore creates no sequence that could restart a row's counter.
    if list.purpose == Purpose::Floors {
        return;
    }
    // MySQL writes no statement for an empty table, so one table without rows shows nothing.
    if objects.iter().any(|object| object.has_data) {
        return;
    }
    let is_auto_increment = |object: &&Object| object.kind == Kind::AutoIncrement;
    if let Some(table) = objects.iter().find(is_auto_increment) {
        list.report.warn(table.line, Warning::Caveat(NO_ROWS));
    }
}

/// Adds the counter of one object. `places` are the columns that store its ids.
fn add_object(object: &Object, places: &[Place<'_>], context: Context<'_>, list: &mut List<'_>) {
    let line = object.line;
    let name = &object.counter.name;
    if object.is_internal() {
        return;
    }
    if list.is_skipped(name) {
        return;
    }
    if counter_columns(object).next().is_some() {
        list.report.doubt(line, name, Doubt::OwnCounters);
    }

    let mut counter = with_stored_ids(object, places);
    let origin = match state(object, &counter, context) {
        State::NoCounter => return,
        State::CounterTable => return list.report.doubt(line, name, Doubt::NoColumn),
        State::Unusable(reason) => return list.omit(line, name, reason),
        State::Complete => origin_of_only_row(object, &counter).unwrap_or(Origin::Counter),
        State::NoDefinition => origin_without_definition(&counter),
        State::InExtension => {
            list.report.doubt(line, name, Doubt::InExtension);
            Origin::Counter
        }
        State::Unused => {
            counter.raise(Meaning::Next, 1);
            Origin::Counter
        }
        State::OnlyStoredIds => {
            list.report.doubt(line, name, Doubt::NoPosition);
            counter.raise(Meaning::Last, counter.stored.into());
            Origin::Counter
        }
        // `add_counter` rejects the counter, and may find a more basic reason, such as a cycle.
        State::NoPosition => Origin::Counter,
    };
    list.add_counter(line, &counter, origin);
    // The columns have moved to the Highwater sequence with this name, whose entry covers them.
    if places.is_empty() && context.objects.leased.contains_key(name) {
        return;
    }
    if let Some(doubt) = unchecked_ids(places) {
        list.report.doubt(line, name, doubt);
    }
}

/// Classifies an object. `counter` is its counter, with the stored ids and the columns' limit.
fn state(object: &Object, counter: &Counter, context: Context<'_>) -> State {
    if object.layout.is_some() {
        // The positions are the table's rows.
        if !object.has_data {
            return State::Unusable(Unusable::NoRows);
        }
        return State::CounterTable;
    }
    if counter.position.is_none() {
        return state_without_position(object, counter, context);
    }
    // A row that alone would exhaust the counter is probably a placeholder, and an import cannot
    // be undone, because a mark never decreases.
    if context.purpose == Purpose::Marks && counter.is_exhausted_by_rows() {
        return State::Unusable(Unusable::StoredAtLimit);
    }
    // `ALTER SEQUENCE` or the type `serial` can also give the increment.
    if object.kind != Kind::Undefined || counter.increment.is_some() {
        return State::Complete;
    }
    // A data-only dump omits every definition, even if a line that creates an extension was added.
    if !context.has_definitions {
        return State::NoDefinition;
    }
    if context.objects.has_extension {
        return State::InExtension;
    }
    State::NoDefinition
}

/// Classifies an object for which the dump has no position.
fn state_without_position(object: &Object, counter: &Counter, context: Context<'_>) -> State {
    // Stored ids miss the deleted rows, but a restore needs only a lower bound.
    if context.purpose == Purpose::Floors && counter.stored > 0 {
        return State::OnlyStoredIds;
    }
    match object.kind {
        Kind::Sequence | Kind::Leased => State::NoPosition,
        // MySQL omits `AUTO_INCREMENT=1`, so a missing option can mean an unused counter.
        Kind::AutoIncrement => {
            // A table with rows has probably used its counter.
            if object.has_data {
                return State::Unusable(Unusable::NoAutoIncrement);
            }
            // Some tools remove the option from every table.
            if !context.has_auto_increment_values {
                return State::Unusable(Unusable::NoAutoIncrement);
            }
            State::Unused
        }
        Kind::Undefined | Kind::Table | Kind::Domain => {
            // A column's default can mention a sequence that the dump does not define.
            if object.is_counter {
                return State::NoPosition;
            }
            State::NoCounter
        }
    }
}

/// Returns the origin of a counter that the dump does not define. The mark of a last value depends
/// on the increment, which an existing sequence or a backup can still supply.
fn origin_without_definition(counter: &Counter) -> Origin {
    let meaning = counter.position.map(|position| position.meaning);
    if meaning == Some(Meaning::Last) {
        return Origin::LastValue;
    }
    Origin::NextValue
}

/// Returns the origin of a table's counter if the table's only row may be a higher counter. A
/// statement without `WHERE` updates that row, and uses the sequence with the table's name.
fn origin_of_only_row(table: &Object, counter: &Counter) -> Option<Origin> {
    if table.rows != 1 {
        return None;
    }
    let mark = counter.entry(Origin::Counter).ok()?.value?.get()?;
    let column = counter_columns(table).max_by_key(|column| column.highest)?;
    if column.highest <= mark {
        return None;
    }
    // The ids stay JSON numbers unless they have outgrown them.
    let mut max_value = column.limit?;
    if column.highest < NUMBER_SAFE_MAX {
        max_value = max_value.min(NUMBER_SAFE_MAX);
    }
    Some(Origin::TableWithRow {
        counter: column.highest,
        max_value,
    })
}

/// Returns the reason why a counter's stored ids are not checked, if there is one.
fn unchecked_ids(places: &[Place<'_>]) -> Option<Doubt> {
    // No column belongs to the counter, as with a sequence that only the application calls.
    if places.is_empty() {
        return Some(Doubt::NoColumn);
    }
    let has_unread_rows = |place: &Place<'_>| place.column.rows_read < place.table.rows;
    if places.iter().any(has_unread_rows) {
        return Some(Doubt::UnreadIds);
    }
    if places.iter().all(|place| !place.table.has_data) {
        return Some(Doubt::NoRows);
    }
    None
}

/// Returns, for each object, the columns that store its ids. A column belongs to its own counter,
/// and to those that it inherits.
fn id_columns(objects: &[Object]) -> Vec<Vec<Place<'_>>> {
    let mut places = vec![Vec::new(); objects.len()];
    for table in objects.iter().filter(|table| !table.is_internal()) {
        for column in &table.columns {
            let place = Place { table, column };
            let lineage = successors(Some(place), |child| parent_column(*child, objects));
            for ancestor in lineage.take(ANCESTORS_MAX) {
                if let Source::Counter(index) = ancestor.column.source
                    && let Some(places) = places.get_mut(index)
                {
                    places.push(place);
                }
            }
        }
    }
    places
}

/// Returns the column of a parent table whose counter also supplies the ids of `child`.
fn parent_column<'a>(child: Place<'a>, objects: &'a [Object]) -> Option<Place<'a>> {
    // A child table's own default replaces the parent's. A partition also gets rows through its
    // parent, whatever its own default is.
    let has_own_default = child.column.source != Source::None;
    if has_own_default && !child.table.is_partition {
        return None;
    }
    child.table.parents.iter().find_map(|index| {
        let table = objects.get(*index)?;
        let column = table.columns.get(table.position(&child.column.name)?)?;
        Some(Place { table, column })
    })
}

/// Returns the columns that resemble counters of the application's own design. They never change a
/// mark.
fn counter_columns(table: &Object) -> impl Iterator<Item = &TableColumn> {
    let columns = table.columns.iter();
    columns.filter(|column| may_be_counter(table, column))
}

fn may_be_counter(table: &Object, column: &TableColumn) -> bool {
    // The columns of a partition or a child table get their values as those of the parent do.
    if !table.parents.is_empty() {
        return false;
    }
    // The database generates the values, and not the application.
    if column.source != Source::None {
        return false;
    }
    // No row has a positive integer.
    if column.highest == 0 {
        return false;
    }
    // The type is not an integer, or it is as small as that of a flag.
    if column.limit.is_none_or(|limit| limit <= u8::MAX.into()) {
        return false;
    }
    if has_counter_word(&table.counter.name) {
        return true;
    }
    if table.width <= 8 && has_counter_word(&column.name) {
        return true;
    }
    // Without such a name, only a narrow table qualifies. In several rows, an id is probably a key.
    let is_key = column.name.to_lowercase().ends_with("id");
    table.width <= 3 && (table.rows == 1 || !is_key)
}

fn has_counter_word(name: &str) -> bool {
    let name = name.to_lowercase();
    COUNTER_WORDS.iter().any(|word| name.contains(word))
}
