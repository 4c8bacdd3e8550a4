//! Splits the text of an address into options.
//!
//! A password that is not quoted or encoded spills into the parts after it, so errors do not quote
//! those parts.

use percent_encoding::percent_decode_str;

use super::AddressError;
use super::options::Options;

const SCHEMES: [&str; 2] = ["postgresql://", "postgres://"];

pub(super) fn parse(text: &str) -> Result<Options, AddressError> {
    for scheme in SCHEMES {
        if let Some(rest) = text.strip_prefix(scheme) {
            return parse_url(rest);
        }
    }
    // As a database name, a mistyped URL would appear in messages with its password.
    let start = text.split('=').next().unwrap_or_default();
    if start
        .split_once(':')
        .is_some_and(|(_, rest)| rest.contains(['/', '@']))
    {
        return Err(AddressError::Syntax(
            "a URL must start with postgres:// or postgresql://",
        ));
    }
    if text.contains('=') {
        return parse_pairs(text);
    }
    let mut options = Options::default();
    if !text.is_empty() {
        options.set("dbname", text)?;
    }
    Ok(options)
}

/// The `key=value` pairs of a connection string, or of a URL's query.
#[derive(Default)]
struct Pairs {
    options: Options,
    has_password: bool,
}

impl Pairs {
    fn add(&mut self, key: &str, value: &str) -> Result<(), AddressError> {
        match self.options.set(key, value) {
            Err(AddressError::UnknownOption(_)) if self.has_password => {
                return Err(AddressError::UnknownOptionAfterPassword);
            }
            result => result?,
        }
        if key == "password" {
            self.has_password = true;
        }
        Ok(())
    }
}

fn parse_pairs(text: &str) -> Result<Options, AddressError> {
    const NOT_A_PAIR: AddressError =
        AddressError::Syntax("expected key=value: put a value with spaces in single quotes");
    let mut pairs = Pairs::default();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let (key, after_key) = rest.split_once('=').ok_or(NOT_A_PAIR)?;
        let key = key.trim_ascii_end();
        if key.contains(char::is_whitespace) {
            return Err(NOT_A_PAIR);
        }
        let (value, after_value) = read_value(after_key.trim_ascii_start())?;
        pairs.add(key, &value)?;
        rest = after_value.trim_ascii_start();
    }
    Ok(pairs.options)
}

/// Returns the value at the start of the text, without quotes and escapes, and the text after it.
fn read_value(text: &str) -> Result<(String, &str), AddressError> {
    let is_quoted = text.starts_with('\'');
    let mut letters = text.strip_prefix('\'').unwrap_or(text).chars();
    let mut value = String::new();
    loop {
        let rest = letters.as_str();
        match letters.next() {
            Some('\\') => value.extend(letters.next()),
            Some('\'') if is_quoted => return Ok((value, letters.as_str())),
            Some(letter) if is_quoted || !letter.is_ascii_whitespace() => value.push(letter),
            None if is_quoted => return Err(AddressError::Syntax("a value has no closing quote")),
            _ => return Ok((value, rest)),
        }
    }
}

/// Parses `[user[:password]@][host[:port],…][/database][?key=value&…]`.
fn parse_url(text: &str) -> Result<Options, AddressError> {
    let (credentials, rest) = text
        .split_once('@')
        .filter(|(credentials, _)| !credentials.contains('/'))
        .unwrap_or(("", text));
    let (user, password) = split(credentials, ':');
    let (location, query) = split(rest, '?');
    // The `@` that ends the credentials is ambiguous, so a part of the password could be printed.
    if location.contains('@') || user.contains('?') || credentials.contains("password=") {
        return Err(AddressError::Syntax(
            "the URL has a misplaced @: in a name or password, write @ as %40, \
             / as %2F and = as %3D",
        ));
    }
    let (authority, database) = split(location, '/');
    let (hosts, ports): (Vec<_>, Vec<_>) = authority
        .split(',')
        .map(split_port)
        .collect::<Result<_, _>>()?;

    let mut pairs = Pairs::default();
    for (key, value) in [
        ("user", user),
        ("password", password),
        ("host", &hosts.join(",")),
        ("port", &ports.join(",")),
        ("dbname", database),
    ] {
        if !value.is_empty() {
            pairs.options.set(key, &decode(value)?)?;
        }
    }
    for pair in query.split_terminator('&') {
        // libpq accepts this spelling from JDBC.
        let standard = if pair == "ssl=true" {
            "sslmode=require"
        } else {
            pair
        };
        let (key, value) = standard.split_once('=').ok_or(AddressError::Syntax(
            "expected key=value in the URL's query: in a value, write & as %26",
        ))?;
        pairs.add(&decode(key)?, &decode(value)?)?;
    }
    Ok(pairs.options)
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

fn split_port(text: &str) -> Result<(&str, &str), AddressError> {
    let Some(bracketed) = text.strip_prefix('[') else {
        return Ok(split(text, ':'));
    };
    bracketed
        .split_once("]:")
        .or_else(|| Some((bracketed.strip_suffix(']')?, "")))
        .filter(|(host, _)| !host.is_empty())
        .ok_or(AddressError::Syntax(
            "the URL has an invalid IPv6 address: write it like [::1]:5432",
        ))
}

fn decode(text: &str) -> Result<String, AddressError> {
    const INVALID: AddressError = AddressError::Syntax(
        "the URL has an invalid percent-encoding: encode UTF-8 text, and write % as %25",
    );
    // The decoder would keep an incomplete escape as it is.
    for escape in text.split('%').skip(1) {
        if escape.bytes().take_while(u8::is_ascii_hexdigit).count() < 2 {
            return Err(INVALID);
        }
    }
    Ok(percent_decode_str(text)
        .decode_utf8()
        .or(Err(INVALID))?
        .into_owned())
}
