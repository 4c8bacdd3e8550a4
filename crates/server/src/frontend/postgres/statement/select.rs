//! Parses the statements that return rows: `SELECT` and `SHOW`.

use super::PARAMETERS_MAX;
use crate::frontend::postgres::fixed_replies::{FIXED_REPLIES, SEQUENCE_COLUMNS};
use crate::frontend::postgres::settings::SERVER_VERSION;
use crate::frontend::postgres::value::{
    BOOL, INT2, INT4, INT8, NAME, Oid, REGCLASS, TEXT, TIMESTAMPTZ, UNSPECIFIED, VARCHAR, VOID,
    Value,
};
use crate::frontend::sql::{Cursor, FixedReply, Token};

/// The result of `highwater_refill`.
const REFILL_COLUMNS: [(&str, Oid); 3] = [("first_id", INT8), ("increment", INT8), ("size", INT8)];
/// Maximum columns of a result.
/// Test: `columns_and_parameters_of_a_statement_are_limited`.
pub(super) const COLUMNS_MAX: usize = 32;

/// A statement that returns rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::frontend::postgres) struct Select {
    pub(crate) columns: Vec<Column>,
    pub(crate) source: Source,
    /// The `LIMIT` of a statement that returns one row.
    pub(crate) limit: Option<Argument>,
    pub(crate) is_show: bool,
}

/// The origin of a result's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::frontend::postgres) enum Source {
    OneRow,
    /// The bounds of `generate_series`.
    Series([Argument; 2]),
    /// The arguments of `highwater_refill`.
    Refill([Argument; 4]),
    /// The one row of a sequence.
    Sequence(String),
    /// `information_schema.sequences`.
    AllSequences,
    Fixed(&'static FixedReply<Oid>),
}

/// A column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::frontend::postgres) struct Column {
    pub(crate) name: String,
    pub(crate) oid: Oid,
    pub(crate) expression: Expression,
}

/// The source of a column's values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::frontend::postgres) enum Expression {
    Constant(Value),
    Nextval(Argument),
    Currval(Argument),
    Lastval,
    /// The two columns of [`Source::Sequence`].
    LastValue,
    IsCalled,
    Now,
    /// The sequence, the value, and whether the value counts as used.
    Setval([Argument; 3]),
    Setting(String),
    SetConfig([Argument; 2]),
}

/// An argument of a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::frontend::postgres) enum Argument {
    Literal(Value),
    Parameter(usize),
}

impl Select {
    /// Parses what follows `SELECT`.
    pub(super) fn parse(cursor: &mut Cursor<'_>, types: &mut Vec<Oid>) -> Option<Self> {
        if cursor.eat("* from information_schema . sequences") {
            return Some(Self::listed(&SEQUENCE_COLUMNS, Source::AllSequences));
        }
        let mut parser = Parser { cursor, types };
        if parser.cursor.eat("* from highwater_refill (") {
            return Some(Self::listed(&REFILL_COLUMNS, parser.refill()?));
        }
        let is_table_function = parser.cursor.eat("* from");
        let mut columns = vec![parser.column()?];
        let mut source = Source::OneRow;
        while !is_table_function && parser.cursor.eat(",") {
            columns.push(parser.column()?);
        }
        if !is_table_function && parser.cursor.eat("from") {
            source = parser.source()?;
        }
        let mut limit = None;
        if !matches!(source, Source::Series(_)) && parser.cursor.eat("limit") {
            limit = Some(parser.argument(INT8)?);
        }
        // A statement makes at most one change, so that an error states the outcome of all of it.
        let is_allowed = |column: &Column| match (&column.expression, &source) {
            (Expression::LastValue | Expression::IsCalled, _) => {
                matches!(source, Source::Sequence(_))
            }
            (Expression::Setval(_), Source::OneRow) => columns.len() == 1,
            (Expression::Nextval(_), Source::Series(_)) | (_, Source::OneRow) => true,
            _ => false,
        };
        let is_valid = columns.iter().all(is_allowed);
        is_valid.then(|| Self {
            limit,
            ..Self::new(columns, source)
        })
    }

    /// Returns the fixed reply to a whole statement, if it has one.
    pub(super) fn fixed(mut statement: Cursor<'_>, types: &mut Vec<Oid>) -> Option<Self> {
        let reply = FixedReply::find(&FIXED_REPLIES, statement)?;
        while let Some(token) = statement.token() {
            if let Token::Parameter(index) = *token {
                declare(types, index, TEXT)?;
            }
        }
        Some(Self::listed(reply.columns, Source::Fixed(reply)))
    }

    /// Returns a statement whose source provides whole rows.
    fn listed(columns: &[(&str, Oid)], source: Source) -> Self {
        let column = |&(name, oid)| Column::new(name, oid, Expression::Constant(Value::Null));
        Self::new(columns.iter().map(column).collect(), source)
    }

    /// Parses what follows `SHOW`.
    pub(super) fn parse_show(cursor: &mut Cursor<'_>) -> Option<Self> {
        let name = if cursor.eat("transaction isolation level") {
            "transaction_isolation".to_owned()
        } else if cursor.eat("time zone") {
            "TimeZone".to_owned()
        } else {
            cursor.object_name()?
        };
        let column = Column::new(&name, TEXT, Expression::Setting(name.clone()));
        Some(Self {
            is_show: true,
            ..Self::new(vec![column], Source::OneRow)
        })
    }

    fn new(columns: Vec<Column>, source: Source) -> Self {
        Self {
            columns,
            source,
            limit: None,
            is_show: false,
        }
    }
}

impl Column {
    fn new(name: &str, oid: Oid, expression: Expression) -> Self {
        Self {
            name: name.to_owned(),
            oid,
            expression,
        }
    }
}

/// A cursor, and the types of the parameters so far.
struct Parser<'a, 'b> {
    cursor: &'b mut Cursor<'a>,
    types: &'b mut Vec<Oid>,
}

impl Parser<'_, '_> {
    fn column(&mut self) -> Option<Column> {
        let is_in_cast = self.cursor.eat("cast (");
        let mut column = if let Some(number) = self.cursor.sum() {
            let number = Value::Integer(i32::try_from(number).ok()?.into());
            Column::new("?column?", INT4, Expression::Constant(number))
        } else if let Some(text) = self.text() {
            Column::new("?column?", TEXT, Expression::Constant(Value::Text(text)))
        } else {
            self.call()?
        };
        // Only one cast is supported, because each could fail or lose digits.
        if self.cursor.eat(if is_in_cast { "as" } else { ": :" }) {
            let cast = self
                .type_name()
                .filter(|oid| !matches!(*oid, BOOL | REGCLASS));
            column.oid = cast.filter(|_| matches!(column.oid, INT4 | INT8 | TEXT | NAME))?;
        }
        if is_in_cast {
            self.cursor.expect(")")?;
        }
        let mut ahead = *self.cursor;
        if self.cursor.eat("as") || !(ahead.is_done() || ahead.eat_any(&[",", "from", "limit"])) {
            column.name = self.cursor.identifier()?;
        }
        Some(column)
    }

    fn call(&mut self) -> Option<Column> {
        let text = |text: &str| Expression::Constant(Value::Text(text.to_owned()));
        self.cursor.eat("pg_catalog .");
        let name = self.cursor.identifier()?;
        let is_call = self.cursor.eat("(");
        let (oid, expression) = match name.as_str() {
            "current_schema" => (NAME, text("public")),
            "current_catalog" | "current_user" if !is_call => (NAME, text("highwater")),
            "current_timestamp" if !is_call => (TIMESTAMPTZ, Expression::Now),
            "last_value" if !is_call => (INT8, Expression::LastValue),
            "is_called" if !is_call => (BOOL, Expression::IsCalled),
            "null" if !is_call => (TEXT, Expression::Constant(Value::Null)),
            _ if !is_call => return None,
            "nextval" => (INT8, Expression::Nextval(self.argument(REGCLASS)?)),
            "currval" => (INT8, Expression::Currval(self.argument(REGCLASS)?)),
            "lastval" => (INT8, Expression::Lastval),
            "setval" => {
                let sequence = self.argument(REGCLASS)?;
                let value = self.next_argument(INT8)?;
                let is_used = if self.cursor.eat(",") {
                    self.argument(BOOL)?
                } else {
                    Argument::Literal(Value::Bool(true))
                };
                (INT8, Expression::Setval([sequence, value, is_used]))
            }
            "set_config" => {
                let setting = [self.argument(TEXT)?, self.next_argument(TEXT)?];
                self.next_argument(BOOL)?;
                (TEXT, Expression::SetConfig(setting))
            }
            "current_setting" => (TEXT, Expression::Setting(self.text()?)),
            "version" => (TEXT, text(&format!("PostgreSQL {SERVER_VERSION}"))),
            "current_database" => (NAME, text("highwater")),
            "now" => (TIMESTAMPTZ, Expression::Now),
            "pg_is_in_recovery" => (BOOL, Expression::Constant(Value::Bool(false))),
            "pg_advisory_unlock_all" => (VOID, text("")),
            _ => return None,
        };
        if is_call {
            self.cursor.expect(")")?;
        }
        Some(Column::new(&name, oid, expression))
    }

    /// Parses a sequence's name, or `generate_series(first, last)` and its alias.
    fn source(&mut self) -> Option<Source> {
        if !self
            .cursor
            .eat_any(&["generate_series (", "pg_catalog . generate_series ("])
        {
            return self.cursor.object_name().map(Source::Sequence);
        }
        let bounds = [self.argument(INT4)?, self.next_argument(INT4)?];
        self.cursor.expect(")")?;
        if !self.cursor.is_done() {
            self.cursor.eat("as");
            self.cursor.identifier()?;
        }
        if self.cursor.eat("(") {
            self.cursor.identifier()?;
            self.cursor.expect(")")?;
        }
        Some(Source::Series(bounds))
    }

    /// Parses the arguments of `highwater_refill`.
    fn refill(&mut self) -> Option<Source> {
        let arguments = [
            self.argument(REGCLASS)?,
            self.next_argument(INT8)?,
            self.next_argument(INT8)?,
            self.next_argument(BOOL)?,
        ];
        self.cursor.expect(")")?;
        Some(Source::Refill(arguments))
    }

    fn next_argument(&mut self, expected: Oid) -> Option<Argument> {
        self.cursor.expect(",")?;
        self.argument(expected)
    }

    /// Parses a literal or a parameter, and its casts. A parameter of unspecified type gets the
    /// type of its first cast, or else `expected`.
    fn argument(&mut self, expected: Oid) -> Option<Argument> {
        let is_in_cast = self.cursor.eat("cast (");
        let argument = self.operand()?;
        let mut first_cast = None;
        while self.cursor.eat(": :") {
            first_cast.get_or_insert(self.cast_type(expected)?);
        }
        if is_in_cast {
            self.cursor.expect("as")?;
            first_cast.get_or_insert(self.cast_type(expected)?);
            self.cursor.expect(")")?;
        }
        if let Argument::Parameter(index) = argument {
            declare(self.types, index, first_cast.unwrap_or(expected))?;
        }
        Some(argument)
    }

    fn operand(&mut self) -> Option<Argument> {
        if let Some(number) = self.cursor.integer() {
            return Some(Argument::Literal(Value::Integer(number.try_into().ok()?)));
        }
        Some(Argument::Literal(match self.cursor.token()? {
            Token::Parameter(index) => return Some(Argument::Parameter(*index)),
            Token::Text(text) => Value::Text(text.clone()),
            Token::Word(word) if word.eq_ignore_ascii_case("null") => Value::Null,
            Token::Word(word) => Value::Bool(word.to_ascii_lowercase().parse().ok()?),
            _ => return None,
        }))
    }

    /// Parses the type of a cast. Only casts that keep the meaning of the argument are supported.
    fn cast_type(&mut self, expected: Oid) -> Option<Oid> {
        self.type_name().filter(|&oid| {
            matches!(
                (expected, oid),
                (REGCLASS, REGCLASS)
                    | (REGCLASS | TEXT, TEXT | VARCHAR)
                    | (INT4 | INT8, INT2 | INT4 | INT8)
                    | (BOOL, BOOL)
            )
        })
    }

    fn type_name(&mut self) -> Option<Oid> {
        self.cursor.eat("pg_catalog .");
        Some(match self.cursor.identifier()?.as_str() {
            "regclass" => REGCLASS,
            "text" => TEXT,
            "varchar" => VARCHAR,
            "smallint" | "int2" => INT2,
            "integer" | "int" | "int4" => INT4,
            "bigint" | "int8" => INT8,
            "boolean" | "bool" => BOOL,
            _ => return None,
        })
    }

    fn text(&mut self) -> Option<String> {
        self.cursor.token_if(|token| match token {
            Token::Text(text) => Some(text.clone()),
            _ => None,
        })
    }
}

/// Gives a parameter this type, unless it has one. Returns `None` if its index is too high.
fn declare(types: &mut Vec<Oid>, index: usize, oid: Oid) -> Option<()> {
    types.resize(types.len().max(index + 1).min(PARAMETERS_MAX), UNSPECIFIED);
    let declared = types.get_mut(index)?;
    if *declared == UNSPECIFIED {
        *declared = oid;
    }
    Some(())
}
