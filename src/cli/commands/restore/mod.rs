//! `highwater restore`: turns a backup into the data directory of the first node of a new cluster.
//!
//! The old cluster may have granted ids after the backup. The subcommand therefore restores nothing
//! until the operator says how far to raise the high-water marks and confirms that the old cluster
//! is stopped.

mod advice;
mod archive;
mod floor_files;
mod floor_option;
mod floors;
mod report;
mod source;
mod warnings;

use std::io;
use std::mem;
use std::path::{Path, PathBuf};

use highwater_server::config::{API_LISTEN_DEFAULT, ConfigError, PEER_LISTEN_DEFAULT};
use highwater_server::offline::{
    RaisePolicy, RestoreError, RestoreSummary, check_set_aside_marks, restore,
};
use highwater_server::telemetry::audit::{AuditFile, Event};
use highwater_server::types::Address;
use rustix::process::getuid;
use serde::Serialize;

use self::advice::Advice;
use self::floor_option::Floor;
use self::floors::{FloorRow, Floors, GrantLogRow, Kind};
use self::report::{HEADING, Report, Row, more};
use self::source::{Backups, Files, PartSummary};
use self::warnings::Warnings;
use super::serve::address;
use crate::cli::confirmation;
use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::{CliError, Exit};
use crate::cli::input::display_name;
use crate::cli::output::Output;

const EXAMPLES: &str = "\
Examples:
  highwater restore *.backup --data-dir ./restored \\
      --advance-suggested --dry-run
  highwater restore *.backup --data-dir ./restored \\
      --advance-suggested --old-cluster-is-stopped
  tar cf - *.backup *.grants | ssh HOST highwater restore - \\
      --data-dir ./restored --advance-suggested --floors *.grants --dry-run
  highwater serve --data-dir ./restored

A FILE holds one backup, concatenated backups or a tar archive. --floors can
name a file in that archive. The backups are merged: the result has every
sequence, purge and token revocation, and the highest marks and rates.

The backup lacks the ids granted after it, so every sequence must be raised: by
--advance-suggested (an estimate), by --advance-by, or to a --floor. If a
sequence has an advance and a floor, the higher result applies. Use --no-advance
only if nothing was granted after the backup.

A floor must cover every id that was ever leased. The highest id in your tables
is too low, because workers hold ids that they have not stored yet.

The backup also lacks the sequences created after it. The restored cluster
advances every new sequence until you run highwater cluster finish-restore.

If an estimate may be too low, the command names the sequences and prefixes that
need a floor. It then restores nothing, unless you confirm on a terminal or pass
--yes.

--floors detects the kind of each source, and the highest value applies. A list
with lines such as photos,5120000 is exact. Grant logs, Prometheus results in
JSON, backups, data directories and SQL dumps are only lower bounds, so the
advance is added to them, by default the suggested one. One --floors can name
several grant logs. For formats and limits, see docs/reference/file-formats.md.

Exit codes:
  0  The backup was restored, or --dry-run printed the preview
  1  The backup is corrupt, truncated or from a later version
  2  An option is missing, an advance or floor is invalid, or an estimate may be
     too low and you did not accept it
  4  DIR is not empty, or reset has set a higher mark aside in it";

/// Maximum number of sequences in text output.
const SHOWN_MAX: usize = 50;
/// Maximum number of floors listed individually in the audit log.
const FLOORS_LOGGED_MAX: usize = 1_000;

/// The description of a missing advance in [`CliError::Undecided`].
const MISSING_ADVANCE: &str = "how far to raise the marks (--advance-suggested, --advance-by N, \
    --floor NAME=VALUE or --floors FILE; --no-advance only if no ids were granted after the \
    backup)";
/// The description of a missing confirmation in [`CliError::Undecided`].
const MISSING_STOP: &str = "that the old cluster is stopped (--old-cluster-is-stopped)";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Backup files to restore, or - for standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Data directory to create; must be missing, empty or prepared by highwater reset
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// API address of the restored node [default: 127.0.0.1:7101]
    #[arg(long, value_name = "ADDR")]
    listen: Option<Address>,
    /// Peer address of the restored node [default: 127.0.0.1:7201]
    #[arg(long, value_name = "ADDR")]
    peer_listen: Option<Address>,
    /// Raise every sequence by this distance, even beyond its max_value
    #[arg(long, value_name = "N")]
    advance_by: Option<u64>,
    /// Raise each sequence by its suggested advance: normally 10% of a counter's remaining ids
    #[arg(long, conflicts_with = "advance_by")]
    advance_suggested: bool,
    /// Raise a sequence at least to this value, which must cover every leased id, even if the
    /// sequence is not in the backup; may be repeated
    #[arg(long = "floor", value_name = "NAME=VALUE")]
    floors: Vec<Floor>,
    /// Read floors from a list, grant log, Prometheus result, backup, data directory or dump; -
    /// reads standard input; may be repeated
    #[arg(long = "floors", value_name = "FILE")]
    floor_files: Vec<PathBuf>,
    /// Keep the marks of the backup; safe only if the old cluster granted no ids after it
    #[arg(long, conflicts_with_all = ["advance_by", "advance_suggested", "floors", "floor_files"])]
    no_advance: bool,
    /// Do not advance new sequences; safe only if every sequence that was created, imported,
    /// advanced or altered after the backup has a floor
    #[arg(long)]
    all_sequences_known: bool,
    /// Confirm that every node of the old cluster is stopped and will never start again
    #[arg(long)]
    old_cluster_is_stopped: bool,
    /// Show the backups, the next ids and the warnings, and restore nothing
    #[arg(long)]
    dry_run: bool,
    /// Accept estimates that may be too low, at the risk of repeated ids
    #[arg(long)]
    yes: bool,
    /// Record the backup, the user and the advance in this audit log
    #[arg(long, value_name = "FILE", env = "HIGHWATER_AUDIT_LOG")]
    audit_log: Option<PathBuf>,
}

pub(in crate::cli) fn run(args: Args, output: &Output) -> Result<Exit, CliError> {
    let inputs = args.floor_files.iter().chain(&args.files);
    if inputs.filter(|path| *path == Path::new("-")).count() > 1 {
        return Err(CliError::usage(
            "two inputs cannot both come from standard input; name a file for the backup or --floors",
        ));
    }
    let mut files = Files::read(&args.files, &args.floor_files)?;
    let empty = files.empty_files(&args.floor_files);
    let backups = &Backups::merge(mem::take(&mut files.parts), empty.backups)?;
    let mut floors = args.read_floors(backups, files, output)?;
    check_empty_files(&mut floors, empty.grant_logs, output)?;
    let raise = &args.policy(backups, &floors);
    let sources = Sources {
        backups: backups.summaries.clone(),
        floors: floors.rows(raise),
        grant_logs: floors.grant_logs.clone(),
        empty_files: floors.empty_files.clone(),
    };

    // No advance is safe for every cluster, so there is no default.
    let is_decided = raise.by.is_some() || args.advance_suggested || !floors.is_empty();
    if !is_decided {
        preview(backups, None, &sources, output)?;
        return Err(args.missing_advance());
    }
    if args.dry_run {
        preview(backups, Some(raise), &sources, output)?;
        // Fail as the restore would if the options leave out a sequence, or raise one too little.
        let backup = &backups.merged;
        let raised = raise.apply(&backup.table).map_err(RestoreError::from)?;
        check_set_aside_marks(&args.data_dir, backup.cluster, &raised, raise.now_ms)?;
        return Ok(Exit::Ok);
    }
    // No advance protects against a cluster that is still granting.
    if !args.old_cluster_is_stopped {
        preview(backups, Some(raise), &sources, output)?;
        return Err(CliError::Undecided {
            missing: MISSING_STOP.to_owned(),
        });
    }

    let addresses = (
        advertisable_address(&args.listen, API_LISTEN_DEFAULT)?,
        advertisable_address(&args.peer_listen, PEER_LISTEN_DEFAULT)?,
    );
    if !args.yes {
        confirm_estimates(backups, raise, &sources, output)?;
    }
    // Open the audit log first, so that an unwritable log fails before anything is restored.
    let mut log = match &args.audit_log {
        Some(path) => Some((path, AuditFile::open(path).map_err(write_error(path))?)),
        None => None,
    };
    let restored = restore(&args.data_dir, &backups.merged, raise, addresses)?;
    let report = Report::new(&args, backups, &restored, raise, sources);
    output.data(backups.text() + &report.text(&args), &report)?;
    report.warnings.print(output);
    if let Some((path, log)) = &mut log {
        let event = args.event(raise, &restored);
        log.append(&event).map_err(write_error(path))?;
    }
    Ok(Exit::Ok)
}

/// Verifies the backups in a file, and prints their merged content.
pub(super) fn describe(file: &Path, output: &Output) -> Result<Exit, CliError> {
    let files = Files::read(&[file.to_path_buf()], &[])?;
    let empty = files.empty_files(&[]);
    let backups = Backups::merge(files.parts, empty.backups)?;
    let advice = Advice::of(&backups, None);
    output.data(backups.text() + &advice.text(), &advice)?;
    Ok(Exit::Ok)
}

/// Prints the backups and, if `raise` covers every sequence, the result of restoring them.
fn preview(
    backups: &Backups,
    raise: Option<&RaisePolicy>,
    sources: &Sources,
    output: &Output,
) -> Result<(), CliError> {
    let raised = raise.and_then(|raise| raise.apply(&backups.merged.table).ok());
    let advice = Advice::of(backups, raised.as_ref());
    let next = match raised {
        Some(_) => {
            "Each sequence will continue at NEXT. This is final: a mark can never be lowered."
        }
        None => "NEXT does not include an advance or a floor yet.",
    };
    let floors = sources.floors_text();
    let text = format!("{}{}\n{floors}\n{next}", backups.text(), advice.text());
    let warnings = (raised.zip(raise)).map(|(table, raise)| Warnings::new(backups, &table, raise));
    let preview = Preview {
        advice,
        sources,
        warnings,
    };
    output.data(text, &preview)?;
    if let Some(warnings) = preview.warnings {
        warnings.print(output);
    }
    Ok(())
}

/// Fails if an estimate may be too low, unless a user at a terminal accepts it.
fn confirm_estimates(
    backups: &Backups,
    raise: &RaisePolicy,
    sources: &Sources,
    output: &Output,
) -> Result<(), CliError> {
    let raised = raise.apply(&backups.merged.table);
    let warnings = Warnings::new(backups, &raised.map_err(RestoreError::from)?, raise);
    if warnings.low_estimates.is_empty() {
        return Ok(());
    }
    let declined = Diagnostic::new("nothing was restored")
        .because("an estimate may be too low, so ids could repeat")
        .hint("add the floors that the warnings name; see docs/operate/backup.md#low-estimates");
    if !confirmation::has_terminal() {
        preview(backups, Some(raise), sources, output)?;
        return Err(CliError::Input {
            code: "undecided",
            diagnostic: declined,
        });
    }
    warnings.print_text(output);
    let effect = "without these floors, the restored cluster may grant ids twice";
    confirmation::ask(effect, declined, output)
}

impl Args {
    fn read_floors<'a>(
        &self,
        backups: &'a Backups,
        files: Files,
        output: &Output,
    ) -> Result<Floors<'a>, CliError> {
        let mut floors = Floors::new(backups);
        let options = (self.floors.iter()).map(|floor| (floor.name.clone(), floor.value));
        floors.add(Kind::Exact, "--floor", options);
        for path in &self.floor_files {
            if !files.has_floors(path) {
                floor_files::read(path, None, &mut floors, output)?;
            }
        }
        for (path, bytes) in files.floors {
            floor_files::read(&path, Some(bytes), &mut floors, output)?;
        }
        for (path, log) in files.grant_logs {
            log.add_to(&mut floors, &display_name(&path), output);
        }
        Ok(floors)
    }

    /// Converts the options of "Choose the advance" in `docs/operate/backup.md` into a policy.
    fn policy(&self, backups: &Backups, floors: &Floors<'_>) -> RaisePolicy {
        let estimates = if self.advance_suggested {
            Some(Advice::of(backups, None).estimates())
        } else {
            None
        };
        // Unlike a missing advance, an advance of 0 is a decision that covers every sequence.
        let by = if self.no_advance {
            Some(0)
        } else {
            self.advance_by
        };
        RaisePolicy {
            estimates,
            all_sequences_known: self.all_sequences_known,
            ..floors.policy(by)
        }
    }

    /// Builds the audit log event for this restore.
    fn event(&self, raise: &RaisePolicy, restored: &RestoreSummary) -> Event {
        let floors = raise.highest_floors();
        Event::Restored {
            uid: getuid().as_raw(),
            backup: warnings::list(self.files.iter().map(|file| file.display())),
            cluster: restored.cluster.to_string(),
            epoch: restored.table.header().epoch,
            advance_by: raise.by,
            advance_suggested: self.advance_suggested,
            floors_count: floors.len(),
            floors: floors.into_iter().take(FLOORS_LOGGED_MAX).collect(),
        }
    }

    /// Returns the error for a restore without an advance or a floor. It also names a missing
    /// confirmation, so that the operator can add both.
    fn missing_advance(&self) -> CliError {
        let missing = if self.old_cluster_is_stopped || self.dry_run {
            MISSING_ADVANCE.to_owned()
        } else {
            format!("{MISSING_ADVANCE}, and {MISSING_STOP}")
        };
        CliError::Undecided { missing }
    }
}

/// Accepts empty sources of floors only among grant logs, and warns about each. A node that has
/// served no lease has an empty log, but a failed copy or export leaves an empty file too.
/// `others` are the empty files among the backups, where a shell puts all logs but the first.
fn check_empty_files(
    floors: &mut Floors<'_>,
    others: Vec<String>,
    output: &Output,
) -> Result<(), CliError> {
    if floors.grant_logs.is_empty() {
        let Some(name) = floors.empty_files.first() else {
            return Ok(());
        };
        return Err(CliError::Input {
            code: "usage",
            diagnostic: Diagnostic::new(format!("{name}: the file has no floors"))
                .because("it is empty, and no other file is a grant log")
                .hint("check that the export or copy succeeded; omit --floors if no node logged a grant"),
        });
    }
    floors.empty_files.extend(others);
    for name in &floors.empty_files {
        output.note(format_args!(
            "{name}: warning: the file is empty; if its copy failed, the floors may be too low"
        ));
    }
    Ok(())
}

fn write_error(path: &Path) -> impl Fn(io::Error) -> CliError {
    let path = path.to_path_buf();
    move |source| CliError::Write {
        path: path.clone(),
        source,
    }
}

/// Returns an address that can be advertised to other nodes. Rejects port 0.
fn advertisable_address(given: &Option<Address>, default: &str) -> Result<Address, CliError> {
    let address = address(given, default)?;
    if address.port() == 0 {
        return Err(ConfigError::NoPort { address }.into());
    }
    Ok(address)
}

/// The inputs of a restore.
#[derive(Debug, Serialize)]
struct Sources {
    /// The backups, most recent first.
    backups: Vec<PartSummary>,
    floors: Vec<FloorRow>,
    grant_logs: Vec<GrantLogRow>,
    /// The empty files, if there is a grant log.
    empty_files: Vec<String>,
}

impl Sources {
    fn floors_text(&self) -> String {
        floors::grant_logs_text(&self.grant_logs, &self.empty_files) + &floors::text(&self.floors)
    }
}

/// The output of a dry run, or of a restore that lacks a decision.
#[derive(Debug, Serialize)]
struct Preview<'a> {
    #[serde(flatten)]
    advice: Advice,
    #[serde(flatten)]
    sources: &'a Sources,
    #[serde(flatten)]
    warnings: Option<Warnings>,
}
