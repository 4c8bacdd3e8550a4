//! Finds and removes secrets that a user has put where other text belongs, such as a token in place
//! of its file's path. Errors repeat such input, and end up in logs.

use std::ops::Range;

use super::token::PREFIX;

/// The number of digits after the prefix from which text is treated as a token. A truncated token
/// with fewer digits lacks more than 64 random bits. A file name such as `hwt_worker` is shorter.
const TOKEN_DIGITS_MIN: usize = 32;

/// Returns the text without the digits of its tokens and the passwords of its URLs. JSON stays
/// valid.
#[must_use]
pub fn redact(text: &str) -> String {
    mask(&mask(text, find_token), find_password)
}

/// Replaces each part of the text that `find` returns.
fn mask(mut text: &str, find: fn(&str) -> Option<Range<usize>>) -> String {
    let mut masked = String::new();
    while let Some(secret) = find(text) {
        masked.push_str(text.get(..secret.start).unwrap_or_default());
        masked.push_str("***");
        text = text.get(secret.end..).unwrap_or_default();
    }
    masked + text
}

/// Returns the position of the first token's digits.
pub(super) fn find_token(text: &str) -> Option<Range<usize>> {
    text.match_indices(PREFIX).find_map(|(at, _)| {
        let start = at + PREFIX.len();
        let rest = text.get(start..)?.bytes();
        let digits = rest.take_while(u8::is_ascii_alphanumeric).count();
        (digits >= TOKEN_DIGITS_MIN).then_some(start..start + digits)
    })
}

/// Returns the position of the first password in a URL of the form `SCHEME://USER:PASSWORD@HOST`.
fn find_password(text: &str) -> Option<Range<usize>> {
    text.match_indices("://").find_map(|(at, separator)| {
        let start = at + separator.len();
        let authority = text.get(start..)?.split(['/', '"', ' ', '\n']).next()?;
        let (credentials, _host) = authority.rsplit_once('@')?;
        let (user, _password) = credentials.split_once(':')?;
        Some(start + user.len() + 1..start + credentials.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::TokenSecret;

    #[test]
    fn text_without_a_secret_is_unchanged() {
        for text in [
            "",
            "cannot read /run/secrets/hwt_worker.token",
            "a token must start with hwt_",
            "--url http://a:1,http://b:2/@team",
            "postgres://app@db:5432/shop",
            r#"{"url":"http://a:1","user":"ö@b"}"#,
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn tokens_and_passwords_are_masked() {
        let token = TokenSecret::generate();
        let token = token.reveal();
        for (text, expected) in [
            (
                format!("ä /etc/{token}: {token}"),
                "ä /etc/hwt_***: hwt_***",
            ),
            (token[..40].to_owned(), "hwt_***"),
            (
                "http://a:p@ss@b:1,redis://:ö@c/0".to_owned(),
                "http://a:***@b:1,redis://:***@c/0",
            ),
        ] {
            assert_eq!(redact(&text), expected);
        }
    }
}
