//! Checks that the error reference has every code that the command line can return.

use std::collections::BTreeSet;

use super::{is_test_file, read_page, rust_files};

/// The strings in the scanned files that only look like error codes.
const NOT_CODES: [&str; 5] = ["cluster", "config", "node", "probe", "value"];

/// Returns the error codes in a source file, without those in its tests.
fn codes_in(source: &str) -> Vec<&str> {
    let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    // If a file sets the field `code` from a variable, any of its strings may be a code.
    let builds_error = source.contains("::Input {") || source.contains("::Shard {");
    let has_variable = source.contains(" code,\n") || source.contains("{ code,");
    let opening = if builds_error && has_variable {
        "\""
    } else {
        "code: \""
    };
    let strings = source.split(opening).skip(1);
    let strings = strings.filter_map(|rest| rest.split('"').next());
    strings.filter(|text| is_code(text)).collect()
}

fn is_code(text: &str) -> bool {
    text.len() > 1 && text.chars().all(|c| c == '_' || c.is_ascii_lowercase())
}

#[test]
fn command_line_codes_match_the_error_reference() {
    let page = read_page("docs/reference/errors.md");
    let (shared, table) = page.split_once("\n## Command line\n").unwrap();
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `"));
    let documented: BTreeSet<_> = rows.filter_map(|row| row.split('`').next()).collect();
    let files = rust_files(&["src/cli"]);

    let sources = files.iter().filter(|(name, _)| !is_test_file(name));
    let mut own: BTreeSet<_> = sources.flat_map(|(_, source)| codes_in(source)).collect();
    own.retain(|code| !NOT_CODES.contains(code));
    own.retain(|code| !shared.contains(&format!("\n### {code}\n")));

    assert_eq!(own, documented);
}
