//! Splits SQL text into tokens and statements. It drops whitespace and comments.

use super::Cursor;

/// The rules for quotes, comments and parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Postgres,
}

/// One unit of SQL text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Token<'a> {
    /// A keyword, or an identifier without quotes.
    Word(&'a str),
    /// The content of a quoted identifier.
    Quoted(String),
    /// The content of a string literal.
    Text(String),
    /// Decimal digits.
    Digits(&'a str),
    /// The zero-based index of a parameter: `$1`, or the first `?` of a statement, is 0.
    Parameter(usize),
    /// Any other character.
    Symbol(char),
}

/// A token and its byte range in the text.
pub(super) type Spanned<'a> = (Token<'a>, std::ops::Range<usize>);

/// The tokens of a text that may have several statements.
#[derive(Debug)]
pub struct Tokens<'a> {
    text: &'a str,
    dialect: Dialect,
    tokens: Vec<Spanned<'a>>,
}

impl<'a> Tokens<'a> {
    /// Returns `None` if a quote or a comment is not closed, or if a parameter's number is invalid.
    #[must_use]
    pub fn parse(text: &'a str, dialect: Dialect) -> Option<Self> {
        let mut lexer = Lexer {
            rest: text,
            dialect,
            parameters: 0,
            is_in_executable_comment: false,
        };
        let mut tokens = Vec::new();
        loop {
            lexer.skip_blanks()?;
            if lexer.rest.is_empty() {
                break;
            }
            let start = text.len() - lexer.rest.len();
            let token = lexer.token()?;
            tokens.push((token, start..text.len() - lexer.rest.len()));
        }
        (!lexer.is_in_executable_comment).then_some(Self {
            text,
            dialect,
            tokens,
        })
    }

    /// Returns a cursor for each statement that is not empty.
    pub fn statements(&self) -> impl Iterator<Item = Cursor<'_>> {
        let statements = self.tokens.split(|(token, _)| *token == Token::Symbol(';'));
        let statements = statements.filter(|tokens| !tokens.is_empty());
        statements.map(|tokens| Cursor::new(self.text, self.dialect, tokens))
    }
}

struct Lexer<'a> {
    rest: &'a str,
    dialect: Dialect,
    /// The number of `?` in the statement so far.
    parameters: usize,
    /// MySQL executes the content of `/*! … */`, so it must not be dropped.
    is_in_executable_comment: bool,
}

impl<'a> Lexer<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn next_char(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|next| !accepts(next));
        let (taken, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn skip_blanks(&mut self) -> Option<()> {
        let is_mysql = self.dialect == Dialect::Mysql;
        loop {
            self.take_while(|next| next.is_ascii_whitespace());
            // In MySQL, `1--1` is a subtraction.
            let is_dash_comment = self.rest.strip_prefix("--").is_some_and(|rest| {
                !is_mysql || rest.chars().next().is_none_or(char::is_whitespace)
            });
            if is_dash_comment || is_mysql && self.rest.starts_with('#') {
                self.take_while(|next| next != '\n' && (is_mysql || next != '\r'));
            } else if is_mysql && (self.eat("/*!") || self.eat("/*M!")) {
                // A dump addresses a comment to its client with a version that no server has.
                if self.take_while(|next| next.is_ascii_digit()) == "999999" {
                    self.skip_comment()?;
                } else {
                    self.is_in_executable_comment = true;
                }
            } else if self.is_in_executable_comment && self.eat("*/") {
                self.is_in_executable_comment = false;
            } else if self.eat("/*") {
                self.skip_comment()?;
            } else {
                return Some(());
            }
        }
    }

    fn skip_comment(&mut self) -> Option<()> {
        let mut depth = 1;
        while depth > 0 {
            if self.eat("*/") {
                depth -= 1;
            } else if self.dialect == Dialect::Postgres && self.eat("/*") {
                depth += 1;
            } else {
                self.next_char()?;
            }
        }
        Some(())
    }

    fn token(&mut self) -> Option<Token<'a>> {
        let is_word = |next: char| next.is_ascii_alphanumeric() || next == '_' || !next.is_ascii();
        if self.dialect == Dialect::Postgres && (self.eat("E'") || self.eat("e'")) {
            return self.quoted('\'', Some('\\')).map(Token::Text);
        }
        if self.rest.starts_with(is_word) {
            let word = self.take_while(|next| is_word(next) || next == '$');
            let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
            return Some(if is_number {
                Token::Digits(word)
            } else {
                Token::Word(word)
            });
        }
        Some(match (self.dialect, self.next_char()?) {
            (Dialect::Mysql, quote @ ('\'' | '"')) => Token::Text(self.quoted(quote, Some('\\'))?),
            (Dialect::Postgres, '\'') => Token::Text(self.quoted('\'', None)?),
            (Dialect::Mysql, quote @ '`') | (Dialect::Postgres, quote @ '"') => {
                Token::Quoted(self.quoted(quote, None)?)
            }
            (Dialect::Mysql, '?') => {
                self.parameters += 1;
                Token::Parameter(self.parameters - 1)
            }
            (Dialect::Postgres, '$') => {
                let number: u16 = self.take_while(|next| next.is_ascii_digit()).parse().ok()?;
                Token::Parameter(usize::from(number.checked_sub(1)?))
            }
            (_, ';') => {
                self.parameters = 0;
                Token::Symbol(';')
            }
            (_, symbol) => Token::Symbol(symbol),
        })
    }

    /// Reads up to the closing `quote`. A doubled quote stands for itself.
    fn quoted(&mut self, quote: char, escape: Option<char>) -> Option<String> {
        let mut content = String::new();
        loop {
            let next = self.next_char()?;
            if Some(next) == escape {
                let escaped = self.next_char()?;
                // Other escapes stand for control characters. The backslash is kept, so that `a\n`
                // cannot pass as the name `an`.
                if escaped.is_ascii_alphanumeric() {
                    content.push(next);
                }
                content.push(escaped);
            } else if next != quote {
                content.push(next);
            } else if self.rest.starts_with(quote) {
                content.push(self.next_char()?);
            } else {
                return Some(content);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str, dialect: Dialect) -> Vec<Token<'_>> {
        let tokens = Tokens::parse(text, dialect).unwrap().tokens;
        tokens.into_iter().map(|(token, _)| token).collect()
    }

    fn text(content: &str) -> Token<'static> {
        Token::Text(content.to_owned())
    }

    #[test]
    fn quotes_follow_the_dialect() {
        assert_eq!(
            tokens(r#"'a''b' 'c\' "D" E'\'\n' $2"#, Dialect::Postgres),
            [
                text("a'b"),
                text("c\\"),
                Token::Quoted("D".to_owned()),
                text("'\\n"),
                Token::Parameter(1)
            ]
        );
        assert_eq!(
            tokens(r#"'a\';' "b" `c``` ? ?"#, Dialect::Mysql),
            [
                text("a';"),
                text("b"),
                Token::Quoted("c`".to_owned()),
                Token::Parameter(0),
                Token::Parameter(1)
            ]
        );
    }

    #[test]
    fn comments_are_dropped_unless_mysql_would_execute_them() {
        let words = [Token::Word("a"), Token::Word("b")];

        assert_eq!(
            tokens("a /* x /* y */ z */ --x\nb", Dialect::Postgres),
            words
        );
        assert_eq!(
            tokens("/* /* */ a # x\n-- y\n/*!40101 b */", Dialect::Mysql),
            words
        );
    }

    #[test]
    fn unclosed_quotes_and_comments_are_errors() {
        for dialect in [Dialect::Mysql, Dialect::Postgres] {
            for unclosed in ["'a", "\"a", "/* a", "/*! a"] {
                assert!(Tokens::parse(unclosed, dialect).is_none(), "{unclosed}");
            }
        }
    }

    #[test]
    fn semicolon_in_a_string_does_not_end_the_statement() {
        let tokens = Tokens::parse("set a = ';';; select 1;", Dialect::Postgres).unwrap();

        let statements: Vec<&str> = tokens.statements().map(|cursor| cursor.text()).collect();
        assert_eq!(statements, ["set a = ';'", "select 1"]);
    }
}
