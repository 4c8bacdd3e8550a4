//! Tests `--secret-file` as a deployment tool uses it, and that no secret from a file reaches the
//! cluster or the output.

mod lifetimes;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use axum::body::Bytes;
use axum::http::{HeaderMap, Method, Uri, header};
use highwater_common::secrets::TokenSecret;
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::lossy_proxy::{Loss, LossyProxy};
use crate::support::backup::run_restore;
use crate::support::cli::{CliOutput, highwater_with_stdin};
use crate::support::examples::{examples, run};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};
use crate::support::process::http_client;

/// A node with the sequence `photos`, and the files `admin.token`, `a`, `b` and `c` with secrets.
struct Fixture {
    node: Node,
    directory: TempDir,
    url: String,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        for name in ["admin.token", "a", "b", "c"] {
            write(&directory, name, TokenSecret::generate().reveal());
        }
        let fixture = Self::serve(directory, "data").await;
        fixture.expect("sequence create photos", 0);
        fixture
    }

    async fn serve(directory: TempDir, data: &str) -> Self {
        let path = |name| directory.path().join(name);
        let admin = path("admin.token").display().to_string();
        let arguments = with_args(serve_args(&path(data)), &["--admin-token-file", &admin]);
        Self {
            node: Node::start(&path("log"), arguments),
            url: wait_until_ready(&path(data)).await,
            directory,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Runs a command, in which `@NAME` is a file. It has the admin token, unless it names another.
    fn run_at(&self, url: &str, command: &str, input: &str) -> CliOutput {
        let mut line = format!("{command} --url {url}");
        if !line.contains("--token-file") {
            line.push_str(" --token-file @admin.token");
        }
        let line = line.replace('@', &format!("{}/", self.directory.path().display()));
        let output = highwater_with_stdin(&line.split(' ').collect::<Vec<_>>(), input);
        let printed = format!("{}{}", output.out, output.err);
        assert!(!printed.contains("hwt_"), "{command}: {printed}");
        output
    }

    fn expect(&self, command: &str, exit: i32) -> CliOutput {
        let output = self.run_at(&self.url, command, "");
        assert_eq!(output.exit, exit, "{command}: {}", output.err);
        output
    }

    /// Returns the files whose secrets can lease.
    fn valid<'a>(&self, files: &[&'a str]) -> Vec<&'a str> {
        let is_valid = |file: &&str| {
            let output = self.run_at(&self.url, &format!("next photos --token-file @{file}"), "");
            assert!([0, 6].contains(&output.exit), "{}", output.err);
            output.exit == 0
        };
        files.iter().copied().filter(is_valid).collect()
    }

    /// Returns all tokens, without their last use.
    fn tokens(&self) -> Value {
        let mut list: Value =
            serde_json::from_str(&self.expect("token list --json", 0).out).unwrap();
        for token in list["tokens"].as_array_mut().unwrap() {
            token["last_used_at"].take();
        }
        list
    }

    /// Runs a shell command in the fixture's directory, and returns its exit code.
    fn shell(&self, command: &str) -> i32 {
        let script = format!("{{ {command}; }} >&2; echo $?");
        let (exit, printed) = run(self.directory.path(), &self.url, &script);
        println!("{command}: {printed}");
        exit.trim().parse().unwrap()
    }

    /// Runs each command through `url`, and checks its effect on the secrets `a`, `b` and `c`.
    fn check(&self, url: &str, cases: &[Case<'_>]) {
        for &(command, file, exit, is_change, valid) in cases {
            let before = self.tokens();
            let command = format!("{command} --secret-file @{file} --json");

            let output = self.run_at(url, &command, "");

            assert_eq!(output.exit, exit, "{command}: {}", output.err);
            assert_eq!(self.tokens() != before, is_change, "{command}");
            assert_eq!(self.valid(&["a", "b", "c"]), valid, "{command}");
            let report = format!(r#""changed":{is_change}"#);
            assert_eq!(output.out.contains(&report), exit == 0, "{}", output.out);
            assert!(!output.out.contains("hash"), "{}", output.out);
        }
    }
}

/// A command, its secret, its exit code, whether it changes a token, and the secrets that can lease
/// afterward.
type Case<'a> = (&'a str, &'a str, i32, bool, &'a [&'a str]);

/// Returns a command of the section of the security page that has this heading.
fn documented_command(heading: &str, position: usize) -> String {
    let page = read_page("docs/operate/security.md");
    let (_, section) = page.split_once(&format!("# {heading}\n")).unwrap();
    examples(section).remove(position).command
}

fn write(directory: &TempDir, name: &str, text: &str) {
    let path = directory.path().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// A proxy that records the requests, and edits the responses.
struct Recorder {
    url: String,
    requests: Arc<Mutex<String>>,
    _task: JoinSet<()>,
}

impl Recorder {
    async fn start(node_url: &str, hidden_fields: &'static [&str]) -> Self {
        Self::editing(node_url, move |_, fields| {
            fields.retain(|name, _| !hidden_fields.contains(&name.as_str()));
        })
        .await
    }

    /// Shows a cluster whose clock has always been `seconds` ahead of this machine's.
    async fn with_clock_offset(node_url: &str, seconds: i64) -> Self {
        Self::editing(node_url, move |headers, fields| {
            let shift = |time: u64| time.strict_add_signed(seconds);
            let date = httpdate::parse_http_date(headers[header::DATE].to_str().unwrap());
            let now = date.unwrap().duration_since(UNIX_EPOCH).unwrap();
            set_date(headers, shift(now.as_secs()));
            for (name, value) in fields {
                if let Some(time) = value.as_u64().filter(|_| name.ends_with("_at")) {
                    *value = shift(time).into();
                }
            }
        })
        .await
    }

    /// Shows a node whose clock is `seconds` before the time in a token's `field`.
    async fn with_time_left(node_url: &str, field: &'static str, seconds: u64) -> Self {
        Self::editing(node_url, move |headers, fields| {
            if let Some(time) = fields.get(field).and_then(Value::as_u64) {
                set_date(headers, time - seconds);
            }
        })
        .await
    }

    async fn editing(
        node_url: &str,
        edit: impl Fn(&mut HeaderMap, &mut Map<String, Value>) + Copy + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(String::new()));
        let recorded = Arc::clone(&requests);
        let node_url = node_url.to_owned();
        let forward = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
            let text = format!("{method} {uri} {headers:?} {body:?}\n");
            recorded.lock().unwrap().push_str(&text);
            let request = http_client().request(method, format!("{node_url}{uri}"));
            async move {
                let response = request.headers(headers).body(body).send().await.unwrap();
                let status = response.status();
                let mut headers = response.headers().clone();
                headers.remove(header::CONTENT_LENGTH);
                let mut body: Value = response.json().await.unwrap();
                edit(&mut headers, body.as_object_mut().unwrap());
                (status, headers, body.to_string())
            }
        };
        let router = axum::Router::new().fallback(forward);
        let mut task = JoinSet::new();
        task.spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self {
            url,
            requests,
            _task: task,
        }
    }

    fn has_seen(&self, text: &str) -> bool {
        self.requests.lock().unwrap().contains(text)
    }
}

fn set_date(headers: &mut HeaderMap, unix_seconds: u64) {
    let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(unix_seconds));
    headers.insert(header::DATE, date.parse().unwrap());
}

/// The fields that nodes before release 0.14 omit.
const HASHES: &[&str] = &["hash", "former_hash", "lifetime_seconds"];
/// The field that nodes before release 0.14.2 omit.
const LIFETIME: &[&str] = &["lifetime_seconds"];

const CREATE: &str = "token create web --scope lease:photos --scope read --lease-max 9";

#[tokio::test(flavor = "multi_thread")]
async fn repeat_changes_nothing_and_fails_if_the_token_differs() {
    for hidden_fields in [&[][..], HASHES] {
        let fixture = Fixture::start().await;
        let proxy = Recorder::start(&fixture.url, hidden_fields).await;
        let reordered = "token create web --scope read --scope lease:photos --lease-max 9";
        let fewer_scopes = "token create web --scope read --lease-max 9";
        let no_limit = "token create web --scope lease:photos --scope read";
        let more_scopes = format!("{CREATE} --scope admin");
        let expiring = format!("{CREATE} --expires-in 90d");
        let job = "token create job --scope read";
        let rotate = "token rotate web --overlap 1d";

        let cases: &[Case<'_>] = &[
            (rotate, "a", 3, false, &[]),
            (CREATE, "a", 0, true, &["a"]),
            (CREATE, "a", 0, false, &["a"]),
            (reordered, "a", 0, false, &["a"]),
            (rotate, "a", 0, false, &["a"]),
            (fewer_scopes, "a", 4, false, &["a"]),
            (&more_scopes, "a", 4, false, &["a"]),
            (no_limit, "a", 4, false, &["a"]),
            (&expiring, "a", 4, false, &["a"]),
            (CREATE, "b", 4, false, &["a"]),
            (job, "a", 4, false, &["a"]),
            (job, "admin.token", 4, false, &["a"]),
            (rotate, "admin.token", 4, false, &["a"]),
            (rotate, "b", 0, true, &["a", "b"]),
            (rotate, "b", 0, false, &["a", "b"]),
            (
                "token rotate web --overlap 0s --force",
                "b",
                4,
                false,
                &["a", "b"],
            ),
            (
                "token rotate web --expires-in 1d",
                "b",
                4,
                false,
                &["a", "b"],
            ),
            (CREATE, "b", 0, false, &["a", "b"]),
            (CREATE, "a", 4, false, &["a", "b"]),
            ("token rotate web --force", "a", 4, false, &["a", "b"]),
            (rotate, "c", 2, false, &["a", "b"]),
            ("token rotate web --force", "c", 0, true, &["b", "c"]),
        ];

        fixture.check(&proxy.url, cases);

        assert!(proxy.has_seen(&fixture.read("admin.token")));
        for file in ["a", "b", "c"] {
            assert!(!proxy.has_seen(&fixture.read(file)), "{file}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replace_rotates_only_a_token_that_differs_in_its_secret_alone() {
    for hidden_fields in [&[][..], HASHES] {
        let fixture = Fixture::start().await;
        let proxy = Recorder::start(&fixture.url, hidden_fields).await;
        let replace = &format!("{CREATE} --replace");
        let now = &format!("{replace} --overlap 0s --force");
        let forced = &format!("{replace} --force");
        let longer = &format!("{replace} --overlap 2h");
        let shorter = &format!("{replace} --overlap 30m");
        let narrower = &now.replace(" --scope read", "");
        let wider = &format!("{now} --scope admin");
        let other_limit = &now.replace("--lease-max 9", "--lease-max 8");
        let other_name = &now.replace("web", "job");

        let cases: &[Case<'_>] = &[
            (now, "a", 0, true, &["a"]),
            (now, "a", 0, false, &["a"]),
            (replace, "b", 0, true, &["a", "b"]),
            (replace, "b", 0, false, &["a", "b"]),
            (forced, "b", 0, false, &["a", "b"]),
            (longer, "b", 0, false, &["a", "b"]),
            (shorter, "b", 4, false, &["a", "b"]),
            (now, "b", 4, false, &["a", "b"]),
            (narrower, "c", 4, false, &["a", "b"]),
            (wider, "c", 4, false, &["a", "b"]),
            (other_limit, "c", 4, false, &["a", "b"]),
            (other_name, "b", 4, false, &["a", "b"]),
            (now, "a", 4, false, &["a", "b"]),
            (now, "admin.token", 4, false, &["a", "b"]),
            (replace, "c", 2, false, &["a", "b"]),
            (now, "c", 0, true, &["c"]),
            (now, "c", 0, false, &["c"]),
            (now, "b", 4, false, &["c"]),
        ];

        fixture.check(&proxy.url, cases);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn create_rejects_rotation_options_that_would_have_no_effect() {
    let fixture = Fixture::start().await;

    for options in [
        "--replace",
        "--replace --out @new",
        "--overlap 0s --secret-file @a",
        "--force --secret-file @a",
        "--force --out @new",
        "--overlap 0s",
    ] {
        fixture.expect(&format!("{CREATE} {options}"), 2);
    }

    assert_eq!(fixture.tokens(), json!({"tokens": []}));
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_followed_by_creation_declares_a_token() {
    let fixture = Fixture::start().await;
    let rotate = "token rotate web --overlap 0s --force --expires-in 90d";
    let create = &format!("{CREATE} --expires-in 90d");

    let cases: &[Case<'_>] = &[
        (rotate, "a", 3, false, &[]),
        (create, "a", 0, true, &["a"]),
        (rotate, "a", 0, false, &["a"]),
        (create, "a", 0, false, &["a"]),
        (rotate, "b", 0, true, &["b"]),
        (create, "b", 0, false, &["b"]),
        (rotate, "b", 0, false, &["b"]),
    ];

    fixture.check(&fixture.url, cases);
}

#[tokio::test(flavor = "multi_thread")]
async fn remaining_times_follow_the_clock_of_the_cluster() {
    const YEAR: i64 = 365 * 24 * 60 * 60;
    for offset in [YEAR, -YEAR] {
        let fixture = Fixture::start().await;
        let proxy = Recorder::with_clock_offset(&fixture.url, offset).await;
        let declared = &format!("{CREATE} --replace --overlap 7d --expires-in 90d");
        let no_times = &format!("{CREATE} --replace");
        let longer = &declared.replace("90d", "91d");
        let shorter = &declared.replace("90d", "89d");
        let shorter_overlap = &declared.replace("7d", "6d");
        let create = &format!("{CREATE} --expires-in 89d");
        let rotate = "token rotate web --expires-in 89d";

        let cases: &[Case<'_>] = &[
            (declared, "a", 0, true, &["a"]),
            (declared, "a", 0, false, &["a"]),
            (declared, "b", 0, true, &["a", "b"]),
            (declared, "b", 0, false, &["a", "b"]),
            (no_times, "b", 4, false, &["a", "b"]),
            (longer, "b", 4, false, &["a", "b"]),
            (shorter, "b", 4, false, &["a", "b"]),
            (shorter_overlap, "b", 4, false, &["a", "b"]),
            (create, "b", 4, false, &["a", "b"]),
            (rotate, "b", 4, false, &["a", "b"]),
            (declared, "c", 2, false, &["a", "b"]),
        ];

        fixture.check(&proxy.url, cases);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_waits_out_a_small_excess_and_rejects_a_larger_one() {
    let fixture = Fixture::start().await;
    let small = Recorder::with_time_left(&fixture.url, "former_expires_at", 2).await;
    let large = Recorder::with_time_left(&fixture.url, "former_expires_at", 11).await;
    let repeat = "token rotate web --secret-file @b --overlap 0s";
    fixture.expect(&format!("{CREATE} --secret-file @a"), 0);
    fixture.expect("token rotate web --secret-file @b --overlap 2s", 0);

    let output = fixture.run_at(&small.url, repeat, "");

    assert_eq!((output.exit, output.err.as_str()), (0, ""));
    assert_eq!(fixture.valid(&["a", "b"]), ["b"]);
    assert_eq!(fixture.run_at(&large.url, repeat, "").exit, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_rotation_gives_the_token_the_declared_times() {
    const NEW: &str = "web.new.token";
    // Columns: the options of the declaration of `b`, those of the rejected one, and the secrets
    // that can lease after the fix.
    for (earlier, options, valid) in [
        ("--overlap 7d", "--overlap 0s --force", &[NEW][..]),
        ("--overlap 7d", "--overlap 90m", &["b", NEW]),
        ("--overlap 0s", "--expires-in 36h", &["b", NEW]),
        ("--expires-in 90d", "--expires-in 36h", &["b", NEW]),
        ("--expires-in 1d", "--expires-in 365d", &["b", NEW]),
        ("--expires-in 0s", "--expires-in 1d", &[NEW]),
    ] {
        let fixture = Fixture::start().await;
        fixture.expect(&format!("{CREATE} --secret-file @a"), 0);
        fixture.expect(&format!("{CREATE} --secret-file @b --replace {earlier}"), 0);
        let declare = format!("{CREATE} --replace {options} --secret-file");
        let error = fixture.expect(&format!("{declare} @b"), 4).err;

        assert_eq!(fixture.shell(error.split('`').nth(1).unwrap()), 0);

        assert_eq!(fixture.valid(&["a", "b", NEW]), valid, "{options}");
        let repeat = fixture.expect(&format!("{declare} @{NEW}"), 0);
        assert!(repeat.out.contains("(unchanged)"), "{}", repeat.out);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_for_other_scopes_ends_with_the_revocation_of_the_old_token() {
    let fixture = Fixture::start().await;
    fixture.expect(&format!("{CREATE} --secret-file @a"), 0);
    let narrower = "--scope lease:photos --secret-file @b";
    let error = fixture.expect(&format!("token create web {narrower}"), 4);
    fixture.expect(&format!("token create web-2 {narrower}"), 0);
    assert_eq!(fixture.valid(&["a", "b"]), ["a", "b"]);

    for command in error.err.split('`').skip(1).step_by(2) {
        assert_eq!(fixture.shell(command), 0);
    }

    assert_eq!(fixture.valid(&["a", "b"]), ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn declared_secret_stays_invalid_after_the_documented_response_to_a_leak() {
    let fixture = Fixture::start().await;
    write(&fixture.directory, "api.token", &fixture.read("a"));
    let declaration = documented_command("Declare a token", 1);
    assert_eq!(fixture.shell(&declaration), 0);

    assert_eq!(fixture.shell(&documented_command("Revoke a token", 0)), 0);

    assert_eq!(fixture.shell(&declaration), 4);
    let files = ["api.token", "api.new.token"];
    assert_eq!(fixture.valid(&files), ["api.new.token"]);
    fs::rename(fixture.path("api.new.token"), fixture.path("api.token")).unwrap();
    assert_eq!(fixture.shell(&declaration), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_does_not_renew_a_secret() {
    let fixture = Fixture::start().await;
    let create = "token create web --scope read --secret-file @a";
    let expired = "token create old --scope read --secret-file @b --expires-in 0s";
    fixture.expect(&format!("{create} --expires-in 90d"), 0);
    fixture.expect(expired, 0);
    let before = fixture.tokens();

    fixture.expect(&format!("{create} --expires-in 90d"), 0);
    fixture.expect("token rotate web --secret-file @a", 0);
    fixture.expect(&format!("{create} --expires-in 91d"), 4);
    assert!(
        fixture
            .expect(create, 4)
            .err
            .contains("add --expires-in 90d")
    );
    assert!(fixture.expect(expired, 4).err.contains("has expired"));
    fixture.expect("token rotate old --secret-file @b", 4);

    assert_eq!(fixture.tokens(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_created_again_but_not_rotated() {
    let fixture = Fixture::start().await;
    fixture.expect(&format!("{CREATE} --secret-file @a"), 0);
    let revoked = fixture.expect("token revoke web --json", 0);
    assert_eq!(revoked.out, "{\"changed\":true,\"name\":\"web\"}\n");
    fixture.expect("token revoke web --json", 3);

    fixture.expect("token rotate web --secret-file @a --force", 3);
    assert!(fixture.valid(&["a"]).is_empty());

    fixture.expect(&format!("{CREATE} --secret-file @b"), 0);
    assert_eq!(fixture.valid(&["a", "b"]), ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_of_an_admin_is_not_given_to_another_token() {
    let fixture = Fixture::start().await;
    let ops = "token create ops --scope admin --secret-file @a";
    fixture.expect(ops, 0);
    fixture.expect(&format!("{CREATE} --secret-file @b"), 0);
    let before = fixture.tokens();

    fixture.expect(&format!("{ops} --token-file @a"), 0);
    for command in ["token create job --scope read", "token rotate web"] {
        for file in ["admin.token", "a"] {
            fixture.expect(
                &format!("{command} --secret-file @{file} --token-file @a"),
                4,
            );
        }
    }

    assert_eq!(fixture.tokens(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_file_needs_one_generated_secret_and_a_private_mode() {
    let fixture = Fixture::start().await;
    let secret = fixture.read("a");
    let create = format!("{CREATE} --secret-file @given");

    for (text, exit) in [
        (String::new(), 2),
        ("hunter2".repeat(7), 2),
        (secret[..50].to_owned(), 2),
        (format!("{secret}\n{}", fixture.read("b")), 2),
        (format!("\u{feff}{secret}\r\n"), 0),
        (format!("{secret}\n"), 0),
        (secret.clone(), 0),
    ] {
        write(&fixture.directory, "given", &text);

        let output = fixture.expect(&create, exit);

        assert_eq!(output.err.contains("token generate"), exit == 2);
        assert!(!output.err.contains("hunter2"), "{}", output.err);
        assert_eq!(fixture.tokens() == json!({"tokens": []}), exit == 2);
    }
    assert_eq!(fixture.valid(&["a"]), ["a"]);
    fixture.expect(&format!("{create} --out @new"), 2);
    fixture.expect(&format!("{CREATE} --secret-file="), 2);
    fs::set_permissions(fixture.path("given"), fs::Permissions::from_mode(0o644)).unwrap();
    assert!(fixture.expect(&create, 2).err.contains("chmod 600"));

    let piped = "token rotate web --overlap 0s --secret-file /dev/stdin";
    let output = fixture.run_at(&fixture.url, piped, &fixture.read("b"));
    assert_eq!(output.out, "web (lease:photos read) rotated\n");
    assert_eq!(fixture.valid(&["a", "b"]), ["b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_resolves_an_unknown_outcome() {
    let fixture = Fixture::start().await;
    let proxy = LossyProxy::start(&fixture.url, Loss::Responses).await;

    for (command, valid) in [
        (format!("{CREATE} --secret-file @a"), &["a"][..]),
        ("token rotate web --secret-file @b".to_owned(), &["a", "b"]),
    ] {
        let lost = fixture.run_at(&proxy.url, &format!("{command} --timeout 10s"), "");

        assert_eq!(lost.exit, 7, "{}", lost.err);
        assert!(fixture.expect(&command, 0).out.contains("(unchanged)"));
        assert_eq!(fixture.valid(&["a", "b"]), valid);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_neither_sends_nor_replaces_the_secret_of_another_cluster() {
    for hidden_fields in [&[][..], HASHES] {
        let staging = Fixture::start().await;
        let proxy = Recorder::start(&staging.url, hidden_fields).await;
        staging.expect("token create web --scope lease:photos --out @web", 0);
        let own = staging.read("web");
        let production = staging.read("a");

        let other = staging.run_at(&proxy.url, "token rotate web --force --out @a", "");
        let same = staging.run_at(&proxy.url, "token rotate web --out @web", "");

        assert_eq!([other.exit, same.exit], [2, 0], "{}{}", other.err, same.err);
        assert_eq!(staging.read("a"), production);
        assert_ne!(staging.read("web"), own);
        assert!(!proxy.has_seen(&production));
        assert!(!proxy.has_seen(own.trim()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn show_and_list_report_only_a_running_overlap() {
    let fixture = Fixture::start().await;
    fixture.expect(&format!("{CREATE} --secret-file @a"), 0);

    for (rotation, overlap) in [
        ("0s --secret-file @b", " -"),
        ("7d --secret-file @c", " ends in 7d"),
    ] {
        fixture.expect(&format!("token rotate web --overlap {rotation}"), 0);

        for command in ["token show web", "token list"] {
            let table = fixture.expect(command, 0).out;
            assert!(table.contains("OVERLAP\n"), "{table}");
            assert!(table.trim_end().ends_with(overlap), "{table}");
        }
    }
    assert!(
        !fixture
            .expect("token show web --json", 0)
            .out
            .contains("hash")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_runbook_brings_back_the_current_secrets() {
    let old = Fixture::start().await;
    let create = |name: &str| {
        old.expect(
            &format!("token create {name} --scope lease:photos* --out @{name}.token"),
            0,
        );
    };
    let rotate = |name: &str, options: &str, replaced: &str| {
        fs::copy(old.path(&format!("{name}.token")), old.path(replaced)).unwrap();
        old.expect(
            &format!("token rotate {name} {options} --out @{name}.token"),
            0,
        );
    };
    for name in ["kept", "rotated", "overlapping"] {
        create(name);
    }
    rotate("overlapping", "--overlap 1d", "a");
    old.expect("backup @backup", 0);
    create("created");
    rotate("rotated", "--overlap 0s", "b");
    rotate("overlapping", "--overlap 0s --force", "c");
    let restored = run_restore(
        &old.path("backup"),
        &old.path("new"),
        &["--advance-suggested"],
    );
    assert_eq!(restored.exit, 0, "{}", restored.err);
    assert!(old.node.terminate().await.success());
    let new = Fixture::serve(old.directory, "new").await;
    let current = [
        "kept.token",
        "rotated.token",
        "overlapping.token",
        "created.token",
    ];
    let files = [&current[..], &["a", "b", "c"]].concat();
    assert_eq!(new.valid(&files), ["kept.token", "a", "b", "c"]);

    let (_, step) = read_page("docs/operate/backup.md")
        .split_once("# After the restore\n")
        .unwrap();
    assert!(step.contains("(security.md#declare-a-token)"));
    let declaration = documented_command("Declare a token", 1);
    for name in ["kept", "rotated", "overlapping", "created"] {
        assert_eq!(new.shell(&declaration.replace("api", name)), 0, "{name}");
    }

    assert_eq!(new.valid(&files), current);
}
