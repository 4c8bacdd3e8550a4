//! Records the state of the machine that a kubelet would change if it were not isolated.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The kernel settings that the kubelet, kube-proxy and the network plugin write.
const SETTINGS: [&str; 14] = [
    "/proc/sys/kernel/hostname",
    "/proc/sys/kernel/keys/root_maxbytes",
    "/proc/sys/kernel/keys/root_maxkeys",
    "/proc/sys/kernel/panic",
    "/proc/sys/kernel/panic_on_oops",
    "/proc/sys/net/ipv4/conf/all/route_localnet",
    "/proc/sys/net/ipv4/ip_forward",
    "/proc/sys/net/ipv6/conf/all/forwarding",
    "/proc/sys/net/ipv6/conf/default/accept_dad",
    "/proc/sys/net/netfilter/nf_conntrack_buckets",
    "/proc/sys/net/netfilter/nf_conntrack_max",
    "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established",
    "/proc/sys/vm/overcommit_memory",
    "/proc/sys/vm/panic_on_oom",
];

/// The start of the names of all tests' cgroups.
const TEST_CGROUP_PREFIX: &str = "highwater-test-";

/// One line for each kernel setting and each cgroup.
pub(super) struct MachineState(BTreeSet<String>);

impl MachineState {
    /// Reads the state. Other tests run concurrently, so it omits all tests' cgroups but `cgroup`.
    pub(super) fn read(cgroup: &str) -> Self {
        let mut lines = BTreeSet::new();
        for path in SETTINGS {
            // A kernel without IPv6 or connection tracking lacks some of the settings.
            if let Ok(value) = fs::read_to_string(path) {
                lines.insert(format!("{path} = {}", value.trim()));
            }
        }
        for parent in cgroup_parents() {
            for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
                let name = entry.file_name().into_string().unwrap();
                let is_of_other_test = name.starts_with(TEST_CGROUP_PREFIX) && name != cgroup;
                if entry.path().is_dir() && !is_of_other_test {
                    lines.insert(entry.path().display().to_string());
                }
            }
        }
        Self(lines)
    }

    /// Returns the lines that only one of the states has.
    pub(super) fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a String> {
        self.0.symmetric_difference(&other.0).collect()
    }
}

/// Returns the root of each cgroup hierarchy, and this process's cgroup in it.
fn cgroup_parents() -> Vec<PathBuf> {
    let mut parents = Vec::new();
    for line in fs::read_to_string("/proc/self/cgroup").unwrap().lines() {
        let (_, rest) = line.split_once(':').unwrap();
        let (controllers, path) = rest.split_once(":/").unwrap();
        let hierarchy = match controllers {
            "" => "unified",
            name => name.trim_start_matches("name="),
        };
        let root = Path::new("/sys/fs/cgroup").join(hierarchy);
        parents.extend([root.join(path), root]);
    }
    parents
}
