//! Tests of clusters secured with TLS and peer authentication: failover, rejection of
//! unauthenticated peers, and rotation of certificates and secrets under load.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use highwater::chaos::{ClaimedPort, ClusterSize, LocalCluster};
use highwater::client::Client;
use highwater::wire::CreateBody;
use highwater::{RangeCount, SequenceName};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::support::agent::Agent;
use crate::support::cli::highwater;
use crate::support::client::client_builder;
use crate::support::cluster::{WAIT_TIMEOUT, bootstrap, program, send};
use crate::support::examples::{assert_prints, console_examples};
use crate::support::manual::read_page;
use crate::support::node::{
    Node, assert_fails_with, highwater_command, member_args, os_args, serve_args, usage_failure,
    wait_until, wait_until_ready, with_args,
};
use crate::support::python::python;

/// A directory of certificates, generated as the security page describes.
struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    fn new(directory: &Path) -> Self {
        let certificates = Self {
            directory: directory.to_owned(),
        };
        certificates.run_cert(&["ca"]);
        certificates.issue_node_cert();
        certificates
    }

    fn run_cert(&self, arguments: &[&str]) {
        let directory = self.directory.to_str().unwrap();
        let made = highwater(&[&["cert"], arguments, &["--force", "--dir", directory]].concat());
        assert_eq!(made.exit, 0, "{}", made.err);
    }

    fn issue_node_cert(&self) {
        self.run_cert(&["node", "127.0.0.1", "--name", "node"]);
    }

    fn path(&self, name: &str) -> String {
        self.directory.join(name).to_str().unwrap().to_owned()
    }

    /// Returns the flags that enable TLS on the API.
    fn api_flags(&self) -> Vec<String> {
        let certificate = self.path("node.crt");
        let key = self.path("node.key");
        vec!["--tls-cert".into(), certificate, "--tls-key".into(), key]
    }

    /// Returns the flags that enable mutual TLS between peers.
    fn peer_flags(&self) -> Vec<String> {
        let files = [("cert", "node.crt"), ("key", "node.key"), ("ca", "ca.crt")];
        let flags = files.map(|(flag, name)| [format!("--peer-tls-{flag}"), self.path(name)]);
        flags.concat()
    }
}

/// Atomically writes an owner-only cluster secret file, and returns the flags that use it.
pub(crate) fn write_secret(path: &Path, lines: &[&str]) -> Vec<String> {
    let text: String = lines.iter().map(|line| line.repeat(32) + "\n").collect();
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    let owners = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(&new, owners).unwrap();
    fs::rename(&new, path).unwrap();
    let path = path.to_str().unwrap();
    vec!["--cluster-secret-file".into(), path.into()]
}

/// Three nodes with TLS on the API and with peer authentication.
struct SecuredCluster {
    cluster: LocalCluster,
    certificates: Certificates,
    directory: tempfile::TempDir,
}

fn p() -> SequenceName {
    "p".parse().unwrap()
}

impl SecuredCluster {
    async fn new(peers: impl FnOnce(&Certificates) -> Vec<String>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let certificates = Certificates::new(&directory.path().join("certs"));
        let cluster = LocalCluster::create(directory.path(), ClusterSize::Three, program());
        let mut cluster = cluster.unwrap();
        let authorities = certificates.path("ca.crt");
        cluster.call_over_tls(authorities.as_ref()).unwrap();
        let settings = [certificates.api_flags(), peers(&certificates)].concat();
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        cluster.serve_with(&settings);
        bootstrap(&mut cluster).await;
        let fixture = Self {
            cluster,
            certificates,
            directory,
        };
        let client = fixture.client();
        let settings = CreateBody::default();
        client.create_sequence(&p(), &settings).await.unwrap();
        fixture
    }

    /// Returns a new client, which has no open connections.
    fn client(&self) -> Client {
        client(self.cluster.urls(), &self.certificates.path("ca.crt"))
    }

    async fn lease(&self, count: u64) -> u64 {
        let count = RangeCount::try_from(count).unwrap();
        self.client().lease(&p(), count).await.unwrap().last()
    }

    fn log(&self, node: u64) -> String {
        let log = self.directory.path().join(format!("node-{node}.log"));
        fs::read_to_string(log).unwrap()
    }

    /// Waits until all reachable members have the same state hash, and returns the term and that
    /// hash.
    async fn state(&self) -> (u64, String) {
        let client = self.client();
        let mut state = None;
        wait_until("all members have the same state hash", async || {
            let cluster = client.cluster().await.unwrap();
            let answering = cluster.members.iter();
            let answering = answering.filter(|member| member.reachable == Some(true));
            let mut hashes: Vec<_> = answering.map(|member| &member.state_hash).collect();
            hashes.dedup();
            let [Some(hash)] = hashes[..] else {
                return false;
            };
            state = Some((cluster.term, hash.clone()));
            true
        })
        .await;
        state.unwrap()
    }

    /// Waits until each node has logged at least `times` reloads of a certificate or secret.
    async fn wait_until_reloaded(&self, times: usize) {
        wait_until("every node has reloaded the files", async || {
            let renewed = |node| {
                self.log(node)
                    .matches("certificate or secret reloaded")
                    .count()
            };
            (1..=3).all(|node| times <= renewed(node))
        })
        .await;
    }

    /// Restarts the nodes one at a time, so that all peer connections are new.
    async fn rolling_restart(&mut self) {
        for node in 1..=3 {
            self.cluster.terminate(&[node], WAIT_TIMEOUT).await.unwrap();
            self.cluster.start(&[node]).unwrap();
            self.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        }
    }
}

fn client(urls: Vec<String>, authorities: &str) -> Client {
    let nodes = client_builder(urls).ca_certificate(authorities);
    nodes.build().unwrap()
}

/// Kills the leader, and asserts that a single client sees only a delay.
async fn assert_survives_leader_loss(mut fixture: SecuredCluster) {
    assert_eq!(fixture.lease(3).await, 3);
    let leader = fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();

    fixture.cluster.kill(&[leader]).await.unwrap();

    assert_eq!(fixture.lease(4).await, 7);
    fixture.cluster.start_all().unwrap();
    fixture.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(fixture.lease(1).await, 8);
    // The leader may not have reconnected to the restarted node yet.
    wait_until("every member reports that it is secure", async || {
        let shown = fixture.client().cluster().await.unwrap();
        let insecure = shown.members.iter().map(|member| member.insecure);
        insecure.eq([Some(false); 3])
    })
    .await;
}

#[tokio::test]
async fn mutual_tls_cluster_survives_leader_loss() {
    assert_survives_leader_loss(SecuredCluster::new(Certificates::peer_flags).await).await;
}

#[tokio::test]
async fn shared_secret_cluster_survives_leader_loss() {
    let secret =
        |certificates: &Certificates| write_secret(&certificates.directory.join("secret"), &["s"]);
    assert_survives_leader_loss(SecuredCluster::new(secret).await).await;
}

/// Workers that lease over both new and reused connections until they are stopped. Any error fails
/// the test.
struct Load {
    leases: Arc<AtomicU64>,
    stop: CancellationToken,
    workers: JoinSet<()>,
}

impl Load {
    fn start(fixture: &SecuredCluster) -> Self {
        let leases = Arc::<AtomicU64>::default();
        let stop = CancellationToken::new();
        let mut workers = JoinSet::new();
        for _ in 0..2 {
            let leases = Arc::clone(&leases);
            let stop = stop.clone();
            let urls = fixture.cluster.urls();
            let file = fixture.certificates.path("ca.crt");
            workers.spawn(async move {
                let kept = client(urls.clone(), &file);
                while !stop.is_cancelled() {
                    let new = client(urls.clone(), &file);
                    for client in [&new, &kept] {
                        client.lease(&p(), RangeCount::ONE).await.unwrap();
                        leases.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        Self {
            leases,
            stop,
            workers,
        }
    }

    /// Stops the workers. Asserts that the number of leases equals the number of values granted, so
    /// no response was lost.
    async fn stop_and_verify(mut self, fixture: &SecuredCluster) {
        self.stop.cancel();
        while let Some(ended) = self.workers.join_next().await {
            ended.unwrap();
        }
        let leases = self.leases.load(Ordering::Relaxed);
        assert!(leases > 20, "{leases}");
        assert_eq!(fixture.lease(1).await, leases + 1);
    }
}

#[tokio::test]
async fn certificates_and_ca_rotate_under_load_without_errors() {
    let mut fixture = SecuredCluster::new(Certificates::peer_flags).await;
    let load = Load::start(&fixture);
    let certificates = &fixture.certificates;
    let file = certificates.path("ca.crt");
    let old = fs::read_to_string(&file).unwrap();

    // Replace the file atomically, so that no reader sees a partial write.
    let trust = |text: &str| {
        let new = format!("{file}.new");
        fs::write(&new, text).unwrap();
        fs::rename(&new, &file).unwrap();
    };
    let other = Certificates::new(&fixture.directory.path().join("other"));
    let new = fs::read_to_string(other.path("ca.crt")).unwrap();
    trust(&format!("{old}{new}"));
    fixture.wait_until_reloaded(1).await;
    for name in ["node.crt", "node.key"] {
        fs::rename(other.path(name), certificates.path(name)).unwrap();
    }
    // Both listeners reload the certificate, and each logs it.
    fixture.wait_until_reloaded(3).await;
    trust(&new);
    fixture.wait_until_reloaded(4).await;
    fixture.rolling_restart().await;

    load.stop_and_verify(&fixture).await;
}

#[tokio::test]
async fn cluster_secret_rotates_under_load_without_errors() {
    let secret =
        |certificates: &Certificates| write_secret(&certificates.directory.join("secret"), &["a"]);
    let mut fixture = SecuredCluster::new(secret).await;
    let file = fixture.certificates.directory.join("secret");
    let load = Load::start(&fixture);

    write_secret(&file, &["a", "b"]);
    fixture.wait_until_reloaded(1).await;
    write_secret(&file, &["b"]);
    fixture.wait_until_reloaded(2).await;
    fixture.rolling_restart().await;

    load.stop_and_verify(&fixture).await;
}

#[tokio::test]
async fn unauthenticated_peer_changes_neither_term_nor_state() {
    let mut fixture = SecuredCluster::new(Certificates::peer_flags).await;
    fixture.lease(5).await;
    // The impostor has node 3's data directory but not its credentials.
    fixture.cluster.kill(&[3]).await.unwrap();
    fixture.lease(1).await;
    let before = fixture.state().await;
    let path = fixture.directory.path();
    let other = Certificates::new(&path.join("other"));
    let cluster_file = path.join("cluster.toml");
    let data_dir = fixture.cluster.data_dir(3).unwrap().to_owned();

    for (name, shown) in [
        ("plain", Vec::new()),
        ("secret", write_secret(&path.join("secret"), &["s"])),
        ("other", other.peer_flags()),
    ] {
        let log = path.join(format!("{name}.log"));
        let eager = ["--heartbeat-ms=10", "--election-timeout-ms=30"];
        let mut arguments = with_args(member_args(&cluster_file, 3, &data_dir), &eager);
        arguments.extend(shown.iter().map(Into::into));
        let stranger = Node::start(&log, arguments);
        wait_until("both peers reject the impostor", async || {
            stranger.log().matches("peer unreachable").count() >= 2
        })
        .await;
        stranger.kill().await;

        assert_eq!(fixture.state().await, before, "{name}");
    }

    assert!(fixture.log(1).contains("peer rejected"));
    fixture.cluster.start(&[3]).unwrap();
    fixture.cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
    assert_eq!(fixture.lease(1).await, 7);
}

#[tokio::test]
async fn world_readable_key_or_secret_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path());
    let secret = write_secret(&directory.path().join("secret"), &["s"]);
    for (file, arguments) in [
        ("node.key", certificates.api_flags()),
        ("node.key", certificates.peer_flags()),
        ("secret", secret),
    ] {
        let path = certificates.path(file);
        let readable = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        fs::set_permissions(&path, readable).unwrap();
        let data_dir = directory.path().join("data");
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let refusal = usage_failure(
            "not_protected",
            &format!(
                "secret file {path} is accessible to other users (mode 644); {}",
                highwater_common::secrets::MODE_ADVICE
            ),
        );

        let command = |more: &[&str]| {
            highwater_command(with_args(
                with_args(serve_args(&data_dir), &arguments),
                more,
            ))
        };
        assert_fails_with(command, &refusal).await;
        assert!(!data_dir.exists());
    }
}

#[tokio::test]
#[ignore = "needs curl: run scripts/test-system"]
async fn security_page_tls_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let ports = ClaimedPort::claim(8).unwrap();
    let at = |index: usize| ports[index].address().to_string();
    let page = read_page("docs/operate/security.md");
    let (_, page) = page.split_once("\n## TLS\n").unwrap();
    let (page, _) = page.split_once("\n## Audit log\n").unwrap();
    let mut cluster = "[cluster]\nname = \"local\"\n".to_owned();
    for id in 1..=3 {
        let api = at(id - 1);
        let peer = at(id + 2);
        let node = format!("[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n");
        cluster.push_str(&node);
    }
    fs::write(directory.path().join("cluster.toml"), cluster).unwrap();
    let mut nodes = Vec::new();

    for (command, output) in console_examples(page) {
        let command = command.replace("127.0.0.1:7101", &at(6));
        let Some(arguments) = command.strip_suffix(" &") else {
            assert_prints(directory.path(), &at(0), &command, &output);
            continue;
        };
        let arguments = arguments.strip_prefix("highwater ").unwrap();
        if arguments.contains("--node 1 ") {
            // The page continues with a different cluster.
            nodes.clear();
        }
        let mut node = highwater_command(arguments.split(' '));
        if !arguments.contains("--cluster ") {
            node.args(["--listen", &at(6), "--peer-listen", &at(7)]);
        }
        nodes.push(node.current_dir(directory.path()).spawn().unwrap());
    }

    assert_eq!(nodes.len(), 3, "the page must start 3 nodes");
}

#[tokio::test]
#[ignore = "needs curl: run scripts/test-system"]
async fn clients_lease_over_tls_and_cli_rejects_untrusted_ca() {
    let fixture = SecuredCluster::new(Certificates::peer_flags).await;
    let urls = fixture.cluster.urls().join(",");
    let file = fixture.certificates.path("ca.crt");
    let lease = |more: &[&str]| highwater(&[&["lease", "p", "2"], more].concat());

    assert_eq!(lease(&["--url", &urls, "--ca-cert", &file]).out, "1 2\n");
    let unbelieved = lease(&["--url", &urls, "--timeout", "2s"]);
    let plain = lease(&["--url", &urls.replace("https", "http")]);
    let script = "import highwater\nprint(highwater.Client().lease('p', 2).first)\n\
        try: highwater.Client(ca_file='none.crt')\nexcept OSError: print('refused')";
    let mut python = python(fixture.directory.path(), &urls, &["-c", script]);
    let output = combined_output(python.env("HIGHWATER_CA_CERT", &file)).await;
    let arguments = ["--listen", "127.0.0.1:0", "--ca-cert", &file];
    let agent = Agent::start(&fixture.cluster.urls(), &arguments).await;
    let next = format!("{}/v1/sequences/p/next", agent.address);
    wait_until("the agent hands out ids", async || {
        send("POST", &next, "", &[]).await.status == 200
    })
    .await;

    assert_eq!(unbelieved.exit, 8);
    let reason = "is unreachable: its certificate is signed by an unknown CA";
    assert!(unbelieved.err.contains(reason), "{}", unbelieved.err);
    assert_eq!(plain.exit, 2);
    let way_out = "use https:// in --url";
    assert!(plain.err.contains(way_out), "{}", plain.err);
    assert_eq!(output, "3\nrefused\n");
}

async fn combined_output(command: &mut Command) -> String {
    let output = timeout(WAIT_TIMEOUT, command.output()).await;
    let output = output.expect("the process must exit").unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    format!("{text}{}", String::from_utf8(output.stderr).unwrap())
}

#[test]
fn cert_rejects_overwrite_url_and_mismatched_ca_key() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path());
    let place = certificates.path("");
    let node = |more: &[&str]| highwater(&[&["cert", "node", "--dir", &place], more].concat());

    let there = node(&["127.0.0.1", "--name", "node"]);
    let address = node(&["http://n1.example:7101", "--name", "other"]);
    let other = Certificates::new(&directory.path().join("other"));
    fs::copy(other.path("ca.crt"), certificates.path("ca.crt")).unwrap();
    let of_two = node(&["127.0.0.1", "--name", "other"]);

    assert_eq!(there.exit, 4, "{}", there.err);
    assert_eq!(address.exit, 2, "{}", address.err);
    assert!(address.err.contains("omit the scheme and the port"));
    assert_eq!(of_two.exit, 2, "{}", of_two.err);
    assert!(
        of_two.err.contains(" does not match certificate "),
        "{}",
        of_two.err
    );
    assert!(!Path::new(&certificates.path("other.crt")).exists());
}

const MISSING_ADDRESS: &str = "certificate does not list the advertised API address";

/// Starts a single node with TLS and these flags, and waits until its log covers the loading of its
/// certificate.
async fn start_with_tls(certificates: &Certificates, flags: &[&str]) -> Node {
    let data_dir = certificates.directory.join("data");
    let mut arguments = os_args(&["serve", "--peer-listen", "127.0.0.1:0"]);
    arguments.extend(["--data-dir".into(), data_dir.into()]);
    arguments.extend(certificates.api_flags().into_iter().map(Into::into));
    let log = certificates.directory.join("log");
    let node = Node::start(&log, with_args(arguments, flags));
    // The node queues its log, so only a later line shows that a warning would have been written.
    let has_started = async || node.log().contains("node started");
    wait_until("the node has logged its start", has_started).await;
    node
}

#[tokio::test]
async fn node_warns_only_if_its_certificate_lacks_its_advertised_address() {
    let loopback = ["--listen", "127.0.0.1:0"];
    let advertise = |address| [&loopback[..], &["--advertise", address]].concat();
    let wildcard = vec!["--listen", "0.0.0.0:0", "--insecure"];
    for (listed, flags, warnings) in [
        (&["127.0.0.1"][..], loopback.to_vec(), 0),
        (&["balancer.invalid", "127.0.0.1"], loopback.to_vec(), 0),
        (&["n1.invalid"], advertise("N1.invalid:7101"), 0),
        (&["*.nodes.invalid"], advertise("n1.nodes.invalid:7101"), 0),
        (&["::1"], advertise("[::1]:7101"), 0),
        (&["n1.invalid"], wildcard, 0),
        (&["127.0.0.9"], loopback.to_vec(), 1),
        (&["127.0.0.1"], advertise("n1.invalid:7101"), 1),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let certificates = Certificates::new(directory.path());
        certificates.run_cert(&[&["node", "--name", "node"], listed].concat());

        let log = start_with_tls(&certificates, &flags).await.log();

        let found = log.matches(MISSING_ADDRESS).count();
        assert_eq!(found, warnings, "{listed:?} {flags:?}: {log}");
    }
}

#[tokio::test]
async fn node_warns_when_it_reloads_the_certificate_of_another_host() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path());
    let node = start_with_tls(&certificates, &["--listen", "127.0.0.1:0"]).await;

    certificates.run_cert(&["node", "127.0.0.9", "--name", "node"]);

    let has_reloaded = async || node.log().contains("certificate or secret reloaded");
    wait_until("the node has reloaded its certificate", has_reloaded).await;
    assert_eq!(node.log().matches(MISSING_ADDRESS).count(), 1);
}

#[tokio::test]
async fn expiry_warning_names_the_restart_that_the_packaged_unit_needs() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path());
    certificates.run_cert(&["node", "127.0.0.1", "--name", "node", "--days", "10"]);

    let node = start_with_tls(&certificates, &["--listen", "127.0.0.1:0"]).await;

    let has_warned = async || node.log().contains("certificate expires soon");
    wait_until("the node has warned of the expiry", has_warned).await;
    assert!(node.log().contains("also restart it"), "{}", node.log());
}

#[tokio::test]
async fn insecure_node_warns_in_log_and_status() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let arguments = ["serve", "--insecure", "--listen", "0.0.0.0:0"];
    let mut arguments = with_args(os_args(&arguments), &["--peer-listen", "127.0.0.1:0"]);
    arguments.extend(["--data-dir".into(), data_dir.clone().into()]);

    let node = Node::start(&directory.path().join("log"), arguments);
    let url = wait_until_ready(&data_dir).await;

    assert!(node.log().contains("insecure listener"));
    let shown = highwater(&["cluster", "status", "--json", "--url", &url]);
    assert!(shown.out.contains("\"insecure\":true"), "{}", shown.out);
    let shown = highwater(&["cluster", "status", "--url", &url]);
    let line = "node 1 runs with --insecure: any client that can reach it has full access\n";
    assert!(shown.out.contains(line), "{}", shown.out);
}

#[tokio::test]
async fn no_node_can_stop_while_peer_certificates_are_expired() {
    let peers = tempfile::tempdir().unwrap();
    let peers = Certificates {
        directory: peers.path().to_owned(),
    };
    // Highwater does not check the dates of a trusted CA, so only the metric shows this expiry.
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let ca_key = rcgen::KeyPair::generate().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    fs::write(peers.path("ca.crt"), ca.self_signed(&ca_key).unwrap().pem()).unwrap();
    write_secret(peers.path("node.key").as_ref(), &[]);
    fs::write(peers.path("node.key"), key.serialize_pem()).unwrap();
    let ca = rcgen::Issuer::new(ca, ca_key);
    let issue_until = |year: i32| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        fs::write(
            peers.path("node.crt"),
            params.signed_by(&key, &ca).unwrap().pem(),
        )
        .unwrap();
    };
    issue_until(3000);
    let mut fixture = SecuredCluster::new(|_| peers.peer_flags()).await;
    let url = fixture.cluster.url(1).unwrap();
    let api_ca = fixture.certificates.path("ca.crt");
    let wait_for_status = async |flag: &str, exit: i32, text: &str| {
        wait_until(text, async || {
            let ran = highwater(&[
                "cluster",
                "status",
                flag,
                "--url",
                &url,
                "--ca-cert",
                &api_ca,
            ]);
            ran.exit == exit && ran.out.contains(text)
        })
        .await;
    };
    wait_for_status("--can-stop=2", 0, "can be stopped").await;

    issue_until(2020);

    let problem = "node 1 cannot reconnect to node 2: its certificate has expired";
    wait_for_status("--can-stop=2", 8, problem).await;
    wait_for_status("--check", 10, problem).await;
    issue_until(3000);
    wait_for_status("--can-stop=2", 0, "can be stopped").await;
    fixture.rolling_restart().await;
}
