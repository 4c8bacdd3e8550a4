//! The tables in which other systems keep their counters, and the meaning of their columns.

use super::columns::{Column, Field, normalize};
use super::counter::{Counter, Meaning};
use super::entry::{self, Cell};
use super::number;
use super::report::{Problem, Warning};

/// One system's table.
#[derive(Debug)]
pub(super) struct System {
    title: &'static str,
    /// The columns that identify the table. `AtLeast` is the stored value.
    keys: &'static [(&'static str, Option<Field>)],
    /// The other columns that are required. `Start` is a remainder.
    settings: &'static [(&'static str, Field)],
    /// `None` if the stored value does not determine the ids.
    meaning: Option<Meaning>,
    /// Whether a row without a value is not a counter. Otherwise its position is unknown.
    pub(super) has_other_rows: bool,
    /// What the table cannot show.
    pub(super) caveat: Option<&'static str>,
}

const NAME: Option<Field> = Some(Field::Sequence);
const VALUE: Option<Field> = Some(Field::AtLeast);

const PLAIN: System = System {
    title: "",
    keys: &[],
    settings: &[],
    meaning: Some(Meaning::Highest),
    has_other_rows: false,
    caveat: None,
};

/// Depending on its version and optimizer, Hibernate's highest id is `next_val` or below it.
const HIBERNATE: System = System {
    title: "Hibernate",
    keys: &[("next_val", VALUE)],
    caveat: Some(
        "Hibernate's table does not record allocationSize; if Hibernate will call the sequence, \
         its increment must equal that size, or ids repeat (see docs/guide/migrate.md)",
    ),
    ..PLAIN
};

const HI_LO: System = System {
    title: "Hibernate's hi/lo generator",
    keys: &[("next_hi", VALUE)],
    meaning: None,
    ..PLAIN
};

/// The tables that a dump can contain. The first match takes precedence.
pub(super) static TABLES: [System; 8] = [
    System {
        title: "Leaf",
        keys: &[("biz_tag", NAME), ("max_id", VALUE)],
        ..PLAIN
    },
    System {
        title: "TinyId",
        keys: &[("biz_type", NAME), ("max_id", VALUE)],
        settings: &[("delta", Field::Increment), ("remainder", Field::Start)],
        ..PLAIN
    },
    System {
        keys: &[("sequence_name", NAME), ("next_val", VALUE)],
        ..HIBERNATE
    },
    HIBERNATE,
    System {
        keys: &[("sequence_next_hi_value", VALUE)],
        ..HI_LO
    },
    HI_LO,
    System {
        title: "Vitess",
        keys: &[("id", None), ("next_id", VALUE), ("cache", None)],
        meaning: Some(Meaning::Next),
        ..PLAIN
    },
    System {
        title: "a MariaDB sequence",
        keys: &[
            ("next_not_cached_value", VALUE),
            ("minimum_value", None),
            ("start_value", None),
            ("cache_size", None),
            ("cycle_count", None),
        ],
        settings: &[
            ("increment", Field::Increment),
            ("maximum_value", Field::MaxValue),
            ("cycle_option", Field::Cycle),
        ],
        meaning: Some(Meaning::Next),
        ..PLAIN
    },
];

/// The views in which databases list their counters.
static VIEWS: [System; 2] = [
    System {
        title: "pg_sequences",
        keys: &[("sequencename", NAME), ("last_value", VALUE)],
        settings: &[
            ("schemaname", Field::Schema),
            ("increment_by", Field::Increment),
            ("max_value", Field::MaxValue),
            ("cycle", Field::Cycle),
        ],
        meaning: Some(Meaning::Last),
        ..PLAIN
    },
    System {
        title: "information_schema.tables",
        keys: &[("table_name", NAME), ("auto_increment", VALUE)],
        meaning: Some(Meaning::Next),
        has_other_rows: true,
        caveat: Some(
            "information_schema.tables omits sequences and counter tables, and MySQL 8 shows \
             values up to a day old unless the export first ran \
             SET information_schema_stats_expiry = 0; a dump has neither problem",
        ),
        ..PLAIN
    },
];

/// Returns whether normalized text could contain the header of an export.
pub(super) fn is_mentioned(text: &str) -> bool {
    let mut keys = TABLES.iter().chain(&VIEWS).flat_map(|system| system.keys);
    keys.any(|(key, field)| *field == VALUE && text.contains(&normalize(key)))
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
        let is_added = |name: &String| normalize(name) == field.name();
        if !names.iter().any(is_added) {
            continue;
        }
        for (name, column) in names.iter().zip(&mut columns) {
            let is_schema = field == Field::Sequence && *column == Column::Field(Field::Schema);
            if is_added(name) {
                *column = Column::Field(field);
            } else if is_schema || *column == Column::Field(field) {
                *column = Column::Ignored(name.clone());
            }
        }
    }
    if !columns.contains(&Column::Field(Field::Sequence)) {
        return Err(Problem::new(
            format!("this table of {} has no column of names", system.title),
            "add the name that the application uses: \
             SELECT 'orders_seq' AS sequence, t.* FROM orders_seq t",
        ));
    }
    Ok(Some((system, columns)))
}

impl System {
    pub(super) fn matches(&self, names: &[String]) -> bool {
        (self.keys.iter()).all(|(key, _)| position(names, key).is_some())
    }

    /// Returns whether a table with this many columns has a name for each of its counters: either
    /// in a column, or its own name if it has no unknown columns.
    pub(super) fn names_counters(&self, width: usize) -> bool {
        self.keys.iter().any(|(_, field)| *field == NAME)
            || width == self.keys.len() + self.settings.len()
    }

    /// Returns the meaning of each column of a table that matches.
    pub(super) fn columns(&self, names: &[String]) -> Result<Vec<Column>, Problem> {
        if self.meaning.is_none() {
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
        let keys = (self.keys.iter()).filter_map(|(key, field)| Some((*key, (*field)?)));
        for (key, field) in keys.chain(self.settings.iter().copied()) {
            let count = (names
                .iter()
                .filter(|name| normalize(name) == normalize(key)))
            .count();
            let column = position(names, key).and_then(|at| columns.get_mut(at));
            *column.filter(|_| count == 1).ok_or_else(|| {
                let why = format!("an export of {} needs one column {key}", self.title);
                Problem::new(why, "export the table with SELECT *")
            })? = Column::Field(field);
        }
        Ok(columns)
    }

    /// Reads one row.
    pub(super) fn counter(
        &self,
        cells: &[Cell<'_>],
        warnings: &mut Vec<Warning>,
    ) -> Result<Counter, Problem> {
        let cell = |field| cells.iter().find(|cell| cell.field == field);
        let text = |field| cell(field).map(|cell| cell.text);
        let name = text(Field::Sequence).unwrap_or_default();
        let name = match text(Field::Schema) {
            None | Some("public") => name.to_owned(),
            Some(schema) => format!("{schema}.{name}"),
        };
        let mut integer = |field| {
            let Some(cell) = cell(field) else {
                return Ok(None);
            };
            // Only a view can have rows without a value. A missing setting would change the ids.
            let is_view = self.has_other_rows || text(Field::Schema).is_some();
            if is_view && field == Field::AtLeast && entry::is_null(cell.text) {
                return Ok(None);
            }
            let magnitude = cell.text.strip_prefix('-');
            let text = magnitude.unwrap_or(cell.text);
            let value = entry::parse_number(&Cell { text, ..*cell }, &name, warnings)?;
            let value = value.get().unwrap_or(u64::MAX);
            if field == Field::AtLeast && number::may_be_rounded(value) {
                warnings.push(Warning::Rounded(name.clone(), value));
            }
            let value = i128::from(value);
            Ok::<_, Problem>(Some(if magnitude.is_some() { -value } else { value }))
        };
        let column = text(Field::ColumnType).filter(|text| !entry::is_null(text));
        let column = column.map(|text| entry::column_type(text, &name));
        let column = column.transpose()?.and_then(|kind| kind.limit(None).ok());
        let limits = [integer(Field::MaxValue)?, column.map(i128::from)];
        Ok(Counter {
            position: self.meaning.zip(integer(Field::AtLeast)?),
            increment: integer(Field::Increment)?,
            remainder: integer(Field::Start)?,
            limit: limits.into_iter().flatten().min(),
            cycles: text(Field::Cycle).is_some_and(|text| !text.starts_with(['f', 'F', '0'])),
            stored: 0,
            name,
        })
    }
}

fn position(names: &[String], key: &str) -> Option<usize> {
    let key = normalize(key);
    names.iter().position(|name| normalize(name) == key)
}
