//! State shared by all measurements of one part of a run: the servers' data directory, the highest
//! values granted so far, and the results.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::checker::{Marks, Received};
use crate::disk::Disk;
use crate::error::BenchError;
use crate::load::{Observations, Workers};
use crate::machine;
use crate::measurement::Window;
use crate::peers::Offer;
use crate::plan::Plan;
use crate::process::Server;
use crate::report::data::{Load, Results, Sample, Work};
use crate::usage::Meter;

/// The length of one time slice. It is shorter than the election timeout, so pausing the servers
/// causes no election.
const TURN: Duration = Duration::from_millis(100);

/// A part of a run that is in progress.
pub(crate) struct Bench<'p> {
    pub(crate) plan: &'p Plan,
    pub(crate) directory: PathBuf,
    /// The disk of the Highwater and Redis nodes that are created next.
    pub(crate) disk: Disk,
    /// The highest values received so far, by counter.
    marks: BTreeMap<&'static str, Marks>,
    begun: Instant,
    results: Results,
}

impl<'p> Bench<'p> {
    pub(crate) fn new(plan: &'p Plan, directory: &Path) -> Result<Self, BenchError> {
        Ok(Self {
            plan,
            directory: directory.to_owned(),
            disk: Disk::Real,
            marks: BTreeMap::new(),
            begun: Instant::now(),
            results: Results {
                about: machine::about(plan, directory)?,
                seconds: 0,
                verified: 0,
                failures: Vec::new(),
                samples: Vec::new(),
            },
        })
    }

    pub(crate) fn finish(mut self) -> Results {
        self.results.seconds = self.begun.elapsed().as_secs();
        self.results
    }

    pub(crate) fn record(&mut self, sample: Sample) {
        self.results.samples.push(sample);
    }

    pub(crate) fn results(&self) -> &Results {
        &self.results
    }

    pub(crate) fn record_version(&mut self, name: &str, version: &str) {
        let versions = &mut self.results.about.versions;
        versions.insert(format!("{name} {version}"));
    }

    /// Returns the value of `result`, or records its error, which fails the run at its end.
    pub(crate) fn record_failure<T>(&mut self, result: Result<T, BenchError>) -> Option<T> {
        if let Err(error) = &result {
            let message = error.with_causes();
            log_progress(&format!("FAILED: {message}"));
            let first_line = message.lines().next().unwrap_or_default();
            self.results.failures.push(first_line.to_owned());
        }
        result.ok()
    }

    /// Checks all grants that the workers received from `offer`, and returns their number. Fails if
    /// any grant overlaps another or is out of order.
    pub(crate) fn check(
        &mut self,
        offer: &Offer,
        received: &mut [Received],
    ) -> Result<u64, BenchError> {
        let marks = self.marks.entry(offer.counter).or_default();
        let subject = offer.subject;
        let checked = marks.check(received);
        checked.map_err(|findings| BenchError::InvalidGrants { subject, findings })?;
        let grants = u64::try_from(received.len()).unwrap_or(u64::MAX);
        self.results.verified += grants;
        Ok(grants)
    }

    /// Forgets the values received so far, because a new cluster starts its sequences again.
    pub(crate) fn reset_marks(&mut self) {
        self.marks.clear();
    }

    /// Runs a load without recording a sample. Checks its grants and returns their number.
    pub(crate) async fn count_grants(
        &mut self,
        offer: &Offer,
        workers: usize,
        time: Duration,
    ) -> Result<u64, BenchError> {
        let workers = offer.start_workers(workers).await?;
        workers.run_for(time).await;
        self.check(offer, &mut workers.stop().await.received)
    }

    /// Measures one load, checks its grants and records its sample.
    pub(crate) async fn load(
        &mut self,
        spec: LoadSpec<'_>,
        measured: Duration,
        round: u32,
    ) -> Result<(), BenchError> {
        let warm = self.plan.warm();
        let mut load = ActiveLoad::start(spec, &self.directory).await?;
        load.workers.run_for(warm).await;
        let begin_ns = load.workers.now_ns();
        let begin = read(&load.meter, Meter::read).await?;
        load.workers.run_for(measured).await;
        let end_ns = load.workers.now_ns();
        let end = read(&load.meter, Meter::read).await?;
        load.window.add(begin_ns..end_ns, end.since(&begin));
        let (window, seen) = load.stop().await?;
        self.record_sample(spec, &window, seen, round)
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
        let warm = self.plan.warm();
        let measured = self.plan.measured();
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
        for (spec, (window, seen)) in stopped {
            self.record_sample(spec, &window, seen, round)?;
        }
        Ok(())
    }

    fn record_sample(
        &mut self,
        spec: LoadSpec<'_>,
        window: &Window,
        mut seen: Observations,
        round: u32,
    ) -> Result<(), BenchError> {
        self.check(spec.offer, &mut seen.received)?;
        let load = window.sample(round, spec.work, seen);
        log_progress(&line(&load));
        self.record(Sample::Load(load));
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

impl<'a> LoadSpec<'a> {
    pub(crate) fn new(offer: &'a Offer, workers: usize, servers: &'a [Server]) -> Self {
        let work = Work {
            leases: offer.leases,
            follower: offer.follower,
            ..Work::plain(offer.subject, workers)
        };
        Self {
            offer,
            work,
            servers,
        }
    }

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
    async fn start(spec: LoadSpec<'_>, directory: &Path) -> Result<Self, BenchError> {
        Ok(Self {
            workers: spec.offer.start_workers(spec.work.workers).await?,
            meter: Arc::new(Meter::new(spec.servers, directory)),
            window: Window::default(),
        })
    }

    /// Runs the load for one time slice. The whole slice is measured, because work that fell due
    /// during the pause runs at its start.
    async fn take_turn(&mut self, spec: LoadSpec<'_>) -> Result<(), BenchError> {
        let begin = read(&self.meter, Meter::read).await?;
        let begin_ns = self.workers.now_ns();
        spec.signal(Signal::CONT)?;
        self.workers.run_for(TURN).await;
        spec.signal(Signal::STOP)?;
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

/// Creates a runtime whose tasks all run on the calling thread.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(BenchError::file("the async runtime", "start"))
}

/// Reads the meter on a blocking thread so that the workers keep running.
async fn read<T: Send + 'static>(
    meter: &Arc<Meter>,
    figure: fn(&Meter) -> T,
) -> Result<T, BenchError> {
    let meter = Arc::clone(meter);
    let read = tokio::task::spawn_blocking(move || figure(&meter)).await;
    read.map_err(|error| BenchError::file("/proc", "read")(error.into()))
}

fn line(load: &Load) -> String {
    let work = load.work;
    let mut title = work.subject.title().to_owned();
    if work.leases > 1 {
        title.push_str(&format!(", {} leases", work.leases));
    }
    if work.sequences > 1 {
        title.push_str(&format!(", {} sequences", work.sequences));
    }
    if work.follower {
        title.push_str(", at a follower");
    }
    if work.saving {
        title.push_str(", during snapshots");
    }
    let faults: u64 = load.faults.values().sum();
    format!(
        "round {} · {title} · c={} · {:.0}/s · p50 {:.3} ms · p99 {:.3} ms · CPU {:.1} µs · other CPU {:.0}% · errors {faults}",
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
