//! Reads the counters and the stored ids in a plain SQL dump of PostgreSQL, MySQL or MariaDB.
//!
//! Memory grows with the number of tables, columns and sequences, but not with their data. A
//! counter whose position the dump lacks is reported, and never assumed to be unused.

mod framing;
mod leased;
mod objects;
mod rows;
mod scanner;
mod schema;
mod summary;
mod syntax;
#[cfg(test)]
mod tests;

use std::io::{self, Read};

use highwater_common::sequence::IdForm;
use highwater_sql::{Cursor, Dialect, Tokens};

use self::framing::Frames;
pub use self::framing::detect;
use self::objects::{COLUMNS_MAX, Kind, Objects};
use self::rows::Rows;
use self::scanner::{Scanner, TEXT_BYTES_MAX};
use super::columns::Field;
use super::entry::{self, Cell};
use super::report::{Excerpt, Problem, Warning};
use super::systems::TABLES;
use super::{Format, List, too_many_entries};

/// The default names of counter tables, for a dump that does not name their columns.
const COUNTER_TABLES: [&str; 3] = ["leaf_alloc", "tiny_id_info", "hibernate_sequence"];
/// The character sets in which the second byte of a character can look like a backslash.
const UNSAFE_NAMES: [&str; 5] = ["big5", "cp932", "gb18030", "gbk", "sjis"];

pub fn read(source: &mut dyn Read, dialect: Dialect, list: &mut List<'_>) -> io::Result<()> {
    list.format = Format::Dump;
    let mut dump = Dump {
        scanner: Scanner::new(source, dialect),
        dialect,
        list,
        objects: Objects::default(),
        frames: Frames::default(),
        database: None,
        is_in_function: false,
        insert_head: None,
    };
    while !dump.list.report.is_aborted()
        && let Some(text) = dump.scanner.statement()
    {
        let line = dump.scanner.start;
        if let Err(problem) = dump.statement(&text)
            && !dump.scanner.is_truncated
        {
            dump.list.report.abort(line, problem);
        } else if dump.list.entries_max < dump.objects.all.len() {
            dump.list.report.abort(line, too_many_entries());
        }
    }
    dump.scanner.end.take().transpose()?;
    if !dump.list.report.is_aborted() {
        dump.finish();
    }
    Ok(())
}

struct Dump<'a, 'b> {
    scanner: Scanner<'a>,
    dialect: Dialect,
    list: &'a mut List<'b>,
    objects: Objects,
    frames: Frames,
    /// The current database of a MySQL dump.
    database: Option<String>,
    /// Whether the statements are the body of a function, after `BEGIN ATOMIC`.
    is_in_function: bool,
    /// The start of the latest `INSERT`, which a dump can repeat for every row.
    insert_head: Option<InsertHead>,
}

/// The part of an `INSERT` before its rows.
#[derive(PartialEq, Eq)]
struct InsertHead {
    /// The index of the table.
    table: usize,
    /// The text after the table's name, with the list of columns if there is one.
    text: String,
}

impl Dump<'_, '_> {
    fn statement(&mut self, text: &str) -> Result<(), Problem> {
        self.frames.observe(text);
        self.scanner.is_mysqldump = self.frames.is_mysqldump;
        self.objects.line = self.scanner.start;
        let unreadable = || {
            let why = format!("the statement {} is not understood", Excerpt(text));
            Problem::new(
                why,
                "dump with default options, and keep messages out of the file",
            )
        };
        if text.starts_with("--") {
            return Ok(());
        }
        let tokens = Tokens::parse(text, self.dialect).ok_or_else(unreadable)?;
        let Some(mut cursor) = tokens.statements().next() else {
            return Ok(());
        };
        let is_mysql = self.dialect == Dialect::Mysql;
        let understood = if self.is_in_function {
            self.is_in_function = !cursor.eat("end");
            Some(())
        } else if syntax::is_stray(cursor) {
            None
        } else if cursor.eat("use") {
            self.database = cursor.identifier();
            Some(())
        } else if cursor.eat("set search_path =") {
            self.objects.schema = cursor.identifier().filter(|schema| schema != "public");
            Some(())
        } else if is_mysql && cursor.eat("set sql_mode") {
            self.scanner.has_escapes = !text.contains("NO_BACKSLASH_ESCAPES");
            Some(())
        } else if cursor.eat("set names") && cursor.eat_any(&UNSAFE_NAMES) {
            let why = "the strings of this character set cannot be read safely";
            return Err(Problem::new(
                why,
                "dump with --default-character-set=utf8mb4",
            ));
        } else if self.database.as_deref() == Some("mysql") {
            Some(())
        } else if cursor.eat_any(&["insert", "replace"]) {
            self.insert(cursor)?
        } else if cursor.eat("copy") {
            self.copy(cursor)
        } else if cursor.eat_any(&["create or replace", "create"]) {
            self.create(cursor)
        } else if cursor.eat_any(&["drop table if exists", "drop table"]) {
            // A placeholder for a view needs no options.
            if let Some(table) = self.objects.existing(&mut cursor) {
                table.lacks_options &= table.has_data;
            }
            Some(())
        } else if cursor.eat("alter table") {
            self.objects.alter_table(cursor, self.dialect)
        } else if cursor.eat("alter sequence") {
            self.objects.alter_sequence(cursor)
        } else if cursor.eat_any(&["select", "do"])
            && syntax::find(&mut cursor, "setval (").is_some()
        {
            syntax::setval(cursor).and_then(|(name, meaning, value)| {
                self.objects
                    .named(name, cursor.text())
                    .map(|found| found.counter.raise(meaning, value))
            })
        } else {
            Some(())
        };
        if understood.is_none() && self.objects.all.iter().any(|it| it.has_too_many_columns) {
            return Err(Problem::new(
                format!("a table has more than {COLUMNS_MAX} columns"),
                "leave that table out of the dump, and list its counter in a file of its own",
            ));
        }
        understood.ok_or_else(unreadable)
    }

    /// Like the other handlers, returns `None` if it does not understand the statement.
    fn create(&mut self, mut cursor: Cursor<'_>) -> Option<()> {
        cursor.eat("unlogged");
        if cursor.eat("sequence") {
            self.objects.define(&mut { cursor }, Kind::Sequence)?;
            self.objects.alter_sequence(cursor)
        } else if cursor.eat("extension") {
            self.objects.has_extension = true;
            Some(())
        } else if cursor.eat("domain") {
            self.objects.create_domain(cursor)
        } else if cursor.eat("table") {
            self.objects.create_table(cursor, self.dialect)?;
            let names = self.objects.at(&mut { cursor })?.names();
            self.identify(cursor, &names)
        } else {
            self.is_in_function = self.dialect == Dialect::Postgres
                && syntax::find(&mut cursor, "begin atomic").is_some()
                && !cursor.eat("end");
            Some(())
        }
    }

    /// Records whether the table at the cursor is a counter table, given its columns.
    fn identify(&mut self, mut cursor: Cursor<'_>, names: &[String]) -> Option<()> {
        let table = self.objects.at(&mut cursor)?;
        if table.is_internal() {
            return Some(());
        }
        let system = TABLES.iter().find(|system| system.matches(names));
        let readable = system.filter(|system| system.names_counters(names.len()));
        table.layout = readable.and_then(|system| Some((system, system.columns(names).ok()?)));
        let name = table.counter.name.clone();
        let line = table.line;
        let is_known = COUNTER_TABLES.iter().any(|known| name.contains(known));
        if table.layout.is_none() && (system.is_some() || is_known) {
            self.list.report.warn_once(line, Warning::UnreadTable(name));
        }
        Some(())
    }

    fn insert(&mut self, mut cursor: Cursor<'_>) -> Result<Option<()>, Problem> {
        let dialect = self.dialect;
        let found = syntax::find(&mut cursor, "into");
        let at_name = cursor;
        let Some(table) = found.and_then(|()| self.objects.at(&mut cursor)) else {
            return Ok(None);
        };
        table.has_data = true;
        let is_new = table.kind == Kind::Undefined;
        if is_new && dialect == Dialect::Mysql {
            let why = format!(
                "the dump does not define the table {}, so AUTO_INCREMENT= is missing",
                Excerpt(&table.counter.name)
            );
            return Err(Problem::new(why, "dump without --no-create-info"));
        } else if is_new {
            table.kind = Kind::Table;
        } else if table.layout.is_none() {
            let index = table.index;
            return Ok(self.stored_ids(index, cursor));
        }
        table.rows += 1;
        Ok(self.rows(at_name, is_new.then(Vec::new), cursor))
    }

    /// Reads the rest of an `INSERT` into an ordinary table.
    fn stored_ids(&mut self, index: usize, rest: Cursor<'_>) -> Option<()> {
        let table = self.objects.all.get_mut(index)?;
        let head = if rest.is_done() {
            self.scanner.row()?
        } else {
            rest.text().to_owned()
        };
        let keyword = head.trim_end().rsplit([' ', '\t', '\n', ')']).next()?;
        let has_values = keyword.eq_ignore_ascii_case("values");
        let head = InsertHead {
            table: index,
            text: head,
        };
        if self.insert_head.as_ref() != Some(&head) {
            let names = items(&head.text, self.dialect, syntax::name);
            // A list of columns must come directly after the table's name, and nowhere else.
            if names.is_some() != rest.is_done() {
                return None;
            }
            table.set_order(names.as_deref());
            self.insert_head = Some(head);
        }
        if has_values {
            self.scanner.insert_rows(&mut Rows::new(table));
        } else {
            table.rows += 1;
        }
        Some(())
    }

    /// Reads the rest of an `INSERT` into what may be a counter table. `names` are the columns,
    /// unless they are already known.
    fn rows(
        &mut self,
        at_name: Cursor<'_>,
        mut names: Option<Vec<String>>,
        rest: Cursor<'_>,
    ) -> Option<()> {
        let dialect = self.dialect;
        if rest.is_done() {
            names = Some(items(&self.scanner.row()?, dialect, syntax::name)?);
        }
        if let Some(names) = names {
            self.identify(at_name, &names)?;
        }
        while self.objects.at(&mut { at_name })?.layout.is_some()
            && let Some(text) = self.scanner.row()
        {
            self.row(at_name, &items(&text, dialect, syntax::value)?)?;
        }
        Some(())
    }

    fn copy(&mut self, mut cursor: Cursor<'_>) -> Option<()> {
        let at_name = cursor;
        self.objects.at(&mut cursor)?.has_data = true;
        let names = syntax::list(&mut cursor, syntax::name);
        cursor.expect("from stdin")?;
        self.identify(at_name, names.as_deref().unwrap_or_default())?;
        self.scanner.line(0);
        let table = self.objects.at(&mut { at_name })?;
        if table.layout.is_some() {
            table.rows += 1;
        } else {
            self.insert_head = None;
            table.set_order(names.as_deref());
            self.scanner.copy_rows(&mut Rows::new(table));
        }
        while let Some(text) = self.scanner.line(TEXT_BYTES_MAX) {
            if text == "\\." {
                return Some(());
            } else if !self.list.report.is_aborted() {
                // The scanner may have cut off a line of this length.
                if text.len() >= TEXT_BYTES_MAX - 1 {
                    return None;
                }
                self.row(
                    at_name,
                    &text.split('\t').map(str::to_owned).collect::<Vec<_>>(),
                )?;
            }
        }
        self.scanner.is_truncated = true;
        Some(())
    }

    /// Adds the counter in one row of a counter table.
    fn row(&mut self, mut at_name: Cursor<'_>, values: &[String]) -> Option<()> {
        let table = self.objects.at(&mut at_name)?;
        let name = table.counter.name.clone();
        let (system, columns) = table.layout.clone()?;
        if self.list.is_skipped(&name) {
            return Some(());
        }
        let mut cells = entry::cells(&columns, values);
        // The first cell of a field takes precedence, so this names only a row without a name.
        cells.push(Cell {
            field: Field::Sequence,
            text: &name,
            form: IdForm::Text,
        });
        let line = self.scanner.start;
        if columns.len() != values.len() {
            let why = format!("a row of {} is incomplete", Excerpt(&name));
            self.list.report.reject(
                line,
                Problem::new(why, "check that the dump is not truncated"),
            );
        } else if let Err(problem) = self.list.add_row(line, Some(system), &cells) {
            self.list.report.reject(line, problem);
        }
        Some(())
    }

    /// Adds the counters of all tables and sequences, if the dump is complete.
    fn finish(self) {
        if let Some(line) = self.scanner.misread_line {
            let why = "a string or a name does not end where mysqldump would end it, so the tables \
                       after it cannot be read";
            let fix = "dump with --default-character-set=utf8mb4 --hex-blob --result-file=dump.sql, \
                       and import that file unchanged";
            self.list.report.abort(line, Problem::new(why, fix));
        } else if !self.frames.are_closed() || self.scanner.is_truncated || self.is_in_function {
            let why = "the dump is truncated: its last statement or its closing lines are missing";
            // A handwritten script may lack only its last semicolon.
            let fix = if self.frames.are_closed() {
                "dump again, and check that the dump program succeeds; if the file is complete, \
                 add the semicolon after its last statement"
            } else {
                "dump again, and check that the dump program succeeds"
            };
            (self.list.report).abort(self.scanner.start, Problem::new(why, fix));
        } else if let Some(table) = self.objects.all.iter().find(|table| table.lacks_options) {
            let why = "the tables have no options, so AUTO_INCREMENT= is missing";
            let fix = "dump without --skip-opt, --skip-create-options and --compatible";
            self.list.report.abort(table.line, Problem::new(why, fix));
        } else {
            summary::add(&self.objects, self.list);
        }
    }
}

/// Converts each item of the list at the start of `text`.
fn items(
    text: &str,
    dialect: Dialect,
    convert: fn(&[Cursor<'_>]) -> String,
) -> Option<Vec<String>> {
    let tokens = Tokens::parse(text, dialect)?;
    let mut cursor = tokens.statements().next()?;
    syntax::list(&mut cursor, convert)
}
