//! Runs the configurations in `docs/operate/proxies.md` with Debian's nginx and HAProxy, on top of the
//! default configuration that each package installs. These tests remove TLS from them, and `runbooks`
//! runs them unchanged.

mod frozen_node;
mod page_history;
mod page_notices;

use std::cell::Cell;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use highwater::RangeCount;
use highwater::chaos::{ClaimedPort, ClusterSize, LocalCluster};
use highwater::client::Client;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::hosts::block;
use crate::support::agent::Agent;
use crate::support::browser::{Page, wait_until_stale};
use crate::support::cluster::{self, WAIT_TIMEOUT, create_sequence, program, send};
use crate::support::manual::read_page;
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until, wait_until_ready, with_args,
};
use crate::support::process::http_client;
use crate::support::python::python;

const PAGE: &str = "docs/operate/proxies.md";

/// A proxy process, killed on drop.
struct Proxy {
    port: ClaimedPort,
    _process: Child,
}

/// Returns the page's code block in `language`, without TLS and with the addresses of `nodes`.
fn documented(language: &str, nodes: &[String]) -> String {
    let lines = block(read_page(PAGE), "## Run behind a reverse proxy", language).lines();
    let lines = lines.filter(|line| !line.contains("ssl_"));
    let lines: Vec<_> = lines
        .filter_map(|line| line.split(" ssl ").next())
        .collect();
    let mut config = lines.join("\n").replace("https://", "http://") + "\n";
    for (number, url) in (1..=3).zip(nodes.iter().cycle()) {
        let address = url.strip_prefix("http://").unwrap();
        config = config.replace(&format!("10.0.0.{number}:7101"), address);
    }
    config
}

impl Proxy {
    async fn nginx(directory: &Path, nodes: &[String]) -> Self {
        Self::nginx_with_site(directory, &documented("nginx", nodes)).await
    }

    async fn nginx_with_site(directory: &Path, site: &str) -> Self {
        let port = ClaimedPort::claim(1).unwrap().remove(0);
        let listen = format!("listen {};", port.address());
        let site = site.replace("listen 443 ssl;", &listen);
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("{kind}_temp_path {kind};\n"));
        let config = fs::read_to_string("/etc/nginx/nginx.conf").expect("nginx is installed");
        let config = config
            .replace("/run/", "")
            .replace("/var/log/nginx/", "")
            .replace("include /etc/nginx/conf.d/*.conf;", &temporary.concat())
            .replace("include /etc/nginx/sites-enabled/*;", &site);
        fs::write(directory.join("nginx.conf"), config).unwrap();
        fs::copy("/etc/nginx/proxy_params", directory.join("proxy_params")).unwrap();
        let mut command = Command::new("/usr/sbin/nginx");
        command.args(["-g", "daemon off; master_process off;", "-c", "nginx.conf"]);
        command.arg("-p").arg(directory);
        Self::start(command, port).await
    }

    async fn haproxy(directory: &Path, nodes: &[String]) -> Self {
        let port = ClaimedPort::claim(1).unwrap().remove(0);
        let bind = format!("bind {}", port.address());
        let section = documented("haproxy", nodes).replace("bind :443", &bind);
        let config = fs::read_to_string("/etc/haproxy/haproxy.cfg").expect("haproxy is installed");
        // The global section would make the process a system daemon.
        let (_global, defaults) = config.split_once("\ndefaults\n").unwrap();
        let file = directory.join("haproxy.cfg");
        fs::write(&file, format!("defaults\n{defaults}\n{section}")).unwrap();
        let mut command = Command::new("/usr/sbin/haproxy");
        command.args(["-db", "-n", "256", "-f"]).arg(file);
        Self::start(command, port).await
    }

    async fn start(mut command: Command, port: ClaimedPort) -> Self {
        let proxy = Self {
            port,
            _process: command.kill_on_drop(true).spawn().unwrap(),
        };
        let http = http_client();
        let ready = format!("{}/readyz", proxy.url());
        wait_until("the proxy reaches a node", async || {
            let response = http.get(&ready).send().await;
            response.is_ok_and(|response| response.status() == 200)
        })
        .await;
        proxy
    }

    fn url(&self) -> String {
        format!("http://{}/ids", self.port.address())
    }
}

async fn start_cluster(directory: &Path, size: ClusterSize, settings: &[&str]) -> LocalCluster {
    let cluster = cluster::start_cluster(directory, size, program(), settings).await;
    create_sequence(&cluster, "photos").await;
    cluster
}

async fn stdout_of(command: Command) -> String {
    let output = run_to_exit(command).await;
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Leases through the Rust client and the Python client, and returns the addresses that each knows
/// after member discovery.
async fn discovered(directory: &Path, url: &str) -> [String; 2] {
    let client = Client::builder().nodes([url]).build().unwrap();
    client.learn_members().await.unwrap();
    let photos = "photos".parse().unwrap();
    client.lease(&photos, RangeCount::ONE).await.unwrap();
    let rust: Vec<String> = client.nodes().iter().map(ToString::to_string).collect();
    let script = "import highwater; c = highwater.Client(); c.lease('photos'); \
        highwater._runtime.run_blocking(c._discovery.refresh()); \
        print(*c._router.nodes, end='')";
    let python = stdout_of(python(directory, url, &["-c", script])).await;
    [rust.join(" "), python]
}

// Token commands measure overlaps and lifetimes with this header.
#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn proxies_forward_the_date_of_the_node() {
    const DATE: &str = "Tue, 01 Jan 2019 00:00:00 GMT";
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nodes = [format!("http://{}", listener.local_addr().unwrap())];
    let node = axum::Router::new().fallback(async || [("date", DATE)]);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move { axum::serve(listener, node).await.unwrap() });
    let nginx = Proxy::nginx(directory.path(), &nodes).await;
    let haproxy = Proxy::haproxy(directory.path(), &nodes).await;

    for url in [nginx.url(), haproxy.url()] {
        let request = http_client().get(format!("{url}/v1/tokens/web"));
        let response = request.send().await.unwrap();

        let dates = Vec::from_iter(response.headers().get_all("date"));
        assert_eq!(dates, [DATE], "{url}");
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn every_client_works_under_a_path_prefix() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let cluster = start_cluster(directory, ClusterSize::Three, &[]).await;
    let nginx = Proxy::nginx(directory, &cluster.urls()).await;
    let haproxy = Proxy::haproxy(directory, &cluster.urls()).await;

    for url in [nginx.url(), haproxy.url()] {
        let known = discovered(directory, &format!("{url}/")).await;
        assert_eq!(known, [url.as_str(); 2]);

        let backup = directory.join("backup");
        let backup = backup.to_str().unwrap();
        for command in [
            &["sequence", "create", "a:b"][..],
            &["lease", "a:b"],
            &["cluster", "status"],
            &["backup", backup],
        ] {
            stdout_of(highwater_command([command, &["--url", &url]].concat())).await;
        }
        fs::remove_file(backup).unwrap();

        let binary = env!("CARGO_BIN_EXE_highwater");
        let top = format!("'{binary}' top --json --interval 100ms --url {url} | head -n 2");
        let mut shell = Command::new("sh");
        shell.args(["-c", &top]).kill_on_drop(true);
        assert_eq!(stdout_of(shell).await.matches("\"photos\"").count(), 2);

        let agent = Agent::start(&[url], &["--listen", "127.0.0.1:0"]).await;
        let next = format!("{}/v1/sequences/photos/next", agent.address);
        assert_eq!(send("POST", &next, "", &[]).await.status, 200);
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn clients_learn_only_addresses_that_they_can_reach() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let cluster = start_cluster(directory, ClusterSize::One, &[]).await;
    let node = cluster.urls().remove(0);
    let haproxy = Proxy::haproxy(directory, &cluster.urls()).await;

    // HAProxy passes on a path without the prefix unchanged.
    let url = format!("http://{}", haproxy.port.address());
    let both = format!("{url} {node}");
    assert_eq!(discovered(directory, &url).await, [both.as_str(); 2]);

    // This proxy's node advertises an address at which nothing listens.
    let closed = ClaimedPort::claim(1).unwrap().remove(0);
    let mut status = send("GET", &format!("{node}/v1/cluster"), "", &[])
        .await
        .json();
    status["members"][0]["api"] = json!(closed.address().to_string());
    let (url, proxy) = serve_status(status, haproxy.port.address()).await;
    tokio::select! {
        known = discovered(directory, &url) => assert_eq!(known, [url.as_str(); 2]),
        () = proxy => panic!("the mock proxy stopped"),
    }
}

/// Returns the URL and the server of a mock proxy that responds to `GET /v1/cluster` with `status`
/// and forwards leases to `upstream`.
async fn serve_status(status: Value, upstream: SocketAddr) -> (String, impl Future<Output = ()>) {
    use axum::routing::{get, post};
    const LEASES: &str = "/v1/sequences/photos/leases";
    let lease = move || async move {
        send("POST", &format!("http://{upstream}{LEASES}"), "", &[])
            .await
            .text
    };
    let routes = axum::Router::new()
        .route(
            "/v1/cluster",
            get(move || async move { status.to_string() }),
        )
        .route(LEASES, post(lease));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (url, async { axum::serve(listener, routes).await.unwrap() })
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn lease_without_a_response_times_out_and_is_not_sent_again() {
    let (sender, received) = tokio::sync::mpsc::unbounded_channel();
    let hang = move || {
        sender.send(()).unwrap();
        std::future::pending::<()>()
    };
    let routes = axum::Router::new().route("/readyz", axum::routing::get("ok"));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nodes = [format!("http://{}", listener.local_addr().unwrap())];
    let directory = tempfile::tempdir().unwrap();
    let lease = async |proxy: Proxy| {
        let request = http_client().post(format!("{}/v1/leases", proxy.url()));
        // The proxies' default timeouts are longer than this one.
        let response = request.timeout(WAIT_TIMEOUT / 2).send().await;
        assert_eq!(response.unwrap().status(), 504);
    };
    let lease_through_both = async {
        let nginx = Proxy::nginx(directory.path(), &nodes).await;
        let haproxy = Proxy::haproxy(directory.path(), &nodes).await;
        tokio::join!(lease(nginx), lease(haproxy));
    };

    tokio::select! {
        () = lease_through_both => assert_eq!(received.len(), 2),
        _ = axum::serve(listener, routes.fallback(hang)) => panic!("the mock node stopped"),
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn events_are_not_buffered() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start_cluster(directory.path(), ClusterSize::One, &[]).await;
    let nginx = Proxy::nginx(directory.path(), &cluster.urls()).await;
    let haproxy = Proxy::haproxy(directory.path(), &cluster.urls()).await;

    for url in [nginx.url(), haproxy.url()] {
        let mut text = String::new();
        let started = async {
            let request = http_client().get(format!("{url}/v1/events"));
            let mut response = request.send().await.unwrap();
            while !text.contains(r#""event":"started""#) {
                let chunk = response.chunk().await.unwrap().unwrap();
                text.push_str(str::from_utf8(&chunk).unwrap());
            }
        };
        // A buffering proxy would deliver the events when the stream ends, after a minute.
        timeout(WAIT_TIMEOUT / 2, started).await.expect(&url);
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn status_page_works_under_a_path_prefix() {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["--allowed-origin", "http://ids.test"];
    let cluster = start_cluster(directory.path(), ClusterSize::One, &settings).await;
    let nginx = Proxy::nginx(directory.path(), &cluster.urls()).await;
    let haproxy = Proxy::haproxy(directory.path(), &cluster.urls()).await;

    for proxy in [nginx, haproxy] {
        let mut page = Page::open(&proxy.url().replace("127.0.0.1", "ids.test")).await;

        page.wait_for("#sequences", |text| text.contains("photos"))
            .await;
        page.wait_for("#events", |text| text.contains("became leader"))
            .await;
        assert_eq!(page.errors, [Value::Null; 0]);
        drop(proxy);
        page.wait_for("#trouble", |text| text == "The proxy is not responding.")
            .await;
        wait_until_stale(&mut page).await;
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn status_page_is_stale_while_the_proxy_reaches_no_node() {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["--allowed-origin", "http://ids.test"];
    let mut cluster = start_cluster(directory.path(), ClusterSize::Three, &settings).await;
    let nginx = Proxy::nginx(directory.path(), &cluster.urls()).await;
    let haproxy = Proxy::haproxy(directory.path(), &cluster.urls()).await;
    let mut pages = Vec::new();
    for (proxy, status) in [(&nginx, 502), (&haproxy, 503)] {
        let mut page = Page::open(&proxy.url().replace("127.0.0.1", "ids.test")).await;
        page.wait_for("#health", |text| text == "Healthy").await;
        pages.push((page, format!("The proxy returned HTTP {status}.")));
    }

    cluster.kill(&[1, 2, 3]).await.unwrap();

    for (page, cause) in &mut pages {
        page.wait_for("#trouble", |text| text == cause).await;
        wait_until_stale(page).await;
    }

    cluster.start(&[1, 2, 3]).unwrap();

    for (page, _) in &mut pages {
        page.wait_for("#health", |text| text == "Healthy").await;
        page.wait_for("#end .answer", |text| text == "OK").await;
        page.wait_for("#trouble", str::is_empty).await;
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn rolling_restart_behind_haproxy_loses_no_request() {
    let directory = tempfile::tempdir().unwrap();
    let settings = ["--drain-delay", "3s"];
    assert!(read_page(PAGE).contains(r#"drain_delay = "3s""#));
    let mut cluster = start_cluster(directory.path(), ClusterSize::Three, &settings).await;
    let haproxy = Proxy::haproxy(directory.path(), &cluster.urls()).await;
    let leases = format!("{}/v1/sequences/photos/leases", haproxy.url());
    let http = http_client();
    let last_node = Cell::new(0);
    let lease_without_retries = async || {
        loop {
            let response = http.post(&leases).send().await.unwrap();
            let status = response.status();
            let headers = response.headers().clone();
            let body = response.text().await.unwrap();
            assert_eq!(status, 201, "{body}");
            last_node.set(headers["highwater-node"].to_str().unwrap().parse().unwrap());
        }
    };
    let restart_each_node = async {
        for node in 1..=3_u64 {
            cluster.terminate(&[node], WAIT_TIMEOUT).await.unwrap();
            cluster.start(&[node]).unwrap();
            let is_back = async || last_node.get() == node;
            wait_until("HAProxy uses the node again", is_back).await;
        }
    };

    tokio::select! {
        () = restart_each_node => {}
        () = lease_without_retries() => {}
        () = lease_without_retries() => {}
    }
}

/// Sends an audited change, a lease and a rejected request from the address `from`.
async fn send_logged_requests(url: &str, from: &str, forwarded_for: &str) {
    let from: IpAddr = from.parse().unwrap();
    let http = reqwest::Client::builder().no_proxy().local_address(from);
    let http = http.build().unwrap();
    for (request, is_success) in [
        (http.put(format!("{url}/v1/sequences/p")), true),
        (http.post(format!("{url}/v1/sequences/p/leases")), true),
        (http.get(format!("{url}/v1/sequences/none")), false),
    ] {
        let request = request.header("x-forwarded-for", forwarded_for);
        let status = request.send().await.unwrap().status();
        assert_eq!(status.is_success(), is_success, "{status}");
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn logs_show_the_rightmost_untrusted_address() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let data_dir = directory.join("data");
    let audit = directory.join("audit");
    let grants = directory.join("grants");
    let log = directory.join("log");
    let settings = [
        "--trusted-proxy=127.0.0.1,10.0.0.0/8",
        "--log-format=json",
        &format!("--audit-log={}", audit.display()),
        &format!("--grant-log={}", grants.display()),
    ];
    let node = Node::start(&log, with_args(serve_args(&data_dir), &settings));
    let direct = wait_until_ready(&data_dir).await;
    let nodes = [direct.clone()];
    let nginx = Proxy::nginx(directory, &nodes).await;
    let haproxy = Proxy::haproxy(directory, &nodes).await;
    let cases = [
        (&nginx.url(), "127.0.0.7", "192.0.2.1", "127.0.0.7:0"),
        (&haproxy.url(), "127.0.0.8", "192.0.2.1", "127.0.0.8:0"),
        (
            &haproxy.url(),
            "127.0.0.1",
            "192.0.2.1, 192.0.2.2, 10.1.1.1",
            "192.0.2.2:0",
        ),
        (&direct, "127.0.0.9", "192.0.2.1", "127.0.0.9:"),
        (
            &direct,
            "127.0.0.1",
            "ä,[2001:db8::1]:443,",
            "[2001:db8::1]:443",
        ),
        (
            &direct,
            "127.0.0.1",
            "192.0.2.1, unknown, 10.1.1.1",
            "10.1.1.1:0",
        ),
    ];

    for (url, from, forwarded_for, _) in cases {
        send_logged_requests(url, from, forwarded_for).await;
    }

    assert!(node.terminate().await.success());
    for file in [audit, grants, log] {
        let text = fs::read_to_string(file).unwrap();
        let records = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let logged: Vec<String> = records
            .filter(|record| record["status"] != 503)
            .filter_map(|record| Some(record["from"].as_str()?.to_owned()))
            .collect();
        assert_eq!(logged.len(), cases.len(), "{text}");
        for (logged, (.., expected)) in logged.iter().zip(cases) {
            assert!(logged.starts_with(expected), "{expected}\n{text}");
        }
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy: run scripts/test-release"]
async fn invalid_trusted_proxy_is_rejected() {
    for value in ["proxy.example", "10.0.0.0/33", "10.0.0.1:80"] {
        let output = run_to_exit(highwater_command(["config", "--trusted-proxy", value])).await;

        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(
            error.contains("expected an IP address or a network"),
            "{error}"
        );
    }
}
