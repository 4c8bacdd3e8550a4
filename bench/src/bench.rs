//! What all measurements of a run share: where the servers' data is, what was granted so far, and the samples.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;

use crate::checker::{Marks, Received};
use crate::error::BenchError;
use crate::load::{Observations, Workers};
use crate::measured::Window;
use crate::peers::Offer;
use crate::process::Server;
use crate::report::data::{Load, Sample, Work};
use crate::usage::Meter;

/// Shorter than the silence after which nodes elect another leader.
const TURN: Duration = Duration::from_millis(100);

/// A run that goes on.
pub(crate) struct Bench {
    pub(crate) directory: PathBuf,
    /// Of each counter.
    marks: BTreeMap<&'static str, Marks>,
    /// How many grants were judged.
    pub(crate) verified: u64,
    pub(crate) samples: Vec<Sample>,
    /// How long each load runs before it is measured, and then.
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

    /// Judges everything that workers received from what was offered.
    ///
    /// # Errors
    /// Where a grant is not unique and rising.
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

    /// Measures one load and keeps its sample.
    ///
    /// # Errors
    /// Where no worker can begin, or a grant is not unique and rising.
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

    /// Measures two loads that take turns, each for so many times as long as others, and keeps their samples. A machine whose speed
    /// changes by the second is then the same for both. Servers stand still outside their turns, with all that they do beside grants.
    ///
    /// # Errors
    /// As [`Self::load`].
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

/// What a load asks for, and of whom.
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

/// A load that goes on, and what of it was measured so far.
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

    /// All of a turn counts: what fell due meanwhile is done at its beginning.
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

/// Reads on a thread of its own: meanwhile the workers go on.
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
        what.push_str(", saving");
    }
    let faults: u64 = load.faults.values().sum();
    format!(
        "round {} · {what} · c={} · {:.0}/s · p50 {:.3} ms · p99 {:.3} ms · CPU {:.1} µs · others {:.0} % · faults {faults}",
        load.round,
        work.workers,
        load.grants_per_second,
        load.p50_us / 1000.0,
        load.p99_us / 1000.0,
        load.server_cpu_us,
        load.others_busy * 100.0,
    )
}

/// Writes a line for whoever watches.
pub(crate) fn log_progress(line: &str) {
    // Nobody may watch any more; the samples are kept all the same.
    let _written = writeln!(std::io::stderr(), "{line}");
}
