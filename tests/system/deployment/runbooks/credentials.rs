//! Runs the procedures that replace certificates, the CA and the first admin token.

use super::ALL;
use crate::deployment::hosts::{DEPLOYMENT, Site, section};
use crate::support::examples::Example;
use crate::support::manual::read_page;
use crate::support::namespaces;

const SECURITY: &str = "docs/operate/security.md";
const UPGRADE: &str = "docs/operate/upgrade.md";

/// Returns the commands that renew the certificate of a host. Only the variable is edited.
fn renewal(host: u8) -> String {
    let commands = section(read_page(DEPLOYMENT), "### Renew the certificates");
    let address = format!("h=10.0.0.{host} ");
    commands[0].command.replace("h=10.0.0.1 ", &address)
}

/// Runs a script that must fail, and returns its standard error.
fn error_of(site: &Site, script: &str) -> String {
    let output = site.workstation.shell(script).output().unwrap();
    assert!(!output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Gives the workstation and every host the CA file that `command` prints.
fn distribute_ca_file(site: &Site, command: &str) {
    site.sh(&format!(
        "{command} >ca.crt
        cp ca.crt ~/production
        for h in 10.0.0.{{1,2,3}}; do ssh root@$h tee /etc/highwater/ca.crt <ca.crt; done"
    ));
}

/// Follows the rolling restart for one node, with its checks before and after.
fn restart_with_checks(site: &Site, host: u8) {
    let steps = section(read_page(UPGRADE), "## Rolling restart");
    let run = |step: &Example| {
        let command = step.command.replace("highwater", "~/production/cli");
        let command = command.replace("http://", "https://");
        site.sh(&command.replace("127.0.0.1", &format!("10.0.0.{host}")));
    };
    run(&steps[0]);
    site.on(&[host], "systemctl restart highwater");
    run(steps.last().unwrap());
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn renewal_fails_if_the_node_gets_the_certificate_of_another_host() {
    if !namespaces::enter("-mn") {
        return;
    }
    let site = Site::deploy();

    let mistake = renewal(2).replace("cert node $h", "cert node 10.0.0.1");
    let error = error_of(&site, &mistake);
    assert!(error.contains("certificate"), "{error}");
    assert!(error.contains("10.0.0.2"), "{error}");

    // The same commands repair the node.
    site.sh(&renewal(2));
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn certificates_can_be_renewed_after_a_rotation_of_the_ca() {
    if !namespaces::enter("-mn") {
        return;
    }
    let site = Site::deploy();

    site.sh("~/production/cli cert ca --dir new-ca");
    distribute_ca_file(&site, "cat ~/production/ca.crt new-ca/ca.crt");
    for host in ALL {
        let commands = renewal(host).replace("--dir ~/production", "--dir new-ca");
        site.sh(&commands.replace("-cC ~/production", "-cC new-ca"));
    }
    distribute_ca_file(&site, "cat new-ca/ca.crt");
    site.sh("cp new-ca/ca.key ~/production");
    site.follow(read_page(DEPLOYMENT), "### Rebuild the archives");

    site.sh(&renewal(1));
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn every_check_passes_during_a_rotation_of_the_first_admin_token() {
    if !namespaces::enter("-mn") {
        return;
    }
    let site = Site::deploy();
    site.sh("cp ~/production/admin.token ~/old.token");
    // A node that was reset sends its admin token to the other nodes. Host 3 becomes node 4.
    let replacement = section(read_page(DEPLOYMENT), "### Replace a host");
    for step in [0, 2, 3] {
        site.sh(&replacement[step].command);
    }
    let steps = section(read_page(SECURITY), "### Rotate the first admin token");

    site.sh(&steps[0].command);
    for host in [3, 1, 2] {
        restart_with_checks(&site, host);
    }
    for step in &steps[1..] {
        site.sh(&step.command);
    }
    site.follow(read_page(DEPLOYMENT), "### Rebuild the archives");

    for host in ALL {
        let list = format!("~/production/cli token list --url https://10.0.0.{host}:7101");
        assert!(!site.sh(&list).contains("rotation"));
        let error = error_of(&site, &format!("{list} --token-file ~/old.token"));
        assert!(error.contains("token"), "{error}");
    }
    site.sh("cd ~/production; tar -xOf 10.0.0.2.tar etc/highwater/admin.token | cmp - admin.token");
}
