//! Tests `highwater_tokens_expiring` on a node whose wall clock stands at chosen times.

use std::fs;
use std::path::Path;

use highwater_harness::{FaultyClock, find_faketime};
use tempfile::TempDir;

use crate::support::cli::highwater;
use crate::support::node::{
    Node, highwater_command, serve_args, wait_until, wait_until_ready, with_args,
};
use crate::support::process::http_client;

const DAY: u64 = 24 * 60 * 60;
const START: u64 = 1_800_000_000;

/// A node, and a directory with a file for each token.
struct Fixture {
    node: Node,
    url: String,
    clock: FaultyClock,
    directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let admin = directory.path().join("admin").display().to_string();
        assert_eq!(highwater(&["token", "generate", "--out", &admin]).exit, 0);
        let clock = FaultyClock::new(directory.path().join("clock"));
        clock.freeze(START).unwrap();
        let (node, url) = serve(directory.path(), &clock).await;
        Self {
            node,
            url,
            clock,
            directory,
        }
    }

    /// Runs a subcommand of `token`, in which `@NAME` is a file.
    fn token(&self, command: &str) {
        let line = format!("token {command} --url {} --token-file @admin", self.url);
        let line = line.replace('@', &format!("{}/", self.directory.path().display()));
        let output = highwater(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.exit, 0, "{command}: {}", output.err);
    }

    async fn get(&self, path: &str, token: &str) -> String {
        let secret = fs::read_to_string(self.directory.path().join(token)).unwrap();
        let request = http_client().get(format!("{}{path}", self.url));
        let response = request.bearer_auth(secret.trim()).send().await.unwrap();
        response.text().await.unwrap()
    }

    /// Sets the clock to `seconds` after the start, uses the tokens, and returns the gauge.
    async fn expiring_at(&self, seconds: u64, used: &[&str]) -> u64 {
        self.clock.freeze(START + seconds).unwrap();
        for token in used {
            self.get("/v1/sequences", token).await;
        }
        self.gauge("tokens_expiring").await
    }

    async fn gauge(&self, name: &str) -> u64 {
        let metrics = self.get("/metrics", "admin").await;
        let (_, rest) = metrics.split_once(&format!("\nhighwater_{name} ")).unwrap();
        let value = rest.lines().next().unwrap();
        value.trim_end_matches(".0").parse().unwrap()
    }
}

async fn serve(directory: &Path, clock: &FaultyClock) -> (Node, String) {
    let data = directory.join("data");
    let admin = directory.join("admin").display().to_string();
    let mut command = highwater_command(with_args(
        serve_args(&data),
        &["--admin-token-file", &admin],
    ));
    command.envs(clock.variables());
    command.env(
        "LD_PRELOAD",
        find_faketime().expect("libfaketime is installed"),
    );
    let node = Node::spawn(&mut command, &directory.join("log"));
    (node, wait_until_ready(&data).await)
}

#[tokio::test]
async fn only_a_long_lived_token_in_use_counts_in_the_last_tenth_of_its_lifetime() {
    let fixture = Fixture::start().await;
    fixture.token("create forever --scope read --out @forever");
    for (name, lifetime) in [
        ("pipeline", "1h"),
        ("almost-weekly", "604799s"),
        ("weekly", "7d"),
        ("web", "90d"),
        ("forgotten", "90d"),
        ("unused", "90d"),
    ] {
        fixture.token(&format!(
            "create {name} --scope read --expires-in {lifetime} --out @{name}"
        ));
    }

    // Columns: the time, the tokens that are used then, and the count.
    let cases: &[(u64, &[&str], u64)] = &[
        (0, &["forever", "weekly", "web", "forgotten"], 0),
        (3_599, &["pipeline"], 0),
        (7 * DAY - 3, &["almost-weekly"], 0),
        (7 * DAY - 2, &["weekly"], 1),
        (72 * DAY, &["forgotten"], 0),
        (81 * DAY, &["forever", "web"], 0),
        (81 * DAY + 1, &[], 1),
        (90 * DAY - 1, &[], 1),
        // The last use is now a tenth of the lifetime ago.
        (90 * DAY, &[], 0),
    ];
    for &(seconds, used, count) in cases {
        let found = fixture.expiring_at(seconds, used).await;

        assert_eq!(found, count, "{seconds} s");
    }
}

#[tokio::test]
async fn expired_token_counts_after_a_restart_and_until_it_is_rotated_or_revoked() {
    let mut fixture = Fixture::start().await;
    for name in ["web", "job"] {
        fixture.token(&format!(
            "create {name} --scope read --expires-in 90d --out @{name}"
        ));
    }
    for (name, count) in [("web", 1), ("job", 2)] {
        let applied = fixture.gauge("log_applied_index").await;
        assert_eq!(fixture.expiring_at(89 * DAY, &[name]).await, count);
        wait_until("the use is in the log", async || {
            fixture.gauge("log_applied_index").await > applied
        })
        .await;
    }
    assert!(fixture.node.terminate().await.success());
    (fixture.node, fixture.url) = serve(fixture.directory.path(), &fixture.clock).await;

    assert_eq!(fixture.expiring_at(91 * DAY, &[]).await, 2);
    fixture.token("rotate web --out @web");
    assert_eq!(fixture.expiring_at(91 * DAY, &["web"]).await, 1);
    fixture.token("revoke job");
    assert_eq!(fixture.expiring_at(91 * DAY, &["web"]).await, 0);
    assert_eq!(fixture.expiring_at(173 * DAY, &["web"]).await, 1);
}
