//! Tests of the Compose file and the Containerfile. No container runs: the tests execute the same
//! commands as local processes, with directories in place of volumes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use highwater::chaos::ClaimedPort;
use serde_json::Value;
use tokio::process::Command;

use crate::support::cluster::FAST_ELECTIONS;
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until, wait_until_ready, with_args,
};

/// Reads a file of this repository.
fn file(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// Returns the strings of a JSON array.
fn strings(list: &Value) -> Vec<&str> {
    let strings = list.as_array().into_iter().flatten();
    strings.map(|text| text.as_str().unwrap()).collect()
}

/// The Compose services, run as local processes under one directory.
pub(crate) struct Compose {
    root: PathBuf,
    spec: Value,
    /// Two ports per node: API and peer.
    ports: Vec<ClaimedPort>,
}

impl Compose {
    /// Creates the volumes under `root`, runs the `keys` service, and runs `init` for each node.
    pub(crate) async fn set_up(root: &Path) -> Self {
        let described = serde_saphyr::from_str(&file("cluster/deploy/compose.yaml")).unwrap();
        let compose = Self {
            root: root.to_path_buf(),
            spec: described,
            ports: ClaimedPort::claim(6).unwrap(),
        };
        for volume in compose.spec["volumes"].as_object().unwrap().keys() {
            fs::create_dir(root.join(volume)).unwrap();
        }
        let members = file("cluster/deploy/compose.toml");
        fs::write(
            root.join("compose.toml"),
            compose.localize_addresses(&members),
        )
        .unwrap();
        compose.generate_keys().await;
        for service in ["node1", "node2", "node3"] {
            let output = run_to_exit(compose.run(service, &["init"])).await;
            assert!(output.status.success(), "{output:?}");
        }
        compose
    }

    async fn generate_keys(&self) {
        let keys = &self.spec["services"]["keys"];
        let words = [strings(&keys["entrypoint"]), strings(&keys["command"])].concat();
        let programs = Path::new(env!("CARGO_BIN_EXE_highwater")).parent().unwrap();
        let mut command = Command::new(words[0]);
        command
            .args(words[1..].iter().map(|word| self.localize("keys", word)))
            .env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
        let output = run_to_exit(command).await;
        assert!(output.status.success(), "{output:?}");
    }

    /// Replaces the nodes' container addresses in `text` with local ones.
    fn localize_addresses(&self, text: &str) -> String {
        let nodes = self.ports.chunks(2).zip(1..);
        nodes.fold(text.to_owned(), |text, (ports, id)| {
            let [api, peer] = [0, 1].map(|at: usize| ports[at].address().to_string());
            text.replace(&format!("node{id}:7101"), &api)
                .replace(&format!("node{id}:7201"), &peer)
        })
    }

    /// Rewrites a service's addresses, volume paths and ports in `text` to their local equivalents.
    pub(crate) fn localize(&self, service: &str, text: &str) -> String {
        let mut text = self.localize_addresses(text);
        for volume in strings(&self.spec["services"][service]["volumes"]) {
            let (source, target) = volume.split_once(':').unwrap();
            let source = self.root.join(source.trim_start_matches("./"));
            let target = target.trim_end_matches(":ro");
            text = text.replace(target, source.to_str().unwrap());
        }
        let id: Option<usize> = service.trim_start_matches("node").parse().ok();
        let Some(first) = id.map(|id| 2 * (id - 1)) else {
            return text;
        };
        let port = |at: usize| format!(":{}", self.ports[at].address().port());
        text.replace(":7101", &port(first))
            .replace(":7201", &port(first + 1))
    }

    /// Builds a `highwater` command with the environment of the service's container.
    pub(crate) fn run(&self, service: &str, arguments: &[&str]) -> Command {
        let mut command =
            highwater_command(arguments.iter().map(|word| self.localize(service, word)));
        let environment = self.spec["services"][service]["environment"].as_object();
        for (name, value) in environment.unwrap() {
            command.env(name, self.localize(service, value.as_str().unwrap()));
        }
        command
    }

    /// Starts a node service with these additional environment variables.
    pub(crate) fn start(&self, service: &str, settings: &[(&str, &str)]) -> Node {
        let stderr = self.root.join(format!("{service}.log"));
        let mut command = self.run(
            service,
            &strings(&self.spec["services"][service]["command"]),
        );
        // A new node that listens on a wildcard waits for old peers for 12 election timeouts.
        command.arg(FAST_ELECTIONS);
        Node::spawn(command.envs(settings.iter().copied()), &stderr)
    }

    /// Waits until the service's health check passes.
    pub(crate) async fn wait_until_healthy(&self, service: &str) {
        let check = strings(&self.spec["services"][service]["healthcheck"]["test"]);
        assert_eq!(check[..2], ["CMD", "highwater"]);
        wait_until("the health check passes", async || {
            run_to_exit(self.run(service, &check[2..]))
                .await
                .status
                .success()
        })
        .await;
    }
}

#[tokio::test]
async fn compose_file_starts_three_secured_nodes() {
    let guard = tempfile::tempdir().unwrap();
    let compose = Compose::set_up(guard.path()).await;

    let nodes = ["node1", "node2", "node3"].map(|service| compose.start(service, &[]));
    for service in ["node1", "node2", "node3"] {
        compose.wait_until_healthy(service).await;
    }
    let created = run_to_exit(compose.run("node1", &["sequence", "create", "photos"])).await;
    let granted = run_to_exit(compose.run("node2", &["lease", "photos"])).await;
    let mut stranger = compose.run("node3", &["lease", "photos"]);
    stranger.env_remove("HIGHWATER_TOKEN_FILE");
    let refused = run_to_exit(stranger).await;

    assert!(created.status.success(), "{created:?}");
    assert_eq!(granted.stdout, b"1 1\n", "{granted:?}");
    assert_eq!(refused.status.code(), Some(6), "{refused:?}");
    for secret in ["ca.key", "nodes.key", "cluster.secret", "admin.token"] {
        let found = fs::metadata(guard.path().join("keys").join(secret)).unwrap();
        assert_eq!(found.permissions().mode() & 0o777, 0o600, "{secret}");
    }
    for node in nodes {
        assert!(!node.log().contains("insecure"), "{}", node.log());
        assert!(node.terminate().await.success());
    }
}

#[tokio::test]
async fn compose_node_refuses_to_start_on_a_lost_volume() {
    let guard = tempfile::tempdir().unwrap();
    let compose = Compose::set_up(guard.path()).await;
    fs::remove_dir_all(guard.path().join("data1")).unwrap();

    let log = compose.start("node1", &[]).wait_until_failed().await;

    assert!(log.contains("--require-init forbids"), "{log}");
}

#[tokio::test]
async fn chaos_verifies_external_secured_cluster() {
    let guard = tempfile::tempdir().unwrap();
    let compose = Compose::set_up(guard.path()).await;
    let services = ["node1", "node2", "node3"];
    let _nodes = services.map(|service| compose.start(service, &[]));
    for service in services {
        compose.wait_until_healthy(service).await;
    }
    let urls = services.map(|service| format!("https://{service}:7101"));
    let target = ["chaos", "--duration", "1s", "--json", "--target"];
    let files = [
        "--token-file",
        "/keys/admin.token",
        "--ca-cert",
        "/keys/ca.crt",
    ];
    let run = async |files: &[&str]| {
        let mut command = compose.run("node1", &[&target[..], &[&urls.join(",")], files].concat());
        command
            .env_remove("HIGHWATER_TOKEN_FILE")
            .env_remove("HIGHWATER_CA_CERT");
        run_to_exit(command).await
    };

    let checked = run(&files).await;
    let unshown = run(&files[2..]).await;

    let summary: Value = serde_json::from_slice(&checked.stdout).unwrap();
    assert_eq!(summary["verdict"], "holds", "{checked:?}");
    let repeat = summary["repeat"].as_str().unwrap();
    let named = compose.localize("node1", &files.join(" "));
    assert!(repeat.ends_with(&named), "{repeat}");
    assert_eq!(unshown.status.code(), Some(1), "{unshown:?}");
}

#[test]
fn published_ports_match_listen_ports() {
    let described: Value = serde_saphyr::from_str(&file("cluster/deploy/compose.yaml")).unwrap();
    for service in ["node1", "node2", "node3"] {
        let service = &described["services"][service];
        let listen = service["environment"]["HIGHWATER_LISTEN"].as_str().unwrap();
        for published in strings(&service["ports"]) {
            let (at, port) = published.rsplit_once(':').unwrap();
            assert!(listen.ends_with(&format!(":{port}")), "{published}");
            assert!(at.starts_with("127.0.0.1:"), "{published}");
        }
        assert_eq!(service["read_only"], true);
        assert_eq!(service["cap_drop"][0], "ALL");
    }
}

#[test]
fn one_service_builds_the_image_for_all() {
    let described: Value = serde_saphyr::from_str(&file("cluster/deploy/compose.yaml")).unwrap();
    let services = described["services"].as_object().unwrap();
    let builders = services.iter().filter(|(_, it)| !it["build"].is_null());
    let builders: Vec<_> = builders.map(|(name, _)| name).collect();

    assert_eq!(builders, ["keys"]);
    for (name, service) in services {
        assert_eq!(service["image"], services["keys"]["image"], "{name}");
        assert_eq!(service["pull_policy"], "never", "{name}");
        let waits_for_image = service["depends_on"]["keys"].is_object();
        assert!(name == "keys" || waits_for_image, "{name}");
    }
}

/// Returns the arguments of each Containerfile instruction called `name`, in order.
fn instructions<'a>(text: &'a str, name: &str) -> Vec<&'a str> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    lines.collect()
}

#[tokio::test]
async fn containerfile_matches_package_and_sets_non_root_user() {
    let text = file("cluster/deploy/Containerfile");
    let manifest: toml::Value = toml::from_str(&file("Cargo.toml")).unwrap();

    let rust = manifest["workspace"]["package"]["rust-version"]
        .as_str()
        .unwrap();
    assert!(
        instructions(&text, "FROM")[0].contains(&format!("/rust:{rust}-")),
        "{rust}"
    );
    let built = format!(
        "--from=build /source/target/dist/{}",
        manifest["package"]["name"].as_str().unwrap()
    );
    let copied = instructions(&text, "COPY");
    assert!(
        copied[0] == ". ." && copied[1].starts_with(&built),
        "{copied:?}"
    );
    let user = instructions(&text, "USER").join("");
    assert!(
        user.split(':').all(|id| id.parse::<u32>().unwrap() > 0),
        "{user}"
    );
    // The build context excludes only paths that the repository also ignores.
    let left_out = format!(".git\n**/target\n{}", file(".gitignore"));
    for path in file(".dockerignore").lines() {
        assert!(
            left_out
                .lines()
                .any(|other| other.trim_start_matches('/') == path),
            "{path}"
        );
    }

    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    let words: Vec<String> = serde_json::from_str(instructions(&text, "CMD")[0]).unwrap();
    let words = words
        .iter()
        .map(|word| word.replace("/data", data_dir.to_str().unwrap()));
    let words: Vec<_> = words.map(Into::into).collect();
    assert_eq!(words[0], serve_args(&data_dir)[0]);
    let ports = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];
    let variables = instructions(&text, "ENV");
    let container = || {
        let mut command = highwater_command(with_args(words.clone(), &ports));
        command.envs(variables.iter().filter_map(|pair| pair.split_once('=')));
        command
    };
    let refused = String::from_utf8(run_to_exit(container()).await.stderr).unwrap();
    assert!(refused.contains("--require-init forbids"), "{refused}");
    let init = highwater_command(["init", "--data-dir", data_dir.to_str().unwrap()]);
    assert!(run_to_exit(init).await.status.success());
    let node = Node::spawn(&mut container(), &guard.path().join("stderr"));
    wait_until_ready(&data_dir).await;
    assert!(node.terminate().await.success());
}
