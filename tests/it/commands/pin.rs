//! Tests of `HIGHWATER_CLUSTER_ID` in every command that contacts a cluster.

use std::fs;

use tempfile::TempDir;

use super::golden::subcommands;
use crate::support::cli::{CliOutput, highwater};
use crate::support::examples;
use crate::support::node::{
    Node, highwater_command, run_to_exit, serve_args, wait_until_ready, with_args,
};

const OTHER_ID: &str = "0123456789abcdef0123456789abcdef";

/// The commands that take ids or change a cluster.
const WRITES: [&str; 25] = [
    "next orders",
    "lease orders",
    "bench orders --duration 1s",
    "sequence create albums",
    "sequence advance orders 5000",
    "sequence advance orders 5000 --dry-run",
    "sequence alter orders --max-value 5000",
    "sequence import marks.csv",
    "sequence retire orders",
    "sequence purge --prefix day: --before day:2 --yes",
    "cluster transfer-leader",
    "cluster force-quorum",
    "cluster finish-restore",
    "member add",
    "member promote 2",
    "member demote 2",
    "member remove 2",
    "member remove 127.0.0.1:1",
    "cluster transfer-leader --to 127.0.0.1:1",
    "member replace 2 --with 3",
    "member prune --keep 127.0.0.1:1",
    "token create job --scope backup --out job.token",
    "token rotate web --out new.token",
    "token sequence-limit web 5",
    "token revoke web",
];

/// The checks and exports, with their exit codes on the pinned cluster.
const CHECKS: [(&str, i32); 8] = [
    ("status --check", 0),
    ("cluster status --check", 0),
    ("cluster status --can-stop 1", 8),
    ("cluster status --can-stop 127.0.0.1:1", 3),
    ("sequence check marks.csv", 10),
    ("sequence check marks.csv --margin", 10),
    ("sequence export", 0),
    ("sequence export orders", 0),
];

/// The other commands that only read, with their exit codes.
const READS: [(&str, i32); 11] = [
    ("status", 0),
    ("wait", 0),
    ("member list", 0),
    ("backup latest.backup --force", 0),
    ("sequence list", 0),
    ("sequence show orders", 0),
    ("sequence show missing", 3),
    ("sequence time events 1", 0),
    ("token list", 0),
    ("token show web", 0),
    ("token sequence-limit web", 0),
];

/// A one-node cluster with 2 sequences and a token.
struct Cluster {
    _node: Node,
    directory: TempDir,
    url: String,
    id: String,
}

impl Cluster {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("marks.csv"), "sequence,at_least\norders,5000\n").unwrap();
        let token = path("admin.token").display().to_string();
        assert_eq!(highwater(&["token", "generate", "--out", &token]).exit, 0);
        let arguments = with_args(serve_args(&path("data")), &["--admin-token-file", &token]);
        let node = Node::start(&path("log"), arguments);
        let url = wait_until_ready(&path("data")).await;
        let status = highwater(&["status", "--url", &url, "--token-file", &token]).out;
        let id = status.split([' ', ',']).nth(1).unwrap().to_owned();
        let cluster = Self {
            _node: node,
            directory,
            url,
            id,
        };
        for command in [
            "sequence create orders",
            "sequence create events --time js",
            "token create web --scope backup --out web.token",
        ] {
            let CliOutput { exit, err, .. } = cluster.run(&cluster.id, command).await;
            assert_eq!(exit, 0, "{command}: {err}");
        }
        cluster
    }

    /// Runs a command against this cluster with `pin` in `HIGHWATER_CLUSTER_ID`.
    async fn run(&self, pin: &str, words: &str) -> CliOutput {
        let mut command = highwater_command(words.split(' '));
        command
            .current_dir(&self.directory)
            .env("HIGHWATER_URL", &self.url)
            .env("HIGHWATER_TOKEN_FILE", "admin.token")
            .env("HIGHWATER_CLUSTER_ID", pin);
        let output = run_to_exit(command).await;
        CliOutput {
            exit: output.status.code().unwrap(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

#[tokio::test]
async fn writes_fail_on_another_cluster_until_the_pin_is_corrected() {
    let cluster = Cluster::start().await;
    let id = &cluster.id;

    for command in WRITES {
        let CliOutput { exit, out, err } = cluster.run(OTHER_ID, command).await;

        assert_eq!((exit, out.as_str()), (4, ""), "{command}: {err}");
        for part in [OTHER_ID, id, "HIGHWATER_CLUSTER_ID"] {
            assert!(err.contains(part), "{command}: {err}");
        }
    }
    let chaos = format!(
        "chaos --duration 1s --sequence orders --target {}",
        cluster.url
    );
    assert_ne!(cluster.run(OTHER_ID, &chaos).await.exit, 0);

    assert_eq!(cluster.run(id, "next orders").await.out, "1\n");
    let with_flag = format!("--cluster-id {id} next orders");
    assert_eq!(cluster.run(OTHER_ID, &with_flag).await.out, "2\n");
}

#[tokio::test]
async fn checks_and_exports_fail_on_another_cluster_until_the_pin_is_corrected() {
    let cluster = Cluster::start().await;
    let id = &cluster.id;

    for (command, expected) in CHECKS {
        let CliOutput { exit, out, err } = cluster.run(OTHER_ID, command).await;
        assert_eq!((exit, out.as_str()), (4, ""), "{command}: {err}");
        for part in [OTHER_ID, id, "HIGHWATER_CLUSTER_ID"] {
            assert!(err.contains(part), "{command}: {err}");
        }

        let CliOutput { exit, err, .. } = cluster.run(&id.to_uppercase(), command).await;
        assert_eq!(exit, expected, "{command}: {err}");
        assert!(!err.contains("HIGHWATER_CLUSTER_ID"), "{command}: {err}");
    }
}

#[tokio::test]
async fn reads_work_on_any_cluster_and_warn_only_of_a_mismatch() {
    let cluster = Cluster::start().await;
    let id = &cluster.id;
    let warning = format!("cluster {id}, but --cluster-id or HIGHWATER_CLUSTER_ID is {OTHER_ID}");

    for (command, expected) in READS {
        let CliOutput { exit, err, .. } = cluster.run(OTHER_ID, command).await;
        assert_eq!(exit, expected, "{command}: {err}");
        assert_eq!(err.matches(&warning).count(), 1, "{command}: {err}");

        let CliOutput { exit, err, .. } = cluster.run(&id.to_uppercase(), command).await;
        assert_eq!(exit, expected, "{command}: {err}");
        assert!(!err.contains("HIGHWATER_CLUSTER_ID"), "{command}: {err}");
    }

    let top = format!(
        "highwater top --json --interval 100ms --token-file admin.token --cluster-id {OTHER_ID} \
         | head -n 2"
    );
    let (out, err) = examples::run(cluster.directory.path(), &cluster.url, &top);
    assert_eq!(out.lines().count(), 2, "{err}");
    assert_eq!(err.matches(&warning).count(), 1, "{err}");
}

#[tokio::test]
async fn malformed_pin_stops_writes_and_checks_and_makes_reads_warn() {
    let cluster = Cluster::start().await;
    let problem = "HIGHWATER_CLUSTER_ID is \"prod\", which is not 32 hexadecimal digits";

    let writes = WRITES.map(|command| (command, 2));
    let checks = CHECKS.map(|(command, _)| (command, 2));
    for (command, expected) in writes.into_iter().chain(checks).chain(READS) {
        let CliOutput { exit, err, .. } = cluster.run("prod", command).await;
        assert_eq!(exit, expected, "{command}: {err}");
        assert_eq!(err.matches(problem).count(), 1, "{command}: {err}");
    }

    let status = cluster.run("prod", "status").await.out;
    assert!(status.contains(&cluster.id), "{status}");
}

#[test]
fn every_command_that_takes_a_url_is_listed_as_a_read_or_a_write() {
    // `agent` and `top` do not exit, so they are tested separately. So are the commands that need
    // PostgreSQL, in tests/system/postgres/test_convert.py.
    let listed = [
        &WRITES[..],
        &CHECKS.map(|(command, _)| command),
        &READS.map(|(command, _)| command),
        &["agent", "top", "postgres convert", "postgres check"],
    ]
    .concat();
    let mut open = subcommands(&highwater(&["--help"]).out);
    while let Some(name) = open.pop() {
        let arguments: Vec<&str> = name.split(' ').chain(["--help"]).collect();
        let help = highwater(&arguments).out;
        open.extend(subcommands(&help).iter().map(|it| format!("{name} {it}")));

        let is_listed = listed.iter().any(|command| command.starts_with(&name));
        assert!(is_listed || !help.contains("--url <"), "{name}");
    }
}
