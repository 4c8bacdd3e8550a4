//! Parses the command line together with the environment and the config file.
//!
//! clap reads only arguments here. This module takes the settings out of the arguments, lets
//! `settings` merge them with the other sources, and passes the result back to clap as flags. Every
//! source thus goes through the same definition and the same value parser.

use std::ffi::{OsStr, OsString};
use std::iter::Peekable;
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, ArgMatches, Command, FromArgMatches as _};

use super::error::CliError;
use super::settings::{self, Flag, Settings};
use super::{Cli, help, suggest};

/// The arguments of the process, split at the subcommand.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    /// The names of the subcommand and its parents, such as `sequence`, `create`.
    path: Vec<String>,
    /// The settings given before the subcommand.
    leading: Vec<Flag>,
    /// The settings given after it.
    flags: Vec<Flag>,
    /// All other arguments, in order.
    rest: Vec<OsString>,
}

/// A parsed command line.
pub(super) struct Invocation {
    pub(super) cli: Cli,
    pub(super) settings: Settings,
    /// The values of the subcommand's arguments.
    pub(super) matches: ArgMatches,
}

/// The reason why no subcommand runs.
pub(super) enum ParseError {
    /// clap rejected the arguments, or they request the help or the version.
    Arguments(clap::Error),
    /// A flag, a variable or the config file has an invalid setting.
    Setting(CliError),
}

impl CommandLine {
    /// Splits the arguments. If they name no complete subcommand, they are left for clap to explain.
    pub(super) fn new(root: &Command, words: Vec<OsString>) -> Self {
        Self::split(root, &words).unwrap_or_else(|| Self {
            rest: words,
            ..Self::default()
        })
    }

    fn split(root: &Command, words: &[OsString]) -> Option<Self> {
        let mut line = Self::default();
        let mut words = words.iter().peekable();
        let mut command = root;
        let mut leading_json = None;
        while command.has_subcommands() {
            let word = words.next()?;
            if let Some(subcommand) = command.find_subcommand(word) {
                command = subcommand;
                line.path.push(command.get_name().to_owned());
            } else if word == "--json" {
                leading_json = Some(word);
            } else {
                line.leading.push(take_flag(root, word, &mut words)?);
            }
        }
        if line.name() == "config" {
            words.next_if(|word| *word == "show");
        }
        while let Some(word) = words.next_if(|word| *word != "--") {
            match take_flag(command, word, &mut words) {
                Some(flag) => line.flags.push(flag),
                None => line.rest.push(word.clone()),
            }
        }
        line.rest.extend(words.cloned());
        // clap accepts a global flag once per subcommand level, and `rest` is a single level.
        if let Some(word) = leading_json
            && !line.requests_json()
        {
            line.rest.insert(0, word.clone());
        }
        Some(line)
    }

    /// Returns the name of the top-level subcommand, or an empty string.
    pub(super) fn name(&self) -> &str {
        self.path.first().map_or("", String::as_str)
    }

    pub(super) fn requests_json(&self) -> bool {
        self.has_option("--json")
    }

    fn requests_help(&self) -> bool {
        self.has_option("-h") || self.has_option("--help")
    }

    fn has_option(&self, option: &str) -> bool {
        let mut options = self.rest.iter().take_while(|word| *word != "--");
        options.any(|word| word == option)
    }

    /// Adapts the help in `root` to this command line.
    fn with_help(&self, root: Command) -> Command {
        match self.name() {
            "" => help::group_subcommands(root),
            name @ ("serve" | "config") if self.requests_help() => {
                root.mut_subcommand(name, help::shorten)
            }
            _ => root,
        }
    }

    /// Merges the settings from all sources and parses the result.
    pub(super) fn parse(mut self, root: Command) -> Result<Invocation, ParseError> {
        let mut settings = Settings::default();
        if !self.requests_help() && !matches!(self.name(), "" | "version") {
            settings = self.settings(&root).map_err(ParseError::Setting)?;
            if self.name() == "status" {
                self.path.insert(0, "cluster".to_owned());
            }
        }
        let names = ["highwater"].into_iter();
        let names = names.chain(self.path.iter().map(String::as_str));
        let words = names.map(OsString::from).chain(settings.arguments());
        let mut parser = self.with_help(without_variables(root));
        let mut matches = parser
            .try_get_matches_from_mut(words.chain(self.rest))
            .map_err(|error| ParseError::Arguments(suggest::subcommands(&parser, error)))?;
        let cli = Cli::from_arg_matches(&matches)
            .map_err(|error| ParseError::Arguments(error.format(&mut parser)))?;
        let mut command = &parser;
        while let Some((name, inner)) = matches.remove_subcommand() {
            command = command.find_subcommand(name).unwrap_or(command);
            matches = inner;
        }
        settings::check_addresses(command, &matches).map_err(ParseError::Setting)?;
        Ok(Invocation {
            cli,
            settings,
            matches,
        })
    }

    /// Resolves the subcommand's settings. A flag after the subcommand overrides one before it.
    fn settings(&self, root: &Command) -> Result<Settings, CliError> {
        let command = self.path.iter().fold(root, |parent, name| {
            parent.find_subcommand(name).unwrap_or(parent)
        });
        let mut flags = self.flags.clone();
        for flag in &self.leading {
            if settings::find(command, &flag.name).is_none() {
                let name = &flag.name;
                let path = self.path.join(" ");
                let text = format!("--{name} does not apply to highwater {path}");
                return Err(CliError::usage(&text));
            }
            if self.flags.iter().all(|later| later.name != flag.name) {
                flags.push(flag.clone());
            }
        }
        Settings::resolve(root, command, &flags)
    }
}

/// Returns the setting of `command` that `word` names, if any. Takes its value from `words`, unless
/// it has the form `--name=value`.
fn take_flag<'a>(
    command: &Command,
    word: &OsStr,
    words: &mut Peekable<impl Iterator<Item = &'a OsString>>,
) -> Option<Flag> {
    let option = word.as_bytes().strip_prefix(b"--")?;
    let mut parts = option.splitn(2, |byte| *byte == b'=');
    let name = str::from_utf8(parts.next()?).ok()?;
    let arg = settings::find(command, name)?;
    let is_value = |word: &&OsString| !matches!(word.as_bytes(), [b'-', b'-' | b'A'..=b'z', ..]);
    let value = match parts.next() {
        Some(value) => Some(OsStr::from_bytes(value).to_owned()),
        None => words.next_if(is_value).cloned(),
    };
    Some(Flag {
        name: name.to_owned(),
        value: value.or_else(|| settings::is_boolean(arg).then(|| "true".into())),
    })
}

/// Stops clap from reading the variables of settings, but keeps their names in the help.
fn without_variables(command: Command) -> Command {
    let detach = |arg: Arg| {
        let Some(variable) = settings::variable(&arg) else {
            return arg;
        };
        let annotate = |help| format!("{help} [env: {variable}]");
        let help = arg.get_help().map(annotate).unwrap_or_default();
        let arg = match arg.get_long_help().map(annotate) {
            Some(long_help) => arg.clone().long_help(long_help),
            None => arg.clone(),
        };
        arg.help(help).env(None).ignore_case(true)
    };
    command.mut_args(detach).mut_subcommands(without_variables)
}
