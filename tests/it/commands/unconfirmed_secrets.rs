//! Tests that `token create` and `token rotate` never lose a secret that may be in force.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use super::lossy_proxy::{Loss, LossyProxy};
use crate::support::cli::{CliOutput, highwater};
use crate::support::examples::{examples, run};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_until_ready, with_args};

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
    fs::create_dir(fixture.path("directory")).unwrap();

    let output = fixture.run("token rotate web --out DIR/directory");

    assert_eq!(output.exit, 2, "{}", output.err);
    assert!(fixture.is_in_force(kept_file(&output.err)));
}
