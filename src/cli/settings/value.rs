//! Cleans up and validates the value of one setting, whatever its source.

use std::error::Error as _;
use std::ffi::{OsStr, OsString};
use std::num::{IntErrorKind, ParseIntError};
use std::path::Path;

use clap::{Arg, ArgMatches, Command, ValueHint};
use highwater_server::config::url_advice;

use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;

/// A rejected value.
#[derive(Debug)]
pub(super) struct Invalid {
    /// The error code: `usage` if the option's parser rejects the value.
    pub(super) code: &'static str,
    pub(super) value: String,
    pub(super) reason: String,
}

impl Invalid {
    /// Describes the problem. `setting` is the flag, variable or key that has the value.
    pub(super) fn describe(&self, setting: &str) -> String {
        let Self { value, reason, .. } = self;
        // Some parsers start their message with the value.
        if reason.contains(&format!("{value:?}")) {
            format!("invalid {setting}: {reason}")
        } else {
            format!("invalid value {value:?} for {setting}: {reason}")
        }
    }

    pub(super) fn error(&self, setting: &str) -> CliError {
        CliError::Input {
            code: self.code,
            diagnostic: Diagnostic::new(self.describe(setting)),
        }
    }
}

/// Returns whether the option is a boolean, whose value is optional on the command line.
pub(in crate::cli) fn is_boolean(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == std::any::TypeId::of::<bool>()
}

pub(super) fn is_path(arg: &Arg) -> bool {
    arg.get_value_hint() == ValueHint::AnyPath
}

/// Removes surrounding whitespace, and the quotes that `docker --env-file` leaves in a value.
pub(in crate::cli) fn clean(text: &str) -> &str {
    let text = text.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner.trim())
    });
    unquoted.unwrap_or(text)
}

/// Returns the cleaned value, or the items of a list. Returns nothing if the value is blank.
pub(super) fn split(arg: &Arg, raw: &OsStr) -> Vec<OsString> {
    let as_written = vec![raw.to_owned()];
    let Some(text) = raw.to_str() else {
        return as_written;
    };
    let delimiter = arg.get_value_delimiter();
    let items = clean(text).split(|character| Some(character) == delimiter);
    let items = items.map(clean).filter(|item| !item.is_empty());
    let cleaned: Vec<OsString> = items.map(OsString::from).collect();
    // Avoid the file system if possible. A hung volume would block here, before a node can log it.
    if cleaned == as_written {
        return cleaned;
    }
    // A path that exists is used as written. Cleaning it could move a node from its data directory
    // to an empty one.
    if is_path(arg) && Path::new(raw).symlink_metadata().is_ok() {
        return as_written;
    }
    cleaned
}

/// Runs the option's parser on each value. Rejects a URL in place of an address.
pub(super) fn check(arg: &Arg, values: &[OsString]) -> Result<(), Invalid> {
    for value in values {
        let text = value.to_string_lossy();
        let advice = url_advice(&text).filter(|_| is_address(arg));
        let (code, reason) = match (parse(arg, value), advice) {
            (Ok(()), None) => continue,
            (Ok(()), Some(advice)) => ("invalid_config", advice),
            (Err(error), advice) => ("usage", advice.unwrap_or_else(|| reason(arg, &error))),
        };
        return Err(Invalid {
            code,
            value: text.into_owned(),
            reason,
        });
    }
    Ok(())
}

/// Rejects a URL in the address options that are not settings, such as `restore --listen`.
pub(in crate::cli) fn check_addresses(
    command: &Command,
    matches: &ArgMatches,
) -> Result<(), CliError> {
    for arg in command.get_arguments().filter(|arg| is_address(arg)) {
        let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        let values: Vec<_> = values.map(OsStr::to_owned).collect();
        let flag = format!("--{}", arg.get_long().unwrap_or_default());
        check(arg, &values).map_err(|invalid| invalid.error(&flag))?;
    }
    Ok(())
}

fn is_address(arg: &Arg) -> bool {
    matches!(arg.get_value_names(), Some([name]) if name == "ADDR")
}

/// Runs the option's parser, which clap exposes only through a command.
fn parse(arg: &Arg, value: &OsStr) -> Result<(), clap::Error> {
    let parser = arg.get_value_parser().clone();
    let probe = Arg::new("value").value_parser(parser).ignore_case(true);
    let words = [OsStr::new("probe"), OsStr::new("--"), value];
    let command = Command::new("probe").arg(probe);
    command.try_get_matches_from(words).map(drop)
}

fn reason(arg: &Arg, error: &clap::Error) -> String {
    if is_boolean(arg) {
        return "use true or false".to_owned();
    }
    let choices = arg.get_possible_values();
    let choices: Vec<_> = choices.iter().map(|choice| choice.get_name()).collect();
    let Some(source) = error.source() else {
        return match choices[..] {
            [] => "it is not valid UTF-8".to_owned(),
            _ => format!("use one of {}", choices.join(", ")),
        };
    };
    match source.downcast_ref().map(ParseIntError::kind) {
        Some(IntErrorKind::PosOverflow) => "the number is too large".to_owned(),
        Some(_) => "use a whole number, without a sign, separators or a unit".to_owned(),
        None => source.to_string(),
    }
}
