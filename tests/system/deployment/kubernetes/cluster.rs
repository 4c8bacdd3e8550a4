//! Test helper for a real one-node Kubernetes cluster, which `cluster.sh` runs.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::machine_state::MachineState;
use crate::support::command::{BINARY, ROOT};

/// The image that the page builds. The node also has it under the tag `next`.
pub(super) const IMAGE: &str =
    concat!("registry.example.com/highwater:", env!("CARGO_PKG_VERSION"));

/// The timeout of each command and each wait. A rolling update on a busy machine takes minutes.
const STEP_TIMEOUT: Duration = Duration::from_secs(400);
/// The interval between polls, each of which starts `kubectl`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const DIAGNOSIS: &str = "
    kubectl get pods,pvc,services --output wide
    kubectl events | tail -n 30
    for pod in $(kubectl get pods --output name); do kubectl logs --prefix --tail 20 $pod; done
    tail -n 10 ../kubelet.log";

/// The address families of the pods and Services.
#[derive(Clone, Copy)]
pub(super) enum Families {
    Ipv4,
    Ipv6,
    /// Both, with IPv4 as the primary family.
    DualStack,
}

/// A cluster whose namespace `prod` enforces the restricted Pod Security level. Dropping it removes
/// the cluster, and asserts that the machine is as it was.
pub(super) struct Cluster {
    /// The process of `cluster.sh`.
    process: Child,
    cgroup: String,
    before: MachineState,
    started: Instant,
}

impl Cluster {
    pub(super) fn start(families: Families, dns_cache: Duration) -> Self {
        let families = match families {
            Families::Ipv4 => "IPv4",
            Families::Ipv6 => "IPv6",
            Families::DualStack => "IPv4,IPv6",
        };
        // Under `cargo test`, the tests share a process.
        let suffix = rand::random::<u32>();
        let cgroup = format!("highwater-test-{}-kubernetes-{suffix}", std::process::id());
        let before = MachineState::read(&cgroup);
        let script = "tests/system/deployment/kubernetes/cluster.sh";
        let process = Command::new("unshare")
            .args(["--mount", "--net", script, &cgroup, BINARY, IMAGE, families])
            .arg(dns_cache.as_secs().to_string())
            .current_dir(ROOT)
            // If a signal kills the test's process group, the script must live on to clean up.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut cluster = Self {
            process,
            cgroup,
            before,
            started: Instant::now(),
        };
        let mut output = BufReader::new(cluster.process.stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "{script} has printed the reason above");
        cluster
    }

    /// Prints the step that the test begins.
    pub(super) fn log(&self, step: &str) {
        eprintln!("{} s: {step}", self.started.elapsed().as_secs());
    }

    /// Runs a bash script in the node's network. Its directory has a copy of the chart at the same
    /// path as the checkout, which is `$CHECKOUT`.
    pub(super) fn output(&self, script: &str) -> Output {
        Command::new("nsenter")
            .arg(format!("--mount=/proc/{}/ns/mnt", self.process.id()))
            .args(["nsenter", "--net=/run/kubernetes/net"])
            .args(["env", "--chdir=/run/kubernetes/clone", "timeout"])
            .arg(STEP_TIMEOUT.as_secs().to_string())
            .args(["bash", "-euo", "pipefail", "-c", script])
            // Other variables could select another cluster, or a proxy.
            .env_clear()
            .env("PATH", "/run/kubernetes/bin:/usr/sbin:/usr/bin")
            .env("HOME", "/run/home")
            .env("KUBECONFIG", "/run/kubernetes/kubeconfig")
            .env("CHECKOUT", ROOT)
            .output()
            .unwrap()
    }

    /// Runs a script that must succeed without a warning about Pod Security. Returns its trimmed
    /// standard output.
    #[track_caller]
    pub(super) fn sh(&self, script: &str) -> String {
        let output = self.output(script);
        let printed = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && !errors.contains("PodSecurity"),
            "{script}: {}\n{printed}{errors}",
            output.status
        );
        printed.trim().to_owned()
    }

    /// Runs a script that must fail and print `message` to standard error.
    #[track_caller]
    pub(super) fn assert_fails(&self, script: &str, message: &str) {
        let output = self.output(script);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{script}: {output:?}");
        assert!(errors.contains(message), "{script}: {errors}");
    }

    /// Returns the result of `kubectl get` with these arguments.
    pub(super) fn get(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.sh(&format!("kubectl get {arguments} --output json"))).unwrap()
    }

    /// Runs a script until it succeeds.
    #[track_caller]
    pub(super) fn wait_until(&self, script: &str) {
        wait_for(|| {
            let output = self.output(script);
            let state = format!("{script}: {output:?}");
            output.status.success().then_some(()).ok_or(state)
        });
    }
}

/// Polls until `poll` returns a value. On timeout, panics with the last error.
#[track_caller]
pub(super) fn wait_for<T>(mut poll: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match poll() {
            Ok(value) => return value,
            Err(state) => assert!(Instant::now() < deadline, "timed out: {state}"),
        }
        thread::sleep(POLL_INTERVAL);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() && matches!(self.process.try_wait(), Ok(None)) {
            let output = self.output(&format!("set +e; exec 2>&1; {DIAGNOSIS}"));
            eprintln!("{}", String::from_utf8_lossy(&output.stdout));
        }
        // Waiting closes standard input. It returns once the script has removed the cluster.
        let status = self.process.wait().unwrap();
        let after = MachineState::read(&self.cgroup);
        let changes = self.before.differences(&after);
        if thread::panicking() {
            eprintln!("changes to the machine: {changes:?}");
            return;
        }
        assert!(changes.is_empty(), "the machine changed: {changes:#?}");
        assert!(status.success(), "{status}");
    }
}
