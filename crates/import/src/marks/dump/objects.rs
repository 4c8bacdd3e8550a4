//! The tables and sequences that a dump has mentioned so far.

use std::collections::BTreeMap;

use highwater_sql::Cursor;

use super::super::columns::Column;
use super::super::counter::Counter;
use super::super::systems::System;

/// Maximum number of columns of a table, as in MySQL. A dump with more is rejected.
/// Test: `table_with_too_many_columns_is_rejected`.
pub(super) const COLUMNS_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// The dump has not defined the object.
    #[default]
    Undefined,
    Sequence,
    Table,
    AutoIncrement,
    Domain,
    /// A sequence of Highwater, which a default names.
    Leased,
}

/// What generates the values of a column.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Source {
    #[default]
    None,
    /// The counter of the object with this index.
    Counter(usize),
    /// A default such as `nextval('s') * 1000`, whose results are not the values of a counter.
    Expression,
}

#[derive(Debug, Default)]
pub(super) struct TableColumn {
    pub(super) name: String,
    /// The highest integer that the type can store.
    pub(super) limit: Option<u64>,
    pub(super) source: Source,
    /// The highest integer in the rows, or 0.
    pub(super) highest: u64,
    /// The number of rows that `highest` covers.
    pub(super) rows_read: u64,
}

/// A table, a sequence or a domain.
#[derive(Debug, Default)]
pub(super) struct Object {
    pub(super) index: usize,
    pub(super) line: usize,
    pub(super) kind: Kind,
    /// Whether the dump refers to the object as a sequence, which it need not define.
    pub(super) is_counter: bool,
    pub(super) counter: Counter,
    /// The default of a domain, if it leases from Highwater.
    pub(super) leased_default: Option<Source>,
    /// The system and the columns of a table whose rows are counters.
    pub(super) layout: Option<(&'static System, Vec<Column>)>,
    /// Whether a MySQL table has no options, so that `AUTO_INCREMENT=` may be missing.
    pub(super) lacks_options: bool,
    pub(super) columns: Vec<TableColumn>,
    /// Whether the dump has named a column beyond [`COLUMNS_MAX`].
    pub(super) has_too_many_columns: bool,
    /// The number of columns whose position `CREATE TABLE` gives.
    pub(super) width: usize,
    /// The indexes of the tables that this one inherits from, or is a partition of.
    pub(super) parents: Vec<usize>,
    pub(super) is_partition: bool,
    /// Whether the dump has an `INSERT` or a `COPY` for the table, even an empty one.
    pub(super) has_data: bool,
    /// The number of rows. A statement whose ids are not read adds 1.
    pub(super) rows: u64,
    /// The column of each value in a row of the latest `INSERT` or `COPY`.
    pub(super) order: Vec<Option<usize>>,
}

impl Object {
    /// Returns whether the object is in the schema `highwater`, which has no counter and no id.
    pub(super) fn is_internal(&self) -> bool {
        self.kind != Kind::Leased && self.counter.name.starts_with("highwater.")
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.columns
            .iter()
            .map(|column| column.name.clone())
            .collect()
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    /// Returns the column with this name, and adds it if it is new.
    pub(super) fn column(&mut self, name: &str) -> Option<&mut TableColumn> {
        let index = self.position(name).unwrap_or(self.columns.len());
        if index == COLUMNS_MAX {
            self.has_too_many_columns = true;
        } else if index == self.columns.len() {
            self.columns.push(TableColumn {
                name: name.to_owned(),
                ..TableColumn::default()
            });
        }
        self.columns.get_mut(index)
    }

    /// Prepares for rows with these columns, or else with those of `CREATE TABLE`.
    pub(super) fn set_order(&mut self, names: Option<&[String]>) {
        self.order = match names {
            Some(names) => names.iter().map(|name| self.position(name)).collect(),
            None => (0..self.width).map(Some).collect(),
        };
    }

    /// Records that a column uses this sequence.
    pub(super) fn use_as_source(&mut self) -> Source {
        self.is_counter = true;
        Source::Counter(self.index)
    }
}

#[derive(Debug, Default)]
pub(super) struct Objects {
    pub(super) all: Vec<Object>,
    /// The index of the latest object with each name. Several databases can use one name.
    latest: BTreeMap<String, usize>,
    /// The index of each sequence of Highwater. Its name is independent of those in the database.
    pub(super) leased: BTreeMap<String, usize>,
    /// The schema of unqualified names, unless it is `public`. Old versions of `pg_dump` set it.
    pub(super) schema: Option<String>,
    /// Whether the dump has `CREATE EXTENSION`, which can create sequences.
    pub(super) has_extension: bool,
    /// The line of the current statement.
    pub(super) line: usize,
}

impl Objects {
    /// Consumes a name, and returns its object.
    pub(super) fn at(&mut self, cursor: &mut Cursor<'_>) -> Option<&mut Object> {
        cursor.eat_any(&["if not exists", "if exists"]);
        cursor.eat("only");
        let written = cursor.text();
        self.named(cursor.object_name()?, written)
    }

    /// Returns the object with this name. `written` starts with the name as the statement spells it.
    pub(super) fn named(&mut self, mut name: String, written: &str) -> Option<&mut Object> {
        let first = written.split('.').next().unwrap_or(written);
        if let Some(schema) = &self.schema
            && !name.contains('.')
            && !first
                .trim_matches(['\'', '"'])
                .eq_ignore_ascii_case("public")
        {
            name = format!("{schema}.{name}");
        }
        let index = *self.latest.entry(name).or_insert_with_key(|name| {
            let mut object = Object {
                index: self.all.len(),
                line: self.line,
                ..Object::default()
            };
            object.counter.name.clone_from(name);
            self.all.push(object);
            self.all.len() - 1
        });
        self.all.get_mut(index)
    }

    /// Returns the index of the Highwater sequence with this name, and adds it if it is new.
    pub(super) fn leased_sequence(&mut self, name: String) -> usize {
        *self.leased.entry(name).or_insert_with_key(|name| {
            let index = self.all.len();
            let mut object = Object {
                index,
                line: self.line,
                kind: Kind::Leased,
                ..Object::default()
            };
            object.counter.name.clone_from(name);
            self.all.push(object);
            index
        })
    }

    /// Consumes the name in a definition. If it is already defined, it now names another object.
    pub(super) fn define(&mut self, cursor: &mut Cursor<'_>, kind: Kind) -> Option<&mut Object> {
        let earlier = self.at(&mut { *cursor })?;
        if earlier.kind != Kind::Undefined {
            let name = earlier.counter.name.clone();
            self.latest.remove(&name);
        }
        let object = self.at(cursor)?;
        object.kind = kind;
        Some(object)
    }

    /// Consumes a name, and returns its object if the dump has mentioned it.
    pub(super) fn existing(&mut self, cursor: &mut Cursor<'_>) -> Option<&mut Object> {
        self.all.get_mut(*self.latest.get(&cursor.object_name()?)?)
    }
}
