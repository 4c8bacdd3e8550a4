//! `highwater cluster`: prepares a new cluster, shows the cluster's status, transfers leadership,
//! and finishes a restore.

mod can_stop;

use clap::Subcommand;
use highwater_client::ChangeStatus;
use highwater_common::health::Members;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{
    ClusterBody, FinishedRestoreBody, HealthBody, HealthProblemKind, HealthVerdict, MemberBody,
    RestoreBody,
};
use tokio::time::Instant;

use self::can_stop::CanStop;
use super::prepare;
use crate::cli::args::{Connect, block_on};
use crate::cli::error::{CliError, Exit};
use crate::cli::health::{Check, Role};
use crate::cli::members::{MemberName, Resolver};
use crate::cli::output::{Output, Table, or_dash};

const STATUS_EXAMPLES: &str = "\
Examples:
  highwater cluster status
  highwater cluster status --url http://127.0.0.1:7102
  highwater cluster status --json
  highwater cluster status --check
  highwater cluster status --can-stop 10.0.0.2:7101 && systemctl stop highwater

Exit codes with --check: 0 healthy, 10 granting ids but degraded, 8 unable to
grant ids, or no node responded

Exit codes with --can-stop: 0 a healthy quorum would remain, 8 it would not,
3 the node is not a member, 4 several members have the address

Both checks exit with 4 if the cluster is not the one in --cluster-id.";

const EXAMPLES: &str = "\
Examples:
  highwater cluster prepare 10.0.0.1 10.0.0.2 10.0.0.3 --dir production
  highwater cluster status
  highwater cluster transfer-leader --to 10.0.0.2:7101";

const TRANSFER_EXAMPLES: &str = "\
Examples:
  highwater cluster transfer-leader            transfer to any healthy voter
  highwater cluster transfer-leader --to 10.0.0.2:7101

Requests wait for the new leader instead of failing. You do not need to run this
before stopping a node: a leader transfers leadership on SIGTERM.";

const FORCE_QUORUM_EXAMPLES: &str = "\
Examples:
  highwater cluster force-quorum

A restored cluster grants ids only once a majority of the hosts in its cluster
file or --join list has joined, because two restores would grant the same ids.
Run this only if too few hosts are left, and the others will stay off. It fails
while a listed host runs another cluster. It does not repair a cluster that has
lost its quorum: that needs highwater restore.";

const FINISH_RESTORE_EXAMPLES: &str = "\
Examples:
  highwater cluster finish-restore

A restored cluster advances every new sequence, because the old cluster may have
used that name after the backup. Run this once all those sequences exist again,
and you have redone each import, advance and alteration that the backup lacks.
New sequences then begin at their start value. This cannot be undone.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    #[command(subcommand)]
    verb: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Generate the configuration and credentials of a cluster's hosts
    Prepare(prepare::Args),
    /// Show the leader, term and members
    #[command(after_help = STATUS_EXAMPLES)]
    Status {
        /// Check only the cluster's health: exit with 10 if it is degraded, or 8 if it is
        /// unavailable
        #[arg(long, conflicts_with = "can_stop")]
        check: bool,
        /// Check only whether the node with this address or id can be stopped without losing quorum
        #[arg(long, value_name = "NODE")]
        can_stop: Option<MemberName>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Transfer leadership to another voter
    #[command(after_help = TRANSFER_EXAMPLES)]
    TransferLeader {
        /// Address or id of the new leader [default: any healthy voter]
        #[arg(long, value_name = "NODE")]
        to: Option<MemberName>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Let a restored cluster grant without most of its hosts
    #[command(after_help = FORCE_QUORUM_EXAMPLES)]
    ForceQuorum {
        #[command(flatten)]
        connect: Connect,
    },
    /// Declare that all sequences are accounted for after a restore
    #[command(after_help = FINISH_RESTORE_EXAMPLES)]
    FinishRestore {
        #[command(flatten)]
        connect: Connect,
    },
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    match &args.verb {
        ClusterCommand::Prepare(args) => return prepare::run(args, output),
        ClusterCommand::Status {
            check,
            can_stop,
            connect,
        } => {
            let can_stop = resolve(can_stop.as_ref(), connect, output)?;
            let status = block_on(connect.unpinned_client()?.cluster())??;
            let pin = connect.pin();
            if *check || can_stop.is_some() {
                pin.require(&status.cluster)?;
            } else {
                pin.warn_of_mismatch(&status.cluster, output);
            }
            let health = status.health()?;
            if *check {
                let check = Check::of(health);
                output.data(check.text(), &check)?;
                return Ok(check.exit());
            }
            let Some(node) = can_stop else {
                let restore = status.restore.as_ref().map(restore_text);
                let text = text(&status, health) + &restore.unwrap_or_default();
                output.data(text, &status)?;
                return Ok(Exit::Ok);
            };
            let decision = CanStop::of(node, &status, health).ok_or(CliError::NoMember { node })?;
            let decision = decision.with_tls(health);
            output.data(decision.text(), &decision)?;
            return Ok(decision.exit());
        }
        ClusterCommand::TransferLeader { to, connect } => {
            let to = resolve(to.as_ref(), connect, output)?;
            let transferred = block_on(connect.client()?.transfer_leader(to))??;
            let text = format!("node {} is the leader", transferred.leader);
            output.data(text, &transferred)?;
        }
        ClusterCommand::ForceQuorum { connect } => {
            let (change, forced) = block_on(connect.client()?.force_quorum())??;
            let text = forced_text(change);
            output.change(text, &forced, change)?;
        }
        ClusterCommand::FinishRestore { connect } => {
            let (change, finished) = block_on(connect.client()?.finish_restore())??;
            output.change(finished_text(change, &finished), &finished, change)?;
        }
    }
    Ok(Exit::Ok)
}

/// Returns the id of the member that an option names, if it is given.
fn resolve(
    name: Option<&MemberName>,
    connect: &Connect,
    output: &Output,
) -> Result<Option<u64>, CliError> {
    let Some(name) = name else {
        return Ok(None);
    };
    let client = connect.client()?;
    let resolver = Resolver {
        list: async || Ok(client.cluster().await?.members),
        until: Instant::now() + connect.timeout(),
        output,
    };
    block_on(resolver.member(name))?.map(Some)
}

fn restore_text(restore: &RestoreBody) -> String {
    let mut text = String::new();
    if restore.pending {
        let skipped = match (restore.advance_by, restore.advance_percent) {
            (by, 0) => by.to_string(),
            (by, percent) if by.get() == Some(0) => format!("{percent}% of their ids"),
            (by, percent) => format!("{by} and {percent}% of their ids"),
        };
        text = format!(
            "restore pending: new sequences are advanced by {skipped} until you run highwater cluster finish-restore\n"
        );
    }
    if restore.unused_floors > 0 {
        let floors = restore.unused_floors;
        text.push_str(&format!(
            "restore floors whose sequence does not exist yet: {floors}\n"
        ));
    }
    text
}

fn forced_text(change: ChangeStatus) -> &'static str {
    match change {
        ChangeStatus::Made => {
            "the restored cluster now grants ids; reset each other host before you start it"
        }
        ChangeStatus::NotNeeded => {
            "no restored cluster is waiting for its hosts (unchanged); to repair a lost quorum, \
             start the missing nodes or restore the cluster"
        }
        ChangeStatus::Uncertain => {
            "no restored cluster is waiting for its hosts; a response was lost, so this command \
             may have ended the wait; check highwater cluster status"
        }
    }
}

fn finished_text(change: ChangeStatus, finished: &FinishedRestoreBody) -> String {
    let result = match change {
        ChangeStatus::Made => "restore finished: new sequences are no longer advanced",
        ChangeStatus::NotNeeded => "no restore is pending",
        ChangeStatus::Uncertain => {
            "new sequences are not advanced; a response was lost, so this command may have \
             finished the restore"
        }
    };
    if finished.unused_floors == 0 {
        return result.to_owned();
    }
    let names = finished.unused_floor_names.iter().map(SequenceName::as_str);
    format!(
        "{result}\nfloors that stay in effect until their sequence is created ({}): {}",
        finished.unused_floors,
        names.collect::<Vec<_>>().join(", ")
    )
}

fn text(status: &ClusterBody, health: &HealthBody) -> String {
    let ClusterBody {
        cluster: id,
        epoch,
        node,
        leader,
        term,
        members,
        feature_level,
        ..
    } = status;
    let leader = match leader {
        None => "no leader".to_owned(),
        Some(_) if health.has(HealthProblemKind::QuorumLost) => "no quorum".to_owned(),
        Some(id) => format!("leader {id}"),
    };
    let mut text =
        format!("cluster {id}, epoch {epoch}, {leader}, term {term}, reported by node {node}\n");
    if let Some(losses) = health.tolerates_loss_of
        && health.verdict != HealthVerdict::Unavailable
    {
        text.push_str(&format!("voter failures tolerated: {losses}\n"));
    }
    if health.verdict != HealthVerdict::Healthy {
        text.push_str(&format!("{}\n", Check::of(health).text()));
    }
    if let Some(levels) = levels(*feature_level, members) {
        text.push_str(&levels);
    }
    for member in members
        .iter()
        .filter(|member| member.insecure == Some(true))
    {
        let id = member.id;
        text.push_str(&format!(
            "node {id} runs with --insecure: any client that can reach it has full access\n"
        ));
    }
    text.push_str(&members_table(Members::of(status)).to_string());
    text
}

/// Describes the feature level that each member supports. Returns `None` if they all support
/// exactly the level in use.
fn levels(in_use: u32, members: &[MemberBody]) -> Option<String> {
    let (first, others) = members.split_first()?;
    let first = first.feature_level_max;
    let alike = others.iter().all(|other| other.feature_level_max == first);
    let supported = match first {
        Some(supported) if alike && supported == in_use => return None,
        Some(supported) if alike => format!("all members support {supported}"),
        _ => {
            let supported = members.iter().map(|member| match member.feature_level_max {
                Some(supported) => format!("node {} supports {supported}", member.id),
                None => format!("node {} has not reported a level", member.id),
            });
            supported.collect::<Vec<_>>().join(", ")
        }
    };
    Some(format!("feature level {in_use} in use; {supported}\n"))
}

/// Formats the members as a table, one per row.
pub(super) fn members_table(members: Members<'_>) -> Table {
    let heading = [
        "ID",
        "ROLE",
        "API",
        "PEER",
        "REACHABLE",
        "MATCH",
        "LAG",
        "VERSION",
    ];
    members
        .list
        .iter()
        .fold(Table::new().row(heading), |table, member| {
            table.row(row(member, members))
        })
}

fn row(member: &MemberBody, members: Members<'_>) -> [String; 8] {
    let reachable = member.reachable.map(|reachable| match reachable {
        true => "yes",
        false if members.late.contains(&member.id) => "late",
        false => "no",
    });
    [
        member.id.to_string(),
        Role::of(member, members).text().to_owned(),
        member.api.clone(),
        member.peer.clone(),
        or_dash(reachable),
        or_dash(member.match_index),
        or_dash(member.lag),
        or_dash(member.version.as_ref()),
    ]
}

#[cfg(test)]
mod tests {
    use highwater_common::wire::MemberRole;

    use super::*;

    #[test]
    fn unknown_member_fields_print_as_dashes() {
        let cluster = ClusterBody {
            cluster: "c".to_owned(),
            epoch: 1,
            node: 2,
            leader: None,
            term: 3,
            members: vec![MemberBody {
                match_index: Some(17),
                ..MemberBody::unknown(1, MemberRole::Follower)
            }],
            tolerates_loss_of: None,
            feature_level: 1,
            ..ClusterBody::default()
        };

        let health = highwater_common::health::judge(&cluster);

        assert_eq!(
            text(&cluster, &health),
            "cluster c, epoch 1, no leader, term 3, reported by node 2\n\
             unavailable: the cluster has no leader; see docs/operate/alerts.md#highwaternoleader\n\
             feature level 1 in use; node 1 has not reported a level\n\
             ID  ROLE      API             PEER            REACHABLE  MATCH  LAG  VERSION\n\
             1   follower  127.0.0.1:7101  127.0.0.1:7201  -          17     -    -\n"
        );
    }

    #[test]
    fn feature_levels_are_shown_only_if_they_differ_from_level_in_use() {
        let describe = |levels: &[Option<u32>]| {
            let members = (1..).zip(levels);
            let members = members.map(|(id, level)| MemberBody {
                feature_level_max: *level,
                ..MemberBody::unknown(id, MemberRole::Follower)
            });
            super::levels(1, &members.collect::<Vec<_>>())
        };
        let line = |text: &str| Some(format!("feature level 1 in use; {text}\n"));

        assert_eq!(describe(&[Some(1), Some(1)]), None);
        assert_eq!(describe(&[Some(2), Some(2)]), line("all members support 2"));
        assert_eq!(
            describe(&[Some(2), Some(1), None]),
            line("node 1 supports 2, node 2 supports 1, node 3 has not reported a level")
        );
    }
}
