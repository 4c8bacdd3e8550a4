//! The tables and sequences that a dump has mentioned so far.

use std::collections::BTreeMap;

use highwater_server::sql::{Cursor, Dialect};

use super::super::columns::Column;
use super::super::counter::{Counter, Meaning, Unusable};
use super::super::report::Warning;
use super::super::systems::System;
use super::super::{List, Origin};

const NO_DEFINITIONS: &str = "the dump does not define its sequences, as with --data-only, so a \
    new sequence gets increment 1; if the source has a larger one, ids can repeat: retire such a \
    sequence, create it with its increment, and import a dump with the schema";
const OWN_ROWS: &str = "counters that an application keeps in rows of its own tables are not read; \
    import them as a list (see docs/guide/migrate.md)";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// The dump has not defined the object.
    #[default]
    Undefined,
    Sequence,
    Table,
    AutoIncrement,
}

/// A table or a sequence.
#[derive(Debug, Default)]
pub(super) struct Object {
    pub(super) line: usize,
    pub(super) kind: Kind,
    pub(super) counter: Counter,
    /// The system and the columns of a table whose rows are counters.
    pub(super) layout: Option<(&'static System, Vec<Column>)>,
    pub(super) has_rows: bool,
    /// Whether a table has an integer column other than its `AUTO_INCREMENT` column.
    pub(super) has_integers: bool,
    /// The number of columns of a table.
    pub(super) width: usize,
    /// The limits of the columns that could narrow a PostgreSQL identity.
    pub(super) limits: Vec<(String, i128)>,
}

impl Object {
    /// Returns whether the rows could be counters of the application's own design.
    pub(super) fn may_hold_counters(&self) -> bool {
        self.has_rows && self.has_integers && self.layout.is_none()
    }

    /// Returns whether this could be a table with one counter, which a listener names after the table.
    pub(super) fn may_be_one_counter(&self) -> bool {
        self.may_hold_counters()
            && self.width <= 3
            && self.counter.position == Some((Meaning::Next, 2))
    }
}

#[derive(Debug, Default)]
pub(super) struct Objects {
    all: Vec<Object>,
    /// The index of the latest object with each name. Several databases can use one name.
    latest: BTreeMap<String, usize>,
    /// The schema of unqualified names, unless it is `public`. Old versions of `pg_dump` set it.
    pub(super) schema: Option<String>,
    /// The line of the current statement.
    pub(super) line: usize,
}

impl Objects {
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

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
                line: self.line,
                ..Object::default()
            };
            object.counter.name.clone_from(name);
            self.all.push(object);
            self.all.len() - 1
        });
        self.all.get_mut(index)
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

    /// Adds the counter of each object to `list`, or reports why it has none.
    pub(super) fn add_to(self, list: &mut List<'_>, dialect: Dialect) {
        // MySQL omits `AUTO_INCREMENT=1`, but some tools remove the option from every table.
        let has_options = (self.all.iter())
            .any(|table| table.kind == Kind::AutoIncrement && table.counter.position.is_some());
        if self.all.iter().any(Object::may_hold_counters) && dialect == Dialect::Mysql {
            list.report.warn_once(1, Warning::Caveat(OWN_ROWS));
        }
        for mut object in self.all {
            let (line, counter) = (object.line, &mut object.counter);
            match (object.kind, counter.position) {
                _ if object.layout.is_some() && object.has_rows => {}
                _ if object.layout.is_some() => list.omit(line, &counter.name, Unusable::NoRows),
                (Kind::Undefined | Kind::Table, None) => {}
                (Kind::Undefined, Some((meaning, _))) => {
                    list.report.warn_once(line, Warning::Caveat(NO_DEFINITIONS));
                    let is_last = meaning == Meaning::Last && counter.increment.is_none();
                    let origin = if is_last {
                        Origin::LastValue
                    } else {
                        Origin::Counter
                    };
                    list.add_counter(line, counter, origin);
                }
                (Kind::AutoIncrement, None) if object.has_rows || !has_options => {
                    list.omit(line, &counter.name, Unusable::NoAutoIncrement);
                }
                (Kind::AutoIncrement, None) => {
                    counter.raise(Meaning::Next, 1);
                    list.add_counter(line, counter, Origin::Counter);
                }
                _ => list.add_counter(line, counter, Origin::Counter),
            }
        }
    }
}
