//! Reads the config file. Its keys are the subcommand's settings.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap::{Arg, Command};
use highwater_server::config::toml_file::{Document, Entry, scalar};
use toml::de::DeValue;

use super::{SAFETY_SETTINGS, Settings, Source, all, closest, find, value};
use crate::cli::diagnostic::{Diagnostic, did_you_mean};
use crate::cli::error::CliError;
use crate::cli::input;

/// The maximum size of a config file or a cluster file.
pub(in crate::cli) const TOML_BYTES_MAX: u64 = 1 << 20;

/// Returns the text of a config file.
pub(in crate::cli) fn read_config(path: &Path) -> Result<String, CliError> {
    input::read_text(path, TOML_BYTES_MAX).map_err(|error| match error {
        // A config file has one error code for all failures to open or read it.
        CliError::Read { name, source } => CliError::Open { name, source },
        error => error,
    })
}

/// Validates `text`, the content of the file `path`, and adds the settings that no flag or variable
/// has set.
pub(super) fn merge(
    path: &Path,
    text: &str,
    command: &Command,
    settings: &mut Settings,
) -> Result<(), CliError> {
    let file = input::display_name(path);
    let error = |code, problem: String| CliError::Input {
        code,
        diagnostic: Diagnostic::new(format_args!("{file}: {problem}")),
    };
    let document = Document::new(text);
    let table = document.parse().map_err(|reason| error("usage", reason))?;
    let mut lines = BTreeMap::new();
    for entry in document.entries(&table) {
        let key = entry.key;
        let line = entry.line();
        let usage = |problem: String| error("usage", entry.locate(&problem));
        let name = key.to_lowercase().replace('_', "-");
        let arg = setting(command, &name, &entry).map_err(usage)?;
        if let Some(first) = lines.insert(name.clone(), line) {
            let problem = format!("{key} is already set on line {first}; remove one of the two");
            return Err(usage(problem));
        }
        let is_overridden = settings.source(&name).is_some();
        if is_overridden && scalar(entry.value).is_some_and(|text| value::clean(&text).is_empty()) {
            continue;
        }
        let values = values(arg, &entry).map_err(usage)?;
        if let Err(invalid) = value::check(arg, &values)
            && (invalid.code == "usage" || !is_overridden)
        {
            return Err(error(invalid.code, entry.locate(&invalid.describe(key))));
        }
        if !is_overridden && !values.is_empty() {
            let source = Source::File(format!("{file}:{line}"));
            settings.given.insert(name, (source, values));
        }
    }
    Ok(())
}

/// Returns the setting with this flag name, or explains why the entry is not a setting.
fn setting<'a>(command: &'a Command, name: &str, entry: &Entry<'_>) -> Result<&'a Arg, String> {
    let key = entry.key;
    if entry.is_section() {
        return Err(match name {
            "cluster" | "node" => format!(
                "[{key}] belongs in a cluster file; pass that file with --cluster, not --config"
            ),
            _ => format!("a config file has no sections; remove [{key}] and keep its settings"),
        });
    }
    if name == "config" {
        return Err("a config file cannot include another one; remove the key config".to_owned());
    }
    find(command, name).ok_or_else(|| {
        let bare = name.trim_start_matches("highwater-").trim_matches('-');
        let names = all(command).map(|(name, _)| name);
        match closest(bare, names.filter(|name| *name != "config")) {
            Some(similar) => {
                let question = did_you_mean(&similar.replace('-', "_"));
                format!("unknown key {key:?}; {question}")
            }
            None => format!("unknown key {key:?}; run highwater config to list the keys"),
        }
    })
}

/// Converts an entry's value to the form that it has on the command line.
fn values(arg: &Arg, entry: &Entry<'_>) -> Result<Vec<OsString>, String> {
    let key = entry.key;
    let items = match entry.value {
        DeValue::Array(items) if arg.get_value_delimiter().is_some() => {
            items.iter().map(|item| item.get_ref()).collect()
        }
        single => vec![single],
    };
    let mut values = Vec::new();
    for item in &items {
        let text = scalar(item).ok_or_else(|| match arg.get_value_delimiter() {
            Some(_) => format!("{key} must be a list of strings, such as [\"a\", \"b\"]"),
            None => format!("{key} takes one value, not a list; remove the brackets"),
        })?;
        if value::is_path(arg) && !item.is_str() {
            return Err(format!(
                "{key} must be a path in quotes; to leave it unset, remove the line"
            ));
        }
        let is_garbled = text.trim().contains(char::is_control) && !Path::new(&text).exists();
        if value::is_path(arg) && is_garbled {
            return Err(format!(
                "a backslash in the value of {key} starts an escape sequence; use forward \
                 slashes, or put the path in single quotes"
            ));
        }
        values.extend(value::split(arg, OsStr::new(&text)));
    }
    let is_blank = values.is_empty() && !items.is_empty();
    if is_blank && SAFETY_SETTINGS.contains(&arg.get_long().unwrap_or_default()) {
        return Err(format!(
            "{key} is blank; give it a value, or remove the line"
        ));
    }
    Ok(values)
}
