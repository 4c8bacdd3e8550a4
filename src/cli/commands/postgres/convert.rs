//! `highwater postgres convert`: previews the conversion, and applies it once it is confirmed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::slice;
use std::time::Duration;

use highwater_common::sequence::SequenceName;
use serde::Serialize;

use super::{Shards, Tables, address, confirm, counted, findings, printable};
use crate::cli::args::{Connect, parse_duration};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Format, Output, Table};
use highwater_shards::apply::{self, Progress};
use highwater_shards::decide::Wanted;
use highwater_shards::decide::decision::Change;
use highwater_shards::decide::peers::UNLISTED;
use highwater_shards::plan::other_changes::{Kind, OtherChange};
use highwater_shards::plan::preview::{Action, Planned, Preview};
use highwater_shards::plan::{LastStep, Options, Plan};
use highwater_shards::read;
use highwater_shards::shard::exclusion::Exclusion;
use highwater_shards::shard::link::{Listener, Node};
use highwater_shards::state::buffer::Mode;

const EXAMPLES: &str = "\
Examples:
  highwater postgres convert shard1 shard2 --native
  highwater postgres convert postgresql://admin@db{1,2,3}/shop --native --yes
  highwater postgres convert shard1 shard2 --listener ids1,ids2,ids3
  highwater postgres convert shard1 shard2 --table events --max-age 1s

Choose --native, unless you create shards by copying them or need order across
shards. Without it, the first run gives each key a buffer, and needs --listener.

List all shards, because one that is left out keeps counting locally. Writers
keep running. Run the command again to finish an interrupted conversion, to add
a shard or a table, to change a setting, to repair what `check` reports, or to
recover after the loss of the cluster. It needs an admin token.

The command refuses to leave a sequence counting locally on several shards,
unless you skip that sequence or mark it as local.

docs/guide/shards.md has the steps.";

const UNTESTED: &str = "a dry run does not test the link to the listeners, the privileges for the \
    changes, or the locks; a real run tests them before it changes a key";

const DROPPED_SEQUENCES: &str = "a key with a buffer has no local sequence: code that names the \
    sequence will fail; see docs/reference/shards.md#code-that-names-a-sequence";

const SECOND_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(flatten)]
    shards: Shards,
    #[command(flatten)]
    tables: Tables,
    /// Give all tables of --table this one sequence [default: TABLE_COLUMN_seq]
    #[arg(long, value_name = "NAME", requires = "table")]
    sequence: Option<SequenceName>,
    /// Start the names of new sequences with this text, to separate two applications
    #[arg(long, value_name = "TEXT", conflicts_with = "sequence", value_parser = parse_prefix)]
    prefix: Option<String>,
    /// Allow changes to a sequence that is in use, but not by a listed shard
    #[arg(long)]
    join: bool,
    /// Stop expecting a shard at this address or URL, or all `unlisted` shards; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    forget: Vec<String>,
    /// The nodes' PostgreSQL listeners, as the shards reach them [default: those of a listed shard]
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "HIGHWATER_LISTENER",
        value_delimiter = ','
    )]
    listener: Vec<Node>,
    /// TLS mode from the shards to the listeners [default: verify-full if --url has https]
    #[arg(long, value_name = "MODE", value_parser = ["verify-full", "verify-ca", "require", "disable"])]
    listener_sslmode: Option<String>,
    /// Path of the listeners' CA certificate on the database servers, or `system`
    #[arg(long, value_name = "PATH")]
    listener_ca: Option<String>,
    /// Keep enough ids on each shard for an outage of this length [default for a new key: 15m]
    #[arg(long, value_name = "TIME", value_parser = milliseconds(SECOND_MS, 168 * HOUR_MS))]
    reserve: Option<u64>,
    /// Instead of a reserve, use each id within this time, which orders ids across shards
    #[arg(long, value_name = "TIME", conflicts_with = "reserve", value_parser = milliseconds(100, HOUR_MS))]
    max_age: Option<u64>,
    /// Instead of a buffer, give each shard's own sequence a large range; applies to all selected keys
    #[arg(long, conflicts_with_all = ["reserve", "max_age", "no_switch"])]
    native: bool,
    /// Ids in each native range [default: 10^12, or 1/128 of the remaining ones if that is less]
    #[arg(long, value_name = "N", conflicts_with_all = ["reserve", "max_age"])]
    range: Option<NonZeroU64>,
    /// Give each native key of the listed shards a new range, such as after a failover that has lost commits
    #[arg(long, conflicts_with_all = ["reserve", "max_age"])]
    renew: bool,
    /// Ids to leave to the local sequences until their switch [default: up to 1000000]; a recovery requires it: the ids to skip above the shards' highest one, or 0
    #[arg(long, value_name = "N")]
    margin: Option<u64>,
    /// Longest wait for a table's lock, during which its queries pause
    #[arg(long, value_name = "TIME", default_value = "800ms", value_parser = milliseconds(1, HOUR_MS))]
    lock_timeout: u64,
    /// Stop before the switch, so that code can move from nextval to highwater.next_id
    #[arg(long)]
    no_switch: bool,
    /// Show the preview, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
}

impl Args {
    fn options(&self) -> Result<Options, CliError> {
        let addresses = self.forget.iter().filter(|text| *text != UNLISTED);
        let forgotten = addresses.map(|text| recorded_address(text));
        Ok(Options {
            wanted: Wanted {
                selection: self.tables.selection(),
                sequence: self.sequence.clone(),
                prefix: self.prefix.clone(),
                joins: self.join,
                mode: (self.reserve.map(Mode::ReserveMs))
                    .or(self.max_age.map(Mode::MaxAgeMs))
                    .or(self.native.then_some(Mode::Native)),
                range_size: self.range,
                margin: self.margin.and_then(NonZeroU64::new),
                has_stated_margin: self.margin.is_some(),
                renews: self.renew,
                forgotten: forgotten.collect::<Result<_, _>>()?,
                forgets_unlisted: self.forget.iter().any(|text| text == UNLISTED),
            },
            listener: Listener {
                nodes: self.listener.clone(),
                sslmode: self.listener_sslmode.clone(),
                ca: self.listener_ca.clone(),
                has_tls: self.connect.has_tls(),
            },
            lock_timeout: Duration::from_millis(self.lock_timeout),
            last_step: if self.no_switch {
                LastStep::Cap
            } else {
                LastStep::Switch
            },
        })
    }
}

/// Returns an address in the form that the shards record, which is `HOST:PORT/DATABASE`.
fn recorded_address(text: &str) -> Result<String, CliError> {
    let is_connection_string = text
        .split([':', '/'])
        .next()
        .is_some_and(|start| start.contains('='));
    if text.contains("://") || is_connection_string {
        return Ok(address(text, "--forget")?.to_string());
    }
    Ok(text.to_owned())
}

/// The JSON output.
#[derive(Debug, Serialize)]
struct Outcome<'a> {
    applied: bool,
    #[serde(flatten)]
    preview: &'a Preview,
}

pub(super) async fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let client = args.connect.client()?;
    let options = args.options()?;
    // The lock comes first, because another run would outdate the survey.
    let _exclusion = if args.dry_run {
        None
    } else {
        Some(Exclusion::acquire(&args.shards.addresses()?).await?)
    };
    let shards = args.shards.connect().await?;
    let mut surveys = read::surveys(&shards).await?;
    read::find_keys_in_cluster(&mut surveys, &client).await?;
    if args.native {
        for survey in &mut surveys {
            options.wanted.selection.include_named_sequences(survey);
        }
    }
    // An older node would ignore the cluster that a change names.
    client.cluster().await?.health()?;
    let mut plan = Plan::new(&shards, &surveys, &client, &options).await?;

    let preview = &plan.preview;
    // With JSON, a confirmed run prints only its result.
    if output.format() == Format::Text || args.dry_run || !args.yes {
        output.data(
            describe(preview),
            &Outcome {
                applied: false,
                preview,
            },
        )?;
    }
    if output.format() == Format::Text && plan.drops_sequences() {
        output.note(DROPPED_SEQUENCES);
    }
    findings::print("warning", &preview.warnings, output);
    if args.dry_run {
        if output.format() == Format::Text {
            output.note(UNTESTED);
        }
        return Ok(conclude(preview, output));
    }
    if !args.yes {
        let shards = counted(surveys.len(), "shard");
        let effect = format!("This changes {shards}, which must be all shards of these tables.");
        confirm(effect, output)?;
    }

    apply(&mut plan, &client, &options, output).await?;
    let preview = &plan.preview;
    output.data(
        summary(preview, options.last_step),
        &Outcome {
            applied: true,
            preview,
        },
    )?;
    Ok(conclude(preview, output))
}

/// Returns the last line of a finished run.
fn summary(preview: &Preview, last_step: LastStep) -> String {
    let count = |action| {
        let sequences = preview.sequences.iter();
        sequences.filter(|it| it.action == action).count()
    };
    let converted = counted(count(Action::Convert), "sequence");
    let shards = counted(preview.shards.len(), "shard");
    if last_step == LastStep::Cap {
        return format!(
            "{converted} prepared on {shards}; run the command without --no-switch before the \
             margins are used up"
        );
    }
    let sequences = format!(
        "{converted} converted, {} configured, {} unchanged on {shards}",
        count(Action::Configure),
        count(Action::None)
    );
    match preview.other_changes.len() {
        0 => sequences,
        others => format!("{sequences}, and {}", counted(others, "other change")),
    }
}

/// Prints the problems that the conversion leaves, and returns the exit code.
fn conclude(preview: &Preview, output: &Output) -> Exit {
    findings::print("problem", &preview.problems, output);
    if preview.problems.is_empty() {
        Exit::Ok
    } else {
        Exit::Conflict
    }
}

/// Applies the plan and prints its progress. After a failure, it states how far the run got.
async fn apply(
    plan: &mut Plan<'_>,
    client: &highwater_client::Client,
    options: &Options,
    output: &Output,
) -> Result<(), CliError> {
    let total = plan
        .preview
        .sequences
        .iter()
        .filter(|it| it.action != Action::None)
        .count();
    let state = RefCell::new("no key was changed".to_owned());
    let show = |text: &str| {
        if output.format() == Format::Text {
            output.note(text);
        }
    };
    let report = |progress: Progress<'_>| match progress {
        Progress::Recovering => show("recovering the marks from the shards"),
        Progress::Linking => show("connecting the shards to the cluster"),
        Progress::Rehearsing => show("rehearsing"),
        Progress::Sequence {
            name,
            number,
            action,
        } => {
            show(&format!("[{number}/{total}] {name}"));
            state.replace(unfinished(name, action));
        }
        Progress::Warning(warning) => findings::print("warning", slice::from_ref(warning), output),
        Progress::Problem(problem) => findings::note("problem", slice::from_ref(problem), output),
    };
    // The next run cannot find these problems once this run has raised marks or converted keys, so
    // they must be in the log even if this run is killed or fails.
    findings::note("problem", &plan.preview.problems, output);
    let result = apply::run(plan, client, options, report).await;
    if result.is_err() {
        findings::print("problem", &plan.preview.problems, output);
        show(&state.borrow());
    }
    Ok(result?)
}

/// Returns the advice after a failure during or after the work on this sequence.
fn unfinished(name: &SequenceName, action: Action) -> String {
    if action != Action::Convert {
        return "the conversion is unfinished; run the command again".to_owned();
    }
    format!(
        "the conversion is unfinished; run the command again soon, because the local sequences of \
         {name} may be capped"
    )
}

fn describe(preview: &Preview) -> String {
    let heading = [
        "KEY", "SEQUENCE", "FIRST ID", "USED", "SETTING", "ACTION", "CLUSTER",
    ];
    let (unchanged, changed): (Vec<_>, Vec<_>) = preview
        .sequences
        .iter()
        .partition(|it| it.action == Action::None);
    let mut table = String::new();
    if !changed.is_empty() {
        let rows = changed.into_iter().map(cells);
        table = rows.fold(Table::new().row(heading), Table::row).to_string();
    }
    let mut lines = Vec::new();
    if !unchanged.is_empty() || preview.sequences.is_empty() {
        lines.push(format!(
            "no change for {}",
            counted(unchanged.len(), "sequence")
        ));
    }
    lines.extend(other_changes(preview));
    let mut skipped: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for it in &preview.skipped {
        skipped.entry(it.reason).or_default().push(it.key.as_str());
    }
    for (reason, keys) in skipped {
        lines.push(format!("skipped {}: {reason}", findings::abridged(&keys)));
    }
    format!("{table}{}", lines.join("\n"))
}

/// Returns a line for each kind of change that the table does not show.
fn other_changes(preview: &Preview) -> Vec<String> {
    let mut subjects: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for OtherChange { kind, subject } in &preview.other_changes {
        subjects.entry(*kind).or_default().push(subject.as_str());
    }
    let line = |(kind, subjects): (Kind, Vec<&str>)| {
        let change = match kind {
            Kind::UpdateRoutines => "update the routines in",
            Kind::InstallFunction => "install the function",
            Kind::MoveStart => "move the START of",
            Kind::RemoveCap => "remove the cap of",
            Kind::ForgetShard => "forget the shard",
        };
        format!("will {change} {}", findings::abridged(&subjects))
    };
    subjects.into_iter().map(line).collect()
}

fn cells(planned: &Planned) -> [String; 7] {
    let keys: Vec<_> = planned.keys.iter().map(String::as_str).collect();
    let keys = match keys.as_slice() {
        [first, others @ ..] if others.len() > 1 => format!("{first} and {} more", others.len()),
        [] => "-".to_owned(),
        few => few.join(", "),
    };
    let first_id = match planned.increment {
        1 => planned.first_id.to_string(),
        increment => format!("{} (increment {increment})", planned.first_id),
    };
    let setting = match planned.mode {
        Some(Mode::ReserveMs(time)) => format!("reserve {}", duration(time)),
        Some(Mode::MaxAgeMs(time)) => format!("max age {}", duration(time)),
        Some(Mode::Native) => match planned.range_size {
            Some(size) => format!("native, {size} ids"),
            None => "native".to_owned(),
        },
        None => "none".to_owned(),
    };
    let action = match planned.action {
        Action::Convert => "convert",
        Action::Configure => "configure",
        Action::None => "none",
    };
    let used = format!("{:.2}%", planned.used_ratio * 100.0);
    let change = match planned.cluster_change {
        Change::Create => "create",
        Change::Recreate => "recreate",
        Change::Join => "join",
        Change::Advance => "advance",
        Change::None => "-",
    };
    [
        printable(keys),
        planned.sequence.to_string(),
        first_id,
        used,
        setting,
        action.to_owned(),
        change.to_owned(),
    ]
}

/// Formats milliseconds exactly, as a flag accepts them.
fn duration(time_ms: u64) -> String {
    let units = [(HOUR_MS, "h"), (MINUTE_MS, "m"), (SECOND_MS, "s")];
    let unit = units
        .into_iter()
        .find(|(size, _)| time_ms.is_multiple_of(*size));
    let (size, name) = unit.unwrap_or((1, "ms"));
    format!("{}{name}", time_ms / size)
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let name = format!("{text}name").parse::<SequenceName>();
    name.map(|_| text.to_owned())
        .map_err(|error| error.to_string())
}

/// Returns a parser for a duration within these limits.
fn milliseconds(min: u64, max: u64) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let parsed = parse_duration(text).map_err(|error| error.to_string())?;
        let time = u64::try_from(parsed.as_millis()).ok();
        let time = time.filter(|time| (min..=max).contains(time));
        time.ok_or_else(|| format!("use a time from {} to {}", duration(min), duration(max)))
    }
}
