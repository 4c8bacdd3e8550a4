//! Follows the README and the getting-started page from top to bottom, as a new user would: in one
//! shell, in an empty directory, and on the default ports.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::databases::postgres;
use crate::support::examples::{Example, examples, matches};
use crate::support::manual::read_page;
use crate::support::namespaces::enter_private_network;
use crate::support::timeouts::STABLE_LEADER;

/// Ends the output of each command.
const SEPARATOR: &str = "--- exit code ";

/// The commands that are not run: they build or test the project, or need a terminal.
const NOT_RUN: [&str; 3] = ["cargo ", "scripts/demo", "highwater top"];

/// Returns the commands of a page that the test runs.
fn commands(page: &str) -> Vec<Example> {
    let mut commands = examples(page);
    commands.retain(|example| {
        !NOT_RUN
            .iter()
            .any(|start| example.command.starts_with(start))
    });
    commands
}

fn follow(page: &str, variables: &[(&str, &str)]) {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("home");
    let log = directory.path().join("log");
    fs::create_dir(&home).unwrap();
    for name in ["clients", "cluster", "scripts"] {
        symlink(
            Path::new(env!("CARGO_MANIFEST_DIR")).join(name),
            home.join(name),
        )
        .unwrap();
    }
    let commands = commands(page);
    assert!(commands.len() >= 5, "the page has its commands");
    let steps = commands.iter().map(|Example { command, .. }| {
        format!("{command}\nstatus=$?; echo \"{SEPARATOR}$status\"; (exit $status)\n")
    });
    let binaries = Path::new(env!("CARGO_BIN_EXE_highwater")).parent().unwrap();
    fs::create_dir(home.join("target")).unwrap();
    symlink(binaries, home.join("target/debug")).unwrap();
    let output = fs::File::create(&log).unwrap();

    // In its own PID namespace, the shell takes every process that it started with it.
    Command::new("unshare")
        .args(["--pid", "--kill-child", "--mount-proc", "bash", "-c"])
        .arg(steps.collect::<String>())
        .env_clear()
        .env("PATH", std::env::var("PATH").unwrap())
        .envs([STABLE_LEADER])
        .envs(variables.iter().copied())
        .current_dir(&home)
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .status()
        .unwrap();

    let transcript = fs::read_to_string(log).unwrap();
    let mut rest = transcript.as_str();
    for Example {
        command, output, ..
    } in &commands
    {
        let step = rest.split_once(SEPARATOR);
        let (printed, after) =
            step.unwrap_or_else(|| panic!("the shell exited at {command}: {rest}"));
        let (status, after) = after.split_once('\n').unwrap();
        match output {
            // A terminal shows no difference if the last line break is missing.
            Some(output) => assert!(
                matches(printed, output) || matches(&format!("{printed}\n"), output),
                "{command} printed:\n{printed}\nThe page shows:\n{output}"
            ),
            None => assert_eq!(status, "0", "{command} printed:\n{printed}"),
        }
        rest = after;
    }
}

#[tokio::test]
async fn readme_works_from_top_to_bottom() {
    if enter_private_network() {
        let directory = tempfile::tempdir().unwrap();
        let database = postgres(directory.path(), "shards").await;
        // The shard guide promises that this privilege is enough.
        let create_role = "CREATE ROLE reader LOGIN CREATEDB;";
        database.run("postgres", create_role).await;
        let variables = [
            ("PGHOST", database.socket.to_str().unwrap()),
            ("PGUSER", "reader"),
            // Without these, scripts/cluster would use the checkout's builds and data.
            ("CARGO_TARGET_DIR", "target"),
            ("HIGHWATER_DATA", "highwater-data/cluster"),
            // Python would write its cache into the checkout.
            ("PYTHONDONTWRITEBYTECODE", "1"),
        ];
        follow(read_page("README.md"), &variables);
        database.stop_postgres().await;
    }
}

#[test]
#[ignore = "follows a page: run scripts/test-release"]
fn getting_started_works_from_top_to_bottom() {
    if enter_private_network() {
        follow(read_page("docs/guide/getting-started.md"), &[]);
    }
}
