//! Checks that platform-specific calls stay in `highwater_common::platform`. This finds the known
//! ones without a cross compiler, and `scripts/cross-check` finds any other that does not compile.

use super::rust_files;

/// The paths that may contain anything. Fault injection runs only on Linux.
const EXEMPT: &[&str] = &[
    "crates/common/src/platform/",
    "crates/harness/src/dialer.rs",
    "crates/harness/src/process.rs",
];
/// Code that depends on the operating system. A plain `fsync` is not durable on macOS.
const SPECIFIC: &[&str] = &[
    "target_os",
    "(unix)",
    "cfg(windows)",
    "cfg!(windows)",
    "not(windows)",
    "os::linux",
    "os::windows",
    "\"/proc/",
    "fadvise(",
    "fallocate(",
    "fdatasync(",
    "fsync(",
    "fstatvfs(",
    "nice(",
    "setrlimit(",
];
/// The crates of the client library, which also builds for Windows.
const CLIENT: &[&str] = &["crates/common/", "crates/client/", "crates/history/"];
const UNIX_ONLY: &[&str] = &["os::unix", "os::fd", "rustix"];

/// Returns whether the line contains `call` other than as the end of a longer name.
fn uses(line: &str, call: &str) -> bool {
    let mut prefixes = line.match_indices(call).map(|(at, _)| &line[..at]);
    !line.trim_start().starts_with("//") && prefixes.any(|prefix| !prefix.ends_with('_'))
}

/// Returns the part of a file that precedes its tests.
fn code_before_tests<'t>(file: &str, text: &'t str) -> &'t str {
    if super::is_test_file(file) {
        return "";
    }
    let tests_start = text.match_indices("\n#[cfg(test)]\n").find(|(at, _)| {
        // Only an inline module starts the tests. A module in its own file can be declared
        // anywhere.
        let line = text[*at..].lines().nth(2).unwrap_or_default();
        line.contains("mod ") && line.ends_with('{')
    });
    &text[..tests_start.map_or(text.len(), |(at, _)| at)]
}

#[test]
fn platform_specific_calls_are_in_the_platform_module() {
    let mut found = Vec::new();
    for (file, text) in rust_files(&["src", "crates"]) {
        let is_in = |paths: &[&str]| paths.iter().any(|path| file.starts_with(path));
        if is_in(EXEMPT) {
            continue;
        }
        let unix_only = if is_in(CLIENT) { UNIX_ONLY } else { &[] };
        let text = text.replace("#[cfg(all(test, unix))]", "#[cfg(test)]");
        for (line, number) in code_before_tests(&file, &text).lines().zip(1..) {
            let calls = SPECIFIC.iter().chain(unix_only);
            let calls = calls.filter(|call| uses(line, call));
            found.extend(calls.map(|call| format!("{file}:{number}: {call}")));
        }
    }
    assert!(
        found.is_empty(),
        "move these to highwater_common::platform: {found:#?}"
    );
}
