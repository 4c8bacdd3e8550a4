//! Tests of the shipped systemd unit: `systemd-analyze` accepts it, and its command line starts a
//! working node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use highwater::RangeCount;
use highwater::chaos::ClaimedPort;
use highwater::client::Client;
use highwater::wire::CreateBody;
use highwater_common::isolation::isolated_command;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::net::UnixDatagram;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::client::client_builder;
use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::node::{
    Node, cluster_file, highwater_command, run_to_exit, wait_until, wrapped_command,
};

/// Reads one of the deployment files.
fn file(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/deploy");
    fs::read_to_string(folder.join(name)).unwrap()
}

/// The highest exposure that `systemd-analyze security` may report, in tenths. A node needs network
/// and disk access.
const EXPOSURE_MAX: &str = "15";

/// Number of log entries that triggers a snapshot.
const SNAPSHOT_ENTRIES: usize = 100;

/// Returns the values of `key` in the unit file, in order.
fn unit_values(key: &str) -> Vec<String> {
    let unit = file("highwater.service");
    let unit = unit.replace("\\\n", " ");
    let pairs = unit.lines().filter_map(|line| line.split_once('='));
    let found = pairs.filter(|(name, _)| *name == key);
    found.map(|(_, value)| value.to_owned()).collect()
}

/// The file layout that the unit expects, under a temporary root.
struct Machine {
    root: PathBuf,
    /// The nodes' ports, claimed until this is dropped.
    ports: Vec<ClaimedPort>,
}

impl Machine {
    /// Sets up the machine of node 1 in a cluster of `nodes` nodes.
    async fn set_up(root: &Path, nodes: u64) -> Self {
        let ids: Vec<u64> = (1..=nodes).collect();
        let cluster = root.join("cluster.toml");
        let ports = cluster_file(&cluster, &ids);
        let settings =
            format!("cluster = {cluster:?}\nnode = 1\nsnapshot_entries = {SNAPSHOT_ENTRIES}\n");
        fs::write(root.join("node.toml"), settings).unwrap();
        fs::create_dir_all(root.join("log/highwater")).unwrap();
        let machine = Self {
            root: root.to_path_buf(),
            ports,
        };
        machine.create_credentials().await;
        let mut init = highwater_command(["init", "--data-dir"]);
        init.arg(machine.data_dir());
        assert!(run_to_exit(init).await.status.success());
        machine
    }

    /// Creates the credentials that the unit loads.
    async fn create_credentials(&self) {
        let directory = self.root.join("credentials");
        let directory = directory.to_str().unwrap();
        let node = [
            "cert",
            "node",
            "127.0.0.1",
            "--name",
            "tls",
            "--dir",
            directory,
        ];
        let token = format!("{directory}/admin.token");
        let token = ["token", "generate", "--out", &token];
        for arguments in [&["cert", "ca", "--dir", directory][..], &node, &token] {
            assert!(
                run_to_exit(highwater_command(arguments))
                    .await
                    .status
                    .success()
            );
        }
        let secret = self.root.join("credentials/cluster.secret");
        fs::write(&secret, "a secret that is long enough for every cluster").unwrap();
        fs::set_permissions(secret, Permissions::from_mode(0o400)).unwrap();
        for credential in unit_values("LoadCredential") {
            let (name, _) = credential.split_once(':').unwrap();
            assert!(self.root.join("credentials").join(name).is_file(), "{name}");
        }
    }

    /// Returns a client of node 1.
    fn client(&self) -> Client {
        let url = format!("https://{}", self.ports[0].address());
        let credentials = self.root.join("credentials");
        let client = client_builder([url])
            .ca_certificate(credentials.join("ca.crt"))
            .token_file(credentials.join("admin.token"));
        client.build().unwrap()
    }

    fn data_dir(&self) -> PathBuf {
        self.root.join("highwater")
    }

    /// Builds the unit's `ExecStart` command, run under `wrapper` unless that is empty.
    fn exec_start(&self, wrapper: &[String]) -> Command {
        let line = unit_values("ExecStart").join(" ");
        let root = self.root.display().to_string();
        let line = line.replace("/etc/highwater", &root).replace("%S", &root);
        let line = line.replace("%L", &format!("{root}/log"));
        let line = line.replace("${CREDENTIALS_DIRECTORY}", &format!("{root}/credentials"));
        let mut command = wrapped_command(wrapper, line.split_whitespace().skip(1));
        for variable in unit_values("Environment") {
            command.envs(variable.split_once('='));
        }
        command
    }
}

/// A stand-in for systemd's notification socket.
struct Supervisor {
    socket: UnixDatagram,
    path: PathBuf,
}

impl Supervisor {
    fn bind(path: PathBuf) -> Self {
        let socket = UnixDatagram::bind(&path).unwrap();
        Self { socket, path }
    }

    fn start(&self, mut command: Command, log: &Path) -> Node {
        command
            .env("NOTIFY_SOCKET", &self.path)
            .env("WATCHDOG_USEC", "60000");
        Node::spawn(&mut command, log)
    }

    async fn wait_for_notification(&self, text: &str) {
        let reported = async {
            let mut message = [0; 512];
            loop {
                let length = self.socket.recv(&mut message).await.unwrap();
                if &message[..length] == text.as_bytes() {
                    return;
                }
            }
        };
        timeout(WAIT_TIMEOUT, reported).await.expect(text);
    }
}

#[tokio::test]
async fn node_sends_ready_watchdog_and_stopping_notifications() {
    let guard = tempfile::tempdir().unwrap();
    let machine = Machine::set_up(guard.path(), 1).await;
    let supervisor = Supervisor::bind(guard.path().join("notify"));

    let node = supervisor.start(machine.exec_start(&[]), &guard.path().join("stderr"));

    supervisor
        .wait_for_notification("READY=1\nSTATUS=node 1\n")
        .await;
    assert!(machine.data_dir().join("ready.json").is_file());
    for _ in 0..3 {
        supervisor.wait_for_notification("WATCHDOG=1\n").await;
    }
    assert!(node.terminate().await.success());
    supervisor.wait_for_notification("STOPPING=1\n").await;
}

#[tokio::test]
async fn node_notifies_ready_while_waiting_for_bootstrap() {
    let guard = tempfile::tempdir().unwrap();
    let machine = Machine::set_up(guard.path(), 3).await;
    let supervisor = Supervisor::bind(guard.path().join("notify"));

    let node = supervisor.start(machine.exec_start(&[]), &guard.path().join("stderr"));

    let waits = "READY=1\nSTATUS=waiting for the other cluster members\n";
    supervisor.wait_for_notification(waits).await;
    assert!(!machine.data_dir().join("ready.json").exists());
    node.kill().await;
}

#[tokio::test]
async fn unit_refuses_to_start_on_a_lost_volume() {
    let guard = tempfile::tempdir().unwrap();
    let machine = Machine::set_up(guard.path(), 1).await;
    fs::remove_dir_all(machine.data_dir()).unwrap();

    let output = run_to_exit(machine.exec_start(&[])).await;

    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("contains no cluster data"), "{error}");
    // The unit restarts after this code, so the node starts once its volume is mounted.
    assert_eq!(output.status.code(), Some(1));
}

#[tokio::test]
#[ignore = "needs systemd: run scripts/test-release"]
async fn unit_passes_systemd_verify_and_security_checks() {
    let guard = tempfile::tempdir().unwrap();
    let unit = guard.path().join("highwater.service");
    let program = env!("CARGO_BIN_EXE_highwater");
    let text = file("highwater.service").replace("/usr/local/bin/highwater", program);
    fs::write(&unit, text).unwrap();
    let analyzed = async |arguments: &[&str]| {
        let mut command = Command::from(isolated_command("systemd-analyze"));
        command.args(arguments).arg(&unit);
        let output = run_to_exit(command).await;
        let stderr = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        (output.status.success(), stderr)
    };

    let (verified, [_, complaints]) = analyzed(&["verify"]).await;
    let threshold = format!("--threshold={EXPOSURE_MAX}");
    let checked = ["security", "--offline=yes", "--no-pager", &threshold];
    let (hardened, [report, _]) = analyzed(&checked).await;

    assert_eq!((verified, complaints.as_str()), (true, ""));
    assert!(hardened, "{report}");
}

/// Returns the system calls that the unit's filter allows, with systemd's `@` sets expanded.
async fn allowed_calls() -> BTreeSet<String> {
    let mut command = Command::from(isolated_command("systemd-analyze"));
    command.args(["syscall-filter", "--no-pager"]);
    let text = String::from_utf8(run_to_exit(command).await.stdout).unwrap();
    let mut sets: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut set = "";
    for line in text.lines().filter(|line| !line.trim().starts_with('#')) {
        if line.starts_with('@') {
            set = line;
        } else if !line.trim().is_empty() {
            sets.entry(set).or_default().push(line.trim());
        }
    }
    let mut allowed = BTreeSet::new();
    for value in unit_values("SystemCallFilter") {
        let named = value.trim_start_matches('~');
        let mut open: Vec<&str> = named.split_whitespace().collect();
        while let Some(name) = open.pop() {
            match sets.get(name) {
                Some(members) => open.extend(members),
                None if value.starts_with('~') => drop(allowed.remove(name)),
                None => drop(allowed.insert(name.to_owned())),
            }
        }
    }
    allowed
}

#[tokio::test]
#[ignore = "needs strace and systemd: run scripts/test-release"]
async fn syscall_filter_allows_every_traced_call() {
    let guard = tempfile::tempdir().unwrap();
    let machine = Machine::set_up(guard.path(), 1).await;
    let calls = guard.path().join("calls");
    let log = guard.path().join("stderr");
    let strace = ["strace", "-f", "-c", "-o", &calls.display().to_string()].map(Into::into);

    let mut command = machine.exec_start(&strace);
    command.stderr(fs::File::create(&log).unwrap());
    let mut child = command.spawn().unwrap();
    let client = machine.client();
    let photos = "photos".parse().unwrap();
    let settings = CreateBody::default();
    wait_until("the node accepts requests", async || {
        client.create_sequence(&photos, &settings).await.is_ok()
    })
    .await;
    for _ in 0..SNAPSHOT_ENTRIES {
        client.lease(&photos, RangeCount::ONE).await.unwrap();
    }
    let snapshots = machine.data_dir().join("snapshots");
    wait_until("a snapshot is taken", async || {
        fs::read_dir(&snapshots).is_ok_and(|mut files| files.next().is_some())
    })
    .await;
    let ready = fs::read_to_string(machine.data_dir().join("ready.json")).unwrap();
    let ready: Value = serde_json::from_str(&ready).unwrap();
    let pid = i32::try_from(ready["pid"].as_i64().unwrap()).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
    assert!(
        timeout(WAIT_TIMEOUT, child.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );

    let calls = fs::read_to_string(&calls).unwrap();
    let made = calls.lines().skip(2).filter(|line| !line.starts_with('-'));
    let mut made: BTreeSet<_> = made
        .filter_map(|line| line.split_whitespace().last())
        .collect();
    assert!(
        made.remove("total") && made.contains("fdatasync"),
        "{calls}"
    );
    let allowed = allowed_calls().await;
    let denied: Vec<_> = made
        .into_iter()
        .filter(|call| !allowed.contains(*call))
        .collect();
    assert!(denied.is_empty(), "{denied:?}");
}
