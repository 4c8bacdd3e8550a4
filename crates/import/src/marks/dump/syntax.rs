//! Parses the parts of statements that describe a counter, and passes over the rest.

use highwater_common::wire::Column;
use highwater_sql::{Cursor, Dialect, Token, Tokens, regclass};

use super::super::counter::{Counter, Meaning};

/// Consumes one item of a comma-separated list, but not the comma or parenthesis after it. Returns
/// a cursor at each of its tokens outside parentheses.
pub(super) fn item<'a>(cursor: &mut Cursor<'a>) -> Vec<Cursor<'a>> {
    let mut places = Vec::new();
    let mut depth = 0_usize;
    loop {
        let mut after = *cursor;
        match after.token() {
            None => return places,
            Some(Token::Symbol(',' | ')')) if depth == 0 => return places,
            Some(Token::Symbol('(' | '[')) => depth += 1,
            Some(Token::Symbol(')' | ']')) => depth = depth.saturating_sub(1),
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

/// Returns the name of a column and a cursor at its type, or `None` for a key or a constraint.
pub(super) fn column<'a>(item: &[Cursor<'a>], dialect: Dialect) -> Option<(String, Cursor<'a>)> {
    let mut cursor = *item.first()?;
    let is_key = cursor.eat_any(&["primary", "unique", "constraint", "check", "foreign", "not"])
        || cursor.eat_any(&["period for", "vector key", "exclude using", "like"])
        || dialect == Dialect::Mysql && cursor.eat_any(&["key", "index", "fulltext", "spatial"]);
    let name = cursor.identifier().filter(|_| !is_key)?;
    cursor.eat_any(&["type", "set data type"]);
    Some((name, cursor))
}

/// Returns a cursor just after `pattern` in a column's definition.
pub(super) fn after<'a>(item: &[Cursor<'a>], pattern: &str) -> Option<Cursor<'a>> {
    let mut places = item.iter().skip(1).copied();
    places.find_map(|mut place| place.eat(pattern).then_some(place))
}

/// Returns the highest integer that the type at the cursor can store.
pub(super) fn limit(mut cursor: Cursor<'_>) -> Option<u64> {
    if cursor.eat_any(&["numeric (", "decimal ("]) {
        let digits = u32::try_from(cursor.integer()?).ok()?;
        return cursor
            .eat_any(&[")", ", 0 )"])
            .then_some(10_u64.checked_pow(digits)? - 1);
    }
    let kind = cursor.identifier()?;
    list(&mut cursor, |_display_width| ());
    let sign = if cursor.eat("unsigned") {
        " unsigned"
    } else {
        ""
    };
    (kind + sign).parse::<Column>().ok().map(Column::max_value)
}

/// Returns the table, as it is written, and the column after `OWNED BY`.
pub(super) fn owner(mut cursor: Cursor<'_>) -> Option<(&str, String)> {
    find(&mut cursor, "owned by")?;
    let start = cursor;
    let mut owner = None;
    cursor.identifier()?;
    // The last part of a qualified name is the column.
    loop {
        let table = start.text_until(cursor);
        if !cursor.eat(".") {
            return owner;
        }
        owner = Some((table, cursor.identifier()?));
    }
}

/// Consumes the name of the function `nextval`, which `--quote-all-identifiers` quotes.
pub(super) fn eat_nextval(cursor: &mut Cursor<'_>) -> bool {
    cursor.eat("pg_catalog .");
    let is_quoted = |token: &Token<'_>| matches!(token, Token::Quoted(name) if name == "nextval");
    cursor.eat("nextval (")
        || cursor
            .token_if(|token| is_quoted(token).then_some(()))
            .is_some()
}

/// Consumes the name of a sequence in a call of `nextval` or `setval`.
pub(super) fn sequence(cursor: &mut Cursor<'_>) -> Option<String> {
    let quoted = cursor.token_if(|token| match token {
        // `regclass` rejects a name that contains a quote, but an internal name need not be valid.
        Token::Text(text) if is_internal(text) => {
            let tokens = Tokens::parse(text, Dialect::Postgres)?;
            tokens.statements().next()?.object_name()
        }
        Token::Text(text) => regclass(text),
        _ => None,
    });
    quoted.or_else(|| cursor.object_name())
}

/// Returns whether a qualified name, as SQL spells it, is in the schema `highwater`.
fn is_internal(name: &str) -> bool {
    name.starts_with("highwater.") || name.starts_with("\"highwater\".")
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
            counter.limit = counter.limit.or(limit(cursor).map(i128::from));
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
    let name = sequence(&mut cursor)?;
    cursor.eat(": : regclass");
    cursor.expect(",")?;
    let value = cursor.integer()?;
    let meaning = if cursor.eat_any(&[", false", ", 0"]) {
        Meaning::Next
    } else {
        cursor.eat_any(&[", true", ", 1"]);
        Meaning::Last
    };
    cursor.expect(")")?;
    // The position in a second call would be lost.
    if find(&mut cursor, "setval").is_some() {
        return None;
    }
    Some((name, meaning, value))
}
