//! The errors of all subcommands, with their exit codes and machine-readable codes. The
//! `diagnostic` module formats them for users.

use std::error::Error as _;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use highwater_client::{BuildError, ClientError, Setback};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{OutdatedNode, Problem, ProblemCode, ProblemOutcome};
use highwater_harness::HarnessError;
use highwater_history::CheckError;
use highwater_server::config::ConfigError;
use highwater_server::node::ServerError;
use highwater_server::offline::{BackupError, InitError, InspectError, RestoreError};
use highwater_server::security::SecurityError;
use highwater_server::types::Address;
use rustix::io::Errno;

use super::diagnostic::hints::NO_LEARNER;
use super::diagnostic::{Diagnostic, SEE_HELP};
use super::health::QUORUM_RUNBOOK;
use crate::agent::AgentError;
use highwater_import::ImportError;
use highwater_import::marks::Location;
use highwater_shards::error::Finding;

/// Process exit codes. They are a stable part of the interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    /// Success.
    Ok,
    /// An internal or system error, such as a corrupt store or an address in use.
    Internal,
    /// Invalid arguments or input.
    Usage,
    /// The object does not exist.
    NotFound,
    /// The request conflicts with the current state.
    Conflict,
    /// The sequence has too few values left.
    Exhausted,
    /// Authentication or authorization failed.
    Denied,
    /// The request timed out and may have been applied.
    TimedOut,
    /// No node served the request, so it was not applied.
    Unavailable,
    /// A check failed, for example because a history violates a guarantee.
    VerificationFailed,
}

impl Exit {
    /// Returns the numeric exit code.
    pub(super) const fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Internal => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Conflict => 4,
            Self::Exhausted => 5,
            Self::Denied => 6,
            Self::TimedOut => 7,
            Self::Unavailable => 8,
            Self::VerificationFailed => 10,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        exit.code().into()
    }
}

/// The reason why a subcommand failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    /// Invalid arguments.
    #[error("{text} ({SEE_HELP})")]
    Usage {
        /// The problem and its fix, on one line.
        text: String,
        /// The same message, split into parts.
        diagnostic: Diagnostic,
    },
    /// The cluster rejected the request or did not respond.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A membership change may have promoted the learner, so a retry must name it.
    #[error("{error}; {retry}")]
    UnfinishedChange {
        error: ClientError,
        /// The advice for the retry, with a command that names the node.
        retry: String,
    },
    /// The cluster may have registered a new secret, which the command has kept.
    #[error("{error}; {kept}")]
    UnconfirmedSecret {
        error: ClientError,
        /// The place of the secret, and the next step.
        kept: String,
    },
    /// A token differs from its declaration with `--secret-file`.
    #[error("{diagnostic}")]
    TokenConflict { diagnostic: Diagnostic },
    /// A command failed after it had made a change, which the diagnostic names.
    #[error("{diagnostic}")]
    AfterChange {
        diagnostic: Diagnostic,
        /// The failure, which decides the exit code and the error code.
        cause: Box<Self>,
    },
    /// A request about one sequence failed.
    #[error("{sequence}")]
    Sequence {
        sequence: SequenceName,
        source: ClientError,
    },
    /// The node is not a member of the cluster.
    #[error(
        "node {node} is not a member of this cluster; `highwater member list` lists the members"
    )]
    NoMember { node: u64 },
    /// No member has the address.
    #[error(
        "no member has the address {address}; `highwater member list` shows the members' addresses"
    )]
    UnknownAddress { address: Address },
    /// Several members have the address.
    #[error(
        "nodes {} have the same address {address}; let the new node replace the old one, or name \
         one by its id",
        join_ids(nodes)
    )]
    SharedAddress { address: Address, nodes: Vec<u64> },
    /// `reset --backup` has reset the directory, but the data that it has set aside is lost.
    #[error("the directory is reset, but no backup was written")]
    ResetWithoutBackup { source: Box<Self> },
    /// The error code does not exist.
    #[error("unknown error code {code:?}; `highwater errors` lists all codes")]
    NoCode { code: String },
    /// The cluster responded, but did not reach the requested state in time.
    #[error("the cluster is not ready after {within:?}: {missing}")]
    NotReady {
        within: Duration,
        /// The condition that is not met.
        missing: String,
        /// The manual's section on the cause, if there is one.
        runbook: Option<&'static str>,
    },
    /// No node responded in time.
    #[error("no node responded within {within:?}: {last}")]
    NoAnswer {
        within: Duration,
        /// The last failure.
        last: Box<Setback>,
    },
    /// The nodes responded, but none knew a leader.
    #[error(
        "the cluster has no leader; `highwater status` shows which nodes are unreachable; see {QUORUM_RUNBOOK}"
    )]
    NoLeader,
    #[error(transparent)]
    OutdatedNode(#[from] OutdatedNode),
    /// There is no learner to promote.
    #[error("the cluster has no learner to promote; {NO_LEARNER}")]
    NoLearner,
    /// There are several learners, and the user named none.
    #[error(
        "nodes {} are all learners: pass the address of the one to promote",
        join_ids(learners)
    )]
    SeveralLearners { learners: Vec<u64> },
    /// `member prune` would remove most of the cluster.
    #[error(
        "nothing was removed: --keep matches {kept} of {voters} voters, and must match at least \
         half; compare it with the addresses in `highwater member list`, or remove members \
         in smaller steps"
    )]
    NotPruned { kept: usize, voters: usize },
    /// The client configuration is invalid.
    #[error(transparent)]
    Nodes(#[from] BuildError),
    /// A history is malformed or could not be checked.
    #[error(transparent)]
    Check(#[from] CheckError),
    /// The content of an input file is invalid.
    #[error("{diagnostic}")]
    Input {
        /// The machine-readable error code.
        code: &'static str,
        diagnostic: Diagnostic,
    },
    /// A command for PostgreSQL shards failed.
    #[error("{diagnostic}")]
    Shard {
        code: &'static str,
        exit: Exit,
        diagnostic: Diagnostic,
        /// The obstacles that the diagnostic combines.
        problems: Box<[Finding]>,
    },
    /// An import stopped partway.
    #[error("{location}: {sequence}{}", partial_import_suffix(*done))]
    NotImported {
        /// The rejected line, or else the first line of the failed request.
        location: Location,
        /// The sequence on that line.
        sequence: SequenceName,
        /// The number of lines imported before the failure.
        done: usize,
        source: Box<ClientError>,
    },
    /// A file could not be read.
    #[error("cannot read {name}")]
    Read { name: String, source: io::Error },
    /// A file could not be opened.
    #[error("cannot open {name}")]
    Open { name: String, source: io::Error },
    /// A file already exists and must not be overwritten.
    #[error("{} already exists; choose another name, or overwrite it with --force", path.display())]
    Exists { path: PathBuf },
    /// A backup would overwrite a file that it cannot replace without a loss.
    #[error("{diagnostic}")]
    BackupKept { diagnostic: Diagnostic },
    /// A file could not be written.
    #[error("cannot write {}", path.display())]
    Write { path: PathBuf, source: io::Error },
    /// A backup file is invalid.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A restore lacks a required decision by the operator.
    #[error("nothing was restored: specify {missing}")]
    Undecided {
        /// The options that are missing.
        missing: String,
    },
    /// A restore failed.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The demo or chaos harness failed. This is not a violation of a guarantee.
    #[error(transparent)]
    Harness(#[from] HarnessError),
    /// The agent could not listen.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// Writing to standard output failed.
    #[error("cannot write to standard output")]
    Output { source: io::Error },
    /// The runtime or a thread could not be started.
    #[error("cannot start the async runtime")]
    Runtime { source: io::Error },
    /// The node's configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// `init` could not prepare the directory.
    #[error(transparent)]
    Init(#[from] InitError),
    /// `inspect` could not read the directory.
    #[error(transparent)]
    Inspect(#[from] InspectError),
    /// The node failed to start or stopped with an error.
    #[error(transparent)]
    Server(ServerError),
}

impl From<ImportError> for CliError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Usage(text) => Self::usage(&text),
            ImportError::ShardsDiffer { what, fix } => Self::Input {
                code: "invalid_list",
                diagnostic: Diagnostic::new(what).hint(fix),
            },
            ImportError::InvalidMargin { what, why, fix } => Self::Input {
                code: "invalid_margin",
                diagnostic: Diagnostic::new(what).because(why).hint(fix),
            },
        }
    }
}

impl CliError {
    /// Creates a usage error for conflicting or invalid arguments.
    pub(super) fn usage(text: &str) -> Self {
        Self::Usage {
            text: text.to_owned(),
            diagnostic: Diagnostic::new(text).hint(SEE_HELP),
        }
    }

    /// Returns a function that attaches the sequence name to a client error.
    pub(super) fn for_sequence(sequence: &SequenceName) -> impl FnOnce(ClientError) -> Self {
        |source| Self::Sequence {
            sequence: sequence.clone(),
            source,
        }
    }

    /// Returns the exit code for this error.
    pub(super) fn exit(&self) -> Exit {
        match self {
            _ if self.is_temporary_setup_failure() => Exit::Internal,
            Self::Client(source) | Self::Sequence { source, .. } => client_exit(source),
            Self::NotImported { source, .. } => client_exit(source),
            Self::AfterChange { cause, .. } => cause.exit(),
            Self::UnfinishedChange { error, .. } | Self::UnconfirmedSecret { error, .. } => {
                client_exit(error)
            }
            Self::TokenConflict { .. } => Exit::Conflict,
            Self::Usage { .. }
            | Self::SeveralLearners { .. }
            | Self::Nodes(_)
            | Self::Check(CheckError::Open { .. } | CheckError::Read { .. })
            | Self::Input { .. }
            | Self::Read { .. }
            | Self::Open { .. }
            | Self::Config(_)
            | Self::Agent(AgentError::NotLoopback { .. } | AgentError::NotASocket { .. })
            | Self::Server(ServerError::Config(_) | ServerError::Security(_))
            | Self::Undecided { .. }
            | Self::Restore(RestoreError::Raise(_))
            | Self::Inspect(InspectError::NotDataDirectory { .. }) => Exit::Usage,
            Self::Exists { .. }
            | Self::BackupKept { .. }
            | Self::Restore(
                RestoreError::NotEmpty { .. } | RestoreError::BelowSetAsideMark { .. },
            ) => Exit::Conflict,
            Self::NotPruned { .. }
            | Self::SharedAddress { .. }
            | Self::Init(InitError::AlreadyMember { .. }) => Exit::Conflict,
            Self::NoMember { .. } | Self::UnknownAddress { .. } | Self::NoCode { .. } => {
                Exit::NotFound
            }
            Self::ResetWithoutBackup { .. } => Exit::VerificationFailed,
            Self::Shard { exit, .. } => *exit,
            Self::NotReady { .. } => Exit::TimedOut,
            Self::NoAnswer { .. } | Self::NoLeader | Self::OutdatedNode(_) | Self::NoLearner => {
                Exit::Unavailable
            }
            Self::Harness(_)
            | Self::Check(CheckError::Aside { .. })
            | Self::Output { .. }
            | Self::Runtime { .. }
            | Self::Write { .. }
            | Self::Backup(_)
            | Self::Agent(AgentError::Listen { .. })
            | Self::Restore(_)
            | Self::Init(_)
            | Self::Server(_)
            | Self::Inspect(_) => Exit::Internal,
        }
    }

    /// Returns whether a valid configuration could cause this failure to use a file or an address.
    /// It must not have exit code 2, after which systemd does not restart a node.
    fn is_temporary_setup_failure(&self) -> bool {
        match self {
            Self::Server(ServerError::Config(ConfigError::Unresolved { .. })) => true,
            Self::Server(ServerError::Security(SecurityError::Unreadable { cause, .. })) => {
                is_temporary(cause)
            }
            Self::Open { .. }
            | Self::Read { .. }
            | Self::Nodes(_)
            | Self::Config(_)
            | Self::Server(ServerError::Config(_)) => {
                let causes = std::iter::successors(self.source(), |&cause| cause.source());
                let mut causes = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
                causes.any(is_temporary)
            }
            _ => false,
        }
    }

    /// Returns the stable, machine-readable error code.
    pub(super) fn code(&self) -> &str {
        match self {
            Self::Client(error) | Self::Sequence { source: error, .. } => client_error_code(error),
            Self::NotImported { source, .. } => client_error_code(source),
            Self::AfterChange { cause, .. } => cause.code(),
            Self::UnfinishedChange { error, .. } | Self::UnconfirmedSecret { error, .. } => {
                client_error_code(error)
            }
            Self::Usage { .. } | Self::Nodes(BuildError::Deadline { .. }) => "usage",
            Self::TokenConflict { .. } => ProblemCode::TokenExists.name(),
            Self::Nodes(BuildError::Token(_)) => "invalid_token_file",
            Self::Nodes(BuildError::Authorities(_)) => "invalid_ca_file",
            Self::Nodes(_) => "invalid_url",
            Self::Check(CheckError::Read { .. }) => "invalid_history",
            Self::Input { code, .. } | Self::Shard { code, .. } => code,
            Self::Read { .. } => "cannot_read",
            Self::Open { .. } | Self::Check(CheckError::Open { .. }) => "cannot_open",
            Self::NoMember { .. } | Self::UnknownAddress { .. } => "unknown_member",
            Self::SharedAddress { .. } => "shared_address",
            Self::ResetWithoutBackup { .. } => "reset_without_backup",
            Self::NoCode { .. } => "unknown_code",
            Self::NotReady { .. } => "not_ready",
            Self::NoAnswer { .. } => "unavailable",
            Self::NotPruned { .. } => "not_pruned",
            Self::NoLeader => "no_leader",
            Self::OutdatedNode(_) => ProblemCode::OlderNode.name(),
            Self::NoLearner => "no_learner",
            Self::SeveralLearners { .. } => "several_learners",
            Self::Exists { .. } | Self::BackupKept { .. } => "file_exists",
            Self::Write { .. } => "cannot_write",
            Self::Backup(_) => "invalid_backup",
            Self::Undecided { .. } => "undecided",
            Self::Restore(_) => "not_restored",
            Self::Harness(_) => "harness_failure",
            Self::Check(CheckError::Aside { .. }) | Self::Output { .. } | Self::Runtime { .. } => {
                "internal"
            }
            Self::Config(_) | Self::Server(ServerError::Config(_)) => "invalid_config",
            Self::Server(ServerError::Security(_)) => "not_protected",
            Self::Inspect(_) => "not_inspected",
            Self::Init(_) | Self::Server(ServerError::Bootstrap(_)) => "directory_refused",
            Self::Agent(_) | Self::Server(ServerError::Bind { .. }) => "cannot_listen",
            Self::Server(ServerError::Store(_) | ServerError::RejectedByPeer(_)) => {
                "directory_refused"
            }
            Self::Server(ServerError::Formation(_) | ServerError::Join(_)) => "cluster_refused",
            Self::Server(_) => "node_ended",
        }
    }

    /// Returns whether a failed request may still have been applied, or `None` if the error is not
    /// from a request.
    pub(super) fn outcome(&self) -> Option<ProblemOutcome> {
        match self {
            Self::Client(error) | Self::Sequence { source: error, .. } => Some(error.outcome()),
            Self::NotImported { source, .. } => Some(source.outcome()),
            Self::UnfinishedChange { error, .. } | Self::UnconfirmedSecret { error, .. } => {
                Some(error.outcome())
            }
            _ => None,
        }
    }
}

/// Returns whether the system failed, for example for lack of space or with an I/O error, as opposed
/// to a wrong path, wrong permissions or invalid content.
fn is_temporary(error: &io::Error) -> bool {
    const PERMANENT: [Errno; 11] = [
        Errno::EXIST,
        Errno::ROFS,
        Errno::NOENT,
        Errno::NOTDIR,
        Errno::ISDIR,
        Errno::LOOP,
        Errno::NAMETOOLONG,
        Errno::INVAL,
        Errno::NXIO,
        Errno::ACCESS,
        Errno::PERM,
    ];
    Errno::from_io_error(error).is_some_and(|errno| !PERMANENT.contains(&errno))
}

fn join_ids(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

fn partial_import_suffix(done: usize) -> String {
    match done {
        0 => String::new(),
        _ => format!(" ({done} already imported; rerun the import to finish)"),
    }
}

fn client_exit(error: &ClientError) -> Exit {
    match error {
        ClientError::Refused { problem } => problem_exit(problem),
        ClientError::Unavailable { .. } => Exit::Unavailable,
        ClientError::Unknown { .. } => Exit::TimedOut,
        ClientError::Fenced { .. } => Exit::VerificationFailed,
    }
}

fn client_error_code(error: &ClientError) -> &str {
    if let ClientError::Fenced { .. } = error {
        return "fenced";
    }
    match (error.problem(), error.outcome()) {
        (Some(problem), _) => &problem.code,
        (None, ProblemOutcome::NotApplied) => "unavailable",
        (None, ProblemOutcome::Unknown) => "unknown_outcome",
    }
}

/// Returns the exit code for an error response from the cluster.
pub(super) fn problem_exit(problem: &Problem) -> Exit {
    match (ProblemCode::of(problem), problem.status) {
        (Some(ProblemCode::Exhausted), _) => Exit::Exhausted,
        (_, 401 | 403) => Exit::Denied,
        (_, 404) => Exit::NotFound,
        (_, 409 | 410) => Exit::Conflict,
        (_, 429) => Exit::Unavailable,
        (_, 400..=499) => Exit::Usage,
        _ => Exit::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_map_to_documented_exit_codes() {
        for (code, status, exit) in [
            ("invalid_count", 400, 2),
            ("unauthenticated", 401, 6),
            ("denied", 403, 6),
            ("unknown_sequence", 404, 3),
            ("sequence_exists", 409, 4),
            ("below_granted", 409, 4),
            ("exhausted", 409, 5),
            ("immutable_setting", 409, 4),
            ("too_many_sequences", 409, 4),
            ("above_max_value", 409, 4),
            ("retired", 410, 4),
            ("unsupported_media_type", 415, 2),
            ("body_too_large", 413, 2),
            ("key_reused", 422, 2),
            ("quota", 429, 8),
        ] {
            let problem = Problem {
                kind: String::new(),
                title: String::new(),
                status,
                detail: String::new(),
                position: None,
                code: code.to_owned(),
                outcome: ProblemOutcome::NotApplied,
                retryable: false,
                request_id: String::new(),
                hint: String::new(),
                ids_per_second: None,
                lease_max: None,
                waiting_for_cluster: false,
            };

            assert_eq!(problem_exit(&problem).code(), exit, "{code}");
        }
    }
}
