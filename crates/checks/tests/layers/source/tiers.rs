//! Checks that exactly one script runs each test that `cargo test` skips. An ignored test names
//! its script in its reason. `scripts/select-tests.sh` names the script of each target with
//! `test = false`.

use std::fs;

use super::{read_page, root, rust_files};

/// The scripts that run the tests whose reason ends with their name.
const SCRIPTS: [&str; 3] = [
    "scripts/test-faults",
    "scripts/test-system",
    "scripts/test-release",
];

/// Returns whether this line ignores a test that no script would run.
fn ignores_without_script(line: &str) -> bool {
    let line = line.trim();
    if line.starts_with("#[cfg_attr(") {
        return line.contains("ignore");
    }
    let Some(reason) = line.strip_prefix("#[ignore") else {
        return false;
    };
    let names = |script: &&str| reason.ends_with(&format!(": run {script}\"]"));
    !SCRIPTS.iter().any(names)
}

/// Returns the names of a manifest's test targets that `cargo test` skips.
fn skipped_targets(manifest: &str) -> Vec<String> {
    let mut names = Vec::new();
    for target in manifest.split("[[test]]\n").skip(1) {
        let keys: Vec<_> = target
            .lines()
            .take_while(|line| !line.starts_with('['))
            .collect();
        if keys.contains(&"test = false") {
            let name = keys.iter().find_map(|line| line.strip_prefix("name = "));
            names.push(name.unwrap().trim_matches('"').to_owned());
        }
    }
    names
}

#[test]
fn every_ignored_test_names_its_script() {
    let mut found = Vec::new();
    for (file, text) in rust_files(&["src", "crates", "tests"]) {
        for (line, number) in text.lines().zip(1..) {
            if ignores_without_script(line) {
                found.push(format!("{file}:{number}"));
            }
        }
    }

    assert!(
        found.is_empty(),
        "end each reason with `: run SCRIPT`, for one of {SCRIPTS:?}: {found:#?}"
    );
}

#[test]
fn reason_must_end_with_a_known_script() {
    for line in [
        "#[ignore]",
        r#"    #[ignore = "slow"]"#,
        r#"#[ignore = "slow: run scripts/long"]"#,
        "#[cfg_attr(unix, ignore)]",
    ] {
        assert!(ignores_without_script(line), "{line}");
    }
    let line = r#"#[ignore = "slow: run scripts/test-faults"]"#;
    assert!(!ignores_without_script(line));
}

#[test]
fn tests_of_separate_workspaces_are_not_ignored() {
    for (file, text) in rust_files(&["bench/src", "fuzz/fuzz_targets"]) {
        assert!(
            !text.contains("#[ignore"),
            "no script runs the ignored test in {file}"
        );
    }
}

#[test]
fn every_skipped_target_has_one_script() {
    let mut skipped = skipped_targets(&read_page("Cargo.toml"));
    for member in fs::read_dir(root().join("crates")).unwrap() {
        let manifest = fs::read_to_string(member.unwrap().path().join("Cargo.toml"));
        skipped.extend(skipped_targets(&manifest.unwrap()));
    }
    let script = read_page("scripts/select-tests.sh");
    let lists = script.lines().filter(|line| line.contains("_TARGETS='"));
    let binaries = lists.flat_map(|line| line.split("binary(=").skip(1));
    let mut listed: Vec<_> = binaries
        .map(|rest| rest.split(')').next().unwrap())
        .collect();

    skipped.sort();
    listed.sort_unstable();
    assert_eq!(
        skipped, listed,
        "list each target once in scripts/select-tests.sh"
    );
}
