//! A workstation and hosts that run systemd and sshd, on which tests follow the manual. The manual's
//! addresses exist only in the test's network namespaces.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Instant;

use super::machine::Machine;
use crate::support::command::{BINARY, ROOT, run};
use crate::support::examples::{Example, examples, matches};
use crate::support::manual::{code_blocks, read_page};
use crate::support::timeouts::{POLL_INTERVAL, WAIT_TIMEOUT};

pub(super) const DEPLOYMENT: &str = "docs/operate/deploy.md";

/// Creates the workstation's network, and a private directory for `ip netns`.
const NETWORK: &str = "
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add lan address 02:00:00:00:01:00 up type bridge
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
    ip -n "host$1" link set eth0 address "02:00:00:00:00:0$1" up
    echo $$ >"$2/cgroup.procs"
    exec setpriv --pdeathsig KILL nsenter "--net=/run/netns/host$1" \
        unshare --pid --kill-child --mount --uts --ipc --cgroup sh "$3" "$4""#;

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
        let hierarchy = hierarchy.trim();
        let own = own.trim();
        let pid = std::process::id();
        let cgroup = PathBuf::from(format!("{hierarchy}{own}/highwater-test-{pid}-{number}"));
        fs::create_dir(&cgroup).unwrap();

        let mut boot = script(BOOT);
        boot.arg(number).arg(&cgroup);
        boot.arg(format!("{ROOT}/tests/system/deployment/boot.sh"));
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

/// Returns the commands under a heading, such as `## Restore`, including its subsections.
pub(super) fn section(page: &str, heading: &str) -> Vec<Example> {
    let (_, rest) = page.split_once(&format!("\n{heading}\n")).unwrap();
    let (level, _) = heading.split_once(' ').unwrap();
    let text = rest.split(&format!("\n{level} ")).next().unwrap();
    let text = text.split("\n## ").next().unwrap();
    assert!(!text.contains("```bash"), "every block of commands runs");
    examples(text)
}

/// Returns the first code block in `language` after a heading.
pub(super) fn block<'a>(page: &'a str, heading: &str, language: &str) -> &'a str {
    let (_, rest) = page.split_once(heading).unwrap();
    code_blocks(rest, language)[0]
}

/// The machines of the manual's deployment.
pub(super) struct Site {
    hosts: BTreeMap<u8, Host>,
    pub(super) workstation: Machine,
}

impl Site {
    /// Boots the machines and deploys the cluster. It needs private mount and network namespaces.
    pub(super) fn deploy() -> Self {
        run(&mut script(NETWORK));
        let workstation = Machine::new();
        workstation.sh(SSH_KEYS);
        let hosts = BTreeMap::new();
        let mut site = Self { hosts, workstation };
        site.boot(&[1, 2, 3]);
        site.follow(read_page(DEPLOYMENT), "## Deploy three nodes with TLS");
        site.follow(read_page(DEPLOYMENT), "## Connect applications");
        site
    }

    /// Destroys these hosts, and boots a new machine at each one's address.
    pub(super) fn replace_machines(&mut self, numbers: &[u8]) {
        for number in numbers {
            self.hosts.remove(number);
            let mut disconnect = script(r#"ip link delete "$1"; ip netns delete "$1""#);
            run(disconnect.arg(format!("host{number}")));
        }
        self.boot(numbers);
    }

    /// Boots a new machine at `10.0.0.NUMBER` for each number up to 9.
    pub(super) fn boot(&mut self, numbers: &[u8]) {
        for number in numbers {
            let host = Host::boot(&number.to_string(), &self.workstation);
            self.hosts.insert(*number, host);
        }
        for number in numbers {
            self.wait_for(&format!("ssh root@10.0.0.{number} true"));
        }
    }

    /// Runs a script on the workstation until it succeeds.
    pub(super) fn wait_for(&self, script: &str) {
        let mut shell = self.workstation.shell(script);
        assert!(
            wait_for_success(&mut shell),
            "{script}: {:?}",
            shell.output()
        );
    }

    /// Runs a script in the workstation's clone.
    pub(super) fn sh(&self, script: &str) -> String {
        run(&mut self.workstation.shell(&format!("cd ~/clone\n{script}")))
    }

    /// Runs a script as root on each of these hosts, and returns their combined output.
    pub(super) fn on(&self, hosts: &[u8], script: &str) -> String {
        let run = |host| {
            self.sh(&format!(
                "ssh root@10.0.0.{host} bash -eu <<'END'\n{script}\nEND"
            ))
        };
        hosts.iter().map(run).collect()
    }

    /// Runs the commands of a section, and checks their output.
    pub(super) fn follow(&self, page: &str, heading: &str) {
        self.follow_after("", page, heading);
    }

    /// Works like [`Site::follow`], in a shell that has run `exports`.
    pub(super) fn follow_after(&self, exports: &str, page: &str, heading: &str) {
        eprintln!("{heading}");
        let mut environment = exports.to_owned();
        for Example { command, output } in section(page, heading) {
            if command == "scripts/package" {
                // Building the dist profile takes minutes, so the test binary takes its place.
                self.workstation
                    .build_packages("root/clone/target/artifacts");
                let dist = self.workstation.path("root/clone/target/dist");
                fs::create_dir(&dist).unwrap();
                fs::copy(BINARY, dist.join("highwater")).unwrap();
                continue;
            }
            let script = format!("{environment}\n{command}");
            let printed = self.sh(&script);
            if command.starts_with("unset ") {
                environment = script;
            }
            let is_documented = output.is_none_or(|it| matches(&printed, &it));
            assert!(is_documented, "{command} printed:\n{printed}");
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for number in self.hosts.keys() {
                let units = "-u highwater -u nginx -u haproxy";
                let logs = format!("ssh root@10.0.0.{number} journalctl -o cat -n 30 {units}");
                drop(self.workstation.shell(&logs).status());
            }
        }
    }
}
