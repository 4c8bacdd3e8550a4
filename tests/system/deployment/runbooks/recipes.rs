//! Runs the recipes for backups in object storage and for collecting grant logs.

use std::fs;
use std::process::Child;

use super::{ALL, BACKUP, LOSE_DISK};
use crate::deployment::hosts::{DEPLOYMENT, Site, block, section};
use crate::support::command::ROOT;
use crate::support::manual::read_page;
use crate::support::namespaces;

const OBJECT_STORAGE: &str = "## Back up to object storage";
const JOB: &str = "/usr/local/bin/highwater-backup";

/// Prepares the workstation as the machine that runs the backup job.
const JOB_MACHINE: &str = "
    install target/dist/highwater /usr/local/bin
    install -D -m 600 -t /etc/highwater ~/production/ca.crt backup.token
    mkdir -p /srv/s3/highwater
    rclone config create store s3 provider=Rclone endpoint=http://127.0.0.1:9000 \
        access_key_id=key secret_access_key=secret";
const S3_SERVER: &str = "exec setpriv --pdeathsig KILL \
    rclone serve s3 /srv/s3 --addr 127.0.0.1:9000 --auth-key key,secret";
/// Makes the job's pipe lose the last byte of a backup, although every command in it succeeds.
const TRUNCATE: &str = r#"
    highwater() {
        if [[ $1 == backup ]]; then command highwater "$@" | head -c -1; else command highwater "$@"; fi
    }
    export -f highwater"#;
const BACKUP_TIMES: &str = r#"for h in 10.0.0.{1,2,3}; do
    curl -sS --cacert ~/production/ca.crt -H "Authorization: Bearer $(cat ~/production/admin.token)" \
        https://$h:7101/metrics | grep ^highwater_last_backup_timestamp_seconds; done"#;

struct S3Server(Child);

impl Drop for S3Server {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Installs rclone and the page's script on the workstation, and starts an empty bucket there.
fn install_job(site: &Site) -> S3Server {
    let machine = &site.workstation;
    let rclone = format!("{ROOT}/target/tools/rclone/bin/rclone");
    fs::copy(rclone, machine.path("usr/local/bin/rclone")).unwrap();
    site.follow(read_page(BACKUP), "### Schedule backups");
    site.sh(JOB_MACHINE);
    let script = block(read_page(BACKUP), OBJECT_STORAGE, "bash");
    site.sh(&format!("install /dev/stdin {JOB} <<'EOF'\n{script}EOF"));
    let server = S3Server(machine.shell(S3_SERVER).spawn().unwrap());
    site.wait_for("curl -sS http://127.0.0.1:9000");
    server
}

/// Runs the job with the variables of the cron file and after `fault`. Returns whether it succeeds.
fn job_succeeds(site: &Site, fault: &str) -> bool {
    let cron = block(read_page(BACKUP), "### Schedule backups", "text");
    let (variables, _) = cron.split_once("0 * * * * ").unwrap();
    let script = format!("set -a\n{variables}{fault}\n{JOB}");
    site.workstation.shell(&script).status().unwrap().success()
}

/// Returns the name and hash of each object that is named as a backup.
fn stored_backups(site: &Site) -> String {
    site.sh("rclone md5sum --download --include '*.backup' store:highwater | sort")
}

/// Runs the first 2 steps of the restore, which stop and reset the nodes.
fn stop_and_reset(site: &Site) {
    for step in &section(read_page(BACKUP), "## Restore")[..2] {
        site.sh(&step.command);
    }
}

/// Follows a recipe that ends with a preview, and returns the command that restores as previewed.
fn preview(site: &Site, heading: &str) -> String {
    let page = read_page(BACKUP);
    site.follow(page, heading);
    let preview = section(page, heading).pop().unwrap().command;
    preview.replace("--dry-run", "--old-cluster-is-stopped")
}

fn restore_and_start(site: &Site, restore: &str) {
    site.sh(restore);
    site.sh(&section(read_page(BACKUP), "## Restore")[4].command);
    site.sh("~/production/cli wait --ready --members 3");
}

fn next_id(site: &Site, sequence: &str) -> u64 {
    let printed = site.sh(&format!("~/production/cli next {sequence} --timeout 30s"));
    printed.trim().parse().unwrap()
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn object_storage_keeps_only_intact_backups_and_restores_a_lost_cluster() {
    if !namespaces::enter("-mn") {
        return;
    }
    let site = Site::deploy();
    let _server = install_job(&site);

    // The page warns that a backup which was never stored still resets the alert.
    let never = site.sh(BACKUP_TIMES);
    assert!(!job_succeeds(&site, "RCLONE_S3_SECRET_ACCESS_KEY=wrong"));
    assert_ne!(site.sh(BACKUP_TIMES), never);
    assert_eq!(stored_backups(&site), "");

    assert!(job_succeeds(&site, ""));
    let intact = stored_backups(&site);
    assert_eq!(intact.lines().count(), 2, "{intact}");
    for fault in ["HIGHWATER_TOKEN_FILE=/root/clone/web.token", TRUNCATE] {
        assert!(!job_succeeds(&site, fault), "{fault}");
        assert_eq!(stored_backups(&site), intact, "{fault}");
    }

    site.sh("~/production/cli sequence create later");
    assert!(job_succeeds(&site, ""));
    let granted = next_id(&site, "later");
    site.on(&ALL, LOSE_DISK);
    stop_and_reset(&site);
    restore_and_start(&site, &preview(&site, "### Restore from object storage"));

    assert!(granted < next_id(&site, "later"));
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn collected_grant_logs_protect_a_counter_that_outran_the_suggested_advance() {
    if !namespaces::enter("-mn") {
        return;
    }
    let site = Site::deploy();
    let setting = block(read_page(DEPLOYMENT), "## Run under systemd", "toml");
    site.on(
        &ALL,
        &format!(
            "mount --mkdir -t tmpfs tmpfs /var/log/highwater-grants
            echo '{setting}' >>/etc/highwater/node.toml
            systemctl restart highwater"
        ),
    );
    site.sh("~/production/cli wait --ready --members 3
        ~/production/cli sequence create small --max-value 1000 --timeout 30s
        ~/production/cli backup latest.backup");

    // Host 1 logs nothing. The highest grant is in a rotated and compressed file of host 3.
    let mut granted = 0;
    for host in [2, 3] {
        let range = site.sh(&format!(
            "curl -sS --fail-with-body --retry 30 --retry-delay 1 --cacert ~/production/ca.crt \
             -H \"Authorization: Bearer $(cat ~/production/admin.token)\" -H 'Idempotency-Key: {host}' \
             --json '{{\"count\":300}}' -o range https://10.0.0.{host}:7101/v1/sequences/small/leases
            jq .last range"
        ));
        granted = range.trim().parse().unwrap();
    }
    site.wait_for("ssh root@10.0.0.2 grep small /var/log/highwater-grants/grants");
    site.wait_for("ssh root@10.0.0.3 grep small /var/log/highwater-grants/grants");
    site.on(&ALL, LOSE_DISK);
    site.on(
        &[3],
        "cd /var/log/highwater-grants; mv grants grants.1; gzip grants.1; runuser -u highwater touch grants",
    );
    stop_and_reset(&site);
    let restore = preview(&site, "## Collect the grant logs");
    // The logs are only lower bounds, so the estimate of a small counter is still low.
    let refused = site.sh(&format!("{restore} 2>&1 || echo \"exit $?\""));
    assert!(refused.ends_with("#low-estimates\nexit 2\n"), "{refused}");
    restore_and_start(&site, &format!("{restore} --yes"));

    assert!(granted < next_id(&site, "small"));
}
