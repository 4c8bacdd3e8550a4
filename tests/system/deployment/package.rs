//! Builds and installs the packages.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::Value;

use super::machine::Machine;
use crate::support::command::{ROOT, run};
use crate::support::mounts::enter_private_mounts;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Skips the trigger that indexes all man pages, and installs the pages even on a minimal system.
const INSTALL: &str = "dpkg --no-triggers --path-include='*' --install /tmp/packages/*.deb";

/// Records its arguments, and reports that the node is running.
const SYSTEMCTL: &str = "#!/bin/sh\necho \"$*\" >>/tmp/systemctl.log\n";

impl Machine {
    /// Creates the machine with the packages of the test binary in `/tmp/packages`.
    fn with_packages() -> Self {
        let machine = Self::new();
        machine.build_packages("tmp/packages");
        machine.sh("cd /tmp/packages && sha256sum --check SHA256SUMS");
        machine
    }

    /// Makes the machine look as if it had booted with systemd.
    fn mock_systemd(&self) {
        self.sh("mkdir -p /run/systemd/system; rm -f /usr/sbin/policy-rc.d /usr/bin/systemctl");
        let systemctl = self.path("usr/bin/systemctl");
        fs::write(&systemctl, SYSTEMCTL).unwrap();
        fs::set_permissions(systemctl, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Returns the `systemctl` calls that changed a service since this function last ran.
    fn service_changes(&self) -> Vec<String> {
        let calls = self.sh("cat /tmp/systemctl.log; rm /tmp/systemctl.log");
        let is_change =
            |call: &&str| !call.contains("daemon-reload") && !call.contains("is-active");
        calls.lines().filter(is_change).map(str::to_owned).collect()
    }

    /// Checks the files that both packages install under `prefix`.
    fn assert_installed(&self, prefix: &str) {
        let program = format!("{prefix}/bin/highwater");
        assert_eq!(self.sh("command -v highwater").trim(), program);
        let unit = self.sh(&format!(
            "cat {prefix}/lib/systemd/system/highwater.service"
        ));
        assert!(unit.contains(&format!("\nExecStart={program} ")), "{unit}");
        let page = self.sh("man highwater-sequence-create");
        for text in ["highwater sequence create", "--increment", "EXAMPLES"] {
            assert!(page.contains(text), "{page}");
        }
        self.sh(&format!(
            "cd {prefix}/share
            bash -ec '. bash-completion/completions/highwater; complete -p highwater'
            grep -q '^#compdef highwater' zsh/*/_highwater
            grep -q '^complete -c highwater' fish/vendor_completions.d/highwater.fish
            zgrep -q '^==== imbl .*MPL' doc/highwater/THIRD-PARTY-LICENSES*
            doc/highwater/examples/migrate/auto-increment.sh --help
            grep -q 'MIT License' doc/highwater/copyright doc/highwater/LICENSE-MIT
            id highwater"
        ));
        let manual = format!("{prefix}/share/doc/highwater");
        let help = self.sh("highwater --help");
        assert!(help.contains(&manual), "{help}");
        let installed = self.path(&format!(".{manual}"));
        let shipped = [
            "docs",
            "examples/agent",
            "examples/migrate",
            "examples/shards",
            "clients/postgres",
            "cluster",
        ];
        for path in shipped.into_iter().chain(["CHANGELOG.md", "SECURITY.md"]) {
            run(Command::new("diff")
                .args(["--recursive", "--brief", "--exclude=__pycache__", path])
                .arg(installed.join(path))
                .current_dir(ROOT));
        }
    }
}

#[test]
#[ignore = "installs a package: run scripts/test-release"]
fn installed_deb_runs_demo_and_leaves_the_node_to_the_operator() {
    if !enter_private_mounts() {
        return;
    }
    let machine = Machine::with_packages();
    machine.mock_systemd();

    machine.sh(INSTALL);
    machine.assert_installed("/usr");
    assert_eq!(machine.service_changes(), [""; 0]);
    assert_eq!(machine.sh("find /etc/systemd -name 'highwater*'"), "");
    let data = machine.sh("find /var/lib/highwater -printf '%u:%g %m\\n'");
    assert_eq!(data, "highwater:highwater 700\n");

    let demo = machine.sh("runuser -u nobody -- highwater demo --duration 2s --json");
    let demo: Value = serde_json::from_str(&demo).unwrap();
    assert_eq!(demo["verdict"], "holds", "{demo}");

    machine.sh("cd /etc/highwater
        cp /usr/share/doc/highwater/examples/*.toml .
        highwater cert ca
        highwater cert node 10.0.0.1 --name tls
        highwater token generate --out admin.token
        (umask 077; head -c 32 /dev/urandom | base64 >cluster.secret)
        highwater config --config node.toml
        runuser -u highwater -- highwater init --data-dir /var/lib/highwater");
    let operator_files = "find /etc/highwater /var/lib/highwater -printf '%p %u %m %s\\n' | sort";
    let before = machine.sh(operator_files);

    // dpkg treats a reinstallation as an upgrade.
    let upgrade = machine.sh(INSTALL);
    assert!(upgrade.contains("one at a time"), "{upgrade}");
    let page = "/usr/share/doc/highwater/docs/operate/upgrade.md";
    assert!(upgrade.contains(&format!("see {page}.\n")), "{upgrade}");
    assert_eq!(machine.service_changes(), [""; 0]);

    machine.sh("dpkg --no-triggers --purge highwater; test ! -e /usr/bin/highwater");
    assert_eq!(machine.service_changes(), ["stop highwater.service"]);
    assert_eq!(machine.sh(operator_files), before);
}

#[test]
#[ignore = "installs a package: run scripts/test-release"]
fn installed_tarball_works_under_usr_local() {
    if !enter_private_mounts() {
        return;
    }
    let machine = Machine::with_packages();

    machine.sh(
        "tar -xf /tmp/packages/*.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir \
            --keep-directory-symlink
        systemd-sysusers highwater.conf",
    );

    machine.assert_installed("/usr/local");
    let version = machine.sh("highwater --version");
    assert_eq!(version, format!("highwater {VERSION}\n"));
}
