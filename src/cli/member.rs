//! `highwater member`: lists and changes the members of a running cluster.
//!
//! Each change names a target state, so it is safe to retry. The subcommand retries until its
//! timeout.

use std::time::Duration;

use clap::Subcommand;
use highwater_client::{Client, ClientError};
use highwater_common::wire::{MemberRole, MembersBody};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::args::{NodeUrls, block_on, parse_duration};
use super::cluster::members_table;
use super::diagnostic::one_line;
use super::error::{CliError, Exit};
use super::output::Output;

/// Deadline for one attempt. After a failed attempt, the subcommand prints what it is waiting for.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  highwater member list
  highwater member add                 the node that serve --join started votes
  highwater member replace 3           it votes instead of node 3
  highwater member remove 5

A new node is started with an empty data directory and the address of any node:
  highwater serve --join http://127.0.0.1:7101 --data-dir ./data/4 \\
    --listen 127.0.0.1:7104 --peer-listen 127.0.0.1:7204

Each names a state to reach: to repeat it is harmless. What it needs is waited
for, 30s unless told otherwise. Exit code 4 where too few voters would answer
afterwards, 8 where what it waited for did not come; nothing was changed then.";
const LIST_EXAMPLES: &str = "\
Examples:
  highwater member list
  highwater member list --json";
const ADD_EXAMPLES: &str = "\
Examples:
  highwater member add                 the only learner there is
  highwater member add 4

It waits until the node has what the others have.";
const PROMOTE_EXAMPLES: &str = "\
Examples:
  highwater member promote 4
  highwater member promote 4 --timeout 5m

It waits until the node has what the others have.";
const DEMOTE_EXAMPLES: &str = "\
Examples:
  highwater member demote 2

It keeps its copy, and does not count: for a node that is to be away for long.";
const REMOVE_EXAMPLES: &str = "\
Examples:
  highwater member remove 5

Its process ends with a line that says so. A leader hands over first.";
const REPLACE_EXAMPLES: &str = "\
Examples:
  highwater member replace 3           the only learner votes instead of node 3
  highwater member replace 3 --with 4

It is one change: at no moment are there more voters, or fewer.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: MemberCommand,
}

#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// Show the members
    #[command(after_help = LIST_EXAMPLES)]
    List {
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Have a new node vote: the one named, or the only learner there is
    #[command(after_help = ADD_EXAMPLES)]
    Add {
        /// Which; the only learner, where none is named
        #[arg(value_name = "ID")]
        node: Option<u64>,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Have a learner vote
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote {
        /// Which
        #[arg(value_name = "ID")]
        node: u64,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Make a voter a learner
    #[command(after_help = DEMOTE_EXAMPLES)]
    Demote {
        /// Which
        #[arg(value_name = "ID")]
        node: u64,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Remove a node for good: its id is never used again, and its process ends
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove {
        /// Which
        #[arg(value_name = "ID")]
        node: u64,
        #[command(flatten)]
        reach: ConnectArgs,
    },
    /// Have a learner vote instead of a node, which is removed for good and may be dead
    #[command(after_help = REPLACE_EXAMPLES)]
    Replace {
        /// Who goes
        #[arg(value_name = "OLD")]
        old: u64,
        /// Who comes; the only learner, where none is named
        #[arg(long, value_name = "ID")]
        with: Option<u64>,
        #[command(flatten)]
        reach: ConnectArgs,
    },
}

/// Which nodes to ask, and for how long.
#[derive(Debug, clap::Args)]
struct ConnectArgs {
    #[command(flatten)]
    nodes: NodeUrls,
    /// How long to wait for what is needed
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

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let reach = match &args.verb {
        MemberCommand::List { reach }
        | MemberCommand::Add { reach, .. }
        | MemberCommand::Promote { reach, .. }
        | MemberCommand::Demote { reach, .. }
        | MemberCommand::Remove { reach, .. }
        | MemberCommand::Replace { reach, .. } => reach,
    };
    let member_client = MemberClient {
        client: reach.nodes.client(ATTEMPT_TIMEOUT.min(reach.timeout))?,
        output,
        until: Instant::now() + reach.timeout,
    };
    block_on(member_client.execute(&args.verb))??;
    Ok(Exit::Ok)
}

struct MemberClient<'a> {
    client: Client,
    output: &'a Output,
    until: Instant,
}

impl MemberClient<'_> {
    async fn execute(&self, verb: &MemberCommand) -> Result<(), CliError> {
        let members = || self.client.members();
        match verb {
            MemberCommand::List { .. } => {
                let members = self.retry(async || members().list().await).await?;
                let table = members_table(&members);
                self.output.data(table, &MembersBody { members })
            }
            MemberCommand::Add { node, .. } => {
                let node = self.resolve_learner(*node, None).await?;
                self.promote(node).await
            }
            MemberCommand::Promote { node, .. } => self.promote(*node).await,
            MemberCommand::Demote { node, .. } => {
                let changed = self.retry(async || members().demote(*node).await);
                let changed = changed.await?;
                self.print_result(
                    "does not vote",
                    &ChangeResult {
                        node: *node,
                        with: None,
                        changed,
                    },
                )
            }
            MemberCommand::Remove { node, .. } => {
                let changed = self.retry(async || members().remove(*node).await);
                let changed = changed.await?;
                self.print_result(
                    "is no member",
                    &ChangeResult {
                        node: *node,
                        with: None,
                        changed,
                    },
                )
            }
            MemberCommand::Replace { old, with, .. } => {
                let new = self.resolve_learner(*with, Some(*old)).await?;
                let changed = self.retry(async || members().replace(*old, new).await);
                let what = format!("is no member, and node {new} votes");
                let done = ChangeResult {
                    node: *old,
                    with: Some(new),
                    changed: changed.await?,
                };
                self.print_result(&what, &done)
            }
        }
    }

    async fn promote(&self, node: u64) -> Result<(), CliError> {
        let changed = self.retry(async || self.client.members().promote(node).await);
        let changed = changed.await?;
        self.print_result(
            "votes",
            &ChangeResult {
                node,
                with: None,
                changed,
            },
        )
    }

    fn print_result(&self, what: &str, done: &ChangeResult) -> Result<(), CliError> {
        let before = if done.changed { "" } else { ", as before" };
        let text = format_args!("node {} {what}{before}", done.node);
        self.output.data(text, done)
    }

    /// Returns the named node, or else waits for a sole learner other than `excluded`.
    async fn resolve_learner(
        &self,
        named: Option<u64>,
        excluded: Option<u64>,
    ) -> Result<u64, CliError> {
        if let Some(node) = named {
            return Ok(node);
        }
        let mut announced = false;
        loop {
            let members = self.retry(async || self.client.members().list().await);
            let members = members.await?;
            let learners = members
                .iter()
                .filter(|member| member.role == MemberRole::Learner && Some(member.id) != excluded);
            let learners: Vec<u64> = learners.map(|member| member.id).collect();
            match learners[..] {
                [one] => return Ok(one),
                [] if self.until <= Instant::now() => return Err(CliError::NoLearner),
                [] => {
                    if !announced {
                        self.output
                            .note("waiting for a new node: start one with highwater serve --join");
                        announced = true;
                    }
                }
                _ => return Err(CliError::SeveralLearners { learners }),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Retries a request until it succeeds, is rejected or times out. Prints each new reason for
    /// waiting.
    async fn retry<T>(
        &self,
        request: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        let mut last_reason = None;
        loop {
            let error = match request().await {
                Err(error @ (ClientError::Unavailable { .. } | ClientError::Unknown { .. })) => {
                    error
                }
                done => return Ok(done?),
            };
            if self.until <= Instant::now() {
                return Err(error.into());
            }
            let line = one_line(&error);
            if last_reason.as_ref() != Some(&line) {
                self.output.note(format_args!("waiting: {line}"));
                last_reason = Some(line);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
