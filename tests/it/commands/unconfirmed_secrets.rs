//! Tests that the `token` and `cert` commands never silently lose a secret that may be in force.

use std::fs;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use highwater_common::secrets::TokenSecret;
use serde_json::Value;
use tempfile::TempDir;

use super::lossy_proxy::{Loss, LossyProxy};
use crate::support::cli::{CliOutput, highwater};
use crate::support::command::wait_for_output;
use crate::support::examples::{examples, run};
use crate::support::manual::read_page;
use crate::support::node::{Node, highwater_command, serve_args, wait_until_ready, with_args};

/// A node with the token `web`, whose secret is deployed in `web.token`.
struct Fixture {
    _node: Node,
    directory: TempDir,
    url: String,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let admin = path("admin.token").display().to_string();
        assert_eq!(highwater(&["token", "generate", "--out", &admin]).exit, 0);
        let arguments = with_args(serve_args(&path("data")), &["--admin-token-file", &admin]);
        let fixture = Self {
            _node: Node::start(&path("log"), arguments),
            url: wait_until_ready(&path("data")).await,
            directory,
        };
        let created = fixture.run("token create web --scope lease:p --out DIR/web.token");
        assert_eq!(created.exit, 0, "{}", created.err);
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn run(&self, command: &str) -> CliOutput {
        self.run_at(&self.url, command)
    }

    fn run_at(&self, url: &str, command: &str) -> CliOutput {
        let line = format!("{command} --url {url} --token-file DIR/admin.token");
        let line = line.replace("DIR", self.directory.path().to_str().unwrap());
        highwater(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs a command in the fixture's directory, and returns its exit code and standard error.
    fn run_into(&self, stdout: Stdio, url: &str, command: &str) -> (Option<i32>, String) {
        let mut command = highwater_command(command.split(' ')).into_std();
        command
            .env("HIGHWATER_URL", url)
            .env("HIGHWATER_TOKEN_FILE", "admin.token")
            .current_dir(&self.directory)
            .stdout(stdout);
        let output = wait_for_output(command.spawn().unwrap());
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    /// Runs a command through a lossy proxy, and asserts that its outcome is unknown.
    async fn run_with_loss(&self, loss: Loss, command: &str) -> CliOutput {
        let proxy = LossyProxy::start(&self.url, loss).await;
        let output = self.run_at(&proxy.url, &format!("{command} --timeout 10s"));
        assert_eq!(output.exit, 7, "{}", output.err);
        output
    }

    /// Tests a secret with the command in the manual.
    fn is_in_force(&self, file: &Path) -> bool {
        let page = read_page("docs/operate/security.md");
        let (_, section) = page.split_once("# After an unknown outcome\n").unwrap();
        let command = &examples(section)[0].command;
        let script = format!("KEPT='{}'; {command} >&2; echo $?", file.display());
        let (exit, printed) = run(self.directory.path(), &self.url, &script);
        assert!(["0\n", "6\n"].contains(&exit.as_str()), "{exit}{printed}");
        exit == "0\n"
    }
}

fn closed_pipe() -> Stdio {
    // A child of another test may briefly inherit the reader of a pipe, but not undo a shutdown.
    let (socket, _peer) = UnixStream::pair().unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    OwnedFd::from(socket).into()
}

fn full_disk() -> Stdio {
    let device = fs::File::options().write(true).open("/dev/full");
    device.unwrap().into()
}

/// Returns the file that an error names as the place of the new secret.
fn kept_file(error: &str) -> &Path {
    let (_, rest) = error.split_once("the new secret is in ").expect(error);
    Path::new(rest.split_whitespace().next().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_of_an_unknown_rotation_keeps_the_deployed_secret_valid() {
    for (loss, retry_exit) in [(Loss::Requests, 0), (Loss::Responses, 2)] {
        let fixture = Fixture::start().await;
        let deployed = fixture.path("deployed.token");
        fs::copy(fixture.path("web.token"), &deployed).unwrap();
        let rotate = "token rotate web --overlap 1d --out DIR/web.token";

        let first = fixture.run_with_loss(loss, rotate).await;

        let unchanged = fs::read(fixture.path("web.token")).unwrap();
        assert_eq!(unchanged, fs::read(&deployed).unwrap(), "{loss:?}");
        let retry = fixture.run(rotate);
        assert_eq!(retry.exit, retry_exit, "{loss:?}: {}", retry.err);
        assert!(fixture.is_in_force(&deployed), "{loss:?}");
        let is_kept_in_force = fixture.is_in_force(kept_file(&first.err));
        assert_eq!(is_kept_in_force, loss == Loss::Responses);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_creation_prints_its_secret() {
    let fixture = Fixture::start().await;

    let create = "token create job --scope backup --json";
    let output = fixture.run_with_loss(Loss::Responses, create).await;

    let error: Value = serde_json::from_str(output.err.lines().last().unwrap()).unwrap();
    assert_eq!(error["error"]["outcome"], "unknown");
    let printed: Value = serde_json::from_str(&output.out).unwrap();
    let secret = printed["token"].as_str().unwrap();
    assert!(!output.err.contains(secret));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, secret).unwrap();
    assert!(fixture.is_in_force(file.path()));
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_keeps_its_secret_if_the_destination_cannot_be_replaced() {
    let fixture = Fixture::start().await;

    let output = fixture.run("token rotate web --out DIR/no-directory/");

    assert_eq!(output.exit, 2, "{}", output.err);
    assert!(output.err.contains("web was rotated"), "{}", output.err);
    assert!(fixture.is_in_force(kept_file(&output.err)));
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_output_fails_and_names_the_change_and_its_fix() {
    let fixture = Fixture::start().await;

    for (stdout, command, name, change) in [
        (closed_pipe(), "create a --scope read", "a", "created"),
        (full_disk(), "create b --scope read --json", "b", "created"),
        (closed_pipe(), "rotate web", "web", "rotated"),
        (full_disk(), "rotate web --force", "web", "rotated"),
    ] {
        let (exit, error) = fixture.run_into(stdout, &fixture.url, &format!("token {command}"));

        assert_eq!(exit, Some(1), "{error}");
        let what = format!("{name} was {change}, but its new secret is lost");
        assert!(error.contains(&what), "{error}");
        let fix = error.split('`').nth(1).unwrap();
        run(fixture.directory.path(), &fixture.url, fix);
        assert!(fixture.is_in_force(&fixture.path(&format!("{name}.new.token"))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_output_does_not_affect_a_secret_in_a_file() {
    let fixture = Fixture::start().await;
    let rotate = "token rotate web --overlap 0s --out web.token";

    for (stdout, expected) in [(closed_pipe(), 0), (full_disk(), 1)] {
        let (exit, error) = fixture.run_into(stdout, &fixture.url, rotate);

        assert_eq!(exit, Some(expected), "{error}");
        let is_reported = error.contains("web was rotated, and its new secret is in web.token");
        assert_eq!(is_reported, expected == 1, "{error}");
        assert!(fixture.is_in_force(&fixture.path("web.token")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_creation_reports_that_its_output_is_lost() {
    let fixture = Fixture::start().await;
    let proxy = LossyProxy::start(&fixture.url, Loss::Responses).await;

    let create = "token create job --scope read --timeout 10s";
    let (exit, error) = fixture.run_into(closed_pipe(), &proxy.url, create);

    assert_eq!(exit, Some(7), "{error}");
    assert!(error.contains("may be in force, but it is lost"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_replaces_only_an_empty_file_or_a_secret_of_the_token() {
    let fixture = Fixture::start().await;
    for command in [
        "token create ops --scope admin --out DIR/ops.token",
        "token create job --scope lease:p --out DIR/job.token",
        "token create gone --scope read --out DIR/revoked.token",
        "token revoke gone",
    ] {
        assert_eq!(fixture.run(command).exit, 0, "{command}");
    }
    let path = |name| fixture.path(name);
    for (original, copy) in [
        ("admin.token", "copy.token"),
        ("web.token", "leaked.token"),
        ("web.token", "previous.token"),
    ] {
        fs::copy(path(original), path(copy)).unwrap();
    }
    fs::set_permissions(path("leaked.token"), fs::Permissions::from_mode(0o644)).unwrap();
    symlink("admin.token", path("link.token")).unwrap();
    fs::write(path("empty"), "").unwrap();
    fs::write(path("unknown.token"), TokenSecret::generate().reveal()).unwrap();
    fs::write(path("ca.key"), "-----BEGIN PRIVATE KEY-----").unwrap();
    fs::create_dir(path("directory")).unwrap();

    // Columns: the rotated token and its overlap, --token-file, --out and the exit code.
    for (rotation, token_file, out, expected) in [
        ("web --overlap 1d", "admin.token", "leaked.token", 0),
        (
            "web --overlap 0s --force",
            "admin.token",
            "previous.token",
            0,
        ),
        // This is the previous secret, whose overlap has ended.
        ("web --overlap 0s", "admin.token", "leaked.token", 0),
        ("web --overlap 0s", "admin.token", "leaked.token", 0),
        // The cluster has forgotten this secret.
        ("web --overlap 0s", "admin.token", "web.token", 2),
        ("web --overlap 0s", "admin.token", "missing", 0),
        ("web --overlap 0s", "admin.token", "empty", 0),
        ("web --overlap 0s", "admin.token", "revoked.token", 2),
        ("web --overlap 0s", "admin.token", "unknown.token", 2),
        ("ops --overlap 0s", "admin.token", "ops.token", 0),
        ("ops --overlap 0s", "ops.token", "ops.token", 0),
        ("ops --overlap 0s --force", "ops.token", "./ops.token", 0),
        ("web --overlap 0s", "admin.token", "admin.token", 2),
        ("web --overlap 0s --force", "link.token", "./admin.token", 2),
        ("web --overlap 0s", "ops.token", "ops.token", 2),
        ("ops --overlap 0s", "admin.token", "admin.token", 2),
        ("web --overlap 0s", "admin.token", "copy.token", 2),
        ("web --overlap 0s", "admin.token", "job.token", 2),
        ("ops --overlap 0s --force", "admin.token", "job.token", 2),
        ("web --overlap 0s", "admin.token", "ca.key", 2),
        ("web --overlap 0s", "admin.token", "directory", 2),
        ("web --overlap 1d", "admin.token", "empty", 0),
        ("web --overlap 1d --force", "admin.token", "job.token", 2),
        ("web --overlap 1d --force", "admin.token", "admin.token", 2),
    ] {
        let read = || fs::read(path(out)).ok();
        let before = read();
        let command = format!("token rotate {rotation} --token-file {token_file} --out {out}");

        let (exit, error) = fixture.run_into(Stdio::null(), &fixture.url, &command);

        assert_eq!(exit, Some(expected), "{command}: {error}");
        assert_eq!(read() == before, expected == 2, "{command}");
        assert_eq!(error.contains("was not rotated"), expected == 2, "{error}");
        assert!(
            expected == 2 || fixture.is_in_force(&path(out)),
            "{command}"
        );
    }
    for unchanged in ["copy.token", "ops.token", "job.token", "empty"] {
        assert!(fixture.is_in_force(&path(unchanged)), "{unchanged}");
    }
}

#[test]
fn node_certificate_does_not_replace_the_ca() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().to_str().unwrap();
    assert_eq!(highwater(&["cert", "ca", "--dir", dir]).exit, 0);
    let read_key = || fs::read(directory.path().join("ca.key")).unwrap();
    let key = read_key();

    let output = highwater(&["cert", "node", "ca", "--force", "--dir", dir]);

    assert_eq!(output.exit, 2, "{}", output.err);
    assert_eq!(read_key(), key);
}
