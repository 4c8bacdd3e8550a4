//! Tests of the tiers of the help, and of the suggestions for an unknown subcommand.

use super::golden::subcommands;
use crate::support::cli::highwater;

/// Returns the long flags that a help text describes, except those that every subcommand has.
fn flags(help: &str) -> Vec<&str> {
    let lines = help.lines().filter(|line| line.starts_with("      --"));
    let flags = lines.filter_map(|line| line.trim().split([' ', '[']).next());
    flags.filter(|flag| *flag != "--json").collect()
}

#[test]
fn root_help_lists_every_subcommand_in_exactly_one_group() {
    let help = highwater(&["--help"]).out;
    let script = highwater(&["completions", "fish"]).out;

    let top_level = script
        .lines()
        .filter_map(|line| line.split_once("needs_command\" -f -a \""));
    let names = top_level.filter_map(|(_, rest)| rest.split('"').next());
    let mut expected: Vec<_> = names.filter(|name| *name != "help").collect();
    let mut listed = subcommands(&help);
    assert_eq!(listed[..4], ["demo", "init", "serve", "status"]);
    expected.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, expected);
    assert_eq!(help.matches("\n\nCommands ").count(), 5, "{help}");
    assert_eq!(highwater(&["-h"]).out, help);
    let bare = highwater(&[]);
    assert_eq!((bare.exit, bare.err), (2, help));
}

#[test]
fn help_of_a_node_describes_the_common_flags_and_names_the_rest() {
    let common = "--config --data-dir --listen --peer-listen --cluster --node --join";
    for name in ["serve", "config"] {
        let short = highwater(&[name, "--help"]);
        let complete = highwater(&["help", name]).out;

        assert_eq!(
            (short.exit, flags(&short.out).join(" ")),
            (0, common.into())
        );
        assert_eq!(highwater(&[name, "-h"]).out, short.out);
        let pointer = format!("run highwater help {name} for");
        assert!(short.out.contains(&pointer), "{}", short.out);
        assert!(flags(&complete).contains(&"--heartbeat-ms"), "{complete}");
        let words: Vec<_> = short.out.split([' ', '[', '\n']).collect();
        for flag in flags(&complete) {
            assert!(words.contains(&flag), "{flag} is missing: {}", short.out);
        }
    }
}

/// Runs a command line that has an unknown subcommand, and returns the suggestion, if any.
fn suggestion(line: &str) -> Option<String> {
    let output = highwater(&line.split(' ').collect::<Vec<_>>());
    assert_eq!((output.exit, output.out.as_str()), (2, ""), "{line}");
    let is_unknown = output.err.starts_with("highwater: unrecognized subcommand");
    assert!(is_unknown, "{}", output.err);
    let (_, question) = output.err.split_once("hint: did you mean ")?;
    Some(question.split_once('?').unwrap().0.to_owned())
}

#[test]
fn unknown_subcommand_suggests_the_best_matches() {
    for (line, expected) in [
        ("create photos", "sequence create or token create"),
        ("help create", "sequence create or token create"),
        ("advnace photos", "sequence advance"),
        ("delete photos", "sequence retire"),
        ("start", "serve"),
        ("run --data-dir data", "serve"),
        ("--token-file token stauts", "status"),
        ("STATUS", "status"),
        ("seq list", "sequence"),
        ("sequence craete photos", "create"),
        ("sequence lease photos", "highwater lease"),
    ] {
        assert_eq!(suggestion(line).as_deref(), Some(expected), "{line}");
    }
}

#[test]
fn unknown_subcommand_suggests_nothing_unrelated() {
    for line in ["stop", "restart", "token delete", "member create", "é"] {
        assert_eq!(suggestion(line), None, "{line}");
    }
}

#[test]
fn destructive_subcommand_is_never_guessed() {
    for line in [
        "rest",
        "reste",
        "help resett",
        "int",
        "cluster init",
        "token reset",
        "sequence restore",
        "sequence retrie",
        "member remvoe",
        "prge",
    ] {
        assert_eq!(suggestion(line), None, "{line}");
    }
}

#[test]
fn sequence_reset_names_the_alternatives() {
    for format in [&[][..], &["--json"]] {
        let output = highwater(&[format, &["sequence", "reset", "photos"]].concat());

        assert_eq!(output.exit, 2);
        let mentions = ["sequence create", "sequence advance", "highwater reset"]
            .map(|command| output.err.contains(command));
        assert_eq!(mentions, [true, true, false], "{}", output.err);
    }
}
