//! Follows `docs/deployment.md` on a workstation and 3 hosts that run systemd and sshd. The page's
//! addresses exist only in the test's network namespaces.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Instant;

use super::machine::{BINARY, Machine, ROOT, run};
use crate::docs::pages::{Example, examples, matches};
use crate::support::namespaces;
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};

const PAGE: &str = include_str!("../../../docs/deployment.md");

/// Creates the workstation's network, and a private directory for `ip netns`.
const NETWORK: &str = "
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add lan up type bridge
    ip address add 10.0.0.100/24 dev lan";

/// Creates the key with which the workstation logs in, and one that all hosts use as their host key.
const SSH_KEYS: &str = r#"
    rm -rf /etc/ssh/*
    mkdir -m 700 ~/.ssh
    cd ~/.ssh
    ssh-keygen -q -t ed25519 -N '' -f id_ed25519
    ssh-keygen -q -t ed25519 -N '' -f host_key
    echo "10.0.0.* $(cat host_key.pub)" >known_hosts
    printf 'BatchMode yes\nKexAlgorithms curve25519-sha256\n' >config"#;

/// Lets the workstation log in. `$1` is its `.ssh` directory, and `$2` the host's root directory.
const SSH_SERVER: &str = r#"
    cd "$2"
    rm -rf etc/ssh/*
    cp -p "$1/host_key" etc/ssh/ssh_host_ed25519_key
    echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >etc/ssh/sshd_config
    install -D -m 600 "$1/id_ed25519.pub" root/.ssh/authorized_keys
    sed -i 's/^root:[^:]*:/root:*:/' etc/shadow"#;

/// Connects host `$1` to the workstation's network, and runs `$3 $4` in cgroup `$2` and in new
/// namespaces. The host dies with the test.
const BOOT: &str = r#"
    ip netns add "host$1"
    ip link add "host$1" up master lan type veth peer name eth0 netns "host$1"
    ip -n "host$1" address add "10.0.0.$1/24" dev eth0
    ip -n "host$1" link set eth0 up
    echo $$ >"$2/cgroup.procs"
    exec setpriv --pdeathsig KILL nsenter "--net=/run/netns/host$1" \
        unshare --pid --kill-child --mount --uts --ipc --cgroup sh "$3" "$4""#;

/// Replaces the node with a process that does not handle SIGHUP, and reloads the service.
const RELOAD_WITHOUT_HANDLER: &str = r"
    mkdir /etc/systemd/system/highwater.service.d
    printf '[Service]\nType=exec\nWatchdogSec=0\nExecStart=\nExecStart=/bin/sleep infinity\n' \
        >/etc/systemd/system/highwater.service.d/test.conf
    systemctl daemon-reload
    systemctl restart highwater
    systemctl reload highwater 2>/dev/null || echo rejected
    systemctl is-active highwater";

/// Returns a command that runs a script outside the machines. Further arguments go to the script.
fn script(text: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-euc", text, "sh"]);
    shell
}

/// Runs a command until it succeeds. Returns `false` on timeout.
fn wait_for_success(command: &mut Command) -> bool {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !command.output().unwrap().status.success() {
        if deadline < Instant::now() {
            return false;
        }
        std::thread::sleep(10 * POLL_INTERVAL);
    }
    true
}

/// A machine that has booted systemd.
struct Host {
    process: Child,
    /// The cgroup that the host's systemd manages.
    cgroup: PathBuf,
    _machine: Machine,
}

impl Host {
    /// Starts the host with the address `10.0.0.NUMBER`.
    fn boot(number: &str, workstation: &Machine) -> Self {
        let machine = Machine::new();
        let keys = workstation.path("root/.ssh");
        run(script(SSH_SERVER).arg(keys).arg(machine.path("")));

        let hierarchy = run(&mut script("findmnt -nf -t cgroup2 -o TARGET"));
        let own = run(&mut script("sed -n 's/^0:://p' /proc/self/cgroup"));
        let (hierarchy, own, pid) = (hierarchy.trim(), own.trim(), std::process::id());
        let cgroup = PathBuf::from(format!("{hierarchy}{own}/highwater-test-{pid}-{number}"));
        fs::create_dir(&cgroup).unwrap();

        let mut boot = script(BOOT);
        boot.arg(number).arg(&cgroup);
        boot.arg(format!("{ROOT}/tests/it/deployment/boot.sh"));
        Self {
            process: boot.arg(machine.path("")).spawn().unwrap(),
            cgroup,
            _machine: machine,
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        // A cgroup can be removed only after its processes have exited.
        wait_for_success(script(r#"find "$1" -type d -delete"#).arg(&self.cgroup));
    }
}

/// Returns the commands in one section of the page.
fn section(heading: &str) -> Vec<Example> {
    let (_, rest) = PAGE.split_once(&format!("\n## {heading}\n")).unwrap();
    let (text, _) = rest.split_once("\n## ").unwrap();
    let found = examples(text);
    let blocks = text.matches("```console\n").count() + text.matches("```sh\n").count();
    assert_eq!(text.matches("```").count(), 2 * blocks, "every block runs");
    found
}

/// Asserts that a line is one command, or a loop over the hosts that runs one command.
fn assert_single_command(line: &str) {
    let body = line.strip_prefix("for h in 10.0.0.{1,2,3}; do ");
    let body = body.map_or(line, |body| body.strip_suffix("; done").unwrap());
    assert!(!body.contains([';', '&', '|', '(', '`', '\n']), "{line}");
}

/// Runs a documented command in the workstation's clone, and checks its output.
fn follow(workstation: &Machine, example: &Example) {
    let Example {
        command, output, ..
    } = example;
    if command == "scripts/package" {
        // Building the dist profile takes minutes, so the test binary takes its place.
        workstation.build_packages("root/clone/target/artifacts");
        fs::create_dir(workstation.path("root/clone/target/dist")).unwrap();
        fs::copy(BINARY, workstation.path("root/clone/target/dist/highwater")).unwrap();
        return;
    }
    let printed = run(&mut workstation.shell(&format!("cd ~/clone\n{command}")));
    let is_documented = output.as_ref().is_none_or(|it| matches(&printed, it));
    assert!(is_documented, "{command} printed:\n{printed}");
}

#[test]
fn page_leads_to_a_lease_over_tls_in_8_commands() {
    let test = "deployment::three_hosts::page_leads_to_a_lease_over_tls_in_8_commands";
    // New mount and network namespaces.
    if !namespaces::enter("-mn", test) {
        return;
    }
    let commands = section("Deploy three nodes with TLS");
    assert!(commands.len() <= 8, "{commands:#?}");
    for example in &commands {
        assert_single_command(&example.command);
    }
    assert!(commands.last().unwrap().command.contains(" lease "));

    run(&mut script(NETWORK));
    let workstation = Machine::new();
    workstation.sh(SSH_KEYS);
    let _hosts = ["1", "2", "3"].map(|number| Host::boot(number, &workstation));
    let mut log_in = workstation.shell("for h in 10.0.0.{1,2,3}; do ssh root@$h true; done");
    assert!(wait_for_success(&mut log_in), "{:?}", log_in.output());

    for example in commands.iter().chain(&section("Connect applications")) {
        follow(&workstation, example);
    }

    run(&mut workstation.shell("ssh root@10.0.0.1 systemctl reload highwater"));

    // Each node serves TLS with its own certificate, and requires a token.
    let statuses = run(&mut workstation.shell(
        "for h in 10.0.0.{1,2,3}; do
            curl -sS -o /dev/null -w '%{http_code} ' --cacert ~/production/ca.crt \
                https://$h:7101/v1/sequences
        done",
    ));
    assert_eq!(statuses, "401 401 401 ");

    // A process that does not handle SIGHUP, like release 0.1.0, survives a reload.
    let state = run(&mut workstation.shell(&format!(
        "ssh root@10.0.0.1 sh -eu <<'END'\n{RELOAD_WITHOUT_HANDLER}\nEND"
    )));
    assert_eq!(state, "rejected\nactive\n");
}
