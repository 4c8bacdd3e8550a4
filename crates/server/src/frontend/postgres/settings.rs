//! Run-time parameters. Their values are fixed, so `SET` either has no effect or fails.

use super::error::Error;
use super::value::boolean;
use crate::frontend::session::quoted;

/// Clients choose their behavior by the leading number.
pub(super) const SERVER_VERSION: &str = concat!("16.0 (Highwater ", env!("CARGO_PKG_VERSION"), ")");

/// The parameters that a client receives when it logs in. Every node accepts leases, so none is a
/// standby.
pub(super) const REPORTED: [(&str, &str); 10] = [
    ("server_version", SERVER_VERSION),
    ("server_encoding", "UTF8"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
    ("in_hot_standby", "off"),
    ("default_transaction_read_only", "off"),
];

/// The other parameters that `SHOW` returns.
const SHOWN: [(&str, &str); 5] = [
    ("server_version_num", "160000"),
    ("transaction_isolation", "read committed"),
    ("default_transaction_isolation", "read committed"),
    ("search_path", "public"),
    ("max_identifier_length", "128"),
];

pub(super) fn show(name: &str) -> Result<&'static str, Error> {
    let mut settings = REPORTED.iter().chain(&SHOWN);
    let found = settings.find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let detail = format!("unrecognized configuration parameter {}", quoted(name));
        Error::new("42704", detail, "only those that drivers need exist")
    })
}

/// Fails if the setting would make PostgreSQL choose another sequence or reject a lease.
pub(super) fn check(name: &str, value: &str) -> Result<(), Error> {
    let is_default_schema = |schema: &str| {
        let schema = schema.trim_ascii().trim_matches('"');
        matches!(schema, "" | "public" | "pg_catalog" | "$user")
    };
    let hint = match name.to_ascii_lowercase().as_str() {
        _ if value == "default" => return Ok(()),
        "search_path" if !value.split(',').all(is_default_schema) => {
            "qualify each sequence name with its schema instead"
        }
        "standard_conforming_strings" if boolean(value) != Some(true) => "leave it on",
        "default_transaction_read_only" | "transaction_read_only" | "replication"
            if boolean(value) != Some(false) =>
        {
            "leave it off"
        }
        "role" | "session_authorization" => "connect with another token instead",
        _ => return Ok(()),
    };
    let name = quoted(name);
    let value = quoted(value);
    let detail = format!("setting {name} to {value} is not supported");
    Err(Error::new("0A000", detail, hint))
}

/// Checks a parameter of the startup message. `options` holds settings as command-line arguments.
pub(super) fn check_startup(name: &[u8], value: &[u8]) -> Result<(), Error> {
    let value = String::from_utf8_lossy(value);
    if name != b"options" {
        return check(&String::from_utf8_lossy(name), &value);
    }
    let arguments = value.split_ascii_whitespace();
    let mut settings = arguments.filter_map(|argument| argument.split_once('='));
    settings.try_for_each(|(name, value)| {
        let name = name.trim_start_matches("-c").trim_start_matches('-');
        check(&name.replace('-', "_"), value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_path_with_another_schema_is_rejected_in_every_startup_form() {
        for options in [
            "-c search_path=shop",
            "-c jit=off -csearch_path=public,shop",
            "--Search-Path=public,\\ shop",
        ] {
            assert!(check_startup(b"options", options.as_bytes()).is_err());
        }
        assert!(check_startup(b"search_path", b"shop").is_err());
        assert!(check_startup(b"search_path", b"\"$user\", public").is_ok());
        assert!(check_startup(b"options", b"-c statement_timeout=5s").is_ok());
    }
}
