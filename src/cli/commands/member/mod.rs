//! `highwater member`: lists and changes the members of a running cluster.
//!
//! Each change names a target state, so the subcommand retries it until its timeout.

mod prune;

use std::time::Duration;

use clap::Subcommand;
use highwater_client::{ChangeStatus, Client, ClientError, MemberChange, SetbackReason};
use highwater_common::health::Members;
use highwater_common::wire::{MemberBody, MemberRole, MembersBody, Problem, ProblemCode};
use highwater_server::types::Address;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::cluster::members_table;
use crate::cli::args::{NodeUrls, block_on, parse_duration};
use crate::cli::diagnostic::hints;
use crate::cli::error::{CliError, Exit};
use crate::cli::members::{MemberName, Resolver, Unresolved};
use crate::cli::output::Output;

/// Deadline for one attempt. After a failed attempt, the subcommand prints what it is waiting for.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  highwater member list
  highwater member add 127.0.0.1:7104
  highwater member replace 127.0.0.1:7103 --with 127.0.0.1:7104
  highwater member remove 127.0.0.1:7105

Name a node by its API address, its peer address or its id. Prefer an address,
because a node gets a new id after a reset or a restore.

Start a new node with an empty data directory and the URL of any member:
  highwater serve --join http://127.0.0.1:7101 --data-dir ./data/4 \\
    --listen 127.0.0.1:7104 --peer-listen 127.0.0.1:7204

You can retry a membership change. Name the new node when you retry add or
replace, because it may already be a voter. Each change waits up to --timeout
(30s by default) for its preconditions.

Exit codes: 3 the node is not a member, 4 several members have its address, or
too few voters would be reachable after the change, 8 a precondition was not met
in time. In these cases nothing was changed.";
const LIST_EXAMPLES: &str = "\
Examples:
  highwater member list
  highwater member list --json";
const ADD_EXAMPLES: &str = "\
Examples:
  highwater member add 10.0.0.4:7101
  highwater member add                 promote the only learner

The command waits until a node at that address has joined, and has caught up
with the leader.";
const PROMOTE_EXAMPLES: &str = "\
Examples:
  highwater member promote 10.0.0.4:7101
  highwater member promote 10.0.0.4:7101 --timeout 5m

The command waits until the node has caught up with the leader.";
const DEMOTE_EXAMPLES: &str = "\
Examples:
  highwater member demote 10.0.0.2:7101

A learner keeps its data but does not count toward the quorum. Demote a node
before a long downtime.";
const REMOVE_EXAMPLES: &str = "\
Examples:
  highwater member remove 10.0.0.5:7101

The node reports its removal and exits. A leader transfers leadership first.";
const REPLACE_EXAMPLES: &str = "\
Examples:
  highwater member replace 10.0.0.3:7101 --with 10.0.0.4:7101

The command waits until a node at the new address has joined. Without --with, it
promotes the only learner, even a demoted node. If --with names a voter, the
command only removes the old node, so the cluster can lose a voter. If the
command is interrupted, run it again with --with.";
const PRUNE_EXAMPLES: &str = "\
Examples:
  highwater member prune --keep ids-0:7101,ids-1:7101,ids-2:7101

Write each address as the API or PEER column of highwater member list shows it.

The command changes nothing and exits with code 4 if --keep matches fewer than
half of the voters. It removes no member, and exits with 3, if a listed address
belongs to no member.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    verb: MemberCommand,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// List the members
    #[command(visible_alias = "ls", after_help = LIST_EXAMPLES)]
    List {
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Promote a new node to voter: the named one, or the only learner
    #[command(after_help = ADD_EXAMPLES)]
    Add {
        /// Address or id of the node [default: the only learner]
        #[arg(value_name = "NODE")]
        node: Option<MemberName>,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Promote a learner to voter
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote {
        /// Address or id of the node
        #[arg(value_name = "NODE")]
        node: MemberName,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Demote a voter to learner
    #[command(after_help = DEMOTE_EXAMPLES)]
    Demote {
        /// Address or id of the node
        #[arg(value_name = "NODE")]
        node: MemberName,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Remove a node permanently; its id is never reused
    #[command(visible_alias = "rm", after_help = REMOVE_EXAMPLES)]
    Remove {
        /// Address or id of the node
        #[arg(value_name = "NODE")]
        node: MemberName,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Replace a node, which may be down, with a learner and remove it permanently
    #[command(after_help = REPLACE_EXAMPLES)]
    Replace {
        /// Address or id of the node to remove
        #[arg(value_name = "OLD")]
        old: MemberName,
        /// Address or id of the new node [default: the only learner]
        #[arg(long, value_name = "NODE")]
        with: Option<MemberName>,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Remove every member whose address is not listed
    #[command(after_help = PRUNE_EXAMPLES)]
    Prune {
        /// API or peer addresses of the members to keep, as host:port
        #[arg(long, value_name = "ADDR,…", value_delimiter = ',', required = true)]
        keep: Vec<Address>,
        #[command(flatten)]
        reach: ConnectArgs,
    },
}

/// The nodes to contact and the timeout.
#[derive(Debug, clap::Args)]
struct ConnectArgs {
    #[command(flatten)]
    nodes: NodeUrls,
    /// Maximum time to wait, including retries
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
}

/// The result of a membership change.
#[derive(Debug, Serialize)]
struct ChangeResult {
    node: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    with: Option<u64>,
    changed: bool,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let reach = match &args.verb {
        MemberCommand::List { reach }
        | MemberCommand::Add { reach, .. }
        | MemberCommand::Promote { reach, .. }
        | MemberCommand::Demote { reach, .. }
        | MemberCommand::Remove { reach, .. }
        | MemberCommand::Prune { reach, .. }
        | MemberCommand::Replace { reach, .. } => reach,
    };
    let deadline = ATTEMPT_TIMEOUT.min(reach.timeout);
    let is_read = matches!(args.verb, MemberCommand::List { .. });
    let client = if is_read {
        reach.nodes.unpinned_client(deadline)?
    } else {
        reach.nodes.client(deadline)?
    };
    let member_client = MemberClient {
        client,
        output,
        until: Instant::now() + reach.timeout,
    };
    block_on(member_client.execute(&args.verb))??;
    if is_read {
        reach.nodes.compare_with_pin(&member_client.client, output);
    }
    Ok(Exit::Ok)
}

struct MemberClient<'a> {
    client: Client,
    output: &'a Output,
    until: Instant,
}

impl MemberClient<'_> {
    async fn execute(&self, verb: &MemberCommand) -> Result<(), CliError> {
        let resolver = self.resolver();
        match verb {
            MemberCommand::List { .. } => {
                let members = self.list().await?;
                let table = members_table(Members::listed(&members));
                self.output.data(table, &MembersBody { members })
            }
            MemberCommand::Add { node, .. } => {
                let node = self.resolve_learner(node.as_ref(), None).await?;
                let promoted = self.promote(node).await;
                promoted.map_err(|error| with_retry(error, &format!("add {node}")))
            }
            MemberCommand::Promote { node, .. } => self.promote(resolver.member(node).await?).await,
            MemberCommand::Demote { node, .. } => {
                let node = resolver.member(node).await?;
                let status = self.apply(MemberChange::Demote(node)).await?;
                self.print_result("is a learner", node, None, status)
            }
            MemberCommand::Remove { node, .. } => self.remove(resolver.member(node).await?).await,
            MemberCommand::Prune { keep, .. } => self.prune(keep).await,
            MemberCommand::Replace { old, with, .. } => {
                let old = resolver.member(old).await?;
                let new = self.resolve_learner(with.as_ref(), Some(old)).await?;
                let change = MemberChange::Replace {
                    node: old,
                    with: new,
                };
                let retry = format!("replace {old} --with {new}");
                let status = self.apply(change).await;
                let status = status.map_err(|error| with_retry(error, &retry))?;
                let what = format!("is not a member, and node {new} is a voter");
                self.print_result(&what, old, Some(new), status)
            }
        }
    }

    async fn promote(&self, node: u64) -> Result<(), CliError> {
        let status = self.apply(MemberChange::Promote(node)).await?;
        self.print_result("is a voter", node, None, status)
    }

    async fn remove(&self, node: u64) -> Result<(), CliError> {
        let status = self.apply(MemberChange::Remove(node)).await?;
        self.print_result("is not a member", node, None, status)
    }

    fn print_result(
        &self,
        what: &str,
        node: u64,
        with: Option<u64>,
        status: ChangeStatus,
    ) -> Result<(), CliError> {
        let suffix = match status {
            ChangeStatus::NotNeeded => " (unchanged)",
            ChangeStatus::Made | ChangeStatus::Uncertain => "",
        };
        let result = ChangeResult {
            node,
            with,
            changed: status.is_made(),
        };
        let text = format!("node {node} {what}{suffix}");
        self.output.change(text, &result, status)
    }

    async fn list(&self) -> Result<Vec<MemberBody>, CliError> {
        self.retry(async || self.client.members().list().await)
            .await
    }

    fn resolver(&self) -> Resolver<'_, impl AsyncFn() -> Result<Vec<MemberBody>, CliError>> {
        Resolver {
            list: async || self.list().await,
            until: self.until,
            output: self.output,
        }
    }

    /// Waits for the named node, or else for a sole learner other than `excluded`.
    async fn resolve_learner(
        &self,
        named: Option<&MemberName>,
        excluded: Option<u64>,
    ) -> Result<u64, CliError> {
        let resolver = self.resolver();
        match named {
            Some(name) => resolver.new_member(name).await,
            None => resolver.select(|all| only_learner(all, excluded)).await,
        }
    }

    async fn apply(&self, change: MemberChange) -> Result<ChangeStatus, CliError> {
        self.change(async || self.client.members().apply(change).await)
            .await
    }

    /// Retries a change, and returns whether this command made it.
    async fn change(
        &self,
        request: impl AsyncFn() -> Result<ChangeStatus, ClientError>,
    ) -> Result<ChangeStatus, CliError> {
        let mut unknown = None;
        match self.retry_recording(request, &mut unknown).await {
            Ok(ChangeStatus::NotNeeded) if unknown.is_some() => Ok(ChangeStatus::Uncertain),
            Ok(status) => Ok(status),
            Err(error) => {
                // An earlier call may have been applied, even if the last one was not.
                let mut error = with_earlier_unknown(error, unknown);
                self.add_member_failures(&mut error).await;
                Err(error.into())
            }
        }
    }

    async fn retry<T>(
        &self,
        request: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        Ok(self.retry_recording(request, &mut None).await?)
    }

    /// Retries a request until it succeeds, is rejected or times out. Prints each new reason for
    /// waiting, and stores the last error with an unknown outcome.
    async fn retry_recording<T>(
        &self,
        request: impl AsyncFn() -> Result<T, ClientError>,
        unknown: &mut Option<ClientError>,
    ) -> Result<T, ClientError> {
        let mut last_reason = None;
        loop {
            let error = match request().await {
                Err(error @ ClientError::Unavailable { .. }) => error,
                Err(error @ ClientError::Unknown { .. }) => unknown.insert(error).clone(),
                done => return done,
            };
            if self.until <= Instant::now() {
                return Err(error);
            }
            let hint = hints::for_error(&error);
            let line = format!("{}: {}; {hint}", error.what(), error.why());
            if last_reason.as_ref() != Some(&line) {
                self.output.note(format_args!("waiting: {line}"));
                last_reason = Some(line);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Adds the failure of each unavailable member, if such a member caused the error. The leader's
    /// rejection does not distinguish a stopped node from a stalled disk.
    async fn add_member_failures(&self, error: &mut ClientError) {
        let Some(problem) = problem_of(error) else {
            return;
        };
        if !matches!(
            ProblemCode::of(problem),
            Some(ProblemCode::QuorumAtRisk | ProblemCode::NotCaughtUp)
        ) {
            return;
        }
        // The error is still correct without the failures.
        let Ok(status) = self.client.cluster().await else {
            return;
        };
        for member in &status.members {
            if let Some(failure) = Members::of(&status).failure(member) {
                let clause = format!("; node {} {}", member.id, failure.text());
                problem.detail.push_str(&clause);
            }
        }
    }
}

/// Returns the only learner other than `excluded`.
fn only_learner(members: &[MemberBody], excluded: Option<u64>) -> Result<u64, Unresolved> {
    let learners = members
        .iter()
        .filter(|member| member.role == MemberRole::Learner && Some(member.id) != excluded);
    let learners: Vec<u64> = learners.map(|member| member.id).collect();
    match learners[..] {
        [one] => Ok(one),
        [] => Err(Unresolved::Pending(CliError::NoLearner)),
        _ => Err(Unresolved::Failed(CliError::SeveralLearners { learners })),
    }
}

/// Returns the node's error response, if the error has one.
fn problem_of(error: &mut ClientError) -> Option<&mut Problem> {
    match error {
        ClientError::Refused { problem } => Some(problem),
        ClientError::Unavailable { last, .. } | ClientError::Unknown { last, .. } => {
            match &mut last.reason {
                SetbackReason::Problem(problem) => Some(problem),
                _ => None,
            }
        }
        ClientError::Fenced { .. } => None,
    }
}

/// Adds the arguments of `highwater member` that continue a promotion with an unknown outcome.
/// Without the node's id, a retry would find no learner, or promote another one.
fn with_retry(error: CliError, arguments: &str) -> CliError {
    match error {
        CliError::Client(error @ ClientError::Unknown { .. }) => CliError::UnfinishedChange {
            error,
            retry: format!("the retry must name the node: `highwater member {arguments}`"),
        },
        error => error,
    }
}

/// Gives an error the unknown outcome of an earlier call, and keeps a rejection as its cause.
fn with_earlier_unknown(error: ClientError, earlier: Option<ClientError>) -> ClientError {
    let Some(mut unknown) = earlier else {
        return error;
    };
    if let ClientError::Refused { problem } = error
        && let ClientError::Unknown { last, .. } = &mut unknown
    {
        last.reason = SetbackReason::Problem(problem);
    }
    unknown
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use highwater_client::Setback;
    use highwater_common::wire::ProblemOutcome;

    use super::*;
    use crate::cli::output::{ErrorStyle, Format};

    #[tokio::test(start_paused = true)]
    async fn outcome_at_the_timeout_is_unknown_if_any_attempt_may_have_been_applied() {
        let url = "http://127.0.0.1:7101";
        let last = Box::new(Setback {
            node: url.parse().unwrap(),
            reason: SetbackReason::Elapsed,
        });
        let unavailable = ClientError::Unavailable {
            deadline: ATTEMPT_TIMEOUT,
            attempts: 1,
            last: last.clone(),
        };
        let unknown = ClientError::Unknown { last, way_out: "" };
        for (first, expected) in [
            (unknown, ProblemOutcome::Unknown),
            (unavailable.clone(), ProblemOutcome::NotApplied),
        ] {
            let client = MemberClient {
                client: Client::builder().nodes([url]).build().unwrap(),
                output: &Output::new(Format::Text, ErrorStyle::MultiLine),
                until: Instant::now() + 3 * RETRY_INTERVAL,
            };
            let next = Cell::new(first);

            let result = client.change(async || Err(next.replace(unavailable.clone())));

            let Err(CliError::Client(error)) = result.await else {
                panic!("expected the client's error");
            };
            assert_eq!(error.outcome(), expected);
        }
    }
}
