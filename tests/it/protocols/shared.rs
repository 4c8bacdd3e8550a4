//! What all protocols share with the HTTP API. Redis, Leaf and TinyId stand for the others here,
//! because they need no client library.

use std::fs;
use std::path::Path;

use highwater::chaos::LocalCluster;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::cluster::{create_sequence, send, wait_for_node_exit, wait_for_readyz};
use crate::support::node::{
    Node, highwater_command, lease_photos, run_to_exit, serve_args, wait_until, wait_until_ready,
    with_args, wrapped_command,
};
use crate::support::protocols::{Server, address, run, three_nodes};
use crate::support::socket::{Socket, error_code, header};
use crate::support::timeouts::WAIT_TIMEOUT;

const PROTOCOLS: [&str; 6] = ["redis", "sentinel", "mysql", "postgres", "leaf", "tinyid"];
const TLS: &str = "--tls-cert=node.crt --tls-key=node.key";
const TOKENS: &str = "--admin-token-file=admin.token --leaf-token-file=admin.token";

/// A client that leases one id at a time from a node without TLS and tokens.
struct Client {
    protocol: &'static str,
    socket: Socket,
}

/// An error code, and `not applied` or `outcome unknown`.
type Failure = [String; 2];

impl Client {
    /// Connects with Redis, Leaf and TinyId.
    fn each_protocol(data_dir: &Path) -> [Self; 3] {
        ["redis", "leaf", "tinyid"].map(|protocol| Self {
            protocol,
            socket: Socket::plain(address(data_dir, protocol)),
        })
    }

    fn send(&mut self, name: &str) {
        let get = |target: &str| format!("GET {target}{name} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        self.socket.send(&match self.protocol {
            "redis" => format!("INCR {name}\r\n"),
            "leaf" => get("/api/segment/get/"),
            _ => get("/tinyid/id/nextIdSimple?bizType="),
        });
    }

    fn receive(&mut self) -> Result<u64, Failure> {
        if self.protocol == "redis" {
            let line = self.socket.line();
            if let Some(id) = line.strip_prefix(':') {
                return Ok(id.parse().unwrap());
            }
            let (_, end) = line.trim_end_matches(')').rsplit_once('(').unwrap();
            let (code, outcome) = end.split_once(", ").unwrap();
            return Err([code, outcome].map(str::to_owned));
        }
        let response = self.socket.response();
        let outcome = match header(&response, "highwater-outcome") {
            "" => return Ok(response.text.parse().unwrap()),
            "not_applied" => "not applied",
            "unknown" => "outcome unknown",
            other => panic!("invalid outcome {other}"),
        };
        Err([error_code(&response), outcome].map(str::to_owned))
    }

    fn lease(&mut self, name: &str) -> Result<u64, Failure> {
        self.send(name);
        self.receive()
    }
}

fn not_applied(code: &str) -> Result<u64, Failure> {
    Err([code, "not applied"].map(str::to_owned))
}

/// Returns the leader and the two followers.
async fn roles(cluster: &mut LocalCluster) -> [u64; 3] {
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

fn command_in(directory: &Path, arguments: &str) -> Command {
    let mut command = highwater_command(arguments.split_whitespace());
    command.current_dir(directory);
    command
}

/// Returns a directory with the files that `TLS` and `TOKENS` name.
async fn credentials() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for arguments in [
        "cert ca --dir .",
        "cert node localhost --name node --dir .",
        "token generate --out admin.token",
    ] {
        run(&mut command_in(directory.path(), arguments)).await;
    }
    directory
}

/// Runs `highwater config`, which binds nothing. Asserts that it accepts the arguments, or that it
/// rejects them with an error that contains the given text.
async fn assert_config(directory: &Path, arguments: &str, expected: Result<(), &str>) {
    let output = run_to_exit(command_in(directory, &format!("config {arguments}"))).await;
    let error = String::from_utf8(output.stderr).unwrap();
    let exit = expected.map_or(2, |()| 0);
    assert_eq!(output.status.code(), Some(exit), "{arguments}: {error}");
    let text = expected.err().unwrap_or_default();
    assert!(error.contains(text), "{arguments}: {error}");
}

/// Returns these fields of each line of a log, separated by spaces.
fn logged(path: &Path, fields: &[&str]) -> Vec<String> {
    let summary = |line: &str| {
        let record: Value = serde_json::from_str(line).unwrap();
        let values: Vec<_> = fields.iter().map(|key| record[key].to_string()).collect();
        values.join(" ").replace('"', "")
    };
    let text = fs::read_to_string(path).unwrap();
    text.lines().map(summary).collect()
}

#[tokio::test]
async fn only_configured_protocols_have_a_listener() {
    for (arguments, expected) in [
        (&[][..], &[][..]),
        (&["--leaf-listen=127.0.0.1:0"], &["leaf"]),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let arguments = with_args(serve_args(&data_dir), arguments);
        let _node = Node::start(&directory.path().join("log"), arguments);
        wait_until_ready(&data_dir).await;

        let ready = fs::read(data_dir.join("ready.json")).unwrap();
        let ready: Value = serde_json::from_slice(&ready).unwrap();

        let listening = PROTOCOLS
            .into_iter()
            .filter(|name| ready.get(name).is_some());
        assert_eq!(listening.collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn config_shows_each_address_from_a_flag_variable_or_file() {
    let directory = tempfile::tempdir().unwrap();
    // The source at position N of `sources` gives the ports from N000.
    let addresses = |source: usize| {
        let ports = PROTOCOLS.into_iter().zip(source * 1_000..);
        ports.map(|(name, port)| (name, format!("127.0.0.1:{port}")))
    };
    let keys = |source, suffix: &str| -> String {
        let lines = addresses(source).map(|(name, at)| format!("{name}{suffix} = \"{at}\"\n"));
        lines.collect()
    };
    let node = "[[node]]\nid = 1\napi = \"127.0.0.1:7101\"\npeer = \"127.0.0.1:7201\"";
    let cluster = format!("[cluster]\nname = \"local\"\n{node}\n{}", keys(1, ""));
    fs::write(directory.path().join("cluster.toml"), cluster).unwrap();
    fs::write(directory.path().join("node.toml"), keys(2, "_listen")).unwrap();
    let variable = |(name, at): (&str, _)| (format!("HIGHWATER_{name}_LISTEN").to_uppercase(), at);
    let mut command = command_in(directory.path(), "config --json");

    // Each source is added to the earlier ones, and takes precedence over them.
    let sources = ["default", "cluster_file", "file", "variable", "flag"];
    for (position, source) in sources.into_iter().enumerate() {
        match source {
            "cluster_file" => command.args(["--cluster=cluster.toml", "--node=1"]),
            "file" => command.arg("--config=node.toml"),
            "variable" => command.envs(addresses(3).map(variable)),
            "flag" => command.args(addresses(4).map(|(name, at)| format!("--{name}-listen={at}"))),
            _ => &mut command,
        };
        let shown: Value = serde_json::from_str(&run(&mut command).await).unwrap();

        for (name, at) in addresses(position) {
            let row = &shown["settings"][format!("{name}_listen")];
            assert_eq!(row["source"], source, "{name}");
            assert_eq!(row["value"], json!((source != "default").then_some(at)));
        }
    }
}

#[tokio::test]
async fn listener_off_loopback_needs_tokens_and_tls_or_the_plain_http_opt_in() {
    let directory = credentials().await;
    let exposed = Err("address 0.0.0.0:9000 is not loopback");

    for protocol in PROTOCOLS {
        let companion = match protocol {
            "sentinel" => "--redis-listen=127.0.0.1:6379",
            _ => "",
        };
        let without_tls = match protocol {
            "leaf" | "tinyid" => Ok(()),
            _ => exposed,
        };
        for (security, expected) in [
            (String::new(), exposed),
            (TLS.to_owned(), exposed),
            (TOKENS.to_owned(), exposed),
            (format!("{TLS} --segment-plain-http"), exposed),
            (format!("{TOKENS} --segment-plain-http"), without_tls),
            (format!("{TLS} {TOKENS}"), Ok(())),
            ("--insecure".to_owned(), Ok(())),
        ] {
            let arguments = format!("--{protocol}-listen=0.0.0.0:9000 {companion} {security}");
            assert_config(directory.path(), &arguments, expected).await;
        }
    }
}

#[tokio::test]
async fn missing_or_conflicting_setting_is_named() {
    let directory = credentials().await;

    for (arguments, error) in [
        (
            "--sentinel-listen=127.0.0.1:9000",
            "requires --redis-listen",
        ),
        (
            "--leaf-listen=127.0.0.1:9000 --admin-token-file=admin.token",
            "requires --leaf-token-file",
        ),
        (
            "--leaf-listen=127.0.0.1:9000 --leaf-token-file=absent.token",
            "cannot use --leaf-token-file",
        ),
        (
            "--redis-listen=127.0.0.1:9000 --mysql-listen=127.0.0.1:9000",
            "127.0.0.1:9000",
        ),
    ] {
        assert_config(directory.path(), arguments, Err(error)).await;
    }
}

#[tokio::test]
async fn protocols_draw_from_one_sequence_and_are_counted_separately() {
    let server = Server::start(&[]).await;
    let url = format!("http://{}", server.address("api"));
    lease_photos(std::slice::from_ref(&url)).await;

    for (mut client, id) in Client::each_protocol(&server.path("data"))
        .into_iter()
        .zip(4..)
    {
        assert_eq!(client.lease("photos"), Ok(id));
        assert_eq!(client.lease("albums"), not_applied("unknown_sequence"));
    }

    let metrics = send("GET", &format!("{url}/metrics"), "", &[]).await.text;
    let mut expected = vec![
        "grants_total 4".to_owned(),
        r#"refusals_total{code="unknown_sequence"} 3"#.to_owned(),
        r#"protocol_grants_total{protocol="http"} 1"#.to_owned(),
        r#"protocol_ids_total{protocol="http"} 3"#.to_owned(),
        r#"protocol_grants_total{protocol="mysql"} 0"#.to_owned(),
    ];
    for name in ["redis", "leaf", "tinyid"] {
        expected.extend([
            format!(r#"protocol_grants_total{{protocol="{name}"}} 1"#),
            format!(r#"protocol_ids_total{{protocol="{name}"}} 1"#),
            format!(r#"protocol_refusals_total{{protocol="{name}",code="unknown_sequence"}} 1"#),
        ]);
    }
    for line in expected {
        assert!(metrics.contains(&format!("\nhighwater_{line}\n")), "{line}");
    }
}

#[tokio::test]
async fn grant_log_and_audit_log_name_the_protocol_and_the_token() {
    let mut server = Server::start_secure(&[]).await;
    server.cli("sequence create photos").await;
    let app = server.create_token("app", "--scope lease:photos").await;
    let ops = server.create_token("ops", "--scope admin").await;
    let mut redis = Socket::tls(&server, "redis");
    let mut tinyid = Socket::tls(&server, "tinyid");

    assert!(redis.command("AUTH wrong").starts_with('-'));
    assert_eq!(redis.command(&format!("AUTH {app}")), "+OK");
    assert_eq!(redis.command("INCR photos"), ":1");
    assert!(redis.command("SET photos 50").starts_with('-'));
    assert_eq!(redis.command(&format!("AUTH {ops}")), "+OK");
    assert_eq!(redis.command("SET photos 100"), "+OK");
    for name in ["photos", "albums"] {
        tinyid.get(&format!("/tinyid/id/nextId?bizType={name}&token={app}"));
    }
    server.cli("lease photos --token-file app.token").await;
    server.stop().await;

    assert_eq!(
        logged(&server.path("grants"), &["protocol", "token", "first"]),
        ["redis app 1", "tinyid app 101", "null app 102"]
    );
    let mut audit = logged(
        &server.path("audit"),
        &["request", "event", "token", "status"],
    );
    audit.retain(|line| line.starts_with("redis") || line.starts_with("tinyid"));
    assert_eq!(
        audit,
        [
            "redis refused null 401",
            "redis refused app 403",
            "redis advance photos to=100 administered ops 200",
            "tinyid refused app 403",
        ]
    );
}

#[tokio::test]
async fn token_has_one_quota_for_all_protocols() {
    let server = Server::start_secure(&[]).await;
    server.cli("sequence create photos").await;
    let token = async |name, quota| {
        let options = format!("--scope lease:photos {quota}");
        server.create_token(name, &options).await
    };
    let ids = token("ids", "--ids-per-second 1").await;
    let requests = token("requests", "--requests-per-second 1").await;
    let mut redis = Socket::tls(&server, "redis");
    let mut tinyid = Socket::tls(&server, "tinyid");
    let mut next_ids = |token: &str, count: u32| {
        let query = format!("bizType=photos&token={token}&batchSize={count}");
        tinyid.get(&format!("/tinyid/id/nextIdSimple?{query}"))
    };

    // A request that carries its token is charged once, so it fits in the smallest quota.
    assert_eq!(next_ids(&requests, 1).text, "1");
    wait_until("the request rate is exceeded", async || {
        error_code(&next_ids(&requests, 1)) == "quota"
    })
    .await;
    // The burst allowance is one minute's worth.
    assert_eq!(redis.command(&format!("AUTH {ids}")), "+OK");
    assert!(redis.command("INCRBY photos 60").starts_with(':'));
    assert_eq!(error_code(&next_ids(&ids, 60)), "quota");
    let refused = redis.command("INCRBY photos 60");
    assert!(refused.ends_with("(quota, not applied)"), "{refused}");
}

#[tokio::test]
async fn token_has_one_connection_limit_for_all_protocols() {
    let server = Server::start_secure(&[]).await;
    server.cli("sequence create photos").await;
    let options = "--scope lease:photos --connections 1";
    let token = server.create_token("app", options).await;
    let mut redis = Socket::tls(&server, "redis");
    let mut other_redis = Socket::tls(&server, "redis");
    let mut tinyid = Socket::tls(&server, "tinyid");
    let mut api = Socket::tls(&server, "api");
    let next_id = format!("/tinyid/id/nextIdSimple?bizType=photos&token={token}");
    let bearer = format!("Authorization: Bearer {token}");

    assert_eq!(redis.command(&format!("AUTH {token}")), "+OK");

    let refused = other_redis.command(&format!("AUTH {token}"));
    assert!(refused.ends_with("(quota, not applied)"), "{refused}");
    assert_eq!(error_code(&tinyid.get(&next_id)), "quota");
    let lease = api.request("POST /v1/sequences/photos/leases", &[&bearer], "");
    assert_eq!(lease.status, 429);
    drop(redis);
    wait_until("the slot is free", async || {
        tinyid.get(&next_id).text == "1"
    })
    .await;
}

#[tokio::test]
async fn node_has_one_connection_limit_for_all_protocols() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    // This leaves 64 connections for clients.
    let limit = ["sh", "-c", "ulimit -n 576 && exec \"$@\"", "sh"].map(str::to_owned);
    let mut command = wrapped_command(&limit, serve_args(&data_dir));
    command.args(PROTOCOLS.map(|name| format!("--{name}-listen=127.0.0.1:0")));
    let _node = Node::spawn(&mut command, &directory.path().join("log"));
    lease_photos(&[wait_until_ready(&data_dir).await]).await;
    let mut clients = Client::each_protocol(&data_dir);
    for client in &mut clients {
        client.lease("photos").unwrap();
    }

    let mut newer = Vec::new();
    for _ in 0..64 {
        let mut api = Socket::plain(address(&data_dir, "api"));
        assert_eq!(api.get("/livez").status, 200);
        newer.push(api);
    }

    for client in &mut clients {
        client.socket.wait_for_close();
    }
}

#[tokio::test]
async fn node_with_an_admin_listener_refuses_changes_in_other_protocols() {
    let server = Server::start(&["--admin-listen=127.0.0.1:0"]).await;
    let admin = server.address("admin");
    server
        .cli(&format!("sequence create photos --url http://{admin}"))
        .await;
    let mut redis = Socket::plain(server.address("redis"));

    for change in ["SET photos 100", "SETNX albums 100"] {
        let refused = redis.command(change);
        assert!(refused.contains("--admin-listen"), "{refused}");
    }

    assert_eq!(redis.command("INCR photos"), ":1");
    assert!(redis.command("INCR albums").contains("unknown_sequence"));
}

#[tokio::test]
async fn ids_above_the_signed_range_are_refused_without_using_them() {
    let server = Server::start(&[]).await;
    let highest = i64::MAX.unsigned_abs();
    let settings = format!("--start {} --max-value {}", highest - 2, u64::MAX);
    server
        .cli(&format!("sequence create photos {settings}"))
        .await;
    let mut clients = Client::each_protocol(&server.path("data"));

    for (client, id) in clients.iter_mut().zip(highest - 2..) {
        assert_eq!(client.lease("photos"), Ok(id));
    }
    for client in &mut clients {
        assert_eq!(client.lease("photos"), not_applied("exhausted"));
    }

    let next = highest + 1;
    assert_eq!(server.cli("lease photos").await, format!("{next} {next}"));
}

#[tokio::test]
async fn shutdown_closes_idle_connections_first_and_finishes_commands_in_flight() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_sequence(&cluster, "photos").await;
    let [leader, follower, other] = roles(&mut cluster).await;
    let data_dir = cluster.data_dir(follower).unwrap();
    let mut silent = Client::each_protocol(data_dir);
    let mut idle = Client::each_protocol(data_dir);
    let mut busy = Client::each_protocol(data_dir);
    for client in &mut idle {
        client.lease("photos").unwrap();
    }
    for node in [leader, other] {
        cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    }
    for client in &mut busy {
        client.send("photos");
        client.socket.wait_until_read().await;
    }

    cluster.signal(follower, Signal::TERM).unwrap();

    // If these closed only at the shutdown timeout, the commands in flight would fail.
    for client in silent.iter_mut().chain(&mut idle) {
        client.socket.wait_for_close();
    }
    for node in [leader, other] {
        cluster.thaw(node).unwrap();
    }
    let mut ids = busy.each_mut().map(|client| client.receive().unwrap());
    ids.sort_unstable();
    assert_eq!(ids, [4, 5, 6]);
    let exit = wait_for_node_exit(&mut cluster).await;
    assert_eq!((exit.node, exit.code), (follower, Some(0)));
}

#[tokio::test]
async fn leader_kill_causes_no_error_at_a_follower() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    create_sequence(&cluster, "photos").await;
    let [leader, follower, _] = roles(&mut cluster).await;
    let data_dir = cluster.data_dir(follower).unwrap();
    let mut before = Client::each_protocol(data_dir);
    let mut after = Client::each_protocol(data_dir);
    cluster.freeze(leader, WAIT_TIMEOUT).await.unwrap();
    for client in &mut before {
        client.send("photos");
        client.socket.wait_until_read().await;
    }

    cluster.kill(&[leader]).await.unwrap();

    for client in &mut after {
        client.send("photos");
    }
    let clients = before.iter_mut().chain(&mut after);
    let mut ids: Vec<u64> = clients.map(|client| client.receive().unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, [1, 2, 3, 4, 5, 6]);
    for (client, id) in before.iter_mut().zip(7..) {
        assert_eq!(client.lease("photos"), Ok(id));
    }
}

#[tokio::test]
async fn lease_without_a_quorum_states_its_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    for name in ["early", "late"] {
        create_sequence(&cluster, name).await;
    }
    let [leader, followers @ ..] = roles(&mut cluster).await;
    let data_dir = cluster.data_dir(leader).unwrap().to_owned();
    let mut early = Client::each_protocol(&data_dir);
    let mut late = Client::each_protocol(&data_dir);

    cluster.kill(&followers).await.unwrap();
    // The leader appends these to its log, unless it has already noticed the loss of its quorum.
    for client in &mut early {
        client.send("early");
    }
    wait_for_readyz(&cluster.url(leader).unwrap(), 503, "no leader\n").await;
    for client in &mut late {
        client.send("late");
    }

    let mut unknown = 0;
    for client in &mut early {
        let [code, outcome] = client.receive().unwrap_err();
        match (code.as_str(), outcome.as_str()) {
            ("timed_out" | "leader_lost", "outcome unknown") => unknown += 1,
            other => assert_eq!(other, ("no_leader", "not applied")),
        }
    }
    for client in &mut late {
        assert_eq!(client.receive(), not_applied("no_leader"));
    }
    // Of these two nodes, only the former leader has the longer log, so its entries are committed.
    cluster.start(&followers[..1]).unwrap();
    wait_for_readyz(&cluster.url(leader).unwrap(), 200, "ok\n").await;
    // The node has closed the Redis connections, so that their clients look for another node.
    let [mut redis, ..] = Client::each_protocol(&data_dir);
    assert!(redis.lease("early").unwrap() <= 1 + unknown);
    assert_eq!(redis.lease("late"), Ok(1));
}
