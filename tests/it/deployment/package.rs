//! Checks the man pages and the crates' source archives.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use highwater_common::isolation::isolated_command;

use crate::support::command::{BINARY, ROOT, run};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn man_writes_a_page_for_each_subcommand() {
    let guard = tempfile::tempdir().unwrap();
    let directory = guard.path().join("man/man1");

    let listed = run(isolated_command(BINARY).arg("man").arg(&directory));

    let read = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
    assert_eq!(listed.lines().count(), files_below(&directory).len());
    assert!(!listed.contains("-help.1"), "{listed}");
    assert!(read("highwater.1").contains(r"highwater\-serve(1)"));
    assert!(read("highwater-serve.1").contains("HIGHWATER_DATA_DIR"));
    let page = read("highwater-sequence-create.1");
    assert!(page.contains(".SH EXAMPLES\n.EX\n  highwater "), "{page}");
    assert!(!page.contains(".SH EXTRA"), "{page}");
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| files_below(&entry.unwrap().path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Returns the files that a Rust file needs outside tests: its modules and the files that it
/// includes.
fn needed_files(file: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(file).unwrap();
    let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    let directory = file.parent().unwrap();
    let modules = match file.file_stem().unwrap().to_str().unwrap() {
        "lib" | "main" | "mod" => directory.to_owned(),
        stem => directory.join(stem),
    };
    let mut needed = Vec::new();
    for (previous, line) in [""].into_iter().chain(code.lines()).zip(code.lines()) {
        let is_for_tests = previous.starts_with("#[cfg(") && previous.contains("test)");
        let words: Vec<_> = line.split(' ').collect();
        if let [.., "mod", name] = words[..]
            && let Some(name) = name.strip_suffix(';')
            && !is_for_tests
        {
            let flat = modules.join(format!("{name}.rs"));
            let nested = modules.join(name).join("mod.rs");
            needed.push(if flat.exists() { flat } else { nested });
        }
    }
    for name in ["include_str!(", "include_bytes!("] {
        let calls = code.split(name).skip(1);
        needed.extend(calls.map(|call| directory.join(call.split('"').nth(1).unwrap())));
    }
    needed
}

/// Finds missing files without the build in `cargo package`, which takes minutes.
#[test]
fn crates_package_their_sources_without_tests() {
    let guard = tempfile::tempdir().unwrap();
    run(Command::new(env!("CARGO"))
        .args(["package", "--workspace", "--no-verify", "--allow-dirty"])
        .args(["--exclude", "highwater-checks"])
        // A lock file needs the index entry of the patched dependency, which a build does not fetch.
        .args([
            "--exclude-lockfile",
            "--locked",
            "--offline",
            "--target-dir",
        ])
        .arg(guard.path())
        .current_dir(ROOT));

    let members = fs::read_dir(Path::new(ROOT).join("crates")).unwrap();
    let members = members.map(|it| format!("highwater-{}", it.unwrap().file_name().display()));
    let members = members.filter(|name| name != "highwater-checks");
    for name in members.chain(["highwater".to_owned()]) {
        let archive = format!("package/{name}-{VERSION}.crate");
        run(isolated_command("tar")
            .args(["-xzf", &archive])
            .current_dir(guard.path()));
        let root = guard.path().join(format!("{name}-{VERSION}"));
        let root = root.canonicalize().unwrap();
        for license in ["LICENSE-APACHE", "LICENSE-MIT"] {
            let text = |root: &Path| fs::read_to_string(root.join(license)).unwrap();
            assert_eq!(text(&root), text(Path::new(ROOT)), "{name}");
        }
        for file in files_below(&root) {
            let path = file.strip_prefix(&root).unwrap().to_str().unwrap();
            let is_test = |part| ["tests", "tests.rs", "sim", "fuzzing.rs"].contains(&part);
            assert!(!path.split('/').any(is_test), "{name} contains {path}");
            if !path.starts_with("src/") || !path.ends_with(".rs") {
                continue;
            }
            for needed in needed_files(&file) {
                let is_packaged = needed.canonicalize().is_ok_and(|it| it.starts_with(&root));
                assert!(is_packaged, "{name} lacks {needed:?}, which {path} needs");
            }
        }
    }
}
