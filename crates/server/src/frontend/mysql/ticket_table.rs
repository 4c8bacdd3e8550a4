//! Parses `CREATE TABLE`, `INSERT` and `REPLACE` for ticket tables.
//!
//! Highwater stores no rows, so it must reject a table or a row that holds data. A ticket table has
//! an `AUTO_INCREMENT` column and at most one other column, the stub. The stub is named `stub` or
//! holds a single character.

use highwater_common::sequence::Settings;

use super::error::Error;
use super::statement::Statement;
use super::value::{Operand, Value, list, name_or_string, parenthesized};
use crate::frontend::sql::{Cursor, Definition, Options};

pub(super) const CREATE_HINT: &str = "Highwater stores no rows, so a table has one integer \
    AUTO_INCREMENT column, and at most a stub that is CHAR(1) or named stub; or use CREATE SEQUENCE";
pub(super) const INSERT_HINT: &str = "Highwater stores no rows and accepts no explicit id; for a \
    table with one counter, use REPLACE INTO t (stub) VALUES ('a') or INSERT INTO t VALUES (NULL); \
    for one counter per key, see docs/reference/mysql.md#counter-rows";

/// An `INSERT` or a `REPLACE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Insert {
    pub(super) table: String,
    /// Empty if the statement names no columns.
    columns: Vec<String>,
    rows: Vec<Vec<Operand>>,
}

impl Insert {
    /// Parses the statement after its first keyword.
    pub(super) fn parse(cursor: &mut Cursor<'_>) -> Option<Statement> {
        let value = |cursor: &mut Cursor<'_>| {
            let default = cursor.eat("default").then_some(Operand::NULL);
            default.or_else(|| Operand::parse(cursor))
        };
        cursor.eat("into");
        let table = cursor.object_name()?;
        let mut columns = Vec::new();
        let mut rows = Vec::new();
        if cursor.eat("set") {
            rows.push(list(cursor, |cursor| {
                columns.push(cursor.identifier()?);
                cursor.expect("=").and_then(|()| value(cursor))
            })?);
        } else {
            if !cursor.eat_any(&["values", "value"]) {
                columns = parenthesized(cursor, Cursor::identifier)?;
                cursor.eat_any(&["values", "value"]).then_some(())?;
            }
            rows = list(cursor, |cursor| parenthesized(cursor, value))?;
        }
        let fits = |row: &Vec<Operand>| {
            row.len() <= 2 && (columns.is_empty() || row.len() == columns.len())
        };
        rows.iter().all(fits).then_some(Statement::Insert(Self {
            table,
            columns,
            rows,
        }))
    }

    /// Returns the number of rows. Fails if one has an explicit id or data.
    pub(super) fn count_tickets(&self, parameters: &[Value]) -> Result<u32, Error> {
        let mut count = 0;
        for row in &self.rows {
            let mut has_stub = false;
            for (index, operand) in row.iter().enumerate() {
                let column = self.columns.get(index).map_or("", String::as_str);
                match operand.resolve(parameters)? {
                    Value::Null => {}
                    value if !has_stub && is_stub(column, value) => has_stub = true,
                    _ => {
                        let detail = "the row has an explicit id or data";
                        return Err(Error::unsupported(detail, INSERT_HINT));
                    }
                }
            }
            count += 1;
        }
        Ok(count)
    }
}

fn is_stub(column: &str, value: &Value) -> bool {
    // MySQL would convert a digit to an explicit id.
    let is_one_character = matches!(value, Value::Text(text)
        if text.chars().count() == 1 && text.parse::<u8>().is_err());
    column.eq_ignore_ascii_case("stub") || is_one_character && !column.eq_ignore_ascii_case("id")
}

/// An entry between the parentheses of `CREATE TABLE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Element {
    /// The `AUTO_INCREMENT` column, with the highest value of its type.
    Id(u64),
    Stub,
    Key,
}

/// Parses the rest of a `CREATE TABLE` statement. Returns `None` unless it is for a ticket table.
pub(super) fn parse_create(cursor: &mut Cursor<'_>) -> Option<Result<Statement, Error>> {
    let is_conditional = cursor.eat("if not exists");
    let table = cursor.object_name()?;
    let mut columns = parenthesized(cursor, element)?;
    columns.retain(|element| *element != Element::Key);
    let (&[Element::Id(highest)]
    | &[Element::Id(highest), Element::Stub]
    | &[Element::Stub, Element::Id(highest)]) = columns.as_slice()
    else {
        return None;
    };
    let mut start = None;
    while !cursor.is_done() {
        if cursor.eat("auto_increment") {
            cursor.eat("=");
            start = Some(u64::try_from(cursor.integer()?).ok()?.max(1));
        } else {
            cursor.eat("default");
            named_option(cursor)?;
        }
        cursor.eat(",");
    }
    Some(definition(&table, start, highest).map(|definition| {
        Statement::Define(if is_conditional {
            definition.conditional()
        } else {
            definition
        })
    }))
}

fn definition(table: &str, start: Option<u64>, highest: u64) -> Result<Definition, Error> {
    let max_value = highest.min(Settings::default().max_value());
    if let Some(start) = start.filter(|&start| max_value < start) {
        let detail = format!("AUTO_INCREMENT={start} is above the table's highest id, {max_value}");
        return Err(Error::unsupported(
            detail,
            "use CREATE SEQUENCE with START and MAXVALUE",
        ));
    }
    Ok(Definition::create(
        table,
        Options::of_table(start, max_value),
    )?)
}

/// Skips an option of a table or column that cannot affect ids.
fn named_option(cursor: &mut Cursor<'_>) -> Option<()> {
    let options = [
        "engine",
        "charset",
        "character set",
        "collate",
        "comment",
        "row_format",
    ];
    cursor.eat_any(&options).then_some(())?;
    cursor.eat("=");
    name_or_string(cursor).map(drop)
}

fn element(cursor: &mut Cursor<'_>) -> Option<Element> {
    if cursor.eat_any(&[
        "primary key",
        "unique key",
        "unique index",
        "unique",
        "key",
        "index",
    ]) {
        let _name = cursor.identifier();
        parenthesized(cursor, Cursor::identifier)?;
        cursor.eat_any(&["using btree", "using hash"]);
        return Some(Element::Key);
    }
    let name = cursor.identifier()?;
    let kind = cursor.identifier()?.to_ascii_lowercase();
    let mut width = 1;
    if cursor.eat("(") {
        width = cursor.integer()?;
        cursor.expect(")")?;
    }
    let is_unsigned = cursor.eat("unsigned") || kind == "serial";
    let mut is_generated = kind == "serial";
    loop {
        if cursor.eat("auto_increment") {
            is_generated = true;
        } else if cursor.eat("default") {
            Operand::parse(cursor)?;
        } else if !cursor.eat_any(&["not null", "null", "primary key", "unique key", "unique"]) {
            let mut ahead = *cursor;
            if named_option(&mut ahead).is_none() {
                break;
            }
            *cursor = ahead;
        }
    }
    if !is_generated {
        let is_character = width == 1 && matches!(kind.as_str(), "char" | "varchar");
        return (is_character || name.eq_ignore_ascii_case("stub")).then_some(Element::Stub);
    }
    let bits = match kind.as_str() {
        "tinyint" => 8,
        "smallint" => 16,
        "mediumint" => 24,
        "int" | "integer" => 32,
        "bigint" | "serial" => 64,
        _ => return None,
    };
    Some(Element::Id(
        u64::MAX >> (64 - bits + u32::from(!is_unsigned)),
    ))
}
