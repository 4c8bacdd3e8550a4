//! Parses the shell examples of the manual, runs them and compares their output.

use std::path::Path;

use highwater_common::isolation::isolated_command;

use super::command::output_of;
use super::manual::read_page;

/// A documented command and its output.
#[derive(Debug, PartialEq)]
pub(crate) struct Example {
    pub(crate) command: String,
    /// `None` for a command in an `sh` block, which shows no output.
    pub(crate) output: Option<String>,
}

/// Returns the text below a second-level heading of a page, including its subsections.
pub(crate) fn read_section(path: &str, heading: &str) -> &'static str {
    let found = read_page(path).split_once(&format!("\n## {heading}\n"));
    let (_, rest) = found.unwrap_or_else(|| panic!("{path} has no section {heading}"));
    rest.split_once("\n## ").map_or(rest, |(text, _)| text)
}

/// Parses the `console` and `sh` blocks of a page, in order. A command continues in a `console` line
/// that starts with `> `, and after an `sh` line that ends with `&&`.
pub(crate) fn examples(page: &str) -> Vec<Example> {
    let mut found: Vec<Example> = Vec::new();
    let mut block = None;
    let mut indentation = 0;
    for whole in page.lines() {
        let line = whole.trim_start();
        match (block, line) {
            (None, "```console" | "```sh") => {
                block = line.strip_prefix("```");
                indentation = whole.len() - line.len();
            }
            (Some(_), "```") => block = None,
            (Some(kind), line) => {
                // Every line of an `sh` block is a command. A `console` block also has output.
                let command = if kind == "sh" {
                    Some(line)
                } else {
                    line.strip_prefix("$ ")
                };
                match (command, found.last_mut()) {
                    (Some(more), Some(last)) if last.command.ends_with("&&") => {
                        last.command.push('\n');
                        last.command.push_str(more);
                    }
                    (Some(command), _) => found.push(Example {
                        command: command.to_owned(),
                        output: (kind == "console").then(String::new),
                    }),
                    (
                        None,
                        Some(Example {
                            command,
                            output: Some(output),
                            ..
                        }),
                    ) => match line.strip_prefix("> ") {
                        Some(more) => {
                            command.push('\n');
                            command.push_str(more);
                        }
                        None => {
                            output.push_str(whole.get(indentation..).unwrap_or(line));
                            output.push('\n');
                        }
                    },
                    (None, _) => panic!("output without a command: {line}"),
                }
            }
            (None, _) => {}
        }
    }
    found
}

/// Returns each command in a page's `console` blocks with its documented output.
pub(crate) fn console_examples(page: &str) -> Vec<(String, String)> {
    let examples = examples(page).into_iter();
    let console_examples = examples.filter_map(|example| Some((example.command, example.output?)));
    console_examples.collect()
}

/// Runs a shell command in `directory` against `urls`, and returns its standard output and standard
/// error.
pub(crate) fn run(directory: &Path, urls: &str, command: &str) -> (String, String) {
    let binary = env!("CARGO_BIN_EXE_highwater");
    let script = format!("highwater() {{ '{binary}' \"$@\"; }}; {command}");
    let output = output_of(
        isolated_command("sh")
            .args(["-c", &script])
            .env("HIGHWATER_URL", urls)
            .current_dir(directory),
    );
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr))
}

pub(crate) fn assert_prints(directory: &Path, url: &str, command: &str, output: &str) {
    let (printed, stderr) = run(directory, url, command);
    assert!(
        matches(&printed, output),
        "{command} printed:\n{printed}{stderr}\nThe page shows:\n{output}"
    );
}

/// Returns whether `printed` is the documented output, in which `…` stands for any text. A line
/// that has only `…` stands for any number of lines.
pub(crate) fn matches(printed: &str, documented: &str) -> bool {
    let documented = format!("\n{documented}").replace("\n…\n", "\n…");
    let printed = format!("\n{printed}");
    let mut parts = documented.split('…');
    let Some(rest) = printed.strip_prefix(parts.next().unwrap()) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty();
    };
    let rest = parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}
