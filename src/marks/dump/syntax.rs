//! Parses the parts of statements that describe a counter, and passes over the rest.

use highwater_common::wire::ColumnType;
use highwater_server::sql::{Cursor, Token, regclass};

use super::super::counter::{Counter, Meaning};

/// A column definition.
#[derive(Debug)]
pub(super) struct Definition {
    pub(super) name: String,
    /// The highest value of an integer type.
    pub(super) limit: Option<i128>,
    pub(super) is_auto_increment: bool,
}

/// Consumes one item of a comma-separated list, but not the comma or parenthesis after it. Returns
/// a cursor at each of its tokens outside parentheses.
pub(super) fn item<'a>(cursor: &mut Cursor<'a>) -> Vec<Cursor<'a>> {
    let (mut places, mut depth) = (Vec::new(), 0_usize);
    loop {
        let mut after = *cursor;
        match after.token() {
            None => return places,
            Some(Token::Symbol(',' | ')')) if depth == 0 => return places,
            Some(Token::Symbol('(')) => depth += 1,
            Some(Token::Symbol(')')) => depth -= 1,
            Some(_) if depth == 0 => places.push(*cursor),
            Some(_) => {}
        }
        *cursor = after;
    }
}

/// Consumes a list in parentheses, and converts each item.
pub(super) fn list<'a, T>(
    cursor: &mut Cursor<'a>,
    convert: impl Fn(&[Cursor<'a>]) -> T,
) -> Option<Vec<T>> {
    cursor.expect("(")?;
    let mut items = vec![convert(&item(cursor))];
    while cursor.eat(",") {
        items.push(convert(&item(cursor)));
    }
    cursor.expect(")").map(|()| items)
}

/// Returns the first identifier of an item, or an empty string.
pub(super) fn name(item: &[Cursor<'_>]) -> String {
    let name = item.first().and_then(|place| { *place }.identifier());
    name.unwrap_or_default()
}

/// Returns a literal as text. Anything else, such as a hexadecimal string, is neither a valid name
/// nor a number.
pub(super) fn value(item: &[Cursor<'_>]) -> String {
    let tokens: Vec<_> = item.iter().filter_map(|place| { *place }.token()).collect();
    match tokens.as_slice() {
        [Token::Text(text)] | [Token::Word(_), Token::Text(text)] => text.clone(),
        [Token::Digits(digits)] => (*digits).to_owned(),
        [Token::Symbol('-'), Token::Digits(digits)] => format!("-{digits}"),
        [Token::Word(word)] => format!("({word})"),
        _ => "(an expression)".to_owned(),
    }
}

/// Parses an item of `CREATE TABLE`. Returns `None` for a key or a constraint.
pub(super) fn definition(item: &[Cursor<'_>]) -> Option<Definition> {
    let others = [
        "primary",
        "unique",
        "constraint",
        "check",
        "foreign",
        "fulltext",
        "spatial",
    ];
    let mut first = *item.first()?;
    let is_key = { first }.eat_any(&["key", "index"]) && first.text().starts_with(['K', 'I']);
    if is_key || first.eat_any(&others) {
        return None;
    }
    let has = |pattern| item.iter().skip(1).any(|place| { *place }.eat(pattern));
    let sign = if has("unsigned") { " unsigned" } else { "" };
    Some(Definition {
        name: name(item),
        limit: limit(&(name(item.get(1..)?) + sign)),
        is_auto_increment: has("auto_increment"),
    })
}

fn limit(kind: &str) -> Option<i128> {
    let limit = kind.parse::<ColumnType>().ok()?.limit(None);
    limit.ok().map(i128::from)
}

/// Returns whether text such as `pg_dump: warning` precedes a statement, which it would hide.
pub(super) fn is_stray(mut cursor: Cursor<'_>) -> bool {
    !matches!(cursor.token(), Some(Token::Word(word)) if word.is_ascii()) || cursor.eat(":")
}

/// Advances to just after the next `pattern`.
pub(super) fn find(cursor: &mut Cursor<'_>, pattern: &str) -> Option<()> {
    while !cursor.eat(pattern) {
        cursor.token()?;
    }
    Some(())
}

/// Applies the options of a sequence to `counter`.
pub(super) fn options(mut cursor: Cursor<'_>, counter: &mut Counter) -> Option<()> {
    let number = |cursor: &mut Cursor<'_>| {
        cursor.eat_any(&["=", "with", "by"]);
        cursor.integer()
    };
    while !cursor.is_done() && !cursor.eat_any(&["owned", "owner", "rename"]) {
        if cursor.eat_any(&["no cycle", "no maxvalue"]) {
            continue;
        } else if cursor.eat("increment") {
            counter.increment = Some(number(&mut cursor)?);
        } else if cursor.eat("maxvalue") {
            counter.limit = Some(number(&mut cursor)?);
        } else if cursor.eat("as") {
            let kind = cursor.identifier()?;
            counter.limit = counter.limit.or(limit(&kind));
        } else if cursor.eat("restart") {
            counter.raise(Meaning::Next, number(&mut cursor)?);
        } else if cursor.eat("cycle") {
            counter.cycles = true;
        } else {
            cursor.token();
        }
    }
    Some(())
}

/// Parses the arguments of `setval`, after the opening parenthesis.
pub(super) fn setval(mut cursor: Cursor<'_>) -> Option<(String, Meaning, i128)> {
    let quoted = cursor.token_if(|token| match token {
        Token::Text(text) => regclass(text),
        _ => None,
    });
    let name = quoted.or_else(|| cursor.object_name())?;
    cursor.eat(": : regclass");
    cursor.expect(",")?;
    let value = cursor.integer()?;
    let meaning = if cursor.eat_any(&[", false", ", 0"]) {
        Meaning::Next
    } else {
        cursor.eat_any(&[", true", ", 1"]);
        Meaning::Last
    };
    (cursor.eat(")") && find(&mut cursor, "setval").is_none()).then_some((name, meaning, value))
}
