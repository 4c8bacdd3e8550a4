//! Matches the tokens of one statement from left to right.

use super::lexer::Spanned;
use super::{Dialect, Token};

impl Dialect {
    /// Returns the sequence that the parts of a qualified name stand for. All spellings of one object
    /// must give one name, or each would start at 1.
    ///
    /// The database is dropped, and so is PostgreSQL's schema `public`. Another schema stays part of
    /// the name.
    fn sequence_name(self, parts: &[String]) -> Option<String> {
        match (self, parts) {
            (_, [name]) | (Self::Mysql, [_, name]) => Some(name.clone()),
            (Self::Postgres, [schema, name] | [_, schema, name]) => Some(match &**schema {
                "public" => name.clone(),
                _ => format!("{schema}.{name}"),
            }),
            _ => None,
        }
    }
}

/// Resolves a qualified PostgreSQL name in a string to the name that `Cursor::object_name` gives
/// it in a statement. The SQL tokenizer does not apply here: `a--b` is one name, not `a` and a
/// comment.
#[must_use]
pub fn regclass(text: &str) -> Option<String> {
    let mut parts = Vec::new();
    let mut rest = text.trim_ascii_start();
    loop {
        let (part, after) = if let Some(inside) = rest.strip_prefix('"') {
            let (part, after) = inside.split_once('"')?;
            (part.to_owned(), after)
        } else {
            let end = rest.find(|next: char| next == '.' || next.is_ascii_whitespace());
            let (part, after) = rest.split_at(end.unwrap_or(rest.len()));
            (part.to_ascii_lowercase(), after)
        };
        parts.push(Some(part).filter(|part| !part.is_empty())?);
        match after.trim_ascii_start() {
            "" => break,
            after => rest = after.strip_prefix('.')?.trim_ascii_start(),
        }
    }
    Dialect::Postgres.sequence_name(&parts)
}

/// A position in a statement. A method that does not match leaves the position unchanged. To try an
/// alternative of several steps, copy the cursor first.
#[derive(Debug, Clone, Copy)]
pub struct Cursor<'a> {
    source: &'a str,
    dialect: Dialect,
    rest: &'a [Spanned<'a>],
}

impl<'a> Cursor<'a> {
    pub(super) fn new(source: &'a str, dialect: Dialect, rest: &'a [Spanned<'a>]) -> Self {
        Self {
            source,
            dialect,
            rest,
        }
    }

    /// Returns whether every token is consumed.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the rest of the statement as the client wrote it.
    #[must_use]
    pub fn text(&self) -> &'a str {
        self.text_until(Self { rest: &[], ..*self })
    }

    /// Returns the text from this position to a later one, as the client wrote it.
    #[must_use]
    pub fn text_until(&self, later: Self) -> &'a str {
        let count = self.rest.len().saturating_sub(later.rest.len());
        let tokens = self.rest.get(..count).unwrap_or_default();
        let span = tokens.first().zip(tokens.last());
        let span = span.map(|((_, first), (_, last))| first.start..last.end);
        span.and_then(|span| self.source.get(span))
            .unwrap_or_default()
    }

    /// Consumes the next token, whatever it is.
    pub fn token(&mut self) -> Option<&'a Token<'a>> {
        self.token_if(Some)
    }

    /// Consumes the next token if `accept` converts it.
    pub fn token_if<T>(&mut self, accept: impl FnOnce(&'a Token<'a>) -> Option<T>) -> Option<T> {
        let ((token, _), rest) = self.rest.split_first()?;
        let accepted = accept(token)?;
        self.rest = rest;
        Some(accepted)
    }

    /// Consumes all of `pattern` or nothing. The pattern has keywords, digits and single symbols,
    /// separated by spaces, as in `"last_insert_id ( )"`. Keywords match in any letter case.
    pub fn eat(&mut self, pattern: &str) -> bool {
        let mut ahead = *self;
        let matches = pattern.split(' ').all(|item| match ahead.token() {
            Some(Token::Word(text) | Token::Digits(text)) => text.eq_ignore_ascii_case(item),
            Some(Token::Symbol(symbol)) => item.chars().eq([*symbol]),
            _ => false,
        });
        if matches {
            *self = ahead;
        }
        matches
    }

    /// Consumes the first of `patterns` that matches.
    pub fn eat_any(&mut self, patterns: &[&str]) -> bool {
        patterns.iter().any(|pattern| self.eat(pattern))
    }

    /// Consumes `pattern`, or returns `None` for use with `?`.
    pub fn expect(&mut self, pattern: &str) -> Option<()> {
        self.eat(pattern).then_some(())
    }

    /// Consumes an identifier. PostgreSQL folds one without quotes to lower case.
    pub fn identifier(&mut self) -> Option<String> {
        let dialect = self.dialect;
        self.token_if(|token| match (token, dialect) {
            (Token::Word(word), Dialect::Postgres) => Some(word.to_ascii_lowercase()),
            (Token::Word(word), Dialect::Mysql) => Some((*word).to_owned()),
            (Token::Quoted(name), _) => Some(name.clone()),
            _ => None,
        })
    }

    /// Consumes the qualified name of a table or sequence, and returns the name of the Highwater
    /// sequence.
    pub fn object_name(&mut self) -> Option<String> {
        let mut ahead = *self;
        let mut parts = vec![ahead.identifier()?];
        while ahead.eat(".") {
            parts.push(ahead.identifier()?);
        }
        let name = self.dialect.sequence_name(&parts)?;
        *self = ahead;
        Some(name)
    }

    /// Returns the dialect of the statement.
    #[must_use]
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Consumes a sum of integer literals, as in the connection test `SELECT 1+1`.
    pub fn sum(&mut self) -> Option<i128> {
        let mut ahead = *self;
        let mut sum = ahead.integer()?;
        while ahead.eat("+") {
            sum = sum.checked_add(ahead.integer()?)?;
        }
        *self = ahead;
        Some(sum)
    }

    /// Consumes an integer literal with an optional sign.
    pub fn integer(&mut self) -> Option<i128> {
        let mut ahead = *self;
        let is_negative = !ahead.eat("+") && ahead.eat("-");
        let magnitude: i128 = ahead.token_if(|token| match token {
            Token::Digits(digits) => digits.parse().ok(),
            _ => None,
        })?;
        *self = ahead;
        Some(if is_negative { -magnitude } else { magnitude })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tokens;

    fn name(text: &str, dialect: Dialect) -> Option<String> {
        let tokens = Tokens::parse(text, dialect).unwrap();
        tokens.statements().next().unwrap().object_name()
    }

    #[test]
    fn all_spellings_of_an_object_give_one_name() {
        for text in ["PHOTOS", "public.photos", "db.PUBLIC.photos", "\"photos\""] {
            assert_eq!(name(text, Dialect::Postgres).unwrap(), "photos", "{text}");
        }
        assert_eq!(name("\"PHOTOS\"", Dialect::Postgres).unwrap(), "PHOTOS");
        assert_eq!(
            name("shop.photos", Dialect::Postgres).unwrap(),
            "shop.photos"
        );
        assert_eq!(
            name("db.shop.photos", Dialect::Postgres).unwrap(),
            "shop.photos"
        );
        for text in ["Tickets64", "db.Tickets64", "`db`.`Tickets64`"] {
            assert_eq!(name(text, Dialect::Mysql).unwrap(), "Tickets64", "{text}");
        }
    }

    #[test]
    fn partial_match_consumes_nothing() {
        let tokens = Tokens::parse("IF NOT x", Dialect::Mysql).unwrap();
        let mut cursor = tokens.statements().next().unwrap();

        assert!(!cursor.eat("if not exists"));
        assert_eq!(cursor.text(), "IF NOT x");
        assert!(cursor.eat("if not x") && cursor.is_done());
    }
}
