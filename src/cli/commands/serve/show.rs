//! `highwater config`: validates a node's settings and prints each with its source.

use std::path::Path;

use clap::{Arg, ArgMatches, Args as _, Command};
use highwater_common::secrets::{FileKind, printable_path};
use highwater_server::config::{ClusterMode, Config};
use highwater_server::node;
use highwater_server::types::Address;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::config;
use super::options::Options;
use crate::cli::error::{CliError, Exit};
use crate::cli::logging::Filter;
use crate::cli::output::{Output, Table};
use crate::cli::settings::{self, Settings, Source};

const EXAMPLES: &str = "\
Examples:
  highwater config
  highwater config --config node.toml
  highwater config --cluster cluster.toml --node 1 --json

Takes the same flags, variables and config file as highwater serve. It starts
nothing and creates no file. highwater config show is the same command.

Exit codes: 0 the configuration is valid, 2 it is not, 1 a check failed for a
reason that may be temporary, such as a host name that does not resolve";

/// The settings whose default is in the cluster file, if there is one.
const CLUSTER_FILE_SETTINGS: [&str; 4] = ["listen", "peer-listen", "advertise", "peer-advertise"];
/// The endings of the settings that name the file of a token, a secret, a key or a certificate.
const CREDENTIAL_FILES: [(&str, FileKind); 4] = [
    ("_file", FileKind::Secret),
    ("_key", FileKind::Secret),
    ("_cert", FileKind::Certificate),
    ("_ca", FileKind::Certificate),
];

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    options: Options,
}

/// The effective value of one setting.
#[derive(Debug, Serialize)]
struct Row {
    value: Value,
    /// One of `flag`, `variable`, `file`, `cluster_file` and `default`.
    source: &'static str,
    /// The flag, variable or file that sets the value.
    origin: Option<String>,
}

pub(in crate::cli) fn run(
    args: Args,
    settings: &Settings,
    matches: &ArgMatches,
    output: &Output,
) -> Result<Exit, CliError> {
    let filter = Filter::new(args.options.log.log_level, settings);
    if let Some(warning) = &filter.warning {
        output.note(format_args!("highwater: warning: {warning}"));
    }
    let cluster_file = args.options.cluster.clone();
    let cluster_file = cluster_file.map(|path| path.display().to_string());
    let config = config::build(args.options)?;
    for warning in config.check_member_urls()? {
        output.note(format_args!("highwater: warning: {warning}"));
    }
    let is_member = matches!(config.mode, ClusterMode::Formation { .. });

    let mut rows = Vec::new();
    for (name, arg) in settings::all(&Options::augment_args(Command::new("serve"))) {
        let (source, origin) = match settings.source(name) {
            Some(Source::Flag) => ("flag", Some(format!("--{name}"))),
            Some(Source::Variable(variable)) => ("variable", Some(variable.clone())),
            Some(Source::File(location)) => ("file", Some(location.clone())),
            None if is_member && CLUSTER_FILE_SETTINGS.contains(&name) => {
                ("cluster_file", cluster_file.clone())
            }
            None if protocol_address(name, &config).is_some() => {
                ("cluster_file", cluster_file.clone())
            }
            None => ("default", None),
        };
        let value = parsed(arg, matches).unwrap_or_else(|| computed(name, &config));
        let row = Row {
            value,
            source,
            origin,
        };
        rows.push((name.replace('-', "_"), row));
    }

    let header = Table::new().row(["SETTING", "VALUE", "SOURCE"]);
    let table = rows.iter().fold(header, |table, (name, row)| {
        let origin = row.origin.as_deref().unwrap_or_default();
        let source = format!("{} {origin}", row.source.replace('_', " "));
        table.row([name.clone(), text(&row.value), source])
    });
    let rows = rows.into_iter().map(|(name, row)| (name, json!(row)));
    output.data(
        format_args!("{table}\nlog filter: {}", filter.directives),
        &json!({"settings": rows.collect::<Map<_, _>>(), "log_filter": filter.directives}),
    )?;
    // These checks depend on the machine, and the table helps to understand their failures.
    node::check(&config).map_err(CliError::Server)?;
    Ok(Exit::Ok)
}

/// Returns the value that clap has for a setting, in its JSON type.
fn parsed(arg: &Arg, matches: &ArgMatches) -> Option<Value> {
    let id = arg.get_id().as_str();
    if settings::is_boolean(arg) {
        return matches.get_one::<bool>(id).map(|value| json!(value));
    }
    let items = matches.get_raw(id).into_iter().flatten();
    let mut items = items.map(|item| item.to_string_lossy());
    if arg.get_value_delimiter().is_some() {
        return Some(items.collect());
    }
    let text = items.next()?;
    let mut files = CREDENTIAL_FILES.into_iter();
    if let Some((_, kind)) = files.find(|(ending, _)| id.ends_with(ending)) {
        return Some(json!(printable_path(Path::new(&*text), kind)));
    }
    if matches!(arg.get_value_names(), Some([name]) if name == "N") {
        return text.parse::<u64>().ok().map(Value::from);
    }
    let choices = arg.get_possible_values();
    let choice = choices.iter().find(|choice| choice.matches(&text, true));
    Some(json!(choice.map_or(&*text, |choice| choice.get_name())))
}

/// Returns a default that depends on other settings or on the machine.
fn computed(name: &str, config: &Config) -> Value {
    match name {
        "data-dir" => json!(config.data_dir.to_string_lossy()),
        "listen" => json!(config.api_listen),
        "peer-listen" => json!(config.peer_listen),
        "advertise" => json!(config.api_advertise),
        "peer-advertise" => json!(config.peer_advertise),
        "threads" => json!(config.threads.count()),
        "log-level" => json!("info"),
        _ => json!(protocol_address(name, config)),
    }
}

/// Returns the effective address, if `name` is an address setting of an optional protocol.
fn protocol_address<'a>(name: &str, config: &'a Config) -> Option<&'a Address> {
    let protocols = &config.protocols;
    if name == "redis-advertise" {
        return protocols.redis_advertise.as_ref();
    }
    let mut listeners = protocols.listen.iter();
    let found = listeners.find(|(protocol, _)| protocol.flag().strip_prefix("--") == Some(name));
    found.map(|(_, address)| address)
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if !items.is_empty() => {
            items.iter().map(text).collect::<Vec<_>>().join(",")
        }
        Value::Null | Value::Array(_) => "-".to_owned(),
        other => other.to_string(),
    }
}
