//! The values of literals, parameters and result columns.

use highwater_common::wire::ProblemCode;

use super::error::Error;
use crate::frontend::session::{Failure, quoted};
use crate::frontend::sql::{Cursor, Token};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Null,
    Integer(i128),
    /// A parameter of a decimal or floating-point type, in decimal notation.
    Decimal(String),
    Text(String),
}

impl Value {
    /// Returns the value as an integer. Many clients bind numbers as strings.
    pub(super) fn integer(&self) -> Result<i128, Error> {
        let invalid = |text: String| {
            let detail = format!("{text} is not an integer");
            Failure::new(ProblemCode::InvalidCount, detail, "use an integer").into()
        };
        match self {
            Self::Integer(number) => Ok(*number),
            Self::Decimal(text) | Self::Text(text) => {
                text.parse().map_err(|_syntax| invalid(quoted(text)))
            }
            Self::Null => Err(invalid("NULL".to_owned())),
        }
    }
}

/// A place in a statement that takes a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Operand {
    Literal(Value),
    /// The zero-based index of a `?`.
    Parameter(usize),
}

impl Operand {
    pub(super) const NULL: Self = Self::Literal(Value::Null);
    pub(super) const ONE: Self = Self::Literal(Value::Integer(1));

    pub(super) fn parse(cursor: &mut Cursor<'_>) -> Option<Self> {
        if cursor.eat("null") {
            return Some(Self::NULL);
        }
        if let Some(number) = cursor.integer() {
            return Some(Self::Literal(Value::Integer(number)));
        }
        cursor.token_if(|token| match token {
            Token::Text(text) => Some(Self::Literal(Value::Text(text.clone()))),
            Token::Parameter(index) => Some(Self::Parameter(*index)),
            _ => None,
        })
    }

    pub(super) fn resolve<'a>(&'a self, parameters: &'a [Value]) -> Result<&'a Value, Error> {
        match self {
            Self::Literal(value) => Ok(value),
            Self::Parameter(index) => parameters
                .get(*index)
                .ok_or_else(|| Error::syntax("the query has a ?", "use a prepared statement")),
        }
    }
}

/// Parses one or more items that are separated by commas.
pub(super) fn list<'a, T>(
    cursor: &mut Cursor<'a>,
    mut item: impl FnMut(&mut Cursor<'a>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut items = vec![item(cursor)?];
    while cursor.eat(",") {
        items.push(item(cursor)?);
    }
    Some(items)
}

/// Parses a list in parentheses, which may be empty.
pub(super) fn parenthesized<'a, T>(
    cursor: &mut Cursor<'a>,
    item: impl FnMut(&mut Cursor<'a>) -> Option<T>,
) -> Option<Vec<T>> {
    if cursor.eat("( )") {
        return Some(Vec::new());
    }
    cursor.expect("(")?;
    let items = list(cursor, item)?;
    cursor.expect(")").map(|()| items)
}

/// Parses an identifier or a string, as in an alias or the name of a character set.
pub(super) fn name_or_string(cursor: &mut Cursor<'_>) -> Option<String> {
    cursor.identifier().or_else(|| {
        cursor.token_if(|token| match token {
            Token::Text(text) => Some(text.clone()),
            _ => None,
        })
    })
}
