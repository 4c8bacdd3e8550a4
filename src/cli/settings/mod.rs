//! Merges a subcommand's settings from flags, environment variables and the config file, in that
//! order of precedence.
//!
//! A setting is any clap option that has an `env` attribute. If the subcommand has `--config`, each
//! of its other settings is also a TOML key, named like the field. A new setting therefore needs
//! only its clap definition.

mod config_file;
mod value;
mod variables;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Command};

pub(super) use self::config_file::{TOML_BYTES_MAX, read_config};
pub(super) use self::value::{check_addresses, clean, is_boolean};
use super::error::CliError;

/// The settings whose absence turns off a protection, can start a new cluster or can rule out a
/// downgrade. A blank value for one of them is never ignored silently.
const SAFETY_SETTINGS: [&str; 14] = [
    "admin-listen",
    "admin-token-file",
    "cluster",
    "cluster-id",
    "cluster-secret-file",
    "config",
    "data-dir",
    "feature-level-max",
    "join",
    "peer-tls-ca",
    "peer-tls-cert",
    "peer-tls-key",
    "tls-cert",
    "tls-key",
];

/// A setting as it appears on the command line.
#[derive(Debug, Clone)]
pub(super) struct Flag {
    /// The flag without its dashes.
    pub(super) name: String,
    pub(super) value: Option<OsString>,
}

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    Flag,
    Variable(String),
    /// The config file, as `FILE:LINE`.
    File(String),
}

/// The settings that the user gave, after precedence is applied.
#[derive(Debug, Default)]
pub(super) struct Settings {
    /// The source and values of each setting, by flag name.
    given: BTreeMap<String, (Source, Vec<OsString>)>,
    /// Likely mistakes that do not stop the subcommand.
    pub(super) warnings: Vec<String>,
}

impl Settings {
    /// Validates and merges the settings of `command`, which is a subcommand of `root`.
    pub(super) fn resolve(
        root: &Command,
        command: &Command,
        flags: &[Flag],
    ) -> Result<Self, CliError> {
        let mut settings = Self {
            warnings: variables::unknown(root, command),
            ..Self::default()
        };
        let mut blank = Vec::new();
        for (name, arg) in all(command) {
            for flag in flags.iter().filter(|flag| flag.name == name) {
                settings.add_flag(arg, flag)?;
            }
            // A flag takes precedence over the variable.
            if settings.source(name).is_some() {
                continue;
            }
            if let Some(variable) = variable(arg)
                && let Some(raw) = std::env::var_os(variable)
            {
                let values = value::split(arg, &raw);
                value::check(arg, &values).map_err(|invalid| invalid.error(variable))?;
                if values.is_empty() {
                    blank.push((name, variable));
                } else {
                    let source = Source::Variable(variable.to_owned());
                    settings.given.insert(name.to_owned(), (source, values));
                }
            }
        }
        let config = settings.given.get("config");
        if let Some(path) = config.and_then(|(_, values)| values.first().cloned()) {
            let path = Path::new(&path);
            config_file::merge(path, &read_config(path)?, command, &mut settings)?;
        }
        for (name, variable) in blank {
            // The default directory may hold another cluster, which would grant the same ids.
            if matches!(name, "data-dir" | "config") && settings.source("data-dir").is_none() {
                return Err(CliError::usage(&format!(
                    "{variable} is blank and no data directory is set; give it a value, or unset it"
                )));
            }
            if SAFETY_SETTINGS.contains(&name) && settings.source(name).is_none() {
                let warning = format!("{variable} is blank, so --{name} is not set");
                settings.warnings.push(warning);
            }
        }
        Ok(settings)
    }

    /// Validates `text`, the content of the config file `path`, and returns its settings for
    /// `command`. Ignores the environment.
    pub(super) fn from_config(
        path: &Path,
        text: &str,
        command: &Command,
    ) -> Result<Self, CliError> {
        let mut settings = Self::default();
        config_file::merge(path, text, command, &mut settings)?;
        Ok(settings)
    }

    fn add_flag(&mut self, arg: &Arg, flag: &Flag) -> Result<(), CliError> {
        let name = &flag.name;
        let Some(raw) = &flag.value else {
            return Err(CliError::usage(&format!("--{name} requires a value")));
        };
        let mut values = value::split(arg, raw);
        if values.is_empty() {
            // A blank list of URLs has its own error code, so leave that to the list's parser.
            if arg.get_value_delimiter().is_none() {
                let text = format!("--{name} is blank; give it a value, or remove the flag");
                return Err(CliError::usage(&text));
            }
            values.push(OsString::new());
        }
        value::check(arg, &values).map_err(|invalid| invalid.error(&format!("--{name}")))?;
        let entry = self.given.entry(name.clone());
        let (_, given) = entry.or_insert((Source::Flag, Vec::new()));
        given.extend(values);
        Ok(())
    }

    /// Returns the source of the setting with this flag name, or `None` if it has its default.
    pub(super) fn source(&self, name: &str) -> Option<&Source> {
        self.given.get(name).map(|(source, _)| source)
    }

    /// Returns each value with the flag name of its setting.
    pub(super) fn values(&self) -> impl Iterator<Item = (&str, &OsString)> {
        let given = self.given.iter();
        given.flat_map(|(name, (_, values))| values.iter().map(move |it| (name.as_str(), it)))
    }

    /// Returns the settings as `--name=value` arguments.
    pub(super) fn arguments(&self) -> impl Iterator<Item = OsString> {
        self.values().map(|(name, value)| {
            let mut argument = OsString::from(format!("--{name}="));
            argument.push(value);
            argument
        })
    }
}

/// Returns the variable of an option, or `None` if the option is not a setting.
pub(super) fn variable(arg: &Arg) -> Option<&str> {
    let takes_value = arg.get_long().is_some() && arg.get_action().takes_values();
    arg.get_env().filter(|_| takes_value)?.to_str()
}

/// Returns the settings of a subcommand, each with its flag name.
pub(super) fn all(command: &Command) -> impl Iterator<Item = (&str, &Arg)> {
    let arguments = command.get_arguments();
    arguments.filter_map(|arg| Some((variable(arg).and(arg.get_long())?, arg)))
}

/// Returns the setting with this flag name.
pub(super) fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    all(command).find_map(|(long, arg)| (long == name).then_some(arg))
}

/// Returns the candidate that `name` is most likely a misspelling of.
pub(super) fn closest<'a>(
    name: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let scored = candidates.map(|candidate| (strsim::jaro_winkler(name, candidate), candidate));
    let similar = scored.filter(|(score, _)| *score >= 0.85);
    let (_, best) = similar.max_by(|(left, _), (right, _)| left.total_cmp(right))?;
    Some(best)
}
