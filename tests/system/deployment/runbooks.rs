//! Runs the manual's recovery procedures and routine operations on the manual's deployment.

mod credentials;
mod recipes;

use std::path::Path;

use highwater::client::Client;
use highwater::history::{GapRule, Verdict};

use super::hosts::{DEPLOYMENT, Site, block, section};
use crate::support::manual::read_page;
use crate::support::namespaces;
use crate::support::recorded_load::RecordedLoad;

const BACKUP: &str = "docs/operate/backup.md";
const PROXIES: &str = "docs/operate/proxies.md";
const ALL: [u8; 3] = [1, 2, 3];
const LOSE_DISK: &str = "
    systemctl kill --signal KILL highwater
    systemctl stop highwater
    find /var/lib/highwater -mindepth 1 -delete
    systemctl start --no-block highwater";
const LOG_SINCE_RESET: &str =
    "journalctl -o cat -u highwater --since=@$(stat -c %.6Y /var/lib/highwater/reset || echo 0)";

const PROXY: &str = "## Run behind a reverse proxy";

/// Gives the proxy its host name, and a certificate from a CA that is not the cluster's.
const PROXY_CERTIFICATE: &str = "
    echo 10.0.0.9 ids.example.com >>/etc/hosts
    ~/production/cli cert ca --dir ~/web
    ~/production/cli cert node ids.example.com --dir ~/web
    cat ~/web/ids.example.com.{crt,key} >ids.pem";
/// Prevents elections, which could fail the leases that are sent without retries.
const STABLE_LEADER: &str = "election_timeout_ms = 2000";
const CURL: &str = "curl -sS --max-time 30 --cacert ~/web/ca.crt";
const PROXY_URL: &str = "https://ids.example.com/ids";

/// Creates a sequence, and a load whose workers lease from it.
fn new_load(site: &Site, directory: &Path) -> RecordedLoad {
    site.sh("~/production/cli sequence create orders");
    let mut load = RecordedLoad::new(directory, &"orders".parse().unwrap());
    let files = site.workstation.path("root/production");
    let client = Client::builder().token_file(files.join("admin.token"));
    load.run.client = client.ca_certificate(files.join("ca.crt"));
    load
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

/// Returns the page's line for `node.toml` that enables the PostgreSQL listener.
fn postgres_listener(page: &str) -> String {
    let mut spans = page.split('`');
    let setting = spans.find(|span| span.starts_with("postgres_listen"));
    format!("{}\n", setting.unwrap())
}

/// Leases one id at each node with libpq, a token and a verified certificate, as a shard does.
fn assert_postgres_listeners_work(site: &Site) {
    site.sh("~/production/cli sequence create likes
        ~/production/cli token create shards --scope 'lease:*' --out shards.token");
    let ids = site.sh(r#"for h in 10.0.0.{1,2,3}; do
            PGPASSWORD=$(cat shards.token) psql -XAtc "SELECT nextval('likes')" \
                "host=$h port=5432 sslmode=verify-full sslrootcert=$HOME/production/ca.crt"
        done"#);
    assert_eq!(ids, "1\n2\n3\n");
}

/// Returns the command that pins a shell to the running cluster.
fn export_pin(site: &Site) -> String {
    let status = site.sh("~/production/cli status");
    let id = status.split([' ', ',']).nth(1).unwrap();
    format!("export HIGHWATER_CLUSTER_ID={id}")
}

/// Follows the restore procedure in a shell that has run `old_pin`. The workers are replaced,
/// because idempotency keys are not restored.
async fn restore(site: &Site, old_pin: &str, load: &RecordedLoad, worker: &str) {
    load.stop_workers().await;
    site.follow_after(old_pin, read_page(BACKUP), "## Restore");
    assert_serves(site, load, worker).await;
}

/// Asserts that all guarantees hold in a history that spans restores, which skip ids.
async fn finish_with_gaps(load: RecordedLoad) {
    load.stop_workers().await;
    let report = load.run.finish(GapRule::Allowed).await.unwrap();
    assert_eq!(report.verdict(), Verdict::Holds, "{report:#?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extends the seeded runbooks: run scripts/test-release"]
async fn no_id_repeats_after_lost_and_rolled_back_disks() {
    if !namespaces::enter("-mn") {
        return;
    }
    let afterwards = section(read_page(BACKUP), "### After the restore").len();
    assert!(section(read_page(BACKUP), "## Restore").len() - afterwards <= 5);
    let mut site = Site::deploy();
    let directory = tempfile::tempdir().unwrap();
    let load = new_load(&site, directory.path());
    assert_serves(&site, &load, "new").await;
    let pin = export_pin(&site);

    site.on(&ALL, "echo 'threads = 1' >>/etc/highwater/node.toml");
    let steps = section(read_page(DEPLOYMENT), "### Replace a host");
    site.sh(&format!("{pin}\n{}", steps[0].command));
    site.replace_machines(&[3]);
    for step in &steps[1..] {
        site.sh(&format!("{pin}\n{}", step.command));
    }
    assert_serves(&site, &load, "host-replaced").await;
    site.on(&[3], "grep -x 'threads = 1' /etc/highwater/node.toml");

    site.on(&[1, 3], LOSE_DISK);
    restore(&site, &pin, &load, "two-disks-lost").await;

    let snapshot =
        "systemctl stop highwater; cp -a /var/lib/highwater /snapshot; systemctl start highwater";
    site.on(&[1, 2], snapshot);
    assert_serves(&site, &load, "snapshots-taken").await;
    let roll_back =
        "systemctl stop highwater; rm -r /var/lib/highwater; mv /snapshot /var/lib/highwater";
    site.on(&[1, 2], roll_back);
    restore(&site, &pin, &load, "majority-rolled-back").await;

    site.on(&ALL, LOSE_DISK);
    restore(&site, &pin, &load, "all-disks-lost").await;

    finish_with_gaps(load).await;
}

#[tokio::test]
#[ignore = "boots several hosts: run scripts/test-release"]
async fn routine_operations_work_with_the_packaged_paths_and_users() {
    if !namespaces::enter("-mn") {
        return;
    }
    let site = Site::deploy();
    site.follow(read_page(DEPLOYMENT), "## Health checks and load balancers");

    site.follow(read_page(BACKUP), "## Take a backup");
    assert_backup_job_works(&site);

    let rule = block(read_page(DEPLOYMENT), "## Signals and log rotation", "text");
    site.on(
        &[1],
        &format!("echo '{rule}' >rule; logrotate --force rule; ls /var/log/highwater/audit-*"),
    );

    site.follow(read_page(DEPLOYMENT), "### Renew the certificates");
    site.sh(
        "openssl s_client 10.0.0.1:7101 </dev/null | openssl x509 | cmp - ~/production/tls.crt",
    );

    site.sh("~/production/cli wait --ready --members 3; ~/production/cli status --can-stop 10.0.0.2:7101");
    let inspect = "
        highwater config --config /etc/highwater/node.toml
        systemctl stop highwater
        runuser -u highwater -- highwater inspect /var/lib/highwater
        systemctl start highwater";
    site.on(&[2], inspect);

    site.sh("cd ~/production; ./cli sequence create orders --increment 50; ./cli lease orders 100");
    let advanced = site.sh("~/production/cli sequence advance orders 3000000000");
    assert!(advanced.contains("from 4951 to 3000000001"), "{advanced}");
    site.follow(read_page(DEPLOYMENT), "### Recover from a mistaken advance");
    assert_eq!(site.sh("~/production/cli next orders-2 2"), "5001\n5051\n");

    assert_staging_is_a_separate_cluster(&site);
}

/// Runs the command of the cron file on host 1.
fn assert_backup_job_works(site: &Site) {
    let cron = block(read_page(BACKUP), "### Schedule backups", "text");
    let job = cron.replace("0 * * * * root ", "");
    let printed = site.on(&[1], &format!("set -a\n{job}"));
    assert!(printed.contains("1 sequence"), "{printed}");
}

/// Starts the clone on host 3, whose own node does not listen on loopback.
fn assert_staging_is_a_separate_cluster(site: &Site) {
    let commands = section(read_page(DEPLOYMENT), "### Clone production into staging");
    let commands: Vec<_> = commands.iter().map(|it| it.command.as_str()).collect();
    let pin = export_pin(site);
    site.sh(&format!("{pin}\n{}", commands[0]));
    site.sh("tar -c production.json | ssh root@10.0.0.3 tar -x");
    let script = format!(
        "{pin}\ntrap 'kill $!; wait' EXIT\n{}\nhighwater next photos --token-file staging.token",
        commands[1..].join("\n")
    );
    let printed = site.on(&[3], &script);
    assert!(printed.ends_with("\n201\n"), "{printed}");
    // A worker follows a cluster with a higher epoch.
    let header = site.on(&[3], "highwater backup staging.backup --from-dir staging");
    assert!(header.contains(", epoch 1,"), "{header}");
    let production = site.sh("~/production/cli next photos --token-file web.token");
    assert_eq!(production, "201\n");
}

/// Leases once per node through the proxy, without retries, and returns the HTTP statuses.
fn lease_through_proxy(site: &Site, token: &str) -> String {
    site.sh(&format!(
        "for _ in 1 2 3; do {CURL} -X POST -o /dev/null -w '%{{http_code}} ' \
         -H 'Authorization: Bearer {token}' {PROXY_URL}/v1/sequences/photos/leases; done"
    ))
}

/// Runs a proxy's service with the manual's configuration appended to `file`.
fn assert_proxy_works(site: &Site, proxy: &str, file: &str) {
    let config = block(read_page(PROXIES), PROXY, proxy);
    site.follow(read_page(PROXIES), PROXY);
    site.on(
        &[9],
        &format!("cat >>{file} <<'EOF'\n{config}EOF\nsystemctl start {proxy}"),
    );
    for node in ALL {
        site.wait_for(&format!(
            "{CURL} -fi {PROXY_URL}/readyz | grep -i 'highwater-node: {node}'"
        ));
    }
    site.sh(&format!(
        "~/production/cli wait --ready --url {PROXY_URL} --ca-cert ~/web/ca.crt --token-file web.token"
    ));
    let token = site.sh("cat web.token");
    assert_eq!(lease_through_proxy(site, "wrong"), "401 401 401 ");

    site.sh("~/production/cli cluster transfer-leader --to 1 --timeout 30s");
    site.on(&[2], "systemctl kill --signal STOP highwater");
    assert_eq!(lease_through_proxy(site, token.trim()), "201 201 201 ");
    site.on(&[2], "systemctl kill --signal CONT highwater");

    // The proxy sends no token to a node whose certificate it cannot verify.
    site.sh("ssh root@10.0.0.9 tee /etc/ssl/highwater-ca.crt <~/web/ca.crt");
    site.on(&[9], &format!("systemctl restart {proxy}"));
    let statuses = lease_through_proxy(site, token.trim());
    assert_eq!(statuses.replace("503", "502"), "502 502 502 ");
    site.on(&[9], &format!("systemctl stop {proxy}"));
}

/// Asserts that systemd restarts node 3 after a crash, but not after its removal.
fn assert_only_removal_stops_the_service(site: &Site) {
    let wait_for = |property: &str| {
        site.wait_for(&format!(
            "ssh root@10.0.0.3 systemctl show highwater | grep -xE '{property}'"
        ));
    };
    site.on(&[3], "systemctl kill --signal KILL highwater");
    wait_for("NRestarts=1");
    site.sh("~/production/cli wait --ready --members 5");
    site.sh("~/production/cli member remove 10.0.0.3:7101 --timeout 30s");
    wait_for("ActiveState=(failed|inactive)");
    wait_for("ExecMainStatus=1");
}

/// Deletes the entry of host 3, and asserts that a node starts with the file that lacks it.
fn assert_removed_host_leaves_the_cluster_file(site: &Site) {
    site.sh(r"sed -zi 's/\[\[node]]\nid = 3\n[^[]*//' ~/production/cluster.toml");
    site.follow(read_page(DEPLOYMENT), "### Update the cluster file");
    let files = site.on(&[1, 2, 4, 5], "cat /etc/highwater/cluster.toml");
    assert!(!files.contains("10.0.0.3"), "{files}");
    site.on(&[4], "systemctl restart highwater");
    site.sh("~/production/cli wait --ready --members 4");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "boots several hosts: run scripts/test-release"]
async fn cluster_with_tls_proxies_and_grant_logs_grows_and_shrinks() {
    if !namespaces::enter("-mn") {
        return;
    }
    let page = read_page(DEPLOYMENT);
    let mut site = Site::deploy();
    site.boot(&[4, 5, 9]);
    let volume = "mount --mkdir -t tmpfs tmpfs /var/log/highwater-grants";
    site.on(&[1, 2, 3, 4, 5], volume);
    let settings = [
        block(page, "## Run under systemd", "toml"),
        block(read_page(PROXIES), PROXY, "toml"),
        &postgres_listener(page),
    ]
    .concat();
    site.on(
        &ALL,
        &format!("cat >>/etc/highwater/node.toml <<'EOF'\n{settings}{STABLE_LEADER}\nEOF"),
    );
    site.on(&[2, 3], "systemctl restart highwater");
    site.follow(page, "### Renew the certificates");
    site.sh("~/production/cli wait --ready --members 3");
    assert_postgres_listeners_work(&site);

    site.sh(PROXY_CERTIFICATE);
    assert_proxy_works(&site, "nginx", "/etc/nginx/sites-enabled/highwater");
    assert_proxy_works(&site, "haproxy", "/etc/haproxy/haproxy.cfg");
    site.wait_for("ssh root@10.0.0.1 grep 10.0.0.100:0 /var/log/highwater-grants/grants");

    let directory = tempfile::tempdir().unwrap();
    let load = new_load(&site, directory.path());
    load.add("three".to_owned(), 1, &["https://10.0.0.1:7101".to_owned()]);
    site.follow(page, "### Grow to five hosts");
    site.follow(page, "### Update the cluster file");
    site.on(&[1], "grep 10.0.0.5 /etc/highwater/cluster.toml");
    let status = site.sh("~/production/cli status");
    assert!(status.contains("voter failures tolerated: 2"), "{status}");
    site.on(&[4], "systemctl restart highwater");
    load.add("five".to_owned(), 1, &["https://10.0.0.5:7101".to_owned()]);
    site.sh("~/production/cli next photos --url https://10.0.0.4:7101 --timeout 30s");
    site.on(&[4, 5], "test -f /var/log/highwater-grants/grants");

    assert_only_removal_stops_the_service(&site);
    assert_removed_host_leaves_the_cluster_file(&site);
    load.wait_until_granted(50).await;
    finish_with_gaps(load).await;
}

/// Deletes the entries and the archives of hosts 4 and 5.
const FORGET_HOSTS: &str = r"
    sed -zi 's/\[\[node]]\nid = [45]\n[^[]*//g' ~/production/cluster.toml
    rm ~/production/10.0.0.{4,5}.tar";

/// Schedules the backup job on a new host 1, and asserts that it takes a backup.
fn assert_backup_job_can_be_scheduled_again(site: &Site) {
    let page = read_page(BACKUP);
    let mut spans = page.split('`');
    let rotate = spans.find(|span| span.contains("token rotate backup"));
    site.sh(rotate.unwrap());
    site.sh(&section(page, "### Schedule backups")[1].command);
    assert_backup_job_works(site);
}

#[test]
#[ignore = "boots several hosts: run scripts/test-release"]
fn cluster_that_shrank_to_three_hosts_is_restored_after_losing_them_all() {
    if !namespaces::enter("-mn") {
        return;
    }
    let page = read_page(DEPLOYMENT);
    let mut site = Site::deploy();
    site.boot(&[4, 5]);
    site.follow(page, "### Grow to five hosts");
    site.follow(page, "### Update the cluster file");

    site.follow(page, "### Shrink to three hosts");
    site.sh(FORGET_HOSTS);
    site.follow(page, "### Update the cluster file");
    site.follow(page, "### Rebuild the archives");

    let status = site.sh("~/production/cli wait --ready --members 3");
    assert!(status.contains("3 of 3 voters"), "{status}");
    let services = site.on(&[4, 5], "systemctl show -P ActiveState highwater");
    assert_eq!(services, "inactive\ninactive\n");
    let archived = site.sh("tar -xOf ~/production/10.0.0.2.tar etc/highwater/cluster.toml");
    assert_eq!(archived.matches("[[node]]").count(), 3, "{archived}");

    site.follow(read_page(BACKUP), "## Take a backup");
    // The restored cluster must have the backup job's token.
    site.sh("~/production/cli backup latest.backup --force");
    site.replace_machines(&ALL);
    // Only an earlier `cluster prepare --update` leaves this file on the workstation.
    site.sh("rm ~/production/node.toml");
    site.follow(page, "### Rebuild the archives");
    site.follow(page, "### Install the hosts");
    site.follow(read_page(BACKUP), "## Restore");

    assert_backup_job_can_be_scheduled_again(&site);
}
