//! Tests of configuration precedence: flag, then environment variable, then config file, then
//! default.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use tokio::process::Command;

use crate::support::cluster::send;
use crate::support::node::{
    Node, highwater_command, os_args, run_to_exit, serve_args, wait_until_ready,
};

/// The value of one boolean option in each configuration source.
#[derive(Debug, Clone, Copy, Default)]
struct OptionSources {
    flag: Option<&'static str>,
    environment: Option<(&'static str, &'static str)>,
    file: Option<&'static str>,
}

impl OptionSources {
    /// Builds a node command with this configuration.
    fn command(self, scratch: &Path, arguments: Vec<OsString>) -> Command {
        let mut command = highwater_command(arguments);
        command.args(self.flag).envs(self.environment);
        if let Some(text) = self.file {
            let file = scratch.join("settings.toml");
            fs::write(&file, text).unwrap();
            command.arg("--config").arg(file);
        }
        command
    }
}

/// Returns combinations of sources for a boolean option, each with the value that must take effect.
fn precedence_cases(
    [flag, on, off]: [&'static str; 3],
    variable: &'static str,
    [file_on, file_off]: [&'static str; 2],
) -> [(OptionSources, bool); 10] {
    let sources = |flag, environment: Option<&'static str>, file| OptionSources {
        flag,
        environment: environment.map(|value| (variable, value)),
        file,
    };
    [
        (sources(None, None, None), false),
        (sources(Some(flag), None, None), true),
        (sources(None, Some("true"), None), true),
        (sources(None, Some("false"), None), false),
        (sources(None, None, Some(file_on)), true),
        (sources(None, None, Some(file_off)), false),
        (sources(None, Some("false"), Some(file_on)), false),
        (sources(None, Some("true"), Some(file_off)), true),
        (sources(Some(on), Some("false"), Some(file_off)), true),
        (sources(Some(off), Some("true"), Some(file_on)), false),
    ]
}

#[tokio::test]
async fn auto_create_follows_config_precedence() {
    for (sources, creates) in precedence_cases(
        ["--auto-create", "--auto-create=true", "--auto-create=false"],
        "HIGHWATER_AUTO_CREATE",
        ["auto_create = true", "auto_create = false"],
    ) {
        let guard = tempfile::tempdir().unwrap();
        let (data_dir, stderr) = (guard.path().join("data"), guard.path().join("log"));
        let mut command = sources.command(guard.path(), serve_args(&data_dir));
        let node = Node::spawn(&mut command, &stderr);
        let url = wait_until_ready(&data_dir).await;

        let one = send("POST", &format!("{url}/v1/sequences/one/leases"), "", &[]).await;
        let list = r#"[{"sequence":"several"}]"#;
        let several = send("POST", &format!("{url}/v1/leases"), list, &[]).await;

        let status = if creates { 201 } else { 404 };
        for answer in [one, several] {
            assert_eq!(answer.status, status, "{sources:?}: {}", answer.text);
        }
        node.kill().await;
    }
}

#[tokio::test]
async fn insecure_follows_config_precedence() {
    for (sources, insecure) in precedence_cases(
        ["--insecure", "--insecure=true", "--insecure=false"],
        "HIGHWATER_INSECURE",
        ["insecure = true", "insecure = false"],
    ) {
        let guard = tempfile::tempdir().unwrap();
        // A documentation address, which no machine has, so the node never listens.
        let arguments = ["serve", "--listen", "192.0.2.1:7101", "--data-dir"];
        let mut arguments = os_args(&arguments);
        arguments.push(guard.path().join("data").into());

        let output = run_to_exit(sources.command(guard.path(), arguments)).await;

        let said = String::from_utf8(output.stderr).unwrap();
        let (exit, text) = if insecure {
            (1, "cannot be listened on: give this machine that address")
        } else {
            (2, "is not loopback, and nothing protects it")
        };
        assert_eq!(output.status.code(), Some(exit), "{sources:?}: {said}");
        assert!(said.contains(text), "{sources:?}: {said}");
    }
}
