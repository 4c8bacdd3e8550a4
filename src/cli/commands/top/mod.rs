//! `highwater top`: a live view of the cluster in the terminal. With `--json`, it prints one object
//! per refresh.

mod draw;
mod events;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::num::NonZeroU32;
use std::time::Duration;

use highwater_client::{Client, ClientError, Consistency, ListQuery};
use highwater_common::exhaustion::sort_by_urgency;
use highwater_common::sequence::SequenceName;
use highwater_common::wire::{
    ClusterBody, HealthProblemKind, HealthVerdict, MemberBody, SequenceBody,
};
use highwater_harness::interrupted;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use serde::Serialize;
use tokio::runtime::Runtime;
use tokio::sync::watch::{Receiver, Sender, channel};
use tokio::time::{Instant, sleep_until};

use crate::cli::args::{Connect, parse_duration};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Format, Output, PipeState};
use crate::cli::pin::{ClusterPin, MismatchWarning};
use crate::cli::screen::Screen;

const EXAMPLES: &str = "\
Examples:
  highwater top
  highwater top --url http://127.0.0.1:7102
  highwater top --prefix orders
  highwater top --interval 10s --json >> cluster.ndjson
  highwater top --json | head -n 1

Press q or Ctrl-C to quit. With --json, prints one JSON object per refresh.
Each node also serves a status page at its API address.";

/// The largest page size that nodes accept.
const PAGE: NonZeroU32 = NonZeroU32::new(1_000).unwrap();
/// Number of sequences kept. More than a screen has lines.
const SHOWN_MAX: usize = 100;
/// Number of load samples kept. More than a chart has columns.
const LOADS_MAX: usize = 300;
/// How long a refresh waits for current sequences if the responding node has a stalled disk. It
/// then shows that node's sequences.
/// Test: `commands_report_the_real_state_through_a_former_leader_with_a_hung_disk`.
const CURRENT_LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum refresh interval. Each refresh queries all members.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Time between refreshes, at least 100ms
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_interval)]
    interval: Duration,
    /// Show only sequences whose names start with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<SequenceName>,
    #[command(flatten)]
    connect: Connect,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text).map_err(|error| error.to_string())?;
    if interval < INTERVAL_MIN {
        return Err(format!("{text} is too short: the minimum is 100ms"));
    }
    Ok(interval)
}

/// The state of the cluster at one refresh.
#[derive(Debug, Clone, Serialize)]
struct Sample {
    #[serde(rename = "cluster")]
    status: ClusterBody,
    /// Closest to exhaustion first.
    sequences: Vec<SequenceBody>,
    /// Whether the node cannot estimate the counters' time left yet.
    #[serde(skip)]
    estimates_pending: bool,
}

/// Polls the cluster for samples.
struct Poller {
    client: Client,
    prefix: Option<SequenceName>,
}

impl Poller {
    fn new(client: Client, prefix: Option<SequenceName>) -> Self {
        Self { client, prefix }
    }

    async fn sample(&self) -> Result<Sample, ClientError> {
        // Use local reads, so that the display also works without a leader.
        let reads = self.client.reads(Consistency::Local);
        let page = ListQuery {
            prefix: self.prefix.clone(),
            limit: Some(PAGE),
            ..ListQuery::default()
        };
        let (status, mut listed) =
            tokio::try_join!(self.client.cluster(), reads.list_sequences(&page))?;
        if is_responder_left_behind(&status) {
            // That node rejects this read, which moves the client to another one.
            let page = &page;
            let read = |client: Client| async move {
                let reads = client.reads(Consistency::Linearizable);
                reads.list_sequences(page).await
            };
            if let Some(Ok(current)) = self.client.read_within(CURRENT_LIST_TIMEOUT, read).await {
                listed = current;
            }
        }
        let mut known = Vec::new();
        if listed.next.is_some() {
            known = reads
                .closest_to_exhaustion(self.prefix.as_ref(), SHOWN_MAX)
                .await?;
        }
        known.extend(listed.sequences);
        Ok(Sample {
            status,
            sequences: sort_by_exhaustion(known.into_iter(), self.prefix.as_ref()),
            estimates_pending: listed.estimates_pending,
        })
    }
}

/// Returns whether the responding node has a stalled disk while the other nodes keep granting.
fn is_responder_left_behind(status: &ClusterBody) -> bool {
    let Ok(health) = status.health() else {
        return false;
    };
    let problems = health.problems.iter();
    let mut own = problems.filter(|problem| problem.node == Some(status.node));
    own.any(|problem| problem.is(HealthProblemKind::DiskStalled))
        && health.verdict != HealthVerdict::Unavailable
}

/// Sorts the active sequences, closest to exhaustion first, and keeps `SHOWN_MAX` of them.
/// If a name appears twice, the later entry wins.
fn sort_by_exhaustion(
    known: impl Iterator<Item = SequenceBody>,
    prefix: Option<&SequenceName>,
) -> Vec<SequenceBody> {
    let known = known.map(|sequence| (sequence.sequence.clone(), sequence));
    let known: BTreeMap<SequenceName, SequenceBody> = known.collect();
    let mut sequences: Vec<SequenceBody> = known.into_values().collect();
    sequences.retain(|sequence| !sequence.retired);
    sort_by_urgency(&mut sequences);
    first_with_match(&sequences, SHOWN_MAX, prefix)
        .cloned()
        .collect()
}

/// Returns the first `count` sequences. If those lack the sequence whose whole name is `prefix`, it
/// takes the last place, because no longer prefix could find it.
fn first_with_match<'a>(
    sequences: &'a [SequenceBody],
    count: usize,
    prefix: Option<&SequenceName>,
) -> impl Iterator<Item = &'a SequenceBody> + use<'a> {
    let mut omitted = sequences.iter().skip(count);
    let exact_match = omitted.find(|sequence| Some(&sequence.sequence) == prefix);
    let others = count.saturating_sub(usize::from(exact_match.is_some()));
    sequences.iter().take(others).chain(exact_match).take(count)
}

/// Returns a member's grants per second, or `None` if its status is unknown.
fn grant_rate(status: &ClusterBody, member: &MemberBody) -> Option<f64> {
    let rates = status.rates.iter().find(|rates| rates.node == member.id)?;
    Some(rates.exact_grants_per_second)
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let poller = Poller::new(args.connect.quiet_unpinned_client()?, args.prefix.clone());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|source| CliError::Runtime { source })?;
    if output.format() == Format::Json {
        runtime.block_on(args.print(poller, output))?;
    } else {
        args.show(poller, &runtime)?;
        // Do not wait for an in-flight poll.
        runtime.shutdown_background();
    }
    Ok(Exit::Ok)
}

impl Args {
    /// Prints samples as JSON until standard output is closed.
    async fn print(&self, poller: Poller, output: &Output) -> Result<(), CliError> {
        let mut warning = MismatchWarning::new(self.connect.pin(), output);
        loop {
            let next = Instant::now() + self.interval;
            let sample = poller.sample().await?;
            sample.status.health()?;
            warning.observe(&sample.status.cluster);
            if output.line(&sample)? == PipeState::Closed {
                return Ok(());
            }
            sleep_until(next).await;
        }
    }

    /// Displays samples in the terminal until the user quits or a signal arrives.
    fn show(&self, poller: Poller, runtime: &Runtime) -> Result<(), CliError> {
        let entered = runtime.enter();
        // Install the signal handlers before entering raw mode, so that a signal cannot leave the
        // terminal in that mode.
        let interrupted = interrupted();
        drop(entered);
        let screen = Screen::enter().ok_or_else(|| {
            CliError::usage(
                "top requires a terminal; use --json to print one JSON object per refresh",
            )
        })?;
        let (updates, dashboard) = channel(Dashboard {
            pin: self.connect.pin().clone(),
            prefix: self.prefix.clone(),
            ..Dashboard::default()
        });
        let client = poller.client.clone();
        let interval = self.interval;
        runtime.spawn(async move {
            tokio::select! {
                () = interrupted => {}
                () = poll_loop(poller, interval, &updates) => {}
                () = events::follow(&client, interval, &updates) => {}
            }
        });
        event_loop(screen, &dashboard).map_err(|source| CliError::Output { source })
    }
}

/// The state that the screen displays.
#[derive(Debug, Clone, Default)]
struct Dashboard {
    pin: ClusterPin,
    prefix: Option<SequenceName>,
    sample: Option<Sample>,
    /// The error from the latest poll, if it failed.
    last_error: Option<String>,
    /// The load at recent refreshes, newest first.
    loads: VecDeque<Load>,
    /// Newest first.
    events: VecDeque<String>,
}

/// The combined load of all nodes.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    grants_per_second: f64,
    /// The highest p99 latency of any node.
    p99: Duration,
}

impl Dashboard {
    fn add(&mut self, sample: Sample) {
        let members = || sample.status.members.iter();
        let rates = members().filter_map(|member| grant_rate(&sample.status, member));
        let p99 =
            members().filter_map(|member| Duration::try_from_secs_f64(member.p99_ms? / 1e3).ok());
        self.loads.push_front(Load {
            grants_per_second: rates.fold(0.0, |sum, rate| sum + rate),
            p99: p99.max().unwrap_or_default(),
        });
        self.loads.truncate(LOADS_MAX);
        self.sample = Some(sample);
        self.last_error = None;
    }
}

async fn poll_loop(poller: Poller, interval: Duration, updates: &Sender<Dashboard>) {
    let mut has_members = false;
    loop {
        let next = Instant::now() + interval;
        let sample = poller.sample().await;
        let succeeded = sample.is_ok();
        updates.send_modify(|dashboard| match sample {
            Ok(sample) => dashboard.add(sample),
            Err(error) => dashboard.last_error = Some(error.to_string()),
        });
        if succeeded && !has_members {
            // Learn the other members' addresses, so that the display outlives the node in `--url`.
            has_members = poller.client.learn_members().await.is_ok();
        }
        sleep_until(next).await;
    }
}

fn event_loop(mut screen: Screen, dashboard: &Receiver<Dashboard>) -> io::Result<()> {
    // The channel closes when a signal stops the polling task.
    while dashboard.has_changed().is_ok() {
        let now = dashboard.borrow().clone();
        screen.draw(|frame, colours| draw::draw(frame, &now, colours))?;
        if screen.keys()?.into_iter().any(is_quit_key) {
            break;
        }
    }
    Ok(())
}

/// Returns whether the key quits. In raw mode, Ctrl-C arrives as a key press instead of a signal.
fn is_quit_key(key: KeyEvent) -> bool {
    match key.code {
        KeyCode::Char('c' | 'd') => key.modifiers.contains(KeyModifiers::CONTROL),
        KeyCode::Char('q') | KeyCode::Esc => true,
        _ => false,
    }
}
