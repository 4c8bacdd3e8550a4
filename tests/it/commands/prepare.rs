//! Tests of `highwater cluster prepare`. `deployment::three_hosts` runs a cluster from its output.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};

use super::startup_errors::without_capabilities;
use crate::support::cli::{CliOutput, highwater};
use crate::support::node::{assert_unchanged, os_args, read_tree, run_to_exit, wrapped_command};

fn prepare(dir: &Path, arguments: &str) -> CliOutput {
    let mut all = vec!["cluster", "prepare", "--dir", dir.to_str().unwrap()];
    all.extend(arguments.split(' '));
    highwater(&all)
}

/// Extracts a host's archive next to `dir`, and returns its `/etc/highwater`.
fn extract(dir: &Path, host: &str) -> PathBuf {
    let root = dir.with_file_name(host.replace(':', "-"));
    fs::create_dir(&root).unwrap();
    let archive = fs::File::open(dir.join(format!("{host}.tar"))).unwrap();
    let mut tar = isolated_command("tar");
    tar.args(["-xpf", "-"]).current_dir(&root).stdin(archive);
    assert!(tar.status().unwrap().success());
    root.join("etc/highwater")
}

/// Returns the name and mode of each file in a directory.
fn listing(dir: &Path) -> String {
    let files = read_tree(dir).into_iter().skip(1);
    let files = files.map(|(path, (mode, _))| {
        format!("{} {:o}", path.file_name().unwrap().display(), mode & 0o777)
    });
    files.collect::<Vec<_>>().join(", ")
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap()
}

/// Returns the lines of a TOML file without comments and blank lines.
fn settings(text: &str) -> Vec<&str> {
    let is_setting = |line: &&str| !line.is_empty() && !line.starts_with('#');
    text.lines().filter(is_setting).collect()
}

#[test]
fn archives_match_the_samples_and_omit_the_ca_key() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("new/production");

    let output = prepare(&dir, "10.0.0.1 10.0.0.2 10.0.0.3");

    assert_eq!(output.exit, 0, "{}", output.err);
    let mode = fs::metadata(&dir).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let first = extract(&dir, "10.0.0.1");
    let second = extract(&dir, "10.0.0.2");
    assert_eq!(
        listing(&first),
        "admin.token 600, ca.crt 644, cluster.secret 600, cluster.toml 644, node.toml 644, \
         tls.crt 644, tls.key 600"
    );
    assert_eq!(read(&first, "ca.crt"), read(&dir, "ca.crt"));
    assert!(!read(&dir, "10.0.0.1.tar").contains(&read(&dir, "ca.key")));
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/deploy/package");
    for name in ["node.toml", "cluster.toml"] {
        let generated = read(&first, name);
        let sample = read(&samples, name);
        assert_eq!(settings(&generated), settings(&sample));
    }
    assert!(settings(&read(&second, "node.toml")).contains(&"node = 2"));
    assert_ne!(read(&first, "tls.key"), read(&second, "tls.key"));
    assert_ne!(read(&dir, "admin.token"), read(&dir, "cluster.secret"));
}

#[test]
fn names_and_ipv6_addresses_give_a_valid_configuration() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");

    let output = prepare(&dir, r#"a.example fd00::2 10.0.0.3 --name a"b\c --json"#);

    let printed: Value = serde_json::from_str(&output.out).unwrap();
    let urls = ["a.example", "[fd00::2]", "10.0.0.3"].map(|it| format!("https://{it}:7101"));
    assert_eq!(printed["urls"], json!(urls));
    for (host, listen) in [("a.example", "0.0.0.0:7101"), ("fd00::2", "[fd00::2]:7101")] {
        let etc = extract(&dir, host);
        let text = read(&etc, "node.toml").replace("/etc/highwater", etc.to_str().unwrap());
        let file = etc.join("node.toml");
        fs::write(&file, text).unwrap();
        let config = highwater(&["config", "--config", file.to_str().unwrap()]);
        assert_eq!(config.exit, 0, "{}", config.err);
        assert!(config.out.contains(listen), "{}", config.out);
    }
}

#[test]
fn invalid_arguments_create_nothing() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    for (arguments, message) in [
        ("a b", "list an odd number"),
        ("a b A.", "A. is listed twice"),
        ("fd00::1 b fd00:0::1", "fd00:0::1 is listed twice"),
        ("a b c d e f g h i j k", "11"),
        ("a:7101", "without a scheme"),
        ("https://a", "without a scheme"),
        ("[fd00::1]", "without a scheme"),
        ("*.example", "without a scheme"),
        ("../a", "without a scheme"),
        ("10.0.0.256", "without a scheme"),
        ("0.0.0.0", "the other machines"),
        ("::", "the other machines"),
        ("a --package Cargo.toml", "not a Debian package"),
        ("a --package missing.deb", "cannot read missing.deb"),
    ] {
        let output = prepare(&dir, arguments);

        assert_eq!(output.exit, 2, "{arguments}: {}", output.err);
        assert!(output.err.contains(message), "{arguments}: {}", output.err);
        assert!(!dir.exists(), "{arguments}");
    }
}

#[test]
fn existing_directory_is_left_unchanged() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    assert_eq!(prepare(&dir, "a b c").exit, 0);
    let before = read_tree(&dir);

    let output = prepare(&dir, "a b c");

    assert_eq!(output.exit, 2);
    assert!(output.err.contains("already exists"), "{}", output.err);
    assert_unchanged(&dir, &before);
}

#[test]
fn failed_write_removes_the_incomplete_directory() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    // A valid host name whose archive exceeds the 255 bytes that a file name can have.
    let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "a".repeat(61));

    let output = prepare(&dir, &format!("a b {longest}"));

    assert_eq!(output.exit, 1, "{}", output.err);
    assert!(!dir.exists());
}

#[test]
fn update_adds_a_host_and_keeps_the_credentials_and_settings() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    assert_eq!(prepare(&dir, "a fd00::2 c").exit, 0);
    let running = extract(&dir, "a");
    let edited = read(&running, "node.toml")
        + "# advertise = 'a:1'\nthreads = 1\nadmin_listen = 'localhost:1'\n\
           redis_listen = '[::]:2'\nmysql_listen = '127.0.0.1:3'\n";
    fs::write(dir.join("node.toml"), &edited).unwrap();
    fs::write(dir.join("notes.tar"), "not the archive of a host").unwrap();

    for hosts in ["d", "D. fd00:0::2"] {
        let output = prepare(&dir, &format!("{hosts} --update"));
        assert!(output.out.contains("deploy.md#runbooks"), "{}", output.err);
        assert!(!output.out.contains("#install-the-hosts"), "{}", output.out);
    }

    assert!(read(&dir, "cli").contains("https://c:7101,https://d:7101"));
    for (host, id) in [("c", "node = 3"), ("d", "node = 4")] {
        let etc = extract(&dir, host);
        assert_eq!(read(&etc, "node.toml"), edited.replace("node = 1", id));
        assert_eq!(read(&etc, "cluster.toml").matches("[[node]]").count(), 4);
        for name in ["ca.crt", "admin.token", "cluster.secret"] {
            assert_eq!(read(&etc, name), read(&running, name));
        }
    }
}

#[tokio::test]
async fn cli_script_works_behind_a_wrapper_named_highwater() {
    let guard = tempfile::tempdir().unwrap();
    assert_eq!(prepare(&guard.path().join("production"), "a b c").exit, 0);
    // The shell writes the wrapper, because another thread's fork could keep it open for writing.
    let script = r#"printf '#!/bin/sh\nexec production/cli "$@"\n' >highwater
        chmod +x highwater && PATH=$PWD:$PATH exec highwater --version"#;
    let mut shell = tokio::process::Command::from(isolated_command("sh"));
    shell.args(["-c", script]).current_dir(guard.path());
    shell.kill_on_drop(true);

    let output = run_to_exit(shell).await;

    assert!(output.stdout.starts_with(b"highwater "), "{output:?}");
}

#[test]
fn update_rewrites_an_archive_under_another_spelling_of_its_host() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    assert_eq!(prepare(&dir, "a b c").exit, 0);
    fs::write(dir.join("node.toml"), "node = 1").unwrap();
    fs::rename(dir.join("c.tar"), dir.join("C.tar")).unwrap();

    let output = prepare(&dir, "B d --update");

    assert_eq!(output.exit, 0, "{}", output.err);
    assert!(output.out.contains("install b, d as in"), "{}", output.out);
    assert!(read(&extract(&dir, "C"), "cluster.toml").contains("d:7101"));
}

#[tokio::test]
async fn update_fails_if_the_archives_cannot_be_listed() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    assert_eq!(prepare(&dir, "a b c").exit, 0);
    fs::write(dir.join("node.toml"), "node = 1").unwrap();
    let before = read_tree(&dir);
    let path = dir.to_str().unwrap();
    let arguments = os_args(&["cluster", "prepare", "d", "--update", "--dir", path]);

    fs::set_permissions(&dir, fs::Permissions::from_mode(0o300)).unwrap();
    let output = run_to_exit(wrapped_command(&without_capabilities(), arguments)).await;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).unwrap();

    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(error.contains("cannot read"), "{error}");
    assert_unchanged(&dir, &before);
}

/// Asserts that an update for these hosts fails with `message` and leaves `dir` unchanged.
#[track_caller]
fn assert_update_rejected(dir: &Path, hosts: &str, message: &str) {
    let before = read_tree(dir);

    let output = prepare(dir, &format!("{hosts} --update"));

    assert_eq!(output.exit, 2, "{}", output.err);
    assert!(output.err.contains(message), "{}", output.err);
    assert_unchanged(dir, &before);
}

#[test]
fn rejected_update_changes_nothing() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    assert_eq!(prepare(&dir, "a b c").exit, 0);
    for (node_file, hosts, message) in [
        (None, "d", "from a running host"),
        (Some(""), "d", "does not set node"),
        (Some("node=1\nadvertise='a:1'"), "d", "sets advertise"),
        (Some("node=1\nlisten='10.0.0.1:1'"), "d", "sets listen"),
        (Some("node=1\nPEER-LISTEN='a:1'"), "d", "sets peer_listen"),
        (Some("node=1\nleaf_listen='[fd00::1]:1'"), "d", "sets leaf"),
        (Some("node=1\nlisen='a:1'"), "d", "line 2: unknown key"),
        (Some("node=1"), "d e f g h i j", "10 nodes"),
    ] {
        if let Some(text) = node_file {
            fs::write(dir.join("node.toml"), text).unwrap();
        }

        assert_update_rejected(&dir, hosts, message);
    }
}

#[test]
fn update_rejects_an_empty_secret_and_the_files_of_another_cluster() {
    let guard = tempfile::tempdir().unwrap();
    let dir = guard.path().join("production");
    let other = guard.path().join("other");
    assert_eq!(prepare(&dir, "a b c").exit, 0);
    assert_eq!(prepare(&other, "x y z").exit, 0);
    fs::write(dir.join("node.toml"), "node = 1").unwrap();
    for (name, text, message) in [
        ("cluster.secret", String::new(), "is empty"),
        ("cluster.toml", read(&other, "cluster.toml"), "not list"),
    ] {
        fs::write(dir.join(name), text).unwrap();

        assert_update_rejected(&dir, "c", message);
    }
}
