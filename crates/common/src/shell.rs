//! Quotes the words of the commands that messages suggest.
//!
//! Every path, address and database name in such a command passes through [`quote`]. The name of a
//! sequence or a token needs no quotes, because its type allows only plain characters.

/// Quotes a word for a POSIX shell, if it needs quoting. The result has no control character, so
/// it stays intact in a message that escapes them.
#[must_use]
pub fn quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:,".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    if !word.contains(char::is_control) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    // No escape contains a quote, so a shell without `$'…'` expands nothing either.
    let escape = |byte: u8| {
        if is_plain(byte) {
            return char::from(byte).to_string();
        }
        format!("\\{byte:03o}")
    };
    format!("$'{}'", String::from_iter(word.bytes().map(escape)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_word_has_no_quotes() {
        let cases = [
            ("db1:5432/shop,db-2.local", "db1:5432/shop,db-2.local"),
            ("", "''"),
            ("my backup", "'my backup'"),
            (r#"public."orders$seq""#, r#"'public."orders$seq"'"#),
            ("$(date)`date`", "'$(date)`date`'"),
            ("http://[::1]:7101", "'http://[::1]:7101'"),
            ("it's", r"'it'\''s'"),
            ("a\n'ä", r"$'a\012\047\303\244'"),
        ];
        for (word, quoted) in cases {
            assert_eq!(quote(word), quoted);
        }
    }
}
