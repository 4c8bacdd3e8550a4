//! The rule that a test does not rely on the product's default deadline, which would assert a speed.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::cluster::url_with_deadline;
use crate::support::command::ROOT;
use crate::support::process::with_deadline;

fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

#[test]
fn tests_build_their_clients_with_the_shared_builder() {
    let tests = Path::new(ROOT).join("tests");
    let builds_a_client = |file: &PathBuf| {
        let text = fs::read_to_string(file).unwrap();
        // The name is split, so that this file does not match.
        let call = concat!("Client", "::builder()");
        let mut calls = text.match_indices(call);
        calls.any(|(at, _)| !text[..at].ends_with("reqwest::"))
    };

    let files = ["it", "chaos", "support"].map(|name| rust_files(&tests.join(name)));
    let found: Vec<_> = files.concat().into_iter().filter(builds_a_client).collect();

    let expected = [tests.join("support/client.rs")];
    assert_eq!(found, expected, "use `client_builder` in these files");
}

#[test]
fn request_gets_the_deadline_if_its_route_accepts_one_and_it_has_none() {
    for (method, path, added) in [
        ("POST", "/v1/sequences/p/leases", "?timeout=50s"),
        ("GET", "/v1/sequences?prefix=p", "&timeout=50s"),
        ("GET", "/v1/sequences/p?timeout=1s", ""),
        ("GET", "/readyz", ""),
        ("GET", "/missing", ""),
    ] {
        let url = format!("http://node{path}");
        assert_eq!(url_with_deadline(method, &url), format!("{url}{added}"));
    }
}

#[test]
fn command_gets_the_deadline_if_it_would_use_the_default_of_a_call() {
    for (given, expected) in [
        ("lease p 2", "lease --timeout=50s p 2"),
        ("sequence show p", "sequence show --timeout=50s p"),
        ("lease p --timeout 1s", "lease p --timeout 1s"),
        ("status", "status --timeout=50s"),
        ("lease", "lease"),
        ("token generate", "token generate"),
        ("wait --ready", "wait --ready"),
    ] {
        let expected: Vec<_> = expected.split(' ').collect();
        assert_eq!(with_deadline(given.split(' ')), expected);
    }
}
