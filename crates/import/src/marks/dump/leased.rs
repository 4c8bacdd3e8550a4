//! Recognizes the column defaults that lease their ids from Highwater.

use highwater_sql::{Cursor, Token, regclass};

use super::syntax;

/// A function that leases ids.
#[derive(Debug, Clone, Copy)]
enum Function {
    /// `highwater.next_id`, whose argument is the exact name.
    NextId,
    /// The manual's `highwater_nextval`, which passes its argument to the listener's `nextval`.
    Nextval,
}

/// A default that leases ids.
#[derive(Debug)]
pub(super) enum LeasedDefault {
    /// The column stores the ids of the sequence with this name.
    Direct(String),
    /// The default computes its result or the sequence's name. The text identifies it in a warning.
    Computed(String),
}

/// Parses the expression after `DEFAULT`. Returns `None` if it leases no id.
pub(super) fn parse(mut cursor: Cursor<'_>) -> Option<LeasedDefault> {
    let mut end = cursor;
    syntax::item(&mut end);
    let mut is_first = true;
    let function = loop {
        if let Some(function) = function(&mut cursor) {
            break function;
        }
        if cursor.text_until(end).is_empty() {
            return None;
        }
        is_first &= cursor.token() == Some(&Token::Symbol('('));
    };

    let argument = cursor;
    syntax::item(&mut cursor);
    let Some(name) = sequence(function, argument) else {
        return Some(LeasedDefault::Computed(
            argument.text_until(cursor).to_owned(),
        ));
    };
    while cursor.eat(")") || eat_cast(&mut cursor) {}
    let is_last = cursor.eat(",") || !matches!(cursor.token(), Some(Token::Symbol(_)));
    if is_first && is_last {
        return Some(LeasedDefault::Direct(name));
    }
    Some(LeasedDefault::Computed(name))
}

/// Consumes the name of a function that leases ids, and its opening parenthesis.
fn function(cursor: &mut Cursor<'_>) -> Option<Function> {
    let mut ahead = *cursor;
    let name = ahead.object_name()?;
    let function = if name == "highwater.next_id" {
        Function::NextId
    } else if name.rsplit('.').next() == Some("highwater_nextval") {
        Function::Nextval
    } else {
        return None;
    };
    ahead.expect("(")?;
    *cursor = ahead;
    Some(function)
}

/// Returns the sequence that the function's argument names, if the argument is a constant.
fn sequence(function: Function, mut cursor: Cursor<'_>) -> Option<String> {
    if cursor.identifier().is_some() {
        cursor.expect("= >")?;
    }
    let mut depth = 1_usize;
    while cursor.eat("(") {
        depth += 1;
    }
    let Token::Text(text) = cursor.token()? else {
        return None;
    };
    for _ in 0..depth {
        while eat_cast(&mut cursor) {}
        cursor.expect(")")?;
    }
    match function {
        Function::NextId => Some(text.clone()),
        Function::Nextval => regclass(text),
    }
}

/// Consumes a cast, such as `::numeric(20,0)`.
fn eat_cast(cursor: &mut Cursor<'_>) -> bool {
    if !cursor.eat(": :") {
        return false;
    }
    cursor.object_name();
    cursor.eat_any(&["varying", "precision"]);
    syntax::list(cursor, |_modifier| ());
    true
}
