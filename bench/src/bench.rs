//! State shared by all measurements of a run: the servers' data directory, the highest values
//! granted so far, and the samples.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;

use crate::checker::{Marks, Received};
use crate::error::BenchError;
use crate::load::{Observations, Workers};
use crate::measurement::Window;
use crate::peers::Offer;
use crate::process::Server;
use crate::report::data::{Load, Sample, Work};
use crate::usage::Meter;

/// The length of one time slice. It is shorter than the election timeout, so pausing the servers
/// causes no election.
const TURN: Duration = Duration::from_millis(100);

/// A benchmark run in progress.
pub(crate) struct Bench {
    pub(crate) directory: PathBuf,
    /// The highest values received so far, by counter.
    marks: BTreeMap<&'static str, Marks>,
    /// The number of grants checked.
    pub(crate) verified: u64,
    pub(crate) samples: Vec<Sample>,
    /// The warm-up time and the measurement time of each load.
    times: (Duration, Duration),
}

impl Bench {
    pub(crate) fn new(directory: &Path, warm: Duration, measured: Duration) -> Self {
        Self {
            directory: directory.to_owned(),
            marks: BTreeMap::new(),
            verified: 0,
            samples: Vec::new(),
            times: (warm, measured),
        }
    }

    /// Checks all grants that the workers received from `offer`. Fails if any grant overlaps
    /// another or is out of order.
    pub(crate) fn check(
        &mut self,
        offer: &Offer,
        received: &mut [Received],
    ) -> Result<(), BenchError> {
        self.verified += u64::try_from(received.len()).unwrap_or(u64::MAX);
        let checked = self.marks.entry(offer.counter).or_default().check(received);
        let subject = offer.subject;
        checked.map_err(|findings| BenchError::InvalidGrants { subject, findings })
    }

    /// Measures one load, checks its grants and records its sample.
    pub(crate) async fn load(&mut self, asked: LoadSpec<'_>, round: u32) -> Result<(), BenchError> {
        let (warm, measured) = self.times;
        let mut load = ActiveLoad::start(asked, &self.directory).await?;
        load.workers.run_for(warm).await;
        let begin_ns = load.workers.now_ns();
        let begin = read(&load.meter, Meter::read).await?;
        load.workers.run_for(measured).await;
        let end_ns = load.workers.now_ns();
        let end = read(&load.meter, Meter::read).await?;
        load.window.add(begin_ns..end_ns, end.since(&begin));
        let (window, seen) = load.stop().await?;
        self.record_sample(asked, &window, seen, round)
    }

    /// Measures two loads in alternating time slices and records their samples. Each runs `longer`
    /// times as long as a normal load.
    ///
    /// Alternating exposes both loads equally to second-by-second changes in machine speed. Servers
    /// are paused outside their slices, so their background work does not affect the other load.
    pub(crate) async fn loads_in_turns(
        &mut self,
        [one, other]: [LoadSpec<'_>; 2],
        longer: u32,
        round: u32,
    ) -> Result<(), BenchError> {
        let (warm, measured) = self.times;
        let mut first = ActiveLoad::start(one, &self.directory).await?;
        let mut second = ActiveLoad::start(other, &self.directory).await?;
        second.workers.run_for(warm).await;
        let both = |signal| one.signal(signal).and_then(|()| other.signal(signal));
        both(Signal::STOP)?;
        for _ in 0..(measured * longer).as_millis().div_ceil(TURN.as_millis()) {
            first.take_turn(one).await?;
            second.take_turn(other).await?;
        }
        both(Signal::CONT)?;
        let stopped = [(one, first.stop().await?), (other, second.stop().await?)];
        for (asked, (window, seen)) in stopped {
            self.record_sample(asked, &window, seen, round)?;
        }
        Ok(())
    }

    fn record_sample(
        &mut self,
        asked: LoadSpec<'_>,
        window: &Window,
        mut seen: Observations,
        round: u32,
    ) -> Result<(), BenchError> {
        self.check(asked.offer, &mut seen.received)?;
        let load = window.sample(round, asked.work, seen);
        log_progress(&line(&load));
        self.samples.push(Sample::Load(load));
        Ok(())
    }
}

/// The description of a load: the operation, its parameters and the servers under test.
#[derive(Clone, Copy)]
pub(crate) struct LoadSpec<'a> {
    pub(crate) offer: &'a Offer,
    pub(crate) work: Work,
    pub(crate) servers: &'a [Server],
}

impl LoadSpec<'_> {
    fn signal(self, signal: Signal) -> Result<(), BenchError> {
        self.servers
            .iter()
            .try_for_each(|server| server.signal(signal))
    }
}

/// A load in progress and its measurements so far.
struct ActiveLoad {
    workers: Workers,
    meter: Arc<Meter>,
    window: Window,
}

impl ActiveLoad {
    async fn start(asked: LoadSpec<'_>, directory: &Path) -> Result<Self, BenchError> {
        let subject = asked.work.subject;
        let workers = Workers::start(Arc::clone(&asked.offer.source), asked.work.workers).await;
        Ok(Self {
            workers: workers.map_err(|fault| BenchError::Worker { subject, fault })?,
            meter: Arc::new(Meter::new(asked.servers, directory)),
            window: Window::default(),
        })
    }

    /// Runs the load for one time slice. The whole slice is measured, because work that fell due
    /// during the pause runs at its start.
    async fn take_turn(&mut self, asked: LoadSpec<'_>) -> Result<(), BenchError> {
        let begin = read(&self.meter, Meter::read).await?;
        let begin_ns = self.workers.now_ns();
        asked.signal(Signal::CONT)?;
        self.workers.run_for(TURN).await;
        asked.signal(Signal::STOP)?;
        let end_ns = self.workers.now_ns();
        let end = read(&self.meter, Meter::read).await?;
        self.window.add(begin_ns..end_ns, end.since(&begin));
        Ok(())
    }

    async fn stop(mut self) -> Result<(Window, Observations), BenchError> {
        self.window.memory = read(&self.meter, Meter::memory).await?;
        Ok((self.window, self.workers.stop().await))
    }
}

/// Reads the meter on a blocking thread so that the workers keep running.
async fn read<T: Send + 'static>(
    meter: &Arc<Meter>,
    what: fn(&Meter) -> T,
) -> Result<T, BenchError> {
    let meter = Arc::clone(meter);
    let read = tokio::task::spawn_blocking(move || what(&meter)).await;
    read.map_err(|error| BenchError::file("/proc", "read")(error.into()))
}

fn line(load: &Load) -> String {
    let work = load.work;
    let mut what = work.subject.title().to_owned();
    if 1 < work.leases {
        what.push_str(&format!(", {} leases", work.leases));
    }
    if 1 < work.existing {
        what.push_str(&format!(
            ", {} of {} sequences",
            work.sequences, work.existing
        ));
    }
    if work.saving {
        what.push_str(", during snapshots");
    }
    let faults: u64 = load.faults.values().sum();
    format!(
        "round {} · {what} · c={} · {:.0}/s · p50 {:.3} ms · p99 {:.3} ms · CPU {:.1} µs · other CPU {:.0}% · errors {faults}",
        load.round,
        work.workers,
        load.grants_per_second,
        load.p50_us / 1000.0,
        load.p99_us / 1000.0,
        load.server_cpu_us,
        load.others_busy * 100.0,
    )
}

/// Writes a progress line to standard error.
pub(crate) fn log_progress(line: &str) {
    // Ignore a closed standard error: the samples are still recorded.
    let _written = writeln!(std::io::stderr(), "{line}");
}
