//! Follows the installation steps of `docs/operate/deploy.md`.

use super::hosts::{DEPLOYMENT, Site, section};
use crate::support::manual::read_page;
use crate::support::namespaces;

/// Asserts that a line is one command, or a loop over the hosts that runs one command.
fn assert_single_command(line: &str) {
    let body = line.strip_prefix("for h in 10.0.0.{1,2,3}; do ");
    let body = body.map_or(line, |body| body.strip_suffix("; done").unwrap());
    assert!(!body.contains([';', '&', '|', '(', '`', '\n']), "{line}");
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn page_leads_to_a_lease_over_tls_in_8_commands() {
    // New mount and network namespaces.
    if !namespaces::enter("-mn") {
        return;
    }
    let commands = section(read_page(DEPLOYMENT), "## Deploy three nodes with TLS");
    assert!(commands.len() <= 8, "{commands:#?}");
    for example in &commands {
        assert_single_command(&example.command);
    }
    assert!(commands.last().unwrap().command.contains(" lease "));

    let site = Site::deploy();

    site.on(&[1], "systemctl reload highwater");

    // Each node serves TLS with its own certificate, and requires a token.
    let statuses = site.sh("for h in 10.0.0.{1,2,3}; do
            curl -sS -o /dev/null -w '%{http_code} ' --cacert ~/production/ca.crt \
                https://$h:7101/v1/sequences
        done");
    assert_eq!(statuses, "401 401 401 ");
}
