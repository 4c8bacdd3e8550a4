//! The tables in which other systems keep their counters, and the meaning of their columns.
//!
//! `TABLES` and `VIEWS` follow "Tables of other systems" in docs/reference/file-formats.md.

use super::columns::{Column, Field, normalize};
use super::counter::{Counter, Meaning, Position};
use super::entry::{self, Cell};
use super::report::{Problem, Warning};

/// One system's table. A header matches if it has the name column, the value column and the other
/// keys.
#[derive(Debug)]
pub(super) struct System {
    title: &'static str,
    /// The column with the counters' names, or `None` for a table without names.
    name_column: Option<&'static str>,
    /// The column from which the mark is computed.
    value_column: &'static str,
    content: Content,
    /// The columns that only identify the table.
    other_keys: &'static [&'static str],
    /// The other columns that are required. `Start` is a remainder.
    settings: &'static [(&'static str, Field)],
    pub(super) missing_value: MissingValue,
    /// What the table cannot show.
    pub(super) caveat: Option<&'static str>,
}

/// The content of a table's value column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Id(Meaning),
    /// The number of a block whose size the table does not record, so the ids are unknown.
    BlockNumber,
}

/// The meaning of a row whose value is null or empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingValue {
    /// The value is an invalid number.
    Invalid,
    /// The row is not a counter, like a table without `auto_increment`.
    NoCounter,
    /// The counter's position is unknown, like that of an unused or unreadable sequence.
    NoPosition,
}

const HIBERNATE_CAVEAT: &str = "Hibernate's table does not record allocationSize; if Hibernate \
    will call the sequence, its increment must equal that size, or ids repeat (see \
    docs/guide/migrate.md)";
const INFORMATION_SCHEMA_CAVEAT: &str = "information_schema.tables omits sequences and counter \
    tables, and MySQL 8 shows values up to a day old unless the export first ran \
    SET information_schema_stats_expiry = 0; a dump has neither problem";

/// The tables that a dump can contain. The first match takes precedence.
pub(super) static TABLES: [System; 8] = [
    System {
        title: "Leaf",
        name_column: Some("biz_tag"),
        value_column: "max_id",
        content: Content::Id(Meaning::Highest),
        other_keys: &[],
        settings: &[],
        missing_value: MissingValue::Invalid,
        caveat: None,
    },
    System {
        title: "TinyId",
        name_column: Some("biz_type"),
        value_column: "max_id",
        content: Content::Id(Meaning::Highest),
        other_keys: &[],
        settings: &[("delta", Field::Increment), ("remainder", Field::Start)],
        missing_value: MissingValue::Invalid,
        caveat: None,
    },
    // Depending on its version and optimizer, Hibernate's highest id is `next_val` or below it.
    System {
        title: "Hibernate",
        name_column: Some("sequence_name"),
        value_column: "next_val",
        content: Content::Id(Meaning::Highest),
        other_keys: &[],
        settings: &[],
        missing_value: MissingValue::Invalid,
        caveat: Some(HIBERNATE_CAVEAT),
    },
    // Hibernate's table with one column. The table above also has that column, so it comes first.
    System {
        title: "Hibernate",
        name_column: None,
        value_column: "next_val",
        content: Content::Id(Meaning::Highest),
        other_keys: &[],
        settings: &[],
        missing_value: MissingValue::Invalid,
        caveat: Some(HIBERNATE_CAVEAT),
    },
    // The two hi/lo tables are recognized only to explain why they cannot be imported.
    System {
        title: "Hibernate's hi/lo generator",
        name_column: None,
        value_column: "sequence_next_hi_value",
        content: Content::BlockNumber,
        other_keys: &[],
        settings: &[],
        missing_value: MissingValue::Invalid,
        caveat: None,
    },
    System {
        title: "Hibernate's hi/lo generator",
        name_column: None,
        value_column: "next_hi",
        content: Content::BlockNumber,
        other_keys: &[],
        settings: &[],
        missing_value: MissingValue::Invalid,
        caveat: None,
    },
    System {
        title: "Vitess",
        name_column: None,
        value_column: "next_id",
        content: Content::Id(Meaning::Next),
        other_keys: &["id", "cache"],
        settings: &[],
        missing_value: MissingValue::Invalid,
        caveat: None,
    },
    System {
        title: "a MariaDB sequence",
        name_column: None,
        value_column: "next_not_cached_value",
        content: Content::Id(Meaning::Next),
        other_keys: &["minimum_value", "start_value", "cache_size", "cycle_count"],
        settings: &[
            ("increment", Field::Increment),
            ("maximum_value", Field::MaxValue),
            ("cycle_option", Field::Cycle),
        ],
        missing_value: MissingValue::Invalid,
        caveat: None,
    },
];

/// The views in which databases list their counters.
static VIEWS: [System; 2] = [
    System {
        title: "pg_sequences",
        name_column: Some("sequencename"),
        value_column: "last_value",
        content: Content::Id(Meaning::Last),
        other_keys: &[],
        settings: &[
            ("schemaname", Field::Schema),
            ("increment_by", Field::Increment),
            ("max_value", Field::MaxValue),
            ("cycle", Field::Cycle),
        ],
        missing_value: MissingValue::NoPosition,
        caveat: None,
    },
    System {
        title: "information_schema.tables",
        name_column: Some("table_name"),
        value_column: "auto_increment",
        content: Content::Id(Meaning::Next),
        other_keys: &[],
        settings: &[],
        missing_value: MissingValue::NoCounter,
        caveat: Some(INFORMATION_SCHEMA_CAVEAT),
    },
];

/// Returns whether normalized text could contain the header of an export.
pub(super) fn is_mentioned(text: &str) -> bool {
    let mut systems = TABLES.iter().chain(&VIEWS);
    systems.any(|system| text.contains(&normalize(system.value_column)))
}

/// Identifies the header of an export, to which a query may have added the columns `sequence`,
/// `increment` and `column`.
pub(super) fn identify(
    names: &[String],
) -> Result<Option<(&'static System, Vec<Column>)>, Problem> {
    let mut systems = TABLES.iter().chain(&VIEWS);
    let Some(system) = systems.find(|system| system.matches(names)) else {
        return Ok(None);
    };
    let mut columns = system.columns(names)?;
    for field in [Field::Sequence, Field::Increment, Field::ColumnType] {
        prefer_added_column(field, names, &mut columns);
    }
    // An export does not include the name of its table, so a query must add it.
    if !columns.contains(&Column::Field(Field::Sequence)) {
        return Err(Problem::new(
            format!("this table of {} has no column of names", system.title),
            "add the name that the application uses: \
             SELECT 'orders_seq' AS sequence, t.* FROM orders_seq t",
        ));
    }
    Ok(Some((system, columns)))
}

/// Reads `field` from the column that a query has added for it, if there is one, and ignores the
/// table's own column.
fn prefer_added_column(field: Field, names: &[String], columns: &mut [Column]) {
    let is_added = |name: &String| normalize(name) == field.name();
    if !names.iter().any(is_added) {
        return;
    }
    for (name, column) in names.iter().zip(columns) {
        if is_added(name) {
            *column = Column::Field(field);
            continue;
        }
        let is_replaced = *column == Column::Field(field);
        // An added name is complete, so it also replaces the schema.
        let is_replaced_schema =
            field == Field::Sequence && *column == Column::Field(Field::Schema);
        if is_replaced || is_replaced_schema {
            *column = Column::Ignored(name.clone());
        }
    }
}

impl System {
    /// Returns the columns that identify the table.
    fn keys(&self) -> impl Iterator<Item = &'static str> {
        let other_keys = self.other_keys.iter().copied();
        let name_column = self.name_column.into_iter();
        name_column.chain([self.value_column]).chain(other_keys)
    }

    pub(super) fn matches(&self, names: &[String]) -> bool {
        let has_column = |key| names.iter().any(|name| is_same_name(name, key));
        self.keys().all(has_column)
    }

    /// Returns whether a table with this many columns has a name for each of its counters.
    pub(super) fn names_counters(&self, width: usize) -> bool {
        if self.name_column.is_some() {
            return true;
        }
        // A table without names gives its own name, unless an unknown column may hold the names.
        width == self.keys().count() + self.settings.len()
    }

    /// Returns the meaning of each column of a table that matches.
    pub(super) fn columns(&self, names: &[String]) -> Result<Vec<Column>, Problem> {
        if self.content == Content::BlockNumber {
            return Err(Problem::new(
                format!("{} stores a block number, not an id", self.title),
                "list the stored value times (max_lo + 1) as at_least",
            ));
        }
        let unused = |name: &String| match normalize(name).as_str() {
            "" => Column::Unnamed,
            _ => Column::Ignored(name.clone()),
        };
        let mut columns: Vec<Column> = names.iter().map(unused).collect();

        let mut required = Vec::new();
        if let Some(name_column) = self.name_column {
            required.push((name_column, Field::Sequence));
        }
        required.push((self.value_column, Field::AtLeast));
        required.extend_from_slice(self.settings);
        for (key, field) in required {
            let mut count = 0;
            for (name, column) in names.iter().zip(&mut columns) {
                if is_same_name(name, key) {
                    *column = Column::Field(field);
                    count += 1;
                }
            }
            // A missing column would lose a setting, and a repeated one is ambiguous.
            if count != 1 {
                let why = format!("an export of {} needs one column {key}", self.title);
                return Err(Problem::new(why, "export the table with SELECT *"));
            }
        }
        Ok(columns)
    }

    /// Reads one row.
    pub(super) fn counter(
        &self,
        cells: &[Cell<'_>],
        warnings: &mut Vec<Warning>,
    ) -> Result<Counter, Problem> {
        let name = counter_name(cells);
        let column_limit = column_limit(cells, &name)?;
        let max_value = integer(find(cells, Field::MaxValue), &name, warnings)?;
        let value = integer(self.value_cell(cells), &name, warnings)?;
        // A missing setting would change the ids, so `integer` rejects an empty cell.
        let increment = integer(find(cells, Field::Increment), &name, warnings)?;
        let remainder = integer(find(cells, Field::Start), &name, warnings)?;
        let position = match self.content {
            Content::Id(meaning) => value.map(|value| Position { meaning, value }),
            Content::BlockNumber => None,
        };
        let mut counter = Counter {
            name,
            position,
            increment,
            remainder,
            limit: max_value,
            cycles: cycles(cells),
            stored: 0,
        };
        if let Some(limit) = column_limit {
            counter.lower_limit(limit.into());
        }
        Ok(counter)
    }

    /// Returns the cell with the counter's value, unless it is missing and the system allows that.
    fn value_cell<'a>(&self, cells: &[Cell<'a>]) -> Option<Cell<'a>> {
        let cell = find(cells, Field::AtLeast)?;
        let is_required = self.missing_value == MissingValue::Invalid;
        (is_required || !entry::is_null(cell.text)).then_some(cell)
    }
}

fn is_same_name(name: &str, key: &str) -> bool {
    normalize(name) == normalize(key)
}

/// Returns the first cell of a field.
fn find<'a>(cells: &[Cell<'a>], field: Field) -> Option<Cell<'a>> {
    cells.iter().find(|cell| cell.field == field).copied()
}

/// Returns the name in a row, with its schema unless that is `public`.
fn counter_name(cells: &[Cell<'_>]) -> String {
    let name = find(cells, Field::Sequence).map_or("", |cell| cell.text);
    match find(cells, Field::Schema).map(|cell| cell.text) {
        None | Some("public") => name.to_owned(),
        Some(schema) => format!("{schema}.{name}"),
    }
}

/// Returns the limit of the SQL type in `column`, if a query has added one.
fn column_limit(cells: &[Cell<'_>], name: &str) -> Result<Option<u64>, Problem> {
    let Some(cell) = find(cells, Field::ColumnType) else {
        return Ok(None);
    };
    if entry::is_null(cell.text) {
        return Ok(None);
    }
    let column_type = entry::column_type(cell.text, name)?;
    Ok(column_type.limit(None).ok())
}

/// Returns whether the counter cycles. Any value that does not start like `false` or `0` is true.
fn cycles(cells: &[Cell<'_>]) -> bool {
    find(cells, Field::Cycle).is_some_and(|cell| !cell.text.starts_with(['f', 'F', '0']))
}

/// Parses the cell, if there is one. Unlike a list, a system's table can have negative numbers.
fn integer(
    cell: Option<Cell<'_>>,
    name: &str,
    warnings: &mut Vec<Warning>,
) -> Result<Option<i128>, Problem> {
    let Some(cell) = cell else {
        return Ok(None);
    };
    let is_negative = cell.text.starts_with('-');
    let text = cell.text.strip_prefix('-').unwrap_or(cell.text);
    let magnitude = entry::parse_number(&Cell { text, ..cell }, name, warnings)?;
    let magnitude = i128::from(magnitude.get().unwrap_or(u64::MAX));
    Ok(Some(if is_negative { -magnitude } else { magnitude }))
}
