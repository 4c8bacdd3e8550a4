//! Checks on the repository's source and docs, and the helper that reads the source files for them.

mod bounds;
mod error_codes;
mod guarantees;
mod layer_violations;
mod links;
mod platform;
pub(crate) mod references;
mod tiers;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Returns the repository root.
fn root() -> &'static Path {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest_dir.ancestors().nth(2).unwrap()
}

/// Returns the text of the file at this path from the repository root.
fn read_page(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Returns whether a whole file is test code: a `tests.rs`, a file in a `tests` folder, or part of
/// the server's simulation.
pub(crate) fn is_test_file(file: &str) -> bool {
    let is_test_name = |name| ["tests.rs", "tests", "sim"].contains(&name);
    file.split('/').any(is_test_name)
}

/// Returns the text of every Rust file under these folders, keyed by its path from the repository
/// root.
pub(crate) fn rust_files(folders: &[&str]) -> BTreeMap<String, String> {
    let root = root();
    let mut pending: Vec<_> = folders.iter().map(|folder| root.join(folder)).collect();
    let mut files = BTreeMap::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(
                fs::read_dir(&path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(root).unwrap().to_str().unwrap();
            files.insert(name.to_owned(), fs::read_to_string(&path).unwrap());
        }
    }
    files
}
