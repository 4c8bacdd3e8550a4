//! Fixed replies to the catalog queries that drivers and frameworks send when they connect.

use super::{Cursor, Token, Tokens};

/// A query and its result. `T` is the protocol's type of a column.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FixedReply<T: 'static> {
    /// The query, in which a final `…` stands for any tokens. It must follow the outermost
    /// `FROM`, so that a query with other columns does not match.
    pub(crate) pattern: &'static str,
    pub(crate) columns: &'static [(&'static str, T)],
    /// Each row starts with the cells of the columns, separated by `|`. An empty cell is null.
    pub(crate) rows: &'static [&'static str],
}

impl<T> FixedReply<T> {
    /// Returns the first reply whose pattern matches the whole statement.
    pub(crate) fn find<'a>(replies: &'a [Self], statement: Cursor<'_>) -> Option<&'a Self> {
        let mut rest = statement;
        let tokens: Vec<&Token<'_>> = std::iter::from_fn(|| rest.token()).collect();
        // A fixed reply must not look like the result of a call that takes or sets an id.
        let calls = ["nextval", "currval", "lastval", "setval", "last_insert_id"].map(Token::Word);
        if tokens
            .iter()
            .any(|token| calls.iter().any(|call| is_same(call, token)))
        {
            return None;
        }
        replies.iter().find(|reply| {
            let pattern = Tokens::parse(reply.pattern, statement.dialect());
            let pattern = pattern
                .as_ref()
                .and_then(|tokens| tokens.statements().next());
            pattern.is_some_and(|mut pattern| {
                let pattern: Vec<_> = std::iter::from_fn(|| pattern.token()).collect();
                matches(&pattern, &tokens)
            })
        })
    }

    /// Iterates over the rows, each as its cells.
    pub(crate) fn rows(&self) -> impl Iterator<Item = impl Iterator<Item = Option<&'static str>>> {
        let cell = |cell: &'static str| Some(cell).filter(|cell| !cell.is_empty());
        let width = self.columns.len();
        let cells = move |row: &&'static str| row.split('|').take(width).map(cell);
        self.rows.iter().map(cells)
    }

    /// Asserts that every matching query has the same columns, and that each row fills them.
    #[cfg(test)]
    pub(crate) fn assert_fixes_its_columns(&self) {
        if let Some(fixed) = self.pattern.strip_suffix('…') {
            let is_outermost = |(at, _)| {
                let before = &fixed[..at];
                before.matches('(').count() == before.matches(')').count()
            };
            assert!(fixed.match_indices(" FROM ").any(is_outermost), "{fixed}");
        }
        for row in self.rows() {
            assert_eq!(row.count(), self.columns.len(), "{}", self.pattern);
        }
    }
}

fn matches(pattern: &[&Token<'_>], tokens: &[&Token<'_>]) -> bool {
    let (fixed, fits) = match pattern {
        [fixed @ .., Token::Word("…")] => (fixed, fixed.len() <= tokens.len()),
        whole => (whole, whole.len() == tokens.len()),
    };
    fits && fixed.iter().zip(tokens).all(|(a, b)| is_same(a, b))
}

fn is_same(expected: &Token<'_>, found: &Token<'_>) -> bool {
    match (expected, found) {
        (Token::Word(expected), Token::Word(found)) => expected.eq_ignore_ascii_case(found),
        _ => expected == found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::sql::Dialect;

    #[test]
    fn pattern_must_match_the_whole_statement_and_hide_no_sequence_function() {
        for (pattern, text, is_match) in [
            ("SELECT a FROM t", "select A /* b */ from T", true),
            ("SELECT a FROM t", "SELECT a FROM t, u", false),
            ("SELECT a FROM t …", "SELECT a FROM t", true),
            ("SELECT a FROM t …", "SELECT a FROM t WHERE c", true),
            ("SELECT a FROM t …", "SELECT a, b FROM t", false),
            ("SELECT a FROM t …", "SELECT a FROM u", false),
            ("SELECT a FROM t …", "SELECT a FROM t, NEXTVAL('s')", false),
        ] {
            let columns: &[(_, ())] = &[];
            let rows = &[];
            let replies = [FixedReply {
                pattern,
                columns,
                rows,
            }];
            let tokens = Tokens::parse(text, Dialect::Postgres).unwrap();

            let found = FixedReply::find(&replies, tokens.statements().next().unwrap());

            assert_eq!(found.is_some(), is_match, "{pattern}: {text}");
        }
    }
}
