//! Every command that changes something reports its change if a disk is slow or hung, or if a
//! response is lost.

use std::path::Path;
use std::{fs, thread};

use highwater::chaos::{ClusterSize, DiskAction, DiskFault, LocalCluster};

use super::lossy_proxy::{Loss, LossyProxy};
use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{WAIT_TIMEOUT, bootstrap};
use crate::support::preload::FaultInjector;

/// A change. `@` stands for a name that only this change uses, and `DIR` for a directory.
struct Change {
    setup: &'static [&'static str],
    command: &'static str,
    /// A part of the output.
    report: &'static str,
    /// A part of the output if the first response is lost.
    report_after_loss: &'static str,
}

const CREATE: &[&str] = &["sequence create @"];
const CREATE_TOKEN: &[&str] = &["token create @ --scope lease:*"];

const CHANGES: [Change; 10] = [
    Change {
        setup: &[],
        command: "sequence create @",
        report: "@ created",
        report_after_loss: "may have created it",
    },
    Change {
        setup: CREATE,
        command: "sequence alter @ --max-lease 7",
        report: "@ altered",
        report_after_loss: "@ altered",
    },
    Change {
        setup: CREATE,
        command: "sequence advance @ 100",
        report: "@ advanced to 100",
        report_after_loss: "@ advanced to 100",
    },
    Change {
        setup: CREATE,
        command: "sequence retire @",
        report: "@ is retired",
        report_after_loss: "@ is retired",
    },
    Change {
        setup: &[],
        command: "sequence import DIR/@.txt",
        report: "1 created, 0 advanced, 0 unchanged",
        report_after_loss: "may have created or advanced",
    },
    Change {
        setup: &["sequence create @:20200101", "sequence create @:20200102"],
        command: "sequence purge --prefix @: --before @:20200102 --yes",
        report: "purged 1 sequence",
        report_after_loss: "purged 1 sequence",
    },
    Change {
        setup: &[],
        command: "token create @ --scope lease:* --out DIR/@.token",
        report: "written to",
        report_after_loss: "written to",
    },
    Change {
        setup: CREATE_TOKEN,
        command: "token rotate @ --out DIR/@.token",
        report: "written to",
        report_after_loss: "written to",
    },
    Change {
        setup: CREATE_TOKEN,
        command: "token sequence-limit @ 7",
        report: "at most 7",
        report_after_loss: "at most 7",
    },
    Change {
        setup: CREATE_TOKEN,
        command: "token revoke @",
        report: "@ is revoked",
        // The name may also be a typo, so the command must not report a revocation.
        report_after_loss: "may have been applied",
    },
];

/// A cluster of three nodes with tokens.
struct Fixture<'a> {
    directory: &'a Path,
    cluster: LocalCluster,
    disks: FaultInjector,
}

impl<'a> Fixture<'a> {
    async fn start(directory: &'a Path) -> Self {
        let disks = FaultInjector::new(directory);
        let token_file = directory.join("admin.token");
        let token_path = token_file.to_str().unwrap();
        assert_eq!(
            highwater(&["token", "generate", "--out", token_path]).exit,
            0
        );
        let mut cluster =
            LocalCluster::create(directory, ClusterSize::Three, disks.program(&[])).unwrap();
        cluster.serve_with(&["--admin-token-file", token_path]);
        let token = fs::read_to_string(&token_file).unwrap();
        cluster.show_token(&token.trim().parse().unwrap()).unwrap();
        bootstrap(&mut cluster).await;
        Self {
            directory,
            cluster,
            disks,
        }
    }

    fn all_urls(&self) -> String {
        self.cluster.urls().join(",")
    }

    fn run(&self, command: &str, urls: &str) -> CliOutput {
        let line = format!("{command} --url {urls} --token-file DIR/admin.token --timeout 60s");
        let line = line.replace("DIR", self.directory.to_str().unwrap());
        highwater(&line.split(' ').collect::<Vec<_>>())
    }

    fn succeed(&self, command: &str, urls: &str) -> String {
        let output = self.run(command, urls);
        assert_eq!(output.exit, 0, "{command}: {}", output.err);
        output.out
    }

    /// Prepares all changes, and returns the name that each one uses.
    fn prepare(&self, prefix: &str) -> Vec<(String, &'static Change)> {
        let prepare = |(index, change): (usize, &'static Change)| {
            let name = format!("{prefix}{index}x");
            let marks = self.directory.join(format!("{name}.txt"));
            fs::write(marks, format!("sequence,at_least\n{name},500\n")).unwrap();
            for setup in change.setup {
                self.succeed(&setup.replace('@', &name), &self.all_urls());
            }
            (name, change)
        };
        CHANGES.iter().enumerate().map(prepare).collect()
    }

    /// Runs the changes concurrently, so that they share commits.
    fn assert_reported(&self, changes: &[(String, &Change)], urls: &str) {
        thread::scope(|scope| {
            for (name, change) in changes {
                scope.spawn(move || {
                    let output = self.succeed(&change.command.replace('@', name), urls);
                    let report = change.report.replace('@', name);
                    assert!(output.contains(&report), "expected {report}, got {output}");
                });
            }
        });
    }

    fn inject(&self, path: &str, action: DiskAction) {
        self.disks.inject(DiskFault {
            call: "fsync,fdatasync",
            path,
            nth: 1,
            action,
        });
    }
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn changes_are_reported_if_commits_outlast_the_hedging_delay() {
    let directory = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(directory.path()).await;
    let leader = fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = leader % 3 + 1;
    let one_url = fixture.cluster.url(leader).unwrap();
    let with_one_url = fixture.prepare("one");
    let with_all_urls = fixture.prepare("all");

    fixture.inject("node-", DiskAction::Slow(1_100));

    fixture.assert_reported(&with_one_url, &one_url);
    fixture.assert_reported(&with_all_urls, &fixture.all_urls());
    let demoted = fixture.succeed(&format!("member demote {follower}"), &one_url);
    assert_eq!(demoted, format!("node {follower} is a learner\n"));
    let promoted = fixture.succeed(&format!("member promote {follower}"), &fixture.all_urls());
    assert_eq!(promoted, format!("node {follower} is a voter\n"));
    assert!(fixture.disks.is_hit());
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn changes_are_reported_if_the_first_node_has_a_hung_disk() {
    let directory = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(directory.path()).await;
    let follower = fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap() % 3 + 1;
    let mut urls = fixture.cluster.urls_without(follower);
    urls.insert(0, fixture.cluster.url(follower).unwrap());
    let changes = fixture.prepare("hung");

    fixture.inject(&format!("node-{follower}"), DiskAction::Hang);

    fixture.assert_reported(&changes, &urls.join(","));
    assert!(fixture.disks.is_hit());
    fixture.disks.clear();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn command_whose_first_response_is_lost_does_not_report_that_nothing_changed() {
    let directory = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(directory.path()).await;
    let leader = fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = leader % 3 + 1;
    let mut commands = Vec::new();
    for (name, change) in fixture.prepare("lost") {
        let report = change.report_after_loss.replace('@', &name);
        commands.push((change.command.replace('@', &name), report));
    }
    for (command, report) in [
        ("cluster force-quorum", "may have ended the wait"),
        ("cluster finish-restore", "may have finished the restore"),
        ("cluster finish-restore --json", "\"uncertain\":true"),
        ("member demote NODE", "is a learner\n"),
        ("member promote NODE", "is a voter\n"),
        ("cluster transfer-leader --to NODE", "is the leader"),
    ] {
        let command = command.replace("NODE", &follower.to_string());
        commands.push((command, report.to_owned()));
    }

    for (command, report) in commands {
        let proxy =
            LossyProxy::start(&fixture.cluster.url(leader).unwrap(), Loss::FirstResponse).await;

        let output = fixture.run(&command, &proxy.url);

        let printed = output.out + &output.err;
        assert!(printed.contains(&report), "{command}: {printed}");
        assert!(
            output.exit == 0 || command.starts_with("token revoke"),
            "{command}: {printed}"
        );
        assert!(proxy.has_lost(), "{command}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn transfer_whose_response_is_lost_moves_the_leadership_once() {
    let directory = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::start(directory.path()).await;
    let leader = fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let url = fixture.cluster.url(leader).unwrap();
    // The client must not choose this node as the successor.
    fixture
        .cluster
        .freeze(leader % 3 + 1, WAIT_TIMEOUT)
        .await
        .unwrap();
    let term = || {
        let status = fixture.succeed("cluster status --json", &url);
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status["term"].as_u64().unwrap()
    };
    let before = term();
    let proxy = LossyProxy::start(&url, Loss::FirstResponse).await;

    let output = fixture.run("cluster transfer-leader", &proxy.url);

    assert!(proxy.has_lost(), "{}", output.err);
    assert_eq!(term(), before + 1);
}
