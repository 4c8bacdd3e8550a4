//! Parses the TOML of config files and cluster files, and explains common mistakes in it.
//!
//! Errors are sentences that start with the line number. They quote a line only if it looks like a
//! setting, because the file may be a secret that was passed by mistake.

use toml::de::{DeTable, DeValue};

/// The text of a TOML file.
#[derive(Debug)]
pub struct Document {
    text: String,
}

/// A key of a table, with its value.
#[derive(Debug)]
pub struct Entry<'a> {
    pub key: &'a str,
    pub value: &'a DeValue<'a>,
    /// The text of the document before the key.
    before: &'a str,
}

impl Document {
    /// Accepts any kind of line ending, and the end-of-file mark that DOS tools append.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let text = text.trim_end_matches('\x1a').replace("\r\n", "\n");
        Self {
            text: text.replace('\r', "\n"),
        }
    }

    /// Returns the top-level table, or a description of the first syntax error.
    pub fn parse(&self) -> Result<DeTable<'_>, String> {
        let table = DeTable::parse(&self.text).map_err(|error| {
            let before = self.before(error.span().map_or(0, |span| span.start));
            let index = before.matches('\n').count();
            let line = self.text.lines().nth(index).unwrap_or_default();
            format!("line {}: {}", index + 1, explain(line, error.message()))
        });
        Ok(table?.into_inner())
    }

    /// Returns the entries of one of this document's tables, in the order of the file.
    #[must_use]
    pub fn entries<'a>(&'a self, table: &'a DeTable<'a>) -> Vec<Entry<'a>> {
        let entries = table.iter().map(|(key, value)| Entry {
            key: key.get_ref(),
            value: value.get_ref(),
            before: self.before(key.span().start),
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_by_key(|entry| entry.before.len());
        entries
    }

    fn before(&self, offset: usize) -> &str {
        self.text.get(..offset).unwrap_or(&self.text)
    }
}

impl Entry<'_> {
    /// Returns the line number of the key, starting at 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.before.matches('\n').count() + 1
    }

    /// Prefixes a problem with the line number of the key.
    #[must_use]
    pub fn locate(&self, problem: &str) -> String {
        format!("line {}: {problem}", self.line())
    }

    /// Returns whether the entry is a `[section]` or a list of `[[section]]` tables.
    #[must_use]
    pub fn is_section(&self) -> bool {
        match self.value {
            DeValue::Array(items) => items.iter().any(|item| item.get_ref().is_table()),
            value => value.is_table(),
        }
    }
}

/// Returns a value as it would be written on a command line, or `None` for a list or a table.
#[must_use]
pub fn scalar(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map_or_else(|_too_large| number.to_string(), |number| number.to_string()),
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Datetime(time) => time.to_string(),
        DeValue::Array(_) | DeValue::Table(_) => return None,
    })
}

/// Names the likely mistake in a line that the parser rejected with `message`.
fn explain(line: &str, message: &str) -> String {
    let line = line.trim_matches([' ', '\t']);
    let is_duplicate = message.contains("duplicate");
    let is_invisible = |character: &char| {
        let is_blank = character.is_control() || character.is_whitespace();
        is_blank && !" \t".contains(*character) || "\u{200b}\u{feff}".contains(*character)
    };
    if let Some(character) = line.chars().find(is_invisible) {
        let code = u32::from(character);
        return format!("the line has the invisible character U+{code:04X}; type it again");
    }
    let setting = line.split_once('=');
    let setting = setting.map(|(key, value)| (key.trim(), value.trim()));
    let is_yaml = line
        .split_once(':')
        .is_some_and(|(key, _)| is_key(key.trim()));
    let problem = match setting.filter(|(key, _)| is_key(key)) {
        _ if line.contains(['“', '”', '„', '‘', '’', '«', '»']) => {
            "the line has typographic quotes; replace them with straight quotes (\")"
        }
        _ if line.starts_with("export ") || line.starts_with("HIGHWATER_") => {
            "this is an environment variable, but the file must be TOML; write key = \"value\" \
             without export or the HIGHWATER_ prefix"
        }
        Some((key, _)) if is_duplicate => {
            return format!("{key} is set twice; remove one of the two");
        }
        Some((key, value)) => return explain_value(key, value),
        None if is_duplicate && line.starts_with('[') && line.contains("node") => {
            "each node needs its own [[node]] header, with double brackets"
        }
        None if is_duplicate => "this section or key appears twice; merge the two",
        None if line.starts_with('[') => {
            "invalid section header; write [cluster] or [[node]] alone on its line"
        }
        None if line.starts_with('{') => {
            "this is JSON, but the file must be TOML; write one key = \"value\" per line"
        }
        None if line.starts_with(';') || line.starts_with("//") => "a comment must start with #",
        None if is_yaml || line.starts_with("---") || line.starts_with("- ") => {
            "this is YAML, but the file must be TOML; write key = \"value\" instead of key: value"
        }
        None => {
            "the line is not valid TOML; write one key = \"value\" per line, and close every \
             quote and list"
        }
    };
    problem.to_owned()
}

fn is_key(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=24).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Names the likely mistake in the value of a `key = value` line.
fn explain_value(key: &str, value: &str) -> String {
    let value = value.split(" #").next().unwrap_or_default().trim();
    let quote = value
        .chars()
        .next()
        .filter(|character| "\"'".contains(*character));
    match quote {
        _ if value.is_empty() || value.starts_with('#') => {
            format!("{key} has no value; give it one, or remove the line")
        }
        Some('"') if value.contains('\\') => format!(
            "a backslash in the value of {key} starts an escape sequence; use forward slashes, \
             or put the path in single quotes"
        ),
        Some(quote) if value.matches(quote).count() == 1 => {
            format!("the value of {key} has no closing quote; add {quote} at its end")
        }
        _ if value.starts_with(['[', '{']) && !value.starts_with("[::") => {
            format!("the list in {key} is malformed; write {key} = [\"a\", \"b\"]")
        }
        _ if value.ends_with([',', ';']) => {
            format!("the value of {key} ends with a comma or semicolon; remove it")
        }
        Some(_) => format!(
            "unexpected text after the value of {key}; write one setting per line, and start a \
             comment with #"
        ),
        None if value.len() > 100 || value.contains(['"', '\'', '\\']) => {
            format!("the value of {key} needs quotes; put it in single quotes")
        }
        None => format!("the value of {key} needs quotes; write {key} = \"{value}\""),
    }
}
