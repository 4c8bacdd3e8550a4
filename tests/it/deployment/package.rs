//! Builds and installs the packages.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::machine::{BINARY, Machine, ROOT, run};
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
            grep -q 'MIT License' doc/highwater/copyright doc/highwater/LICENSE-MIT
            id highwater"
        ));
        let installed = self.path(&format!(".{prefix}/share/doc/highwater"));
        let shipped = ["docs", "examples/agent", "examples/migrate", "cluster"];
        for path in shipped.into_iter().chain(["CHANGELOG.md", "SECURITY.md"]) {
            run(Command::new("diff")
                .args(["--recursive", "--brief", "--exclude=__pycache__", path])
                .arg(installed.join(path))
                .current_dir(ROOT));
        }
    }
}

#[test]
fn installed_deb_runs_demo_and_leaves_the_node_to_the_operator() {
    let test = "deployment::package::installed_deb_runs_demo_and_leaves_the_node_to_the_operator";
    if !enter_private_mounts(test) {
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
fn installed_tarball_works_under_usr_local() {
    if !enter_private_mounts("deployment::package::installed_tarball_works_under_usr_local") {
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

#[test]
fn man_writes_a_page_for_each_subcommand() {
    let guard = tempfile::tempdir().unwrap();
    let directory = guard.path().join("man/man1");

    let listed = run(Command::new(BINARY).arg("man").arg(&directory));

    let read = |name: &str| fs::read_to_string(directory.join(name)).unwrap();
    assert_eq!(listed.lines().count(), files_below(&directory).len());
    assert!(!listed.contains("-help.1"), "{listed}");
    assert!(read("highwater.1").contains(r"highwater\-serve(1)"));
    assert!(read("highwater-serve.1").contains("HIGHWATER_DATA_DIR"));
    let page = read("highwater-sequence-create.1");
    assert!(page.contains(".SH EXAMPLES\n.EX\n  highwater "), "{page}");
    assert!(!page.contains(".SH EXTRA"), "{page}");
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| files_below(&entry.unwrap().path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// Returns the files that a Rust file needs outside tests: its modules and the files that it
/// includes.
fn needed_files(file: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(file).unwrap();
    let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    let directory = file.parent().unwrap();
    let modules = match file.file_stem().unwrap().to_str().unwrap() {
        "lib" | "main" | "mod" => directory.to_owned(),
        stem => directory.join(stem),
    };
    let mut needed = Vec::new();
    for (previous, line) in [""].into_iter().chain(code.lines()).zip(code.lines()) {
        let is_for_tests = previous.starts_with("#[cfg(") && previous.contains("test)");
        let words: Vec<_> = line.split(' ').collect();
        if let [.., "mod", name] = words[..]
            && let Some(name) = name.strip_suffix(';')
            && !is_for_tests
        {
            let flat = modules.join(format!("{name}.rs"));
            let nested = modules.join(name).join("mod.rs");
            needed.push(if flat.exists() { flat } else { nested });
        }
    }
    for name in ["include_str!(", "include_bytes!("] {
        let calls = code.split(name).skip(1);
        needed.extend(calls.map(|call| directory.join(call.split('"').nth(1).unwrap())));
    }
    needed
}

/// Finds missing files without the build in `cargo package`, which takes minutes.
#[test]
fn crates_package_their_sources_without_tests() {
    let guard = tempfile::tempdir().unwrap();
    run(Command::new(env!("CARGO"))
        .args(["package", "--workspace", "--no-verify", "--allow-dirty"])
        .args(["--exclude", "highwater-checks"])
        // A lock file needs the index entry of the patched dependency, which a build does not fetch.
        .args([
            "--exclude-lockfile",
            "--locked",
            "--offline",
            "--target-dir",
        ])
        .arg(guard.path())
        .current_dir(ROOT));

    let members = fs::read_dir(Path::new(ROOT).join("crates")).unwrap();
    let members = members.map(|it| format!("highwater-{}", it.unwrap().file_name().display()));
    let members = members.filter(|name| name != "highwater-checks");
    for name in members.chain(["highwater".to_owned()]) {
        let archive = format!("package/{name}-{VERSION}.crate");
        run(Command::new("tar")
            .args(["-xzf", &archive])
            .current_dir(guard.path()));
        let root = guard.path().join(format!("{name}-{VERSION}"));
        let root = root.canonicalize().unwrap();
        for license in ["LICENSE-APACHE", "LICENSE-MIT"] {
            let text = |root: &Path| fs::read_to_string(root.join(license)).unwrap();
            assert_eq!(text(&root), text(Path::new(ROOT)), "{name}");
        }
        for file in files_below(&root) {
            let path = file.strip_prefix(&root).unwrap().to_str().unwrap();
            let is_test = |part| ["tests", "tests.rs", "sim", "fuzzing.rs"].contains(&part);
            assert!(!path.split('/').any(is_test), "{name} contains {path}");
            if !path.starts_with("src/") || !path.ends_with(".rs") {
                continue;
            }
            for needed in needed_files(&file) {
                let is_packaged = needed.canonicalize().is_ok_and(|it| it.starts_with(&root));
                assert!(is_packaged, "{name} lacks {needed:?}, which {path} needs");
            }
        }
    }
}
