//! Reads the statements that define columns and tie them to counters.
//!
//! Each function returns `None` if it does not understand the statement.

use highwater_sql::{Cursor, Dialect, Token, regclass};

use super::super::counter::Meaning;
use super::leased::{self, LeasedDefault};
use super::objects::{Kind, Object, Objects, Source};
use super::syntax;

const SERIALS: [&str; 6] = [
    "serial",
    "serial2",
    "serial4",
    "serial8",
    "smallserial",
    "bigserial",
];

impl Objects {
    pub(super) fn create_table(&mut self, mut cursor: Cursor<'_>, dialect: Dialect) -> Option<()> {
        let index = self.define(&mut cursor, Kind::Table)?.index;
        if cursor.eat("partition of") {
            self.inherit(index, &mut cursor)?;
            self.all.get_mut(index)?.is_partition = true;
        }
        let is_typed = cursor.eat("of") && cursor.object_name().is_some();
        let mut items = Vec::new();
        if dialect == Dialect::Mysql || { cursor }.eat("(") {
            items = syntax::list(&mut cursor, <[_]>::to_vec)?;
        }
        while cursor.eat_any(&["inherits (", ","]) {
            self.inherit(index, &mut cursor)?;
        }
        for item in items {
            self.define_column(index, &item, dialect)?;
        }
        let table = self.all.get_mut(index)?;
        table.width = if is_typed { 0 } else { table.columns.len() };
        table.lacks_options = dialect == Dialect::Mysql && cursor.is_done();
        auto_increment(cursor, table);
        Some(())
    }

    pub(super) fn alter_table(&mut self, mut cursor: Cursor<'_>, dialect: Dialect) -> Option<()> {
        let table = self.at(&mut cursor)?;
        auto_increment(cursor, table);
        let index = table.index;
        if cursor.eat("attach partition") {
            let partition = self.at(&mut cursor)?;
            partition.parents = vec![index];
            partition.is_partition = true;
        }
        while !cursor.is_done() {
            let is_renamed =
                cursor.eat_any(&["change column", "change"]) && cursor.token().is_some();
            let is_definition = is_renamed || cursor.eat_any(&["add", "alter", "modify"]);
            cursor.eat("column");
            let item = syntax::item(&mut cursor);
            if is_definition {
                self.define_column(index, &item, dialect)?;
            }
            cursor.token();
        }
        Some(())
    }

    /// Reads the name and the options in `CREATE SEQUENCE` or `ALTER SEQUENCE`.
    pub(super) fn alter_sequence(&mut self, mut cursor: Cursor<'_>) -> Option<()> {
        let sequence = self.at(&mut cursor)?;
        sequence.is_counter = true;
        syntax::options(cursor, &mut sequence.counter)?;
        let index = sequence.index;
        if let Some((table, column)) = syntax::owner(cursor)
            && let Some(name) = regclass(table)
        {
            let column = self.named(name, table)?.column(&column)?;
            if column.source == Source::None {
                column.source = Source::Counter(index);
            }
        }
        Some(())
    }

    pub(super) fn create_domain(&mut self, mut cursor: Cursor<'_>) -> Option<()> {
        let index = self.define(&mut cursor, Kind::Domain)?.index;
        cursor.eat("as");
        self.all.get_mut(index)?.counter.limit = self.type_limit(cursor).map(i128::from);
        if syntax::find(&mut cursor, "default").is_some() {
            self.all.get_mut(index)?.leased_default = self.leased_source(cursor);
        }
        Some(())
    }

    fn type_limit(&mut self, mut cursor: Cursor<'_>) -> Option<u64> {
        syntax::limit(cursor).or_else(|| {
            let domain = self
                .existing(&mut cursor)
                .filter(|found| found.kind == Kind::Domain);
            domain?.counter.limit?.try_into().ok()
        })
    }

    /// Consumes the name of a parent table, and gives its columns to `child`.
    fn inherit(&mut self, child: usize, cursor: &mut Cursor<'_>) -> Option<()> {
        let parent = self.at(cursor)?;
        let names = parent.names();
        let parent = parent.index;
        let child = self.all.get_mut(child)?;
        child.parents.push(parent);
        names
            .iter()
            .try_for_each(|name| child.column(name).map(drop))
    }

    /// Applies a column's definition, or a change to it. Ignores a key or a constraint.
    fn define_column(&mut self, table: usize, item: &[Cursor<'_>], dialect: Dialect) -> Option<()> {
        let Some((name, kind)) = syntax::column(item, dialect) else {
            return Some(());
        };
        let after = |pattern| syntax::after(item, pattern);
        let is_serial = { kind }.eat_any(&SERIALS);
        let source = if after("auto_increment").is_some() || is_serial && dialect == Dialect::Mysql
        {
            self.all.get_mut(table)?.kind = Kind::AutoIncrement;
            Some(Source::Counter(table))
        } else if let Some(mut cursor) = after("as identity ( sequence name") {
            let sequence = self.define(&mut cursor, Kind::Sequence)?;
            syntax::options(cursor, &mut sequence.counter)?;
            Some(sequence.use_as_source())
        } else if is_serial || after("as identity").is_some() {
            let implicit = format!("{}_{name}_seq", self.all.get(table)?.counter.name);
            let sequence = self.named(implicit, "public")?;
            if is_serial {
                sequence.counter.increment.get_or_insert(1);
            }
            Some(sequence.use_as_source())
        } else if let Some(cursor) = after("default") {
            self.leased_source(cursor)
                .or_else(|| self.default_source(cursor))
        } else {
            self.existing(&mut { kind })
                .and_then(|domain| domain.leased_default)
        };
        let limit = self.type_limit(kind);
        let column = self.all.get_mut(table)?.column(&name)?;
        column.limit = limit.or(column.limit);
        column.source = source.unwrap_or(column.source);
        Some(())
    }

    /// Reads a default. Returns `None` unless it leases from Highwater.
    fn leased_source(&mut self, cursor: Cursor<'_>) -> Option<Source> {
        match leased::parse(cursor)? {
            LeasedDefault::Direct(name) => Some(Source::Counter(self.leased_sequence(name))),
            LeasedDefault::Computed(name) => {
                // The summary warns about a sequence without a column.
                self.leased_sequence(name);
                Some(Source::Expression)
            }
        }
    }

    /// Reads a column's default. Returns `None` for a constant.
    fn default_source(&mut self, mut cursor: Cursor<'_>) -> Option<Source> {
        let mut end = cursor;
        syntax::item(&mut end);
        let computed = cursor
            .text_until(end)
            .contains('(')
            .then_some(Source::Expression);
        let mut is_first = true;
        while !syntax::eat_nextval(&mut cursor) {
            if cursor.text_until(end).is_empty() {
                return computed;
            }
            is_first &= cursor.token() == Some(&Token::Symbol('('));
        }
        while cursor.eat("(") {}
        let written = cursor.text();
        let source = self
            .named(syntax::sequence(&mut cursor)?, written)?
            .use_as_source();
        while cursor.eat(")") || cursor.eat(": :") && cursor.object_name().is_some() {}
        let is_last = cursor.eat(",") || !matches!(cursor.token(), Some(Token::Symbol(_)));
        // The column belongs to the counter only if `nextval` is the whole default.
        if is_first && is_last {
            return Some(source);
        }
        computed
    }
}

/// Applies the table option `AUTO_INCREMENT=`.
fn auto_increment(mut cursor: Cursor<'_>, table: &mut Object) {
    if let Some(next) =
        syntax::find(&mut cursor, "auto_increment =").and_then(|()| cursor.integer())
    {
        table.kind = Kind::AutoIncrement;
        table.counter.raise(Meaning::Next, next);
    }
}
