//! Starts nodes with every protocol enabled, and runs client programs against them.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use highwater::chaos::LocalCluster;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::cluster::{FAST_ELECTIONS, WAIT_TIMEOUT, program, three_nodes_with};
use crate::support::node::{
    Node, form_at_level_1, highwater_command, serve_args, wait_until, wait_until_ready, with_args,
};

/// The arguments that enable every protocol on a free port.
pub(crate) const LISTEN: [&str; 6] = [
    "--redis-listen=127.0.0.1:0",
    "--sentinel-listen=127.0.0.1:0",
    "--mysql-listen=127.0.0.1:0",
    "--postgres-listen=127.0.0.1:0",
    "--leaf-listen=127.0.0.1:0",
    "--tinyid-listen=127.0.0.1:0",
];

/// Flickr's statements that take a ticket.
pub(crate) const TAKE_TICKET: &str =
    "REPLACE INTO Tickets64 (stub) VALUES ('a'); SELECT LAST_INSERT_ID();";

/// Returns the address of a listener, such as `redis` or `api`, of the node with this directory.
pub(crate) fn address(data_dir: &Path, listener: &str) -> SocketAddr {
    let ready: Value =
        serde_json::from_slice(&fs::read(data_dir.join("ready.json")).unwrap()).unwrap();
    ready[listener].as_str().unwrap().parse().unwrap()
}

/// Starts three nodes with every protocol enabled. A restarted node gets new ports.
pub(crate) async fn three_nodes(directory: &Path) -> LocalCluster {
    three_nodes_with(directory, program(), &LISTEN).await
}

/// Starts [`three_nodes`] with [`FAST_ELECTIONS`].
pub(crate) async fn three_nodes_with_fast_elections(directory: &Path) -> LocalCluster {
    let flags = [&LISTEN[..], &[FAST_ELECTIONS]].concat();
    three_nodes_with(directory, program(), &flags).await
}

/// One node with every protocol enabled.
pub(crate) struct Server {
    pub(crate) node: Node,
    directory: TempDir,
    scheme: &'static str,
}

impl Server {
    /// Starts a node without TLS and tokens.
    pub(crate) async fn start(arguments: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), "http", arguments).await
    }

    /// Starts a node whose cluster was formed at feature level 1.
    pub(crate) async fn start_upgraded() -> Self {
        let directory = tempfile::tempdir().unwrap();
        form_at_level_1(&directory.path().join("data")).await;
        Self::start_in(directory, "http", &[]).await
    }

    /// Starts a node with TLS and tokens. Its directory has `ca.crt`, `admin.token`, and the logs
    /// `audit` and `grants`. Leaf leases under the admin token.
    pub(crate) async fn start_secure(arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        for command in [
            "cert ca --dir .",
            "cert node 127.0.0.1 localhost --name node --dir .",
            "token generate --out admin.token",
        ] {
            run(highwater_command(command.split(' ')).current_dir(&directory)).await;
        }
        let security = [
            "--tls-cert=node.crt",
            "--tls-key=node.key",
            "--admin-token-file=admin.token",
            "--leaf-token-file=admin.token",
            "--audit-log=audit",
            "--grant-log=grants",
        ];
        Self::start_in(directory, "https", &[&security[..], arguments].concat()).await
    }

    /// Starts a node with tokens but without TLS, for tests that write a protocol by hand.
    pub(crate) async fn start_with_tokens(arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut generate = highwater_command("token generate --out admin.token".split(' '));
        run(generate.current_dir(&directory)).await;
        let tokens = [
            "--admin-token-file=admin.token",
            "--leaf-token-file=admin.token",
        ];
        Self::start_in(directory, "http", &[&tokens[..], arguments].concat()).await
    }

    /// Starts the process, and waits until it has published its ports.
    async fn spawn_in(directory: TempDir, scheme: &'static str, more: &[&str]) -> Self {
        let data_dir = directory.path().join("data");
        let arguments = with_args(with_args(serve_args(&data_dir), &LISTEN), more);
        let mut command = highwater_command(arguments);
        let node = Node::spawn(
            command.current_dir(&directory),
            &directory.path().join("log"),
        );
        let mut server = Self {
            node,
            directory,
            scheme,
        };
        wait_until("the node has started", async || {
            assert!(
                server.node.child.try_wait().unwrap().is_none(),
                "{}",
                server.node.log()
            );
            data_dir.join("ready.json").exists()
        })
        .await;
        server
    }

    async fn start_in(directory: TempDir, scheme: &'static str, more: &[&str]) -> Self {
        let server = Self::spawn_in(directory, scheme, more).await;
        if scheme == "http" {
            wait_until_ready(&server.path("data")).await;
        } else {
            // The tests' HTTP client has no TLS.
            server.cli("wait --ready").await;
        }
        server
    }

    /// Shuts the node down gracefully, which flushes its logs.
    pub(crate) async fn stop(&mut self) {
        self.node.signal(Signal::TERM);
        assert!(self.node.wait_for_exit().await.success());
    }

    /// Starts a stopped node on new ports. `arguments` replace all earlier ones.
    pub(crate) async fn start_again(self, arguments: &[&str]) -> Self {
        // A restored directory has no such file.
        fs::remove_file(self.path("data/ready.json")).ok();
        Self::start_in(self.directory, self.scheme, arguments).await
    }

    /// Starts a stopped node with a free-space threshold of 1 TiB, and waits until it serves reads.
    pub(crate) async fn start_with_full_disk(self) -> Self {
        fs::remove_file(self.path("data/ready.json")).unwrap();
        let full = ["--disk-free-mib-min=1048576"];
        let server = Self::spawn_in(self.directory, self.scheme, &full).await;
        server.cli("sequence list").await;
        server
    }

    /// Returns the path of a file in the node's working directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn address(&self, listener: &str) -> SocketAddr {
        address(&self.path("data"), listener)
    }

    /// Runs a `highwater` command as the admin, and returns its output.
    pub(crate) async fn cli(&self, arguments: &str) -> String {
        let mut command = highwater_command(arguments.split(' '));
        command.env(
            "HIGHWATER_URL",
            format!("{}://{}", self.scheme, self.address("api")),
        );
        if self.scheme == "https" {
            command.env("HIGHWATER_CA_CERT", "ca.crt");
        }
        if self.path("admin.token").exists() {
            command.env("HIGHWATER_TOKEN_FILE", "admin.token");
        }
        run(command.current_dir(&self.directory)).await
    }

    /// Returns the secret in the file `NAME.token`.
    pub(crate) fn token(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.token")))
            .unwrap()
            .trim()
            .to_owned()
    }

    /// Creates a token with options such as `--scope lease:photos`, and returns its secret.
    pub(crate) async fn create_token(&self, name: &str, options: &str) -> String {
        self.cli(&format!("token create {name} {options} --out {name}.token"))
            .await;
        self.token(name)
    }
}

/// Runs a program that must succeed, and returns its standard output without the final newline.
pub(crate) async fn run(command: &mut Command) -> String {
    let output = timeout(
        WAIT_TIMEOUT,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await;
    let output = output.expect("the program must exit").unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{command:?}: {}\n{stdout}\n{stderr}",
        output.status
    );
    stdout.trim_end().to_owned()
}

/// Splits a transcript into its clients. Each has a name and the statements that it sends.
pub(crate) fn transcript_clients(transcript: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    transcript.split("\n\n").skip(1).map(|section| {
        let mut lines = section.lines();
        (lines.next().unwrap(), lines.collect())
    })
}

/// Returns the arguments of each `highwater` command that an error message quotes.
pub(crate) fn suggested_commands(message: &str) -> impl Iterator<Item = &str> {
    (message.split('`')).filter_map(|part| part.strip_prefix("highwater "))
}
