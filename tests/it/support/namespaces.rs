//! Test helper that runs a test in its own Linux namespace.

use std::process::Command;

/// Set in the process that runs inside the namespace.
const INSIDE: &str = "HIGHWATER_TEST_INSIDE";

/// Returns `true` inside the namespace. Outside, runs the named test again under `unshare OPTION`
/// and returns `false` once it has passed there.
pub(crate) fn enter(option: &str, test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    // Try as root first, then as root of a user namespace.
    let ways = [vec![option], vec!["--user", "--map-root-user", option]];
    let works = |way: &Vec<&str>| {
        let tried = Command::new("unshare").args(way).arg("true").output();
        tried.is_ok_and(|tried| tried.status.success())
    };
    let way = ways.into_iter().find(works);
    let output = Command::new("unshare")
        .args(way.expect("unshare (util-linux) needs root or user namespaces"))
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "1")
        .stderr(std::process::Stdio::inherit())
        .output()
        .unwrap();
    // A misspelled name would run no test and succeed.
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{test}: {report}");
    false
}

/// Like [`enter`], for a network with only a loopback interface. The test owns every port in it.
pub(crate) fn enter_private_network(test: &str) -> bool {
    let inside = enter("--net", test);
    if inside {
        let arguments = ["link", "set", "lo", "up"];
        let status = Command::new("ip").args(arguments).status();
        assert!(status.expect("ip (iproute2) is installed").success());
    }
    inside
}
