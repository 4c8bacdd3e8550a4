//! Finds `HIGHWATER_*` variables that no subcommand reads, which are usually typos.

use clap::Command;

use super::{all, closest, find, variable};
use crate::cli::diagnostic::did_you_mean;

const PREFIX: &str = "HIGHWATER_";
/// The variables that are read without a clap option.
const OTHERS: [&str; 2] = ["HIGHWATER_LOG", "HIGHWATER_BIN"];

/// Returns a warning for each unknown variable that resembles a variable of `command`. For a node,
/// returns one for every unknown variable. Other subcommands often run in the environment of an
/// application, which may have its own variables with the prefix.
pub(super) fn unknown(root: &Command, command: &Command) -> Vec<String> {
    let is_node = find(command, "config").is_some();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let warning = |name: String| {
        let upper = name.to_uppercase().replace('-', "_");
        let suffix = upper.strip_prefix(PREFIX)?;
        if is_foreign(&name) || OTHERS.contains(&name.as_str()) || is_read_by(root, &name) {
            return None;
        }
        let own = all(command).filter_map(|(_, arg)| variable(arg)?.strip_prefix(PREFIX));
        let ignored = format!("unknown variable {name} is ignored");
        match closest(suffix, own.chain(is_node.then_some("LOG"))) {
            Some(similar) => {
                let question = did_you_mean(&format!("{PREFIX}{similar}"));
                Some(format!("{ignored}; {question}"))
            }
            None => is_node.then_some(ignored),
        }
    };
    let mut warnings: Vec<_> = names.filter_map(warning).collect();
    warnings.sort();
    warnings
}

/// Returns whether the test suite sets the variable, or Kubernetes does for a service whose name
/// starts with `highwater`.
fn is_foreign(name: &str) -> bool {
    name.starts_with("HIGHWATER_TEST_")
        || name.ends_with("_SERVICE_HOST")
        || name.split('_').any(|word| word == "PORT")
}

fn is_read_by(command: &Command, name: &str) -> bool {
    let mut variables = command.get_arguments().filter_map(|arg| arg.get_env());
    variables.any(|variable| variable == name)
        || command
            .get_subcommands()
            .any(|subcommand| is_read_by(subcommand, name))
}
