//! Checks that the manual's shell blocks are safe to paste into a new shell.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::command::ROOT;
use crate::support::examples::{examples, read_section, run};
use crate::support::manual::read_page;
use crate::support::node::{assert_unchanged, read_tree};

/// The variables that every login shell has.
const ALWAYS_SET: [&str; 3] = ["HOME", "PATH", "PWD"];

/// Returns the README and all pages of the manual.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(ROOT);
    let mut pages = vec![root.join("README.md")];
    let mut directories = vec![root.join("docs")];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension() == Some("md".as_ref()) {
                pages.push(path);
            }
        }
    }
    pages
}

/// Returns the commands of each shell block of a page, without their output.
fn scripts(page: &str) -> Vec<String> {
    let blocks = page.split("```").skip(1).step_by(2);
    let scripts = blocks.filter_map(|block| match block.split_once('\n')? {
        ("sh" | "bash", script) => Some(script.to_owned()),
        ("console", _) => {
            let examples = examples(&format!("```{block}```"));
            let lines = examples.into_iter().map(|example| example.command + "\n");
            Some(lines.collect())
        }
        _ => None,
    });
    scripts.collect()
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Returns the offset of each `$` that the shell expands.
fn expansions(script: &str) -> Vec<usize> {
    let mut offsets = Vec::new();
    let mut quote = None;
    let mut characters = script.char_indices();
    while let Some((offset, character)) = characters.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (Some('\''), _) => {}
            (None, '\'' | '"') => quote = Some(character),
            (_, '\\') => {
                characters.next();
            }
            (_, '$') => offsets.push(offset),
            _ => {}
        }
    }
    offsets
}

/// Returns whether a script assigns a variable, or stops if it is unset.
fn provides(script: &str, name: &str) -> bool {
    let forms = [
        format!("{name}="),
        format!("for {name} in "),
        format!("read -r {name}"),
        format!("${{{name}:?"),
    ];
    let mut found = forms.iter().flat_map(|form| script.match_indices(form));
    found.any(|(offset, _)| !script[..offset].ends_with(is_name_character))
}

/// Returns the variables that a script reads before it sets or guards them.
fn unset_variables(script: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for offset in expansions(script) {
        let text = script[offset + 1..].trim_start_matches('{');
        let rest = text.trim_start_matches(is_name_character);
        let name = text.strip_suffix(rest).unwrap();
        if !name.starts_with(char::is_alphabetic) {
            continue;
        }
        if rest.starts_with(":?") || rest.starts_with(":-") {
            continue;
        }
        if !ALWAYS_SET.contains(&name) && !provides(&script[..offset], name) {
            names.push(name);
        }
    }
    names
}

#[test]
fn variable_is_reported_unless_it_is_set_guarded_or_quoted() {
    assert_eq!(unset_variables(r#"mv "$LOG"* "${DIR}""#), ["LOG", "DIR"]);
    assert_eq!(unset_variables("echo $DIR; DIR=a"), ["DIR"]);
    assert_eq!(unset_variables(r#"DATA_DIR=a; echo "'$DIR'""#), ["DIR"]);
    for script in [
        "DIR=a; echo $DIR",
        "for h in a; do echo $h; done",
        r#"ls "${DIR:?}" "$DIR""#,
        r"echo '$DIR' \$DIR $(date) $! $HOME",
    ] {
        assert_eq!(unset_variables(script), [""; 0], "{script}");
    }
}

#[test]
fn no_block_reads_a_variable_that_it_neither_sets_nor_guards() {
    let mut found = Vec::new();
    let mut count = 0;

    for page in pages() {
        for script in scripts(&fs::read_to_string(&page).unwrap()) {
            count += 1;
            let names = unset_variables(&script).into_iter();
            found.extend(names.map(|name| format!("{}: ${name}", page.display())));
        }
    }

    assert!(count > 100, "found only {count} blocks");
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn halt_runbook_changes_nothing_without_its_variables() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["identity", "history-conflict"] {
        fs::write(directory.path().join(name), "").unwrap();
    }
    let before = read_tree(directory.path());
    let section = read_section("docs/operate/troubleshoot.md", "Clear a mistaken halt");

    for script in scripts(section) {
        let (_, error) = run(directory.path(), "", &script);

        assert_unchanged(directory.path(), &before);
        assert!(!error.is_empty(), "{script}");
    }
}

/// Runs the blocks under a heading of the deployment page with stubs, and returns the commands
/// that ran. The stubs fail in a command that contains `failing`.
fn commands_that_run(heading: &str, failing: &str) -> String {
    let (_, rest) = read_page("docs/operate/deploy.md")
        .split_once(&format!("\n### {heading}\n"))
        .unwrap();
    let (section, _) = rest.split_once("\n### ").unwrap();
    let stubs = format!(
        r#"HOME=$PWD
        stub() {{ echo "$*"; case "$*" in *"{failing}"*) return 1;; esac; }}
        ssh() {{ stub "$@"; }}
        tar() {{ stub "$@"; }}"#
    );
    let script = scripts(section).concat();
    let script = script.replace("~/production/cli", "stub");
    let directory = tempfile::tempdir().unwrap();
    let (stdout, _) = run(directory.path(), "", &format!("{stubs}\n{script}"));
    stdout
}

#[test]
fn runbook_starts_no_host_whose_reset_failed() {
    for heading in ["Replace a host", "Grow to five hosts"] {
        let commands = commands_that_run(heading, "highwater reset");

        assert!(commands.contains("highwater reset"), "{commands}");
        assert!(!commands.contains("systemctl enable"), "{commands}");
    }
}

#[test]
fn certificate_runbook_restarts_no_node_while_another_is_down() {
    let commands = commands_that_run("Renew the certificates", "wait --ready");

    assert!(commands.contains("wait --ready"), "{commands}");
    assert!(!commands.contains("systemctl restart"), "{commands}");
}
