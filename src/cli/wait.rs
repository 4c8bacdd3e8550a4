//! `highwater wait`: blocks until a cluster is ready, for scripts that start one.

use std::time::Duration;

use highwater_client::{Client, ClientError, SetbackReason};
use highwater_common::wire::ClusterBody;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::args::{NodeUrls, block_on, parse_duration};
use super::error::{CliError, Exit};
use super::health::{Failure, failed_voters, runbook, voters};
use super::output::{Output, or_dash};

const EXAMPLES: &str = "\
Examples:
  highwater wait                       wait for a leader and a quorum
  highwater wait --ready --members 3   wait for a leader and 3 voters
  highwater wait --ready --timeout 2m && ./start-workers

The command polls the cluster until the condition holds. On a timeout it prints
the unmet condition. A voter counts if it responds to the leader and its disk is
not stalled.

Exit codes: 0 the condition holds, 7 timed out, 8 no node responded";

/// Deadline for one status request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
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
    /// Wait until the cluster has a leader and a majority of voters is reachable (the default)
    #[arg(long)]
    ready: bool,
    /// Wait until at least N voters are reachable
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
    silent: Vec<u64>,
    /// The reachable voters that cannot persist entries.
    #[serde(skip)]
    stalled: Vec<u64>,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let client = args.nodes.client(ATTEMPT_TIMEOUT.min(args.timeout))?;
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
        loop {
            let next = Instant::now() + POLL_INTERVAL;
            let timeout_error = match client.cluster_status().await {
                Ok(status) => {
                    let readiness = Readiness::of(&status.cluster);
                    let Some(missing) = status.restore_wait.or(self.condition.missing(&readiness))
                    else {
                        return Ok(readiness);
                    };
                    CliError::NotReady {
                        within,
                        missing,
                        runbook: runbook(&status.cluster),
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
}

impl Condition {
    /// Describes the unmet condition, or returns `None` if it holds.
    fn missing(&self, readiness: &Readiness) -> Option<String> {
        let Readiness {
            leader,
            voters,
            reachable,
            silent,
            stalled,
        } = readiness;
        let needs_quorum = self.ready || self.members.is_none();
        let majority = if needs_quorum { voters / 2 + 1 } else { 0 };
        let needed = self.members.unwrap_or(0).max(majority);
        let available = reachable.saturating_sub(stalled.len());
        let silent = clause(silent, Failure::Unreachable);
        if leader.is_none() {
            return Some(format!("the cluster has no leader{silent}"));
        }
        if needed <= available {
            return None;
        }
        let state = if stalled.is_empty() {
            "reachable"
        } else {
            "available"
        };
        let stalled = clause(stalled, Failure::StalledDisk);
        Some(format!(
            "{available} of {voters} voters {state}, {needed} required{silent}{stalled}"
        ))
    }
}

/// Returns a clause that names the nodes with this failure, or nothing if there are none.
fn clause(nodes: &[u64], failure: Failure) -> String {
    let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match (&nodes[..], failure) {
        ([], _) => String::new(),
        ([one], _) => format!("; node {one} {}", failure.text()),
        (_, Failure::Unreachable) => format!("; nodes {} are unreachable", nodes.join(", ")),
        (_, Failure::StalledDisk) => format!("; nodes {} have stalled disks", nodes.join(", ")),
    }
}

impl Readiness {
    fn of(cluster: &ClusterBody) -> Self {
        let reachable = voters(cluster).filter(|member| member.reachable == Some(true));
        Self {
            leader: cluster.leader,
            voters: voters(cluster).count(),
            reachable: reachable.count(),
            silent: failed_voters(cluster, Failure::Unreachable),
            stalled: failed_voters(cluster, Failure::StalledDisk),
        }
    }

    fn text(&self) -> String {
        let Self {
            leader,
            voters,
            reachable,
            ..
        } = self;
        let leader = or_dash(*leader);
        let stalled = clause(&self.stalled, Failure::StalledDisk);
        format!("node {leader} is the leader; {reachable} of {voters} voters reachable{stalled}")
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
        let voters = usize::try_from(voters).unwrap();
        Readiness {
            leader,
            voters,
            reachable: voters - silent.len(),
            silent: silent.to_vec(),
            stalled: Vec::new(),
        }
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
    fn quorum_is_required_unless_only_members_is_given() {
        let minority = readiness(Some(1), 3, &[2, 3]);
        let missing = |members| {
            Condition {
                ready: false,
                members,
            }
            .missing(&minority)
        };

        assert_eq!(missing(None), READY.missing(&minority));
        assert_eq!(missing(Some(1)), None);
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
