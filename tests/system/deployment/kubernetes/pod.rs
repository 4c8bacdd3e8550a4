//! Runs a pod specification as a kubelet would: with its own network and root directory, and with
//! the specification's user, variables and volumes.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;
use tokio::process::Command;

use crate::support::node::{Node, run_to_exit};

const CONTAINERFILE: &str = include_str!("../../../../cluster/deploy/Containerfile");
/// The number of restarts after which a pod counts as being in a crash loop.
const RESTARTS_MAX: u32 = 2;

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

pub(super) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Runs a shell script in a directory.
pub(super) fn shell(directory: &Path, script: &str) {
    let mut shell = std::process::Command::new("sh");
    let output = shell
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// The machine that runs the pods. Its directory has the `hosts` file, and a subdirectory for each
/// Secret in `secrets` and each volume in `claims`.
pub(super) struct Machine {
    pub(super) directory: PathBuf,
    /// The last byte of the last IP address that was assigned.
    last_address: u8,
}

impl Machine {
    /// Creates the pod network, and makes the hosts file the only source of names. The caller must
    /// be in private mount and network namespaces.
    pub(super) fn new(directory: &Path) -> Self {
        shell(
            directory,
            "mkdir secrets claims pods
            touch hosts
            echo 'hosts: files' > nsswitch.conf
            mount --bind hosts /etc/hosts
            mount --bind nsswitch.conf /etc/nsswitch.conf
            mount -t tmpfs tmpfs /run
            ip link set lo up
            ip link add name pods address 02:00:00:00:00:01 type bridge
            ip address add 10.77.0.1/24 dev pods
            ip link set pods up",
        );
        Self {
            directory: directory.to_owned(),
            last_address: 1,
        }
    }

    /// Creates a pod with a new IP address, but does not start its container.
    pub(super) fn create_pod(&mut self, name: &str, template: &Value) -> Pod {
        self.last_address += 1;
        let number = self.last_address;
        let pod = Pod {
            name: name.to_owned(),
            address: format!("10.77.0.{number}"),
            spec: template["spec"].clone(),
            machine: self.directory.clone(),
            sandbox: format!("pod{number}"),
            process: None,
            restarts: 0,
        };
        let Pod {
            sandbox, address, ..
        } = &pod;
        let script = format!(
            "ip netns add {sandbox}
            ip link add name {sandbox} type veth peer name eth0 netns {sandbox}
            ip link set {sandbox} master pods up
            ip -n {sandbox} address add {address}/24 dev eth0
            ip -n {sandbox} link set eth0 up
            ip -n {sandbox} link set lo up
            umask 022
            mkdir pods/{sandbox}
            cd pods/{sandbox}
            mkdir etc opt usr dev proc
            touch etc/hosts opt/highwater
            cp ../../nsswitch.conf etc
            ln -s usr/bin usr/sbin usr/lib usr/lib64 .
            {}",
            pod.volume_script()
        );
        shell(&self.directory, &script);
        pod
    }
}

/// A pod with one container. Dropping it kills the container and removes the pod's IP address.
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) address: String,
    spec: Value,
    machine: PathBuf,
    /// The name of the pod's network namespace, interface and root directory.
    sandbox: String,
    pub(super) process: Option<Node>,
    restarts: u32,
}

impl Pod {
    fn container(&self) -> &Value {
        &self.spec["containers"][0]
    }

    /// Returns each mount's path, relative to the root directory, and its volume.
    fn mounts(&self) -> impl Iterator<Item = (&str, &Value)> {
        list(&self.container()["volumeMounts"]).map(|mount| {
            let volume = list(&self.spec["volumes"]).find(|volume| volume["name"] == mount["name"]);
            (
                text(&mount["mountPath"]).trim_start_matches('/'),
                volume.unwrap(),
            )
        })
    }

    /// Returns the directory of a writable volume. An `emptyDir` is a claim that only this pod uses.
    fn claim_directory(&self, volume: &Value) -> Option<String> {
        let own = volume.get("emptyDir").map(|_| self.sandbox.as_str());
        let name = own.or(volume["persistentVolumeClaim"]["claimName"].as_str())?;
        Some(format!("{}/claims/{name}", self.machine.display()))
    }

    /// Returns a script that prepares the volumes with the owners and modes that `fsGroup` causes.
    fn volume_script(&self) -> String {
        let group = &self.spec["securityContext"]["fsGroup"];
        let mut lines = Vec::new();
        for (path, volume) in self.mounts() {
            lines.push(format!("mkdir -p {path}"));
            if let Some(claim) = self.claim_directory(volume) {
                // Some storage drivers do this at every mount, whatever the change policy is.
                lines.push(format!(
                    "mkdir -p {claim}/lost+found
                    chgrp -R {group} {claim}
                    chmod -R g+rwX {claim}
                    find {claim} -type d -exec chmod g+s {{}} +"
                ));
                continue;
            }
            let secret = &volume["secret"];
            let mode = secret["defaultMode"].as_u64().unwrap_or(0o644) | 0o440;
            for item in list(&secret["items"]) {
                let name = text(&secret["secretName"]);
                let key = text(&item["key"]);
                let file = text(&item["path"]);
                lines.push(format!(
                    "install -D -g {group} -m {mode:o} ../../secrets/{name}/{key} {path}/..data/{file}
                    ln -s ..data/{file} {path}"
                ));
            }
        }
        lines.join("\n")
    }

    /// Returns the variables of the image and of the container.
    fn variables(&self) -> Vec<(&str, &str)> {
        let image = CONTAINERFILE
            .lines()
            .filter_map(|line| line.strip_prefix("ENV ")?.split_once('='));
        let own = list(&self.container()["env"]).map(|variable| {
            let value = variable["value"].as_str().unwrap_or_else(|| {
                assert_eq!(
                    variable["valueFrom"]["fieldRef"]["fieldPath"],
                    "metadata.name"
                );
                &self.name
            });
            (text(&variable["name"]), value)
        });
        image.chain(own).collect()
    }

    /// Builds a command that runs in the container, like `kubectl exec`.
    pub(super) fn exec<S: AsRef<std::ffi::OsStr>>(
        &self,
        words: impl IntoIterator<Item = S>,
    ) -> Command {
        let root = self.machine.join("pods").join(&self.sandbox);
        let mut script = format!(
            "mount --bind '{root}' '{root}'
            cd '{root}'
            mount --bind -o ro /usr usr
            mount --rbind /dev dev
            mount --rbind /proc proc
            mount --bind /etc/hosts etc/hosts
            mount --bind '{program}' opt/highwater\n",
            root = root.display(),
            program = env!("CARGO_BIN_EXE_highwater"),
        );
        for (path, volume) in self.mounts() {
            if let Some(claim) = self.claim_directory(volume) {
                writeln!(script, "mount --bind {claim} {path}").unwrap();
            }
        }
        assert_eq!(
            self.container()["securityContext"]["readOnlyRootFilesystem"],
            true
        );
        let user = &self.spec["securityContext"]["runAsUser"];
        let group = &self.spec["securityContext"]["runAsGroup"];
        let volumes = &self.spec["securityContext"]["fsGroup"];
        write!(
            script,
            "mount -o remount,bind,ro .
            exec chroot . setpriv --reuid {user} --regid {group} --groups {volumes} --no-new-privs \"$@\""
        )
        .unwrap();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", self.sandbox))
            .args(["unshare", "--mount", "sh", "-ec", &script, "sh"])
            .args(words)
            .env_clear()
            .env("PATH", "/opt:/usr/sbin:/usr/bin")
            .envs(self.variables())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Builds the container's own command, with its `$(VARIABLE)` references expanded.
    pub(super) fn command(&self) -> Command {
        let words = list(&self.container()["command"]).chain(list(&self.container()["args"]));
        self.exec(words.map(|word| {
            let expand = |word: String, (name, value)| word.replace(&format!("$({name})"), value);
            self.variables()
                .into_iter()
                .fold(text(word).to_owned(), expand)
        }))
    }

    /// Starts the container if it has not started yet, or has exited.
    pub(super) fn keep_running(&mut self) {
        if let Some(process) = &mut self.process {
            let Some(status) = process.child.try_wait().unwrap() else {
                return;
            };
            eprintln!("{} exited with {status}:\n{}", self.name, process.log());
            self.restarts += 1;
            assert!(
                self.restarts <= RESTARTS_MAX,
                "{} is in a crash loop",
                self.name
            );
        }
        let log = self.machine.join(format!("{}.log", self.sandbox));
        self.process = Some(Node::spawn(&mut self.command(), &log));
    }

    /// Returns whether the probe with this field name succeeds. A missing probe does.
    pub(super) async fn passes(&self, probe: &str) -> bool {
        let Some(request) = self.container()[probe].get("httpGet") else {
            return true;
        };
        let port = list(&self.container()["ports"]).find(|port| port["name"] == request["port"]);
        let port = &port.unwrap()["containerPort"];
        let scheme = text(&request["scheme"]);
        let path = text(&request["path"]);
        let mut curl = Command::new("curl");
        // A kubelet does not verify certificates.
        curl.args(["--fail", "--insecure", "--noproxy", "*"]);
        curl.arg(format!("{scheme}://{}:{port}{path}", self.address));
        run_to_exit(curl).await.status.success()
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            shell(&self.machine, &format!("ip link delete {}", self.sandbox));
        } else if let Some(process) = &self.process {
            eprintln!("log of {}:\n{}", self.name, process.log());
        }
    }
}
