//! Arranges the help in tiers: the root help groups the subcommands, and `--help` of a node
//! describes only its common settings. `highwater help serve` describes all of them.
//!
//! Only the parser gets these changes. Completions and man pages use the complete definition.

use clap::{Arg, Command};

/// The maximum width of the help.
pub(super) const COLUMNS_MAX: usize = 80;

/// The groups of the root help. Tests find the groups by the first word of their headings.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Commands to get started",
        &["demo", "init", "serve", "status"],
    ),
    (
        "Commands for ids",
        &["sequence", "lease", "next", "agent", "postgres"],
    ),
    (
        "Commands to operate a cluster",
        &[
            "config", "cluster", "member", "token", "cert", "top", "wait", "backup", "restore",
            "inspect", "reset",
        ],
    ),
    ("Commands for testing", &["bench", "chaos", "verify"]),
    (
        "Commands for reference",
        &["errors", "openapi", "completions", "man", "version", "help"],
    ),
];

/// The settings that `--help` describes: enough to start a node, form a cluster and join one.
const COMMON_SETTINGS: [&str; 7] = [
    "config",
    "data-dir",
    "listen",
    "peer-listen",
    "cluster",
    "node",
    "join",
];

/// Makes the help of `root` list its subcommands in groups.
///
/// clap has one heading for all subcommands, so each group is rendered as the help of a separate
/// command.
pub(super) fn group_subcommands(root: Command) -> Command {
    // Building adds the `help` subcommand.
    let mut built = root.clone();
    built.build();
    let names = built.get_subcommands().map(Command::get_name);
    let width = names.map(str::len).max().unwrap_or_default();
    let entry = |name: &&str| {
        let about = built.find_subcommand(name)?.get_about()?;
        // The padding aligns the descriptions of all groups.
        Some(Command::new(format!("{name:width$}")).about(about.clone()))
    };
    let groups = GROUPS.map(|(heading, names)| {
        let entries = names.iter().filter_map(entry);
        render_list(heading.to_owned(), entries)
    });
    let groups = groups.join("\n");
    let style = *root.get_styles().get_header();
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\n\
         {style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// Renders the names and descriptions of `entries` in two columns below a heading.
fn render_list(heading: String, entries: impl Iterator<Item = Command>) -> String {
    let mut list = Command::new("list")
        .max_term_width(COLUMNS_MAX)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .help_template("{all-args}")
        .subcommand_help_heading(heading)
        .subcommands(entries);
    list.render_help().ansi().to_string()
}

/// Makes the help of `command`, which takes a node's settings, describe the common ones and only
/// name the others.
pub(super) fn shorten(command: Command) -> Command {
    let others = list_uncommon(&command);
    let examples = command.get_after_help().cloned().unwrap_or_default();
    let hide_uncommon = |arg: Arg| {
        let is_hidden = !is_common(&arg);
        arg.hide(is_hidden)
    };
    command
        .mut_args(hide_uncommon)
        .after_help(format!("{others}\n{examples}"))
}

fn is_common(arg: &Arg) -> bool {
    COMMON_SETTINGS.contains(&arg.get_long().unwrap_or_default())
}

/// Lists the flags of the uncommon settings by heading, so that a search of the help finds each.
fn list_uncommon(command: &Command) -> String {
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let uncommon: Vec<_> = visible.filter(|arg| !is_common(arg)).collect();
    let groups = uncommon.chunk_by(|a, b| a.get_help_heading() == b.get_help_heading());
    let entries = groups.filter_map(|group| {
        let heading = group.first()?.get_help_heading()?;
        let names = group.iter().filter_map(|arg| arg.get_long());
        let flags: Vec<_> = names.map(|name| format!("--{name}")).collect();
        Some(Command::new(heading.trim().to_owned()).about(flags.join(" ")))
    });
    let name = command.get_name();
    let heading = format!("More options (run highwater help {name} for their descriptions)");
    render_list(heading, entries)
}
