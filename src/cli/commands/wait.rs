//! `highwater wait`: blocks until a cluster is ready, for scripts that start or change one.

use std::time::Duration;

use highwater_client::{Client, ClientError, SetbackReason};
use highwater_common::health::{Failure, Members, Voters};
use highwater_common::wire::ClusterBody;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::cli::args::{NodeUrls, block_on, parse_duration};
use crate::cli::error::{CliError, Exit};
use crate::cli::health::runbook;
use crate::cli::output::{Output, or_dash};
use crate::cli::pin::MismatchWarning;

const EXAMPLES: &str = "\
Examples:
  highwater wait                       wait for a leader and a quorum
  highwater wait --ready --members 3   wait for all voters, and for at least 3
  highwater wait --url 10.0.0.3:7101   wait until that node is ready
  highwater wait --ready --timeout 2m && ./start-workers

The command polls the cluster until the condition holds. On a timeout it prints
the unmet condition. A voter counts if it responds to the leader, its disk is
not stalled and it has caught up. /readyz must also succeed at one of the URLs.

Exit codes: 0 the condition holds, 7 timed out, 8 no node responded";

/// Deadline for one request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    condition: Condition,
    #[command(flatten)]
    nodes: NodeUrls,
    /// Maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
}

/// The condition to wait for.
#[derive(Debug, clap::Args)]
struct Condition {
    /// Wait until the cluster has a leader and a majority of voters is available (the default)
    #[arg(long)]
    ready: bool,
    /// Wait until the cluster has at least N voters, and every voter is available
    #[arg(long, value_name = "N")]
    members: Option<usize>,
}

/// The parts of the cluster status that the conditions depend on.
#[derive(Debug, Serialize)]
struct Readiness {
    leader: Option<u64>,
    voters: usize,
    reachable: usize,
    #[serde(skip)]
    health: Voters,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let deadline = ATTEMPT_TIMEOUT.min(args.timeout);
    let client = args.nodes.unpinned_client(deadline)?;
    let readiness = block_on(args.wait(&client, output))?;
    output.progress("");
    let readiness = readiness?;
    output.data(readiness.text(), &readiness)?;
    Ok(Exit::Ok)
}

impl Args {
    /// Polls until the condition holds or the timeout expires.
    async fn wait(&self, client: &Client, output: &Output) -> Result<Readiness, CliError> {
        let within = self.timeout;
        let until = Instant::now() + within;
        let mut warning = MismatchWarning::new(&self.nodes.pin, output);
        loop {
            let next = Instant::now() + POLL_INTERVAL;
            let timeout_error = match client.cluster().await {
                Ok(status) => {
                    warning.observe(&status.cluster);
                    let voters = Members::of(&status).voters();
                    let readiness = Readiness::new(status.leader, voters);
                    let Err(missing) = self.check(client, &status, &readiness).await else {
                        return Ok(readiness);
                    };
                    CliError::NotReady {
                        within,
                        missing,
                        runbook: runbook(status.health()?),
                    }
                }
                Err(ClientError::Unavailable { last, .. } | ClientError::Unknown { last, .. }) => {
                    match last.reason {
                        SetbackReason::Problem(_) => {
                            let missing = last.to_string();
                            CliError::NotReady {
                                within,
                                missing,
                                runbook: None,
                            }
                        }
                        _ => CliError::NoAnswer { within, last },
                    }
                }
                Err(refused) => return Err(refused.into()),
            };
            if until <= next {
                return Err(timeout_error);
            }
            output.progress(format_args!(
                "waiting: {}",
                or_dash(timeout_error.diagnostic().why)
            ));
            sleep_until(next).await;
        }
    }

    /// Describes the first condition that does not hold.
    async fn check(
        &self,
        client: &Client,
        status: &ClusterBody,
        readiness: &Readiness,
    ) -> Result<(), String> {
        if let Some(reason) = &status.restore_wait {
            return Err(reason.clone());
        }
        if let Some(missing) = self.condition.missing(readiness) {
            return Err(missing);
        }
        // A node reports the cluster's status before it has recovered or joined. One ready URL is
        // enough, because a client tries the others, and one of them may be down.
        let probed = client.probe_readiness().await;
        probed.map_err(|failures| failures.join("; "))
    }
}

impl Condition {
    /// Describes the unmet condition, or returns `None` if it holds.
    fn missing(&self, readiness: &Readiness) -> Option<String> {
        let voters = &readiness.health;
        let silent = clause(voters, Failure::Unreachable) + &clause(voters, Failure::Late);
        if readiness.leader.is_none() {
            return Some(format!("the cluster has no leader{silent}"));
        }
        let needed = match self.members {
            // The next step may stop any voter. A replaced voter counts until it is removed.
            Some(members) => members.max(voters.count()),
            None => voters.quorum(),
        };
        let available = voters.available().count();
        if needed <= available {
            return None;
        }
        let state = if available == voters.reachable() {
            "reachable"
        } else {
            "available"
        };
        let count = voters.count();
        let impaired = impaired_clauses(voters);
        Some(format!(
            "{available} of {count} voters {state}, {needed} required{silent}{impaired}"
        ))
    }
}

/// Returns a clause that names the voters with this failure, or nothing if there are none.
fn clause(voters: &Voters, failure: Failure) -> String {
    let nodes: Vec<String> = voters
        .failed_with(failure)
        .map(|id| id.to_string())
        .collect();
    let list = nodes.join(", ");
    match (nodes.len(), failure) {
        (0, _) => String::new(),
        (1, _) => format!("; node {list} {}", failure.text()),
        (_, Failure::Unreachable) => format!("; nodes {list} are unreachable"),
        (_, Failure::StalledDisk) => format!("; nodes {list} have stalled disks"),
        (_, Failure::StalledReplication) => {
            format!("; nodes {list} have stopped acknowledging log entries")
        }
        (_, Failure::CatchingUp) => format!("; nodes {list} are catching up"),
        (_, Failure::Late) => format!("; nodes {list} have not reported their status in time"),
    }
}

/// Returns the clauses that name the voters that are reachable but unavailable.
fn impaired_clauses(voters: &Voters) -> String {
    let failures = [
        Failure::StalledDisk,
        Failure::StalledReplication,
        Failure::CatchingUp,
    ];
    failures.map(|failure| clause(voters, failure)).concat()
}

impl Readiness {
    fn new(leader: Option<u64>, voters: Voters) -> Self {
        Self {
            leader,
            voters: voters.count(),
            reachable: voters.reachable(),
            health: voters,
        }
    }

    fn text(&self) -> String {
        let Self {
            leader,
            voters,
            reachable,
            health,
        } = self;
        let leader = or_dash(*leader);
        let impaired = impaired_clauses(health);
        format!("node {leader} is the leader; {reachable} of {voters} voters reachable{impaired}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: Condition = Condition {
        ready: true,
        members: None,
    };

    fn readiness(leader: Option<u64>, voters: u64, silent: &[u64]) -> Readiness {
        let voter = |id| (id, silent.contains(&id).then_some(Failure::Unreachable));
        Readiness::new(leader, (1..=voters).map(voter).collect())
    }

    #[test]
    fn ready_requires_leader_and_quorum() {
        assert_eq!(READY.missing(&readiness(Some(1), 1, &[])), None);
        assert_eq!(READY.missing(&readiness(Some(1), 3, &[2])), None);
        assert_eq!(
            READY.missing(&readiness(Some(1), 3, &[2, 3])).unwrap(),
            "1 of 3 voters reachable, 2 required; nodes 2, 3 are unreachable"
        );
        assert_eq!(
            READY.missing(&readiness(None, 3, &[])).unwrap(),
            "the cluster has no leader"
        );
    }

    #[test]
    fn members_option_requires_every_voter() {
        let passes = |members, voters, silent: &[u64]| {
            let condition = Condition {
                ready: false,
                members: Some(members),
            };
            let readiness = readiness(Some(1), voters, silent);
            condition.missing(&readiness).is_none()
        };

        assert!(passes(3, 3, &[]));
        assert!(passes(3, 5, &[]));
        assert!(passes(0, 1, &[]));
        assert!(!passes(5, 3, &[]));
        assert!(!passes(3, 5, &[4, 5]));
        assert!(!passes(3, 4, &[3]));
        assert!(!passes(2, 3, &[3]));
    }

    #[test]
    fn members_option_requires_that_many_reachable_voters() {
        let condition = Condition {
            ready: true,
            members: Some(3),
        };

        assert_eq!(condition.missing(&readiness(Some(1), 3, &[])), None);
        assert_eq!(
            condition.missing(&readiness(Some(1), 3, &[2])).unwrap(),
            "2 of 3 voters reachable, 3 required; node 2 is unreachable"
        );
        assert_eq!(
            condition.missing(&readiness(Some(1), 1, &[])).unwrap(),
            "1 of 1 voters reachable, 3 required"
        );
    }
}
