//! Makes common mistakes and checks that each error names its cause and fix.

use std::fs;
use std::path::PathBuf;

use futures::future::join_all;
use highwater_common::secrets::TokenSecret;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::support::cluster::{send, three_nodes_with_fast_elections, wait_for_readyz};
use crate::support::node::{run_to_exit, wait_until, wait_until_ready, with_args};
use crate::support::process::{Node, highwater_command, serve_args};

/// A scratch directory, in which commands and nodes run.
struct Scratch(TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Starts a node, and returns it with its API and peer addresses once it listens.
    async fn start(&self, name: &str, flags: &str) -> (Node, String, String) {
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let mut command = highwater_command(with_args(serve_args(&self.path(name)), &flags));
        command.current_dir(&self.0);
        let node = Node::spawn(&mut command, &self.path(&format!("{name}.log")));
        let address = |field: &str| {
            let log = node.log();
            Some(log.split_once(field)?.1.split_once(' ')?.0.to_owned())
        };
        wait_until("the node listens", async || address(" peer=").is_some()).await;
        let api = address(" api=").unwrap();
        let peer = address(" peer=").unwrap();
        (node, api, peer)
    }

    /// Starts a node without TLS, and returns it with its URL once it is ready.
    async fn serve(&self, flags: &str) -> (Node, String) {
        let (node, ..) = self.start("node", flags).await;
        (node, wait_until_ready(&self.path("node")).await)
    }

    /// Runs a command, and returns its exit code and standard error.
    async fn run(&self, line: &str) -> (Option<i32>, String) {
        let mut command = highwater_command(line.split_whitespace());
        command.current_dir(&self.0);
        let output = run_to_exit(command).await;
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    async fn succeeds(&self, line: &str) {
        let (code, stderr) = self.run(line).await;
        assert_eq!(code, Some(0), "{line}: {stderr}");
    }

    /// Asserts a command's exit code, and that its error has this cause and this hint.
    async fn fails(&self, line: &str, exit: i32, cause: &str, hint: &str) -> String {
        let (code, stderr) = self.run(line).await;
        let (before, after) = stderr.split_once("\n  hint: ").expect(&stderr);
        assert_eq!(code, Some(exit), "{line}: {stderr}");
        assert!(before.contains(cause), "{line}: {stderr}");
        assert!(after.contains(hint), "{line}: {stderr}");
        assert_eq!(
            after.contains("majority"),
            hint.contains("majority"),
            "{line}: {stderr}"
        );
        stderr
    }

    /// Writes `NAME.crt` and `NAME.key`, and returns the issuer for that key.
    fn certificate(
        &self,
        name: &str,
        params: CertificateParams,
        issuer: Option<&Issuer<'_, KeyPair>>,
    ) -> Issuer<'static, KeyPair> {
        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        fs::write(
            self.path(&format!("{name}.crt")),
            certificate.unwrap().pem(),
        )
        .unwrap();
        self.write_secret(&format!("{name}.key"), &key.serialize_pem());
        Issuer::new(params, key)
    }

    fn write_secret(&self, name: &str, text: &str) {
        use std::os::unix::fs::PermissionsExt as _;
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
}

fn list(url: &str) -> String {
    format!("sequence list --timeout 2s --url {url}")
}

#[tokio::test]
async fn unreachable_address_names_the_network_failure() {
    let scratch = Scratch::new();
    let [closed, full] = [(); 2].map(|()| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    });
    // Once the accept queue is full, the kernel ignores new connections.
    let full = full.listen(0).unwrap();
    let _queued = TcpStream::connect(full.local_addr().unwrap())
        .await
        .unwrap();
    let closed = list(&closed.local_addr().unwrap().to_string());
    let full = list(&full.local_addr().unwrap().to_string());
    // The label is too long for DNS, so the lookup fails without a query.
    let unknown = list(&format!("{}.invalid:1", "x".repeat(64)));

    tokio::join!(
        scratch.fails(
            &closed,
            8,
            "connection refused",
            "start it with its usual command, or set --url"
        ),
        scratch.fails(&full, 8, "the connection timed out", "firewall"),
        scratch.fails(
            &unknown,
            8,
            "host name does not resolve",
            "host name in --url"
        ),
    );
}

#[tokio::test]
async fn wrong_port_or_scheme_is_identified() {
    let scratch = Scratch::new();
    let (_node, api, peer) = scratch.start("node", "").await;
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other_command = list(&other.local_addr().unwrap().to_string());
    let other_server = async {
        loop {
            let (mut stream, _) = other.accept().await.unwrap();
            drop(stream.read(&mut [0; 4096]).await);
            let response = b"HTTP/1.1 404 X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            drop(stream.write_all(response).await);
        }
    };

    scratch.succeeds(&format!("wait --ready --url {api}")).await;
    let peer = list(&peer);
    let https = list(&format!("https://{api}"));
    let commands = join_all([
        scratch.fails(&peer, 8, "dropped the connection", "not its peer port"),
        scratch.fails(&https, 8, "does not use TLS", "use http:// in --url"),
        scratch.fails(&other_command, 8, "HTTP 404", "another HTTP server"),
    ]);
    tokio::select! {
        () = other_server => {}
        _ = commands => {}
    }
}

#[tokio::test]
async fn tls_failures_are_described_in_words() {
    let scratch = Scratch::new();
    let params = |host: &str| CertificateParams::new([host.to_owned()]).unwrap();
    let ca_params = |name: &str| {
        let mut params = params("127.0.0.1");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        params
    };
    let ca = scratch.certificate("ca", ca_params("ours"), None);
    let other_ca = scratch.certificate("other-ca", ca_params("theirs"), None);
    let namesake = scratch.certificate("namesake", ca_params("ours"), None);
    let mut expired = params("127.0.0.1");
    let mut early = params("127.0.0.1");
    expired.not_after = date_time_ymd(2020, 1, 1);
    early.not_before = date_time_ymd(3000, 1, 1);
    scratch.certificate("unknown", params("127.0.0.1"), Some(&other_ca));
    scratch.certificate("recreated", params("127.0.0.1"), Some(&namesake));
    scratch.certificate("elsewhere", params("n1.example"), Some(&ca));
    scratch.certificate("expired", expired, Some(&ca));
    scratch.certificate("early", early, Some(&ca));

    let cases = [
        ("unknown", "signed by an unknown CA", "--ca-cert"),
        (
            "recreated",
            "a different CA with the same name",
            "--ca-cert",
        ),
        ("elsewhere", "not valid for this host name", "--url"),
        ("expired", "has expired", "#renew-a-certificate"),
        ("early", "not valid yet", "clocks"),
        ("ca", "presents a CA certificate", "--tls-cert"),
    ];
    // Each command retries until its timeout, so they run concurrently.
    join_all(cases.map(async |(name, cause, hint)| {
        let flags = format!("--tls-cert {name}.crt --tls-key {name}.key");
        let (_node, api, _) = scratch.start(name, &flags).await;
        let command = list(&format!("https://{api} --ca-cert ca.crt"));

        scratch.fails(&command, 8, cause, hint).await;
    }))
    .await;

    let (node, api, _) = scratch
        .start("tls", "--tls-cert unknown.crt --tls-key unknown.key")
        .await;
    scratch
        .fails(&list(&api), 2, "requires TLS", "use https:// in --url")
        .await;
    let code = "code=\"tls_required\"";
    wait_until(code, async || node.log().contains(code)).await;
    fs::write(scratch.path("large.crt"), vec![b'x'; 1024 * 1024 + 1]).unwrap();
    for (file, cause) in [
        ("ca.key", "contains no valid PEM certificate"),
        ("large.crt", "exceeds the limit of 1048576 bytes"),
        ("./missing.crt", "cannot read ./missing.crt"),
    ] {
        let command = list(&format!("https://{api} --ca-cert {file}"));
        scratch.fails(&command, 2, cause, "--ca-cert").await;
    }
}

#[tokio::test]
async fn missing_token_wrong_token_and_missing_scope_differ() {
    let scratch = Scratch::new();
    let admin = TokenSecret::generate();
    scratch.write_secret("admin", admin.reveal());
    scratch.write_secret("wrong", TokenSecret::generate().reveal());
    let (_node, url) = scratch
        .serve("--admin-token-file admin --audit-log audit")
        .await;
    let create = "token create reader --scope read --out reader --token-file admin";
    scratch.succeeds(&format!("{create} --url {url}")).await;
    let lease = format!("lease photos 1 --url {url}");

    scratch
        .fails(&lease, 6, "has no token", "to the path of a file")
        .await;
    let command = format!("{lease} --token-file wrong");
    scratch
        .fails(
            &command,
            6,
            "unknown, expired or revoked",
            "highwater token list",
        )
        .await;
    let command = format!("{lease} --token-file reader");
    scratch
        .fails(&command, 6, "scope lease:photos", "highwater token create")
        .await;

    let leases = format!("{url}/v1/leases");
    let header = format!("Authorization: {}", admin.reveal());
    let response = send("POST", &leases, "", &[&header]).await;
    assert!(response.field("detail").contains("`Bearer TOKEN`"));
    let reader = fs::read_to_string(scratch.path("reader")).unwrap();
    let header = format!("Authorization: Bearer {}", reader.trim());
    send("POST", &leases, r#"[{"sequence":"photos"}]"#, &[&header]).await;
    wait_until("the audit log names the denied token", async || {
        let log = fs::read_to_string(scratch.path("audit")).unwrap();
        (log.lines()).any(|line| line.contains("POST /v1/leases") && line.contains("\"reader\""))
    })
    .await;
}

#[tokio::test]
async fn rejected_change_names_the_command_that_helps() {
    let scratch = Scratch::new();
    let (_node, url) = scratch.serve("").await;
    for command in [
        "sequence create small --max-value 5 --max-lease 5",
        "lease small 5",
        "sequence create full --start 9007199254740991",
        "lease full 1",
        "sequence create widest --start 18446744073709551615 --max-value 18446744073709551615",
        "lease widest 1",
    ] {
        scratch.succeeds(&format!("{command} --url {url}")).await;
    }

    for (command, exit, cause, hint) in [
        (
            "lease small 1",
            5,
            "exhausted",
            "`highwater sequence alter small --max-value N`",
        ),
        (
            "lease full 1",
            5,
            "exhausted",
            "docs/guide/sequences.md#widen-a-sequence",
        ),
        (
            "sequence alter full --column int8",
            4,
            "JSON numbers",
            "add --allow-string-ids",
        ),
        ("lease widest 1", 5, "exhausted", "cannot be raised"),
        (
            "lease small 6",
            2,
            "max_lease",
            "`highwater sequence alter small --max-lease N`",
        ),
        (
            "lease typo 1",
            3,
            "does not exist",
            "`highwater errors unknown_sequence`",
        ),
        ("member remove 1", 4, "voter", "add another voter first"),
    ] {
        scratch
            .fails(&format!("{command} --url {url}"), exit, cause, hint)
            .await;
    }
    for (sequence, hint) in [
        ("small", "PATCH /v1/sequences/NAME"),
        ("full", "?allow_string_ids=true"),
        ("widest", "cannot be raised"),
    ] {
        let body = format!(r#"[{{"sequence":"{sequence}"}}]"#);
        let response = send("POST", &format!("{url}/v1/leases"), &body, &[]).await;
        assert!(response.field("hint").contains(hint), "{}", response.text);
    }
}

#[tokio::test]
async fn lost_quorum_is_reported_even_if_the_other_addresses_are_down() {
    let scratch = Scratch::new();
    let mut cluster = three_nodes_with_fast_elections(scratch.0.path()).await;
    let urls = cluster.urls();
    cluster.kill(&[2, 3]).await.unwrap();
    wait_for_readyz(&urls[0], 503, "no leader\n").await;

    let command = list(&urls.join(","));
    let stderr = scratch
        .fails(
            &command,
            8,
            "no_leader",
            "`highwater cluster status` that a majority",
        )
        .await;
    assert!(stderr.contains("alerts.md#highwaternoleader"), "{stderr}");
}

#[tokio::test]
async fn full_disk_error_shows_a_request_id_that_is_in_the_log() {
    let scratch = Scratch::new();
    let (node, url) = scratch.serve("").await;
    scratch
        .succeeds(&format!("sequence create photos --url {url}"))
        .await;
    node.terminate().await;
    let (node, api, _) = scratch.start("node", "--disk-free-mib-min 1048576").await;
    wait_for_readyz(&format!("http://{api}"), 503, "disk full\n").await;

    let command = format!("lease photos 1 --timeout 2s --url {api}");
    let stderr = scratch
        .fails(&command, 8, "disk_full", "free disk space")
        .await;

    let (_, rest) = stderr.split_once("(request id ").unwrap();
    let (id, _) = rest.split_once(')').unwrap();
    assert!(node.log().contains(id), "{}", node.log());
}

const LEASE: &str = "POST /v1/sequences/p/leases";

/// A request, its query and body, and the end of the expected `detail`.
#[rustfmt::skip]
const PARSER_ERRORS: &[(&str, &str, &str, &str)] = &[
    (LEASE, "", "count=5", "got form data (field=1)"),
    (LEASE, "", "{'count':5}", "use double quotes, not single quotes"),
    (LEASE, "", "'{count:5}'", "use double quotes, not single quotes"),
    (LEASE, "", "{count:5}", "which a shell may have removed"),
    (LEASE, "", r#"{"count":5,}"#, "remove the comma after the last item"),
    (LEASE, "", "\u{feff}{}", "byte order mark: send UTF-8 without one"),
    (LEASE, "", r#"{"cuont":5}"#, "unknown field `cuont`: did you mean `count`?"),
    (LEASE, "", r#"{"count":1.5}"#, "a string of digits, got 1.5"),
    (LEASE, "?cout=1", "", "unknown parameter `cout`: did you mean `count`?"),
    (LEASE, "?n=1", "", "unknown parameter `n`: expected `count` or `timeout`"),
    (LEASE, "?count=1&count=2", "", "parameter `count` appears more than once"),
    (LEASE, "?timeout=1", "", r#"such as 500ms or 5s, got "1""#),
    ("PUT /v1/sequences/p", "", r#"{"maxValue":1}"#, "did you mean `max_value`?"),
    ("POST /v1/leases", "", r#"[{"count":1}]"#, "body: missing field `sequence`"),
    ("POST /v1/leases", "", r#"[{"sequence":1}]"#, "`sequence` must be a string, got 1"),
    ("PUT /v1/tokens/t", "", r#"{"scopes":"read"}"#, r#"`scopes` must be a list, got "read""#),
    ("PUT /v1/tokens/t", "", r#"{"limits":{"lease_max":0}}"#,
        "`limits.lease_max` must be an integer from 1 to 2^32 - 1, got 0"),
];

#[tokio::test]
async fn parser_errors_name_the_field_and_the_expected_value() {
    let scratch = Scratch::new();
    let (_node, url) = scratch.serve("").await;

    for (request, query, body, detail) in PARSER_ERRORS {
        let (method, path) = request.split_once(' ').unwrap();
        let response = send(method, &format!("{url}{path}{query}"), body, &[]).await;

        assert_eq!(response.status, 400, "{}", response.text);
        assert!(
            response.field("detail").ends_with(detail),
            "{}",
            response.text
        );
    }
}

#[tokio::test]
async fn error_log_has_request_ids_but_no_secrets_and_is_rate_limited() {
    const FLOOD: usize = 200;
    let scratch = Scratch::new();
    let (mut node, url) = scratch.serve("").await;
    let secret = TokenSecret::generate();
    let secret = secret.reveal();
    let flood = format!("{url}/v1/sequences/{secret}/leases?{secret}=1");
    for _ in 0..FLOOD {
        send("POST", &flood, "", &[&format!("X-Request-Id: {secret}")]).await;
    }

    let missing = format!("{url}/v1/sequences/missing");
    let generated = send("GET", &missing, "", &[]).await.field("request_id");
    send("GET", &missing, "", &[r#"X-Request-Id: a" code="b"#]).await;
    node.signal(rustix::process::Signal::TERM);
    node.wait_for_exit().await;

    let log = node.log();
    let fields = r#"code="unknown_sequence" status=404 method="GET" path="/v1/sequences/missing""#;
    for id in [generated.as_str(), r#"a\" code=\"b"#] {
        assert!(
            log.contains(&format!("request_id=\"{id}\" {fields}")),
            "{log}"
        );
    }
    assert!(!log.contains(secret), "{log}");
    let logged = log.matches(r#"code="invalid_query" status=400"#).count();
    let suppressed = log
        .lines()
        .filter(|line| line.contains(" INFO "))
        .filter_map(|line| line.split_once(" suppressed="));
    let suppressed: usize = suppressed
        .map(|(_, count)| count.parse::<usize>().unwrap())
        .sum();
    assert!(suppressed > 0, "{log}");
    assert_eq!(logged + suppressed, FLOOD, "{log}");
}
