//! Arranges the help in tiers: the root help groups the subcommands, and `-h` of a node shows only
//! its common settings.
//!
//! Only the parser gets these changes. Completions and man pages use the complete definition.

use clap::{Arg, Command};

/// The maximum width of the help.
pub(super) const COLUMNS_MAX: usize = 80;

/// The groups of the root help. Tests find the groups by the first word of their headings.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Commands to get started", &["demo", "serve", "status"]),
    ("Commands for ids", &["sequence", "lease", "next", "agent"]),
    (
        "Commands to operate a cluster",
        &[
            "init", "config", "cluster", "member", "token", "cert", "top", "wait", "backup",
            "restore", "inspect", "reset",
        ],
    ),
    ("Commands for testing", &["bench", "chaos", "verify"]),
    (
        "Commands for reference",
        &["errors", "openapi", "completions", "man", "version", "help"],
    ),
];

/// The settings that `-h` shows: enough to start a node, form a cluster and join one.
const COMMON_SETTINGS: [&str; 8] = [
    "config",
    "data-dir",
    "listen",
    "peer-listen",
    "cluster",
    "node",
    "join",
    "require-init",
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
        let mut group = Command::new("group")
            .max_term_width(COLUMNS_MAX)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}")
            .subcommand_help_heading(heading)
            .subcommands(names.iter().filter_map(entry));
        group.render_help().ansi().to_string()
    });
    let groups = groups.join("\n");
    let style = *root.get_styles().get_header();
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\n\
         {style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// Makes the help of `command`, which takes a node's settings, show only the common ones.
///
/// clap's `hide_short_help` is not used, because it switches `--help` to a much longer layout.
pub(super) fn shorten(command: Command) -> Command {
    let note = format!(
        "These are the common options. highwater {} --help shows all of them,\n\
         including security, protocols, tuning and logging.",
        command.get_name()
    );
    let examples = command.get_after_help().cloned().unwrap_or_default();
    let hide_uncommon = |arg: Arg| {
        let is_common = COMMON_SETTINGS.contains(&arg.get_long().unwrap_or_default());
        arg.hide(!is_common)
    };
    command
        .mut_args(hide_uncommon)
        .after_help(format!("{examples}\n\n{note}"))
}
