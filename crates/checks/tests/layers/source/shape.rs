//! Checks that a file's non-test code is short.

use super::{is_test_file, rust_files};

/// The maximum number of lines before a file's tests, not counting comments.
const LINES_MAX: usize = 400;

/// Splits a file into its code and its tests.
pub(super) fn split_tests<'t>(file: &str, text: &'t str) -> (&'t str, &'t str) {
    if is_test_file(file) {
        return ("", text);
    }
    let tests_start = text.match_indices("\n#[cfg(test)]\n").find(|(at, _)| {
        // Only an inline module starts the tests. A module in its own file can be declared
        // anywhere.
        let line = text[*at..].lines().nth(2).unwrap_or_default();
        line.contains("mod ") && line.ends_with('{')
    });
    text.split_at(tests_start.map_or(text.len(), |(at, _)| at))
}

fn violations(file: &str, text: &str) -> Vec<String> {
    let (code, _) = split_tests(file, text);
    let is_comment = |line: &str| line.trim_start().starts_with("//");
    let lines = code.lines().filter(|line| !is_comment(line)).count();
    let mut found = Vec::new();
    if lines > LINES_MAX {
        found.push(format!(
            "{file} has {lines} lines of code, and the limit is {LINES_MAX}: split it by subject"
        ));
    }
    found
}

#[test]
fn files_are_short() {
    let files = rust_files(&["src", "crates", "tests", "bench/src"]);
    let found: Vec<_> = files
        .iter()
        .flat_map(|(file, text)| violations(file, text))
        .collect();

    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn long_file_is_reported() {
    let long = "\n".repeat(LINES_MAX + 1);
    assert_eq!(violations("src/a.rs", &long).len(), 1);
    assert_eq!(violations("src/a/tests.rs", &long).len(), 0);
    assert_eq!(violations("crates/server/src/sim/a.rs", &long).len(), 0);
    let comments = "    /// A comment.\n".repeat(LINES_MAX + 1);
    assert_eq!(violations("src/a.rs", &comments).len(), 0);
    let declared = format!("\n#[cfg(test)]\nmod tests;\n{long}");
    assert_eq!(violations("src/a.rs", &declared).len(), 1);
}
