//! Test helper for a disposable machine on which a test can install packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::command::{BINARY, ROOT, run};

/// A copy-on-write view of this machine without the checkout. Changes go to a tmpfs. Creating one
/// needs root and a private mount namespace.
pub(super) struct Machine {
    mount_point: PathBuf,
}

impl Machine {
    pub(super) fn new() -> Self {
        let machine = Self {
            mount_point: tempfile::tempdir().unwrap().keep(),
        };
        let mounts = r#"
            mount -t tmpfs tmpfs "$1"
            cd "$1"
            mkdir upper work root
            mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root
            if [ -d "root/$2" ]; then mount -t tmpfs tmpfs "root/$2"; fi
            mount -t tmpfs tmpfs root/tmp
            mount -t tmpfs -o mode=755 tmpfs root/run
            mount -t tmpfs -o mode=700 tmpfs root/root
            mount -t proc proc root/proc
            mount --rbind /dev root/dev"#;
        let mut shell = Command::new("sh");
        shell.args(["-euc", mounts, "sh"]).arg(&machine.mount_point);
        run(shell.arg(ROOT));
        machine
    }

    /// Packages the test binary into a directory of the machine.
    pub(super) fn build_packages(&self, directory: &str) {
        let mut package = Command::new(Path::new(ROOT).join("scripts/package"));
        package.args(["--fast", "--binary", BINARY, "--out"]);
        run(package.arg(self.path(directory)));
    }

    pub(super) fn path(&self, path: &str) -> PathBuf {
        self.mount_point.join("root").join(path)
    }

    /// Returns a command that runs a bash script as root on the machine, in the test's network.
    pub(super) fn shell(&self, script: &str) -> Command {
        self.wrapped_shell(Command::new("env"), script)
    }

    /// Runs a bash script as root on the machine, which has its own loopback network.
    pub(super) fn sh(&self, script: &str) -> String {
        let mut unshare = Command::new("unshare");
        unshare.arg("--net");
        run(&mut self.wrapped_shell(unshare, &format!("ip link set lo up\n{script}")))
    }

    fn wrapped_shell(&self, mut wrapper: Command, script: &str) -> Command {
        wrapper
            .arg("chroot")
            .arg(self.path(""))
            .args(["bash", "-euc", script])
            .env_clear()
            .env("HOME", "/root")
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        wrapper
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let mut umount = Command::new("umount");
        drop(umount.arg("--lazy").arg(&self.mount_point).status());
        // Never recursive: if the unmount failed, the real /dev is still mounted below.
        drop(fs::remove_dir(&self.mount_point));
    }
}
