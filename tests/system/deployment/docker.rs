//! Test helper for a private Docker daemon, and for Podman with private storage.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use crate::support::command::{ROOT, run};
use crate::support::node::wait_until;

/// A Docker daemon without images. Starting one needs root and a private network namespace.
pub(super) struct Docker {
    /// The `unshare` process, whose child is process 1 of the daemon's namespaces.
    process: Child,
    /// The name of the containers' parent cgroup.
    cgroup: String,
}

impl Docker {
    pub(super) async fn start() -> Self {
        let cgroup = format!("highwater-test-{}-docker", std::process::id());
        let process = Command::new("unshare")
            .args(["--pid", "--kill-child", "--mount-proc"])
            .args(["sh", "tests/system/deployment/docker.sh", &cgroup])
            .current_dir(ROOT)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut docker = Self { process, cgroup };
        let mut lines = BufReader::new(docker.process.stdout.take().unwrap()).lines();
        assert_eq!(lines.next().unwrap().unwrap(), "mounted");
        docker.wait_until("docker version").await;
        docker
    }

    /// Returns a command that runs a bash script in the checkout, in the daemon's namespaces.
    pub(super) fn shell(&self, script: &str) -> Command {
        let namespaces = format!("/proc/{}/ns", self.process.id());
        // Other variables could select another daemon or storage.
        let inherited = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME"];
        let mut shell = Command::new("nsenter");
        shell
            .arg(format!("--mount={namespaces}/mnt"))
            .arg(format!("--pid={namespaces}/pid_for_children"))
            .args(["env", "--chdir", ROOT, "bash", "-euc", script])
            .env_clear()
            .envs(std::env::vars().filter(|(name, _)| inherited.contains(&name.as_str())))
            .env("DOCKER_HOST", "unix:///run/test-docker.sock")
            .env("DOCKER_CONFIG", "/run/client")
            .env("COMPOSE_FILE", "cluster/deploy/compose.yaml")
            .env("STORAGE_DRIVER", "overlay")
            .env("TMPDIR", "/run");
        shell
    }

    /// Runs a script that must succeed, and returns its trimmed standard output.
    pub(super) fn sh(&self, script: &str) -> String {
        run(&mut self.shell(script)).trim().to_owned()
    }

    /// Runs a script that must exit with `code` and print `message` to standard error.
    pub(super) fn assert_fails(&self, script: &str, code: i32, message: &str) {
        let output = self.shell(script).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{script}: {output:?}");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains(message), "{script}: {errors}");
    }

    /// Runs a script until it succeeds.
    pub(super) async fn wait_until(&self, script: &str) {
        let succeeds = async || self.shell(script).output().unwrap().status.success();
        wait_until(script, succeeds).await;
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            drop(self.shell("docker-compose logs --tail 40 >&2").status());
        }
        // Waiting closes standard input. It returns once every process in the namespace has exited.
        drop(self.process.wait());
        let mut find = Command::new("find");
        find.args(["/sys/fs/cgroup", "-type", "d", "-path"]);
        find.arg(format!("*/{}*", self.cgroup)).arg("-delete");
        drop(find.status());
    }
}
