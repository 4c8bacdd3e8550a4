//! Test helper that runs a test in its own Linux namespace.

use std::process::Command;

use highwater_common::isolation::enter_own_process_under;

/// Returns `true` inside the namespace. Outside, runs the calling test again under `unshare OPTION`
/// and returns `false` once it has passed there.
pub(crate) fn enter(option: &str) -> bool {
    enter_own_process_under(|| unshare(option))
}

/// Returns a command that enters new namespaces as root, or else as root of a user namespace.
fn unshare(option: &str) -> Command {
    let ways = [vec![option], vec!["--user", "--map-root-user", option]];
    let works = |way: &Vec<&str>| {
        let tried = Command::new("unshare").args(way).arg("true").output();
        tried.is_ok_and(|tried| tried.status.success())
    };
    let way = ways.into_iter().find(works);
    let mut command = Command::new("unshare");
    command.args(way.expect("unshare (util-linux) needs root or user namespaces"));
    command
}

/// Like [`enter`], for a network with only a loopback interface. The test owns every port in it.
pub(crate) fn enter_private_network() -> bool {
    let inside = enter("--net");
    if inside {
        let arguments = ["link", "set", "lo", "up"];
        let status = Command::new("ip").args(arguments).status();
        assert!(status.expect("ip (iproute2) is installed").success());
    }
    inside
}
