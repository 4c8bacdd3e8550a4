//! Tests of the shipped dashboard and alert rules, evaluated by a real Prometheus that scrapes real
//! nodes.

use std::collections::BTreeSet;
use std::path::Path;

use highwater::RangeCount;
use highwater::chaos::{ClusterSize, DiskAction, DiskFault, LocalCluster};
use serde_json::{Value, json};

use crate::support::backup::run_restore;
use crate::support::backup::take_backup;
use crate::support::cli::highwater;
use crate::support::cluster::{self, WAIT_TIMEOUT, bootstrap, send};
use crate::support::node::{run_to_exit, wait_until};
use crate::support::preload::FaultInjector;
use crate::support::process::http_client;
use crate::support::prometheus::{Prometheus, job};

const ALERTS: &str = include_str!("../../../cluster/deploy/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../cluster/deploy/grafana/highwater.json");

/// Thresholds that a short test of one correct build cannot reach: 5,000 entries of lag, two
/// versions, a diverged replica, a halt, a wrong clock, a mark from minutes ago and a token from
/// days ago. `alerts.test.yml` checks the real values.
const LOWERED_THRESHOLDS: [(&str, &str); 8] = [
    ("tokens_expiring) > 0", "tokens_expiring) >= 0"),
    ("halted == 1", "halted >= 0"),
    ("offset_seconds) > 0.5", "offset_seconds) >= 0"),
    ("lower offset 45s", "lower offset 5s"),
    ("[1d] offset 2m", "[1d] offset 10s"),
    ("lag_entries > 5000", "lag_entries > 20"),
    ("(highwater_build_info)) > 1", "(highwater_build_info)) > 0"),
    (
        "differences_total[1h])) > 0",
        "differences_total[1h])) >= 0",
    ),
];

/// The series from which `HighwaterQuorumAtRisk` reads how many more voters may fail.
const TOLERANCE_RULE: &str = "job:highwater_tolerates_loss_of:leader";

/// The title of the panel that shows how many more voters may fail.
const TOLERANCE_PANEL: &str = "Failure tolerance";

/// The title of the panel that shows the verdict.
const HEALTH_PANEL: &str = "Health";

/// Returns the shipped rules without their `for` clauses, so that alerts fire immediately.
fn immediate_rules() -> String {
    let lines = ALERTS.lines();
    let lines = lines.filter(|line| !line.trim_start().starts_with("for: "));
    lines.collect::<Vec<_>>().join("\n")
}

fn firing(job: &str, alert: &str) -> String {
    format!(r#"ALERTS{{job="{job}", alertname="Highwater{alert}", alertstate="firing"}}"#)
}

/// Waits until `condition` holds, and then until these alerts fire in a later evaluation.
async fn wait_until_firing(prometheus: &Prometheus, condition: &str, job: &str, alerts: &[&str]) {
    let since = format!("vector(time()) and on () ({condition})");
    let since = prometheus.wait_for(&since).await;
    for alert in alerts {
        let query = format!("timestamp({}) > {since} + 1", firing(job, alert));
        prometheus.wait_for(&query).await;
    }
}

/// Waits until all nodes of a job are scraped and it has no critical alert.
async fn wait_until_healthy(prometheus: &Prometheus, job: &str) {
    let serving = format!(r#"job:highwater:serving{{job="{job}"}}"#);
    let critical = format!(r#"ALERTS{{job="{job}", severity="critical"}}"#);
    // With their lowered thresholds, these alerts always fire.
    let differs = firing(job, "StateDiffers");
    let halted = firing(job, "Halted");
    let critical = format!("({critical} unless {differs} unless {halted})");
    let down = format!(r#"up{{job="{job}"}} == 0"#);
    let healthy = format!("{serving} unless on () ({critical} or {down})");
    prometheus.wait_for(&healthy).await;
}

fn create(directory: &Path, size: ClusterSize) -> LocalCluster {
    LocalCluster::create(directory, size, cluster::program()).unwrap()
}

async fn start(cluster: &mut LocalCluster) {
    cluster.start_all().unwrap();
    cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
}

async fn request(method: &str, url: &str, path: &str, body: Value) {
    let url = format!("{url}/v1/{path}?timeout=60s");
    let response = send(method, &url, &body.to_string(), &[]).await;
    assert!(response.status < 300, "{}", response.text);
}

/// Returns the dashboard's queries with their panel titles, as Grafana sends them for this job.
fn dashboard_queries(job: &str) -> Vec<(String, String)> {
    let text = DASHBOARD.replace("$job", job);
    let dashboard: Value = serde_json::from_str(&text.replace("$__rate_interval", "1m")).unwrap();
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let title = panel["title"].as_str().unwrap();
            let query = target["expr"].as_str().unwrap();
            queries.push((title.to_owned(), query.to_owned()));
        }
    }
    assert_eq!(queries.len(), DASHBOARD.matches("\"expr\"").count());
    for panel in [TOLERANCE_PANEL, HEALTH_PANEL] {
        assert!(queries.iter().any(|(title, _)| title == panel), "{panel}");
    }
    queries
}

#[tokio::test]
#[ignore = "needs Prometheus: run scripts/test-release"]
async fn both_metric_formats_have_the_same_series_and_pass_promtool() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = create(directory.path(), ClusterSize::Three);
    let prometheus = Prometheus::start(directory.path(), ALERTS, &[job("three", &cluster)]);

    bootstrap(&mut cluster).await;
    cluster::create_sequence(&cluster, "p").await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = format!("{}/metrics", cluster.url(leader).unwrap());
    let scrape = async |accept: &str| {
        let request = http_client().get(&url).header("accept", accept);
        request.send().await.unwrap().text().await.unwrap()
    };
    let names = |text: &str| -> BTreeSet<String> {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let names = samples.map(|line| line.split(['{', ' ']).next().unwrap());
        names.map(str::to_owned).collect()
    };

    for query in [
        "highwater_build_info == 1",
        "highwater_sequence_remaining",
        "process_cpu_seconds_total > 0",
        "process_resident_memory_bytes > 1e6 < process_virtual_memory_bytes",
        "process_open_fds > 3 < process_max_fds",
        "process_threads > 1",
        "abs(time() - process_start_time_seconds) < 3600",
    ] {
        prometheus.wait_for(query).await;
    }
    let mut classic = String::new();
    // A labeled metric may get its first sample between two scrapes.
    wait_until("both formats have the same series", async || {
        // This is the header that curl sends.
        classic = scrape("*/*").await;
        let open = scrape("application/openmetrics-text;version=1.0.0,text/plain;q=0.5").await;
        assert!(open.ends_with("# EOF\n") && !classic.contains("# EOF"));
        names(&classic) == names(&open)
    })
    .await;
    let file = directory.path().join("metrics.txt");
    std::fs::write(&file, classic).unwrap();
    let mut promtool = tokio::process::Command::new("promtool");
    promtool
        .args(["check", "metrics"])
        .stdin(std::fs::File::open(file).unwrap());
    let output = run_to_exit(promtool).await;
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
#[ignore = "needs Prometheus: run scripts/test-release"]
async fn every_dashboard_query_returns_a_number() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut three = create(directories[0].path(), ClusterSize::Three);
    let mut one = create(directories[1].path(), ClusterSize::One);
    let jobs = [job("three", &three), job("one", &one)];
    let prometheus = Prometheus::start(directories[0].path(), &immediate_rules(), &jobs);
    for cluster in [&mut three, &mut one] {
        cluster.serve_with(&["--snapshot-entries=100"]);
        bootstrap(cluster).await;
    }

    for (job, cluster, spare_voters) in [("three", &three, 1), ("one", &one, 0)] {
        // Rates need a scrape from before the traffic.
        wait_until_healthy(&prometheus, job).await;
        let client = cluster::client(cluster);
        let sequence = cluster::create_sequence(cluster, "p").await;
        for _ in 0..110 {
            client.lease(&sequence, RangeCount::ONE).await.unwrap();
        }

        // A new counter has no estimate of its time left.
        let url = cluster.url(1).unwrap();
        request("PUT", &url, "sequences/t", json!({"time": "js"})).await;

        for (title, query) in dashboard_queries(job) {
            if title == TOLERANCE_PANEL {
                let query = format!("({query}) == {spare_voters}");
                prometheus.wait_for(&query).await;
            } else if title == HEALTH_PANEL {
                let healthy = r#"highwater_health{verdict="healthy"}"#;
                let query = format!("({query}) and on (verdict) {healthy}");
                prometheus.wait_for(&query).await;
            } else if job == "three" || !query.contains("peer_lag") {
                prometheus.wait_for(&query).await;
            }
        }
    }
}

/// Kills five nodes in stages and restarts them, checking the alerts at each stage.
async fn lose_all_nodes(prometheus: &Prometheus, mut cluster: LocalCluster) {
    bootstrap(&mut cluster).await;
    wait_until_healthy(prometheus, "five").await;
    let tolerates = |voters| format!(r#"{TOLERANCE_RULE}{{job="five"}} == {voters}"#);
    prometheus.wait_for(&tolerates(2)).await;
    let url = cluster.url(1).unwrap();
    let transfer = format!("{url}/v1/cluster/transfer-leader");
    let mut transfers = 0;
    wait_until("the leader has changed 6 times", async || {
        transfers += u32::from(send("POST", &transfer, "{}", &[]).await.status == 200);
        transfers == 6
    })
    .await;
    // A node that is killed before its next scrape would never report its last leadership.
    let flapping = firing("five", "LeaderFlapping");
    prometheus.wait_for(&flapping).await;
    request("PUT", &url, "sequences/p", json!({"max_value": 30})).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = cluster.url(leader).unwrap();
    let mut followers = cluster.ids();
    followers.retain(|id| *id != leader);

    cluster.kill(&followers[..2]).await.unwrap();
    for _ in 0..30 {
        request("POST", &url, "sequences/p/leases", json!({})).await;
    }
    let degraded = [
        "NodeDown",
        "QuorumAtRisk",
        "SequenceEnds",
        "FollowerLagging",
    ];
    let up = |nodes: u32| format!(r#"sum(up{{job="five"}}) == {nodes}"#);
    wait_until_firing(prometheus, &up(3), "five", &degraded).await;
    prometheus.wait_for(&tolerates(0)).await;

    // The leader and one follower remain. The follower still hears heartbeats, but there is no
    // quorum.
    cluster.kill(&followers[2..3]).await.unwrap();
    let critical = ["NoLeader", "QuorumAtRisk", "SequenceEnds"];
    wait_until_firing(prometheus, &up(2), "five", &critical).await;
    for _ in 0..60 {
        let url = format!("{url}/v1/sequences/p/leases?timeout=10ms");
        assert!(send("POST", &url, "", &[]).await.status > 500);
    }
    prometheus.wait_for(&firing("five", "RequestsFail")).await;

    cluster.kill(&cluster.ids()).await.unwrap();
    wait_until_firing(prometheus, &up(0), "five", &critical).await;
    cluster.start(&[1]).unwrap();
    wait_until_firing(prometheus, &up(1), "five", &critical).await;

    start(&mut cluster).await;
    request(
        "PATCH",
        &url,
        "sequences/p",
        json!({"max_value": 1_u64 << 50}),
    )
    .await;
    wait_until_healthy(prometheus, "five").await;
}

/// Makes a single node's disk nearly full, then slow, then hung. Also causes a usage spike on one
/// sequence, and a failed write to the audit log.
async fn fail_disk(prometheus: &Prometheus, mut cluster: LocalCluster, faults: &FaultInjector) {
    let disk = rustix::fs::statvfs(cluster.directory()).unwrap();
    let floor_mib = (disk.f_bavail * disk.f_frsize / 8) >> 20;
    let floor_mib = floor_mib.min(1 << 20).to_string();
    cluster.serve_with(&["--disk-free-mib-min", &floor_mib, "--audit-log=/dev/full"]);
    start(&mut cluster).await;
    let url = cluster.url(1).unwrap();
    request("PUT", &url, "sequences/p", json!({})).await;
    prometheus.wait_for(&firing("one", "HostProblem")).await;
    let fault = |action| DiskFault {
        call: "fdatasync",
        path: "/node-1/",
        nth: 1,
        action,
    };

    let idle = r#"count_over_time(highwater_sequence_ids_per_second{job="one"}[1h]) > 20"#;
    prometheus.wait_for(idle).await;
    faults.inject(fault(DiskAction::Slow(200)));
    for _ in 0..3 {
        request(
            "POST",
            &url,
            "sequences/p/leases",
            json!({"count": 100_000}),
        )
        .await;
    }
    prometheus.wait_for(&firing("one", "DiskSlow")).await;

    faults.inject(fault(DiskAction::Hang));
    let lease = format!("{url}/v1/sequences/p/leases?timeout=1s");
    send("POST", &lease, "", &[]).await;
    prometheus.wait_for(&firing("one", "DiskStuck")).await;
    cluster.kill(&[1]).await.unwrap();
    let down = r#"up{job="one"} == 0"#;
    wait_until_firing(prometheus, down, "one", &["DiskStuck", "NoLeader"]).await;

    faults.clear();
    start(&mut cluster).await;
    wait_until_healthy(prometheus, "one").await;
}

/// Creates a node with tokens and a certificate that expires in 2 days. Returns it with the scrape
/// configuration from the alerts page.
fn secured_node(directory: &Path) -> (LocalCluster, Value) {
    let path = |name: &str| directory.join(name).to_str().unwrap().to_owned();
    let dir = path("");
    let token = path("admin.token");
    for command in [
        &["cert", "ca", "--dir", &dir][..],
        &["cert", "node", "127.0.0.1", "--days", "2", "--dir", &dir],
        &["token", "generate", "--out", &token],
    ] {
        assert_eq!(highwater(command).exit, 0);
    }
    let mut cluster = create(directory, ClusterSize::One);
    let cert = path("127.0.0.1.crt");
    let key = path("127.0.0.1.key");
    let tls = ["--tls-cert", &cert, "--tls-key", &key];
    cluster.serve_with(&[&tls[..], &["--admin-token-file", &token]].concat());
    let mut job = job("secured", &cluster);
    job["scheme"] = json!("https");
    job["tls_config"] = json!({"ca_file": path("ca.crt")});
    job["authorization"] = json!({"credentials_file": token});
    (cluster, job)
}

/// Restores a backup with an advance that does not cover the ids granted after it.
async fn restore_too_low(prometheus: &Prometheus, cluster: &mut LocalCluster, directory: &Path) {
    start(cluster).await;
    let url = cluster.urls().remove(0);
    let backup = directory.join("backup");
    request("PUT", &url, "sequences/p", json!({})).await;
    request("POST", &url, "sequences/p/leases", json!({"count": 1})).await;
    take_backup(&url, &backup);
    request("POST", &url, "sequences/p/leases", json!({"count": 999})).await;
    let granted = r#"highwater_sequence_high{job="restored"} == 1000"#;
    prometheus.wait_for(granted).await;
    cluster.kill(&[1]).await.unwrap();
    let data_dir = cluster.data_dir(1).unwrap().to_owned();
    std::fs::remove_dir_all(&data_dir).unwrap();
    let restored = run_restore(&backup, &data_dir, &["--advance-by", "10"]);
    assert_eq!(restored.exit, 0, "{}", restored.err);

    start(cluster).await;

    for alert in ["RestorePending", "MarkFell"] {
        prometheus.wait_for(&firing("restored", alert)).await;
    }
}

/// Creates a time-based sequence, and advances it decades past the clock.
async fn advance_past_clock(url: &str) {
    request("PUT", url, "sequences/t", json!({"time": "js"})).await;
    let target = json!({"to": 1_u64 << 52});
    request("POST", url, "sequences/t/advance", target).await;
}

#[tokio::test]
#[ignore = "needs Prometheus: run scripts/test-release"]
async fn every_alert_fires_and_critical_alerts_outlast_the_nodes() {
    let directories = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let [first, second, third, fourth] = directories.each_ref().map(|directory| directory.path());
    let five = create(first, ClusterSize::Five);
    let faults = FaultInjector::new(second);
    let one = LocalCluster::create(second, ClusterSize::One, faults.program(&[])).unwrap();
    let (mut secured, secured_job) = secured_node(third);
    let mut rules = immediate_rules();
    for (shipped, lowered) in LOWERED_THRESHOLDS {
        assert_eq!(rules.matches(shipped).count(), 1, "{shipped}");
        rules = rules.replace(shipped, lowered);
    }
    let mut restored = create(fourth, ClusterSize::One);
    let jobs = [
        job("five", &five),
        job("one", &one),
        job("restored", &restored),
        secured_job,
    ];
    let prometheus = Prometheus::start(first, &rules, &jobs);

    let absent = firing("", "MetricsAbsent");
    prometheus.wait_for(&absent).await;
    secured.start_all().unwrap();
    tokio::join!(
        lose_all_nodes(&prometheus, five),
        fail_disk(&prometheus, one, &faults),
        restore_too_low(&prometheus, &mut restored, fourth)
    );
    advance_past_clock(&restored.urls()[0]).await;

    let lines = ALERTS.lines();
    for alert in lines.filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let fired = format!(r#"last_over_time(ALERTS{{alertname="{alert}"}}[1h])"#);
        prometheus.wait_for(&fired).await;
    }
}
