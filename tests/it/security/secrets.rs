//! Tests that secrets never appear in logs, errors, metrics, process arguments, backups or data
//! files, even on error paths.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use highwater::chaos::ClaimedPort;
use highwater_common::isolation::isolated_command;
use memchr::memmem;
use tokio::process::Command;

use super::tls::write_secret;
use crate::support::node::{
    Node, cluster_file, highwater_command, member_args, read_tree, run_to_exit, wait_until,
};

/// Files whose contents must not appear anywhere else.
const SECRETS: [&str; 6] = [
    "admin.token",
    "worker.token",
    "rotated.token",
    "ca.key",
    "node.key",
    "cluster.secret",
];

/// The lines of each secret file, both as text and as a `Debug`-formatted list of bytes.
struct Secrets(BTreeMap<&'static str, Vec<String>>);

impl Secrets {
    fn read(keys: &Path) -> Self {
        let read = |name| fs::read_to_string(keys.join(name)).unwrap();
        Self(SECRETS.map(|name| (name, encodings(&read(name)))).into())
    }

    /// Returns the names of the secrets of which any line occurs in `bytes`.
    fn leaked_in(&self, bytes: &[u8]) -> Vec<&'static str> {
        let is_shown = |text: &String| memmem::find(bytes, text.as_bytes()).is_some();
        let shown = self
            .0
            .iter()
            .filter(|(_, lines)| lines.iter().any(is_shown));
        shown.map(|(name, _)| *name).collect()
    }
}

fn encodings(secret: &str) -> Vec<String> {
    // PEM boundary lines are not secret. Nor is the third line of a P-256 key, which holds only a
    // part of the public key, and can therefore occur in the certificate.
    let lines = secret.lines().filter(|line| !line.starts_with("-----"));
    let both = lines.take(2).flat_map(|line| {
        let numbers = format!("{:?}", line.as_bytes());
        [line.to_owned(), numbers[1..numbers.len() - 1].to_owned()]
    });
    both.collect()
}

/// A simulated operator, with all the output that it has received.
struct Operator {
    url: String,
    keys: PathBuf,
    outputs: Vec<(String, Vec<u8>)>,
    /// The nodes' ports, claimed until this is dropped.
    _ports: Vec<ClaimedPort>,
}

impl Operator {
    /// Runs the CLI with the token in the file `token`, and returns its exit code.
    async fn run(&mut self, token: &str, arguments: &[&str]) -> Option<i32> {
        let mut command = highwater_command(arguments);
        command
            .env("HIGHWATER_URL", &self.url)
            .env("HIGHWATER_CA_CERT", self.keys.join("ca.crt"))
            .env("HIGHWATER_TOKEN_FILE", self.keys.join(token))
            .current_dir(&self.keys);
        let output = run_to_exit(command).await;
        let received = [output.stdout, output.stderr].concat();
        self.outputs.push((arguments.join(" "), received));
        output.status.code()
    }

    /// Sends an HTTP request with this token through `curl`, and returns the status line.
    async fn request(&mut self, token: &str, method: &str, path: &str) -> String {
        let mut command = Command::from(isolated_command("curl"));
        command
            .args(["-sS", "-i", "--cacert", "ca.crt", "-X", method, "-H"])
            .arg(format!("Authorization: Bearer {token}"))
            .arg(format!("{}{path}", self.url))
            .current_dir(&self.keys);
        let answer = run_to_exit(command).await.stdout;
        let text = String::from_utf8_lossy(&answer);
        let status = text.lines().next().unwrap_or_default().to_owned();
        self.outputs.push((method.to_owned(), answer));
        status
    }
}

/// Starts three nodes with trace logging and every kind of secret.
async fn start(root: &Path) -> ([Node; 3], Operator) {
    let file = root.join("cluster.toml");
    let ports = cluster_file(&file, &[1, 2, 3]);
    let keys = root.join("keys");
    fs::create_dir(&keys).unwrap();
    let mut operator = Operator {
        url: format!("https://{}", ports[0].address()),
        keys: keys.clone(),
        outputs: Vec::new(),
        _ports: ports,
    };
    let node = ["cert", "node", "127.0.0.1", "--name", "node"];
    for made in [&["cert", "ca"][..], &node] {
        assert_eq!(operator.run("none", made).await, Some(0));
    }
    write_secret(&keys.join("cluster.secret"), &["k7"]);
    let nodes = [1, 2, 3].map(|id| {
        let stderr = root.join(format!("{id}.log"));
        let mut command =
            highwater_command(member_args(&file, id, &root.join(format!("data{id}"))));
        command
            .env("HIGHWATER_LOG", "trace")
            .env("HIGHWATER_AUDIT_LOG", root.join(format!("{id}.audit")))
            .env("HIGHWATER_ADMIN_TOKEN_FILE", keys.join("admin.token"))
            .env("HIGHWATER_TLS_CERT", keys.join("node.crt"))
            .env("HIGHWATER_TLS_KEY", keys.join("node.key"))
            .env("HIGHWATER_CLUSTER_SECRET_FILE", keys.join("cluster.secret"));
        Node::spawn(&mut command, &stderr)
    });
    (nodes, operator)
}

/// Asserts that only the owner can access the secrets, audit logs and data directories.
fn assert_owner_only(root: &Path) {
    let keys = SECRETS.map(|name| root.join("keys").join(name));
    let logs = [1, 2, 3].map(|id| root.join(format!("{id}.audit")));
    let data = [1, 2, 3].map(|id| root.join(format!("data{id}")));
    for path in [&keys[..], &logs, &data].concat() {
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}

/// Runs typical operator commands, some of which must fail.
async fn operate(operator: &mut Operator) {
    let scope = ["--scope", "lease:photos", "--out"];
    for name in ["worker", "rotated"] {
        let file = format!("{name}.token");
        let create = [&["token", "create", name], &scope[..], &[&file]].concat();
        assert_eq!(operator.run("admin.token", &create).await, Some(0));
    }
    let create = ["sequence", "create", "photos"];
    let lease = ["lease", "photos"];
    for (token, arguments, exit) in [
        ("admin.token", &create[..], 0),
        ("worker.token", &lease, 0),
        ("worker.token", &create, 6),
        ("admin.token", &["token", "revoke", "rotated"], 0),
        ("rotated.token", &lease, 6),
        ("admin.token", &["backup", "../backup"], 0),
    ] {
        let code = operator.run(token, arguments).await;
        assert_eq!(code, Some(exit), "{arguments:?}");
    }
}

/// Truncates each file that the node reloads, waits for the reload errors and restores the files.
/// The errors must not quote the contents.
async fn trigger_reload_errors(operator: &Operator, node: &Node) {
    let files = ["node.key", "cluster.secret"].map(|name| operator.keys.join(name));
    let whole = files.each_ref().map(|path| fs::read(path).unwrap());
    for (path, bytes) in files.iter().zip(&whole) {
        fs::write(path, &bytes[..bytes.len() / 4]).unwrap();
    }
    let reported = "certificate or secret reload failed; keeping the previous one";
    node.wait_until_logged(reported, files.len()).await;
    for (path, bytes) in files.iter().zip(&whole) {
        fs::write(path, bytes).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs curl: run scripts/test-system"]
async fn secrets_do_not_leak_into_output_or_files() {
    let guard = tempfile::tempdir().unwrap();
    let (nodes, mut operator) = start(guard.path()).await;
    let ready = ["wait", "--ready", "--members", "3"];
    wait_until("the cluster is ready", async || {
        operator.run("admin.token", &ready).await == Some(0)
    })
    .await;

    operate(&mut operator).await;
    let secrets = Secrets::read(&operator.keys);
    // A secret that a client puts in a path may appear at most in the response to that client.
    let admin = fs::read_to_string(operator.keys.join("admin.token")).unwrap();
    let token = format!("/v1/tokens/{}", admin.trim());
    let metrics = operator.request(admin.trim(), "GET", "/metrics").await;
    let refused = operator.request("x", "DELETE", &token).await;
    trigger_reload_errors(&operator, &nodes[0]).await;
    for node in &nodes {
        let path = format!("/proc/{}/cmdline", node.child.id().unwrap());
        operator
            .outputs
            .push((path.clone(), fs::read(path).unwrap()));
    }
    for node in nodes {
        assert!(node.terminate().await.success());
    }

    assert_eq!(metrics, "HTTP/1.1 200 OK");
    assert_eq!(refused, "HTTP/1.1 401 Unauthorized");
    assert_owner_only(guard.path());
    let files = read_tree(guard.path())
        .into_iter()
        .map(|(path, (_, bytes))| (path, bytes));
    let (kept, written): (Vec<_>, Vec<_>) =
        files.partition(|(path, _)| path.starts_with(&operator.keys));
    let found = kept.iter().map(|(_, bytes)| secrets.leaked_in(bytes).len());
    assert_eq!(
        found.sum::<usize>(),
        SECRETS.len(),
        "each secret must be found in its own file"
    );
    let written = written
        .into_iter()
        .map(|(path, bytes)| (path.display().to_string(), bytes));
    for (what, bytes) in written.chain(operator.outputs) {
        assert_eq!(secrets.leaked_in(&bytes), [""; 0], "{what}");
    }
}

#[test]
fn leak_check_finds_single_lines_and_byte_lists() {
    let key = "-----BEGIN PRIVATE KEY-----\nMIGHAgEA\nOhRANCAA\n-----END PRIVATE KEY-----\n";
    let secrets = Secrets(BTreeMap::from([("key", encodings(key))]));
    let list = format!("Files {{ key: {:?} }}", key.as_bytes());
    for (written, is_found) in [
        ("\0\u{1}MIGHAgEA\0", true),
        ("error=\"OhRANCAA\"", true),
        (&list, true),
        ("-----BEGIN PRIVATE KEY-----", false),
        ("MIGHAgE OhRANCA", false),
    ] {
        let shown = secrets.leaked_in(written.as_bytes());
        assert_eq!(!shown.is_empty(), is_found, "{written}");
    }
}
