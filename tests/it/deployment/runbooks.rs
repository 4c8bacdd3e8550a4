//! Runs the manual's recovery procedures and routine operations on the manual's deployment.

use highwater::client::Client;
use highwater::history::{GapRule, Verdict};

use super::hosts::{DEPLOYMENT, Site, section};
use crate::support::manual::read_page;
use crate::support::namespaces;
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};
use crate::support::recorded_load::RecordedLoad;

const BACKUP: &str = "docs/operate/backup.md";
const ALL: [u8; 3] = [1, 2, 3];
const LOSE_DISK: &str = "
    systemctl kill --signal KILL highwater
    systemctl stop highwater
    find /var/lib/highwater -mindepth 1 -delete
    systemctl start --no-block highwater";
const LOG_SINCE_RESET: &str =
    "journalctl -o cat -u highwater --since=@$(stat -c %.6Y /var/lib/highwater/reset || echo 0)";

/// Returns the first `text` block after a heading.
fn file_in<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(heading).unwrap();
    let (_, rest) = rest.split_once("```text\n").unwrap();
    rest.split_once("```").unwrap().0
}

/// Starts a worker and waits for its grants. Asserts that all nodes are voters, and that none has
/// failed since its last reset.
async fn assert_serves(site: &Site, load: &RecordedLoad, worker: &str) {
    site.sh("~/production/cli wait --ready --members 3");
    let urls = ALL.map(|host| format!("https://10.0.0.{host}:7101"));
    load.add(worker.to_owned(), 1, &urls);
    load.wait_until_granted(50).await;
    let logs = site.on(&ALL, LOG_SINCE_RESET);
    assert!(
        logs.contains("Started ") && !logs.contains("Failed with result"),
        "{logs}"
    );
}

/// Follows the restore procedure. The workers are replaced, because idempotency keys are not restored.
async fn restore(site: &Site, load: &RecordedLoad, worker: &str) {
    load.stop_workers().await;
    site.follow(read_page(BACKUP), "## Restore");
    assert_serves(site, load, worker).await;
}

/// Asserts that all guarantees hold in a history that spans restores, which skip ids.
pub(super) async fn finish_with_gaps(load: RecordedLoad) {
    load.stop_workers().await;
    let report = load.run.finish(GapRule::Allowed).await.unwrap();
    assert_eq!(report.verdict(), Verdict::Holds, "{report:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_id_repeats_after_lost_and_rolled_back_disks() {
    let test = "deployment::runbooks::no_id_repeats_after_lost_and_rolled_back_disks";
    if !namespaces::enter("-mn", test) {
        return;
    }
    let afterwards = section(read_page(BACKUP), "### After the restore").len();
    assert!(section(read_page(BACKUP), "## Restore").len() - afterwards <= 5);
    let mut site = Site::deploy();
    site.sh("~/production/cli sequence create orders");
    let directory = tempfile::tempdir().unwrap();
    let mut load = RecordedLoad::new(directory.path(), &"orders".parse().unwrap());
    let files = site.workstation.path("root/production");
    let client = Client::builder().token_file(files.join("admin.token"));
    load.run.client = client.ca_certificate(files.join("ca.crt"));
    assert_serves(&site, &load, "new").await;

    site.replace_last_machine();
    site.follow(read_page(DEPLOYMENT), "### Replace a host");
    assert_serves(&site, &load, "host-replaced").await;

    site.on(&[1, 3], LOSE_DISK);
    restore(&site, &load, "two-disks-lost").await;

    let snapshot =
        "systemctl stop highwater; cp -a /var/lib/highwater /snapshot; systemctl start highwater";
    site.on(&[1, 2], snapshot);
    assert_serves(&site, &load, "snapshots-taken").await;
    let roll_back =
        "systemctl stop highwater; rm -r /var/lib/highwater; mv /snapshot /var/lib/highwater";
    site.on(&[1, 2], roll_back);
    restore(&site, &load, "majority-rolled-back").await;

    site.on(&ALL, LOSE_DISK);
    restore(&site, &load, "all-disks-lost").await;

    finish_with_gaps(load).await;
}

#[tokio::test]
async fn routine_operations_work_with_the_packaged_paths_and_users() {
    let test = "deployment::runbooks::routine_operations_work_with_the_packaged_paths_and_users";
    if !namespaces::enter("-mn", test) {
        return;
    }
    let site = Site::deploy();
    site.follow(read_page(DEPLOYMENT), "## Health checks and load balancers");

    site.follow(read_page(BACKUP), "## Take a backup");
    let job = file_in(read_page(BACKUP), "### Schedule backups").replace("0 * * * * root ", "");
    assert!(
        site.on(&[1], &format!("set -a\n{job}"))
            .contains("1 sequence")
    );

    let rule = file_in(read_page(DEPLOYMENT), "## Signals and log rotation");
    site.on(
        &[1],
        &format!("echo '{rule}' >rule; logrotate --force rule; ls /var/log/highwater/audit-*"),
    );

    site.follow(read_page(DEPLOYMENT), "### Renew the certificates");
    site.sh(
        "openssl s_client 10.0.0.1:7101 </dev/null | openssl x509 | cmp - ~/production/tls.crt",
    );

    site.sh("~/production/cli wait --ready --members 3; ~/production/cli status --can-stop 2");
    let inspect = "
        highwater config --config /etc/highwater/node.toml
        systemctl stop highwater
        runuser -u highwater -- highwater inspect /var/lib/highwater
        systemctl start highwater";
    site.on(&[2], inspect);

    site.sh("cd ~/production; ./cli sequence create orders; ./cli lease orders 5000");
    let advanced = site.sh("~/production/cli sequence advance orders 3000000000");
    assert!(advanced.contains("from 5000 "), "{advanced}");
    site.follow(read_page(DEPLOYMENT), "### Recover from a mistaken advance");
    assert_eq!(site.sh("~/production/cli next orders-2"), "5001\n");

    site.follow(read_page(DEPLOYMENT), "### Clone production into staging");
    let [data, log, token] = ["staging", "staging.log", "staging.token"]
        .map(|name| site.workstation.path("root/clone").join(name));
    let own_token = ["--admin-token-file", token.to_str().unwrap()];
    let _staging = Node::start(&log, with_args(serve_args(&data), &own_token));
    let staging = Client::builder().nodes([wait_until_ready(&data).await]);
    let staging = staging.token_file(token).build().unwrap();
    let photos = staging
        .show_sequence(&"photos".parse().unwrap())
        .await
        .unwrap();
    assert_eq!(photos.high.unwrap().get(), Some(200));
    let clone = staging.cluster().await.unwrap().cluster;
    assert!(!site.sh("~/production/cli status").contains(&clone));
    assert_eq!(site.sh("~/production/cli next photos"), "201\n");
}
