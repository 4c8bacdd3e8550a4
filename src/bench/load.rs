//! Runs the load: one task per client, each with one request in flight, plus a scheduler thread in
//! an open loop.

use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use highwater_client::{ClientError, FenceReason};
use highwater_common::sequence::{RangeCount, SequenceName};
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, consume_budget};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::arrivals::{ArrivalKind, Arrivals, Rate};
use super::report::{LoadReport, Verdict, rounded};
use super::source::Source;
use super::tally::{Progress, Request, Tally};

/// The interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The parameters of a load run.
#[derive(Debug, Clone)]
pub(crate) struct LoadPlan {
    pub(crate) sequence: SequenceName,
    /// Values per request.
    pub(crate) count: RangeCount,
    /// Whether the clients are [`Source::Buffer`] rather than [`Source::Leases`].
    pub(crate) buffered: bool,
    pub(crate) mode: LoadMode,
    /// The initial period, whose requests are verified but not measured.
    pub(crate) warmup: Duration,
    /// The length of the measured period after the warm-up.
    pub(crate) duration: Duration,
    /// How long after the end of an open-loop run overdue requests may still be sent.
    pub(crate) grace_period: Duration,
}

/// How requests are scheduled.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LoadMode {
    /// Closed loop: each client sends its next request when it receives a response.
    Closed,
    /// Open loop: requests are due on a fixed schedule, and any free client sends them.
    Open(Rate, ArrivalKind),
}

/// The report of a run and the last error that a client saw.
#[derive(Debug)]
pub(crate) struct LoadResult {
    pub(crate) report: LoadReport,
    pub(crate) last_error: Option<ClientError>,
}

/// Runs the load with one client per source, and calls `on_progress` periodically. On SIGINT it
/// stops early and returns the results so far.
pub(crate) async fn run_load(
    plan: &LoadPlan,
    sources: Vec<Source>,
    on_progress: &dyn Fn(Progress),
) -> LoadResult {
    let started_at = Instant::now();
    let run = Arc::new(Run::new(plan.clone(), started_at));
    let count = sources.len();
    let mut tasks = JoinSet::new();
    let schedule = match plan.mode {
        LoadMode::Closed => None,
        LoadMode::Open(rate, kind) => {
            let (sender, receiver) = mpsc::unbounded_channel();
            let run = Arc::clone(&run);
            let arrivals = Arrivals::new(rate, kind);
            tasks.spawn_blocking(move || run.run_scheduler(arrivals, &sender));
            Some(Arc::new(tokio::sync::Mutex::new(receiver)))
        }
    };
    for source in sources {
        let run = Arc::clone(&run);
        let schedule = schedule.clone();
        tasks.spawn(async move {
            run.run_client(&source, schedule.as_deref()).await;
            let unused = source.close().await;
            run.tally().unused += unused;
        });
    }
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    loop {
        tokio::select! {
            joined = tasks.join_next() => match joined {
                None => break,
                Some(Ok(())) => {}
                Some(Err(ended)) => resume_unwind(ended.into_panic()),
            },
            _ = ticks.tick() => {
                let progress = run.tally().progress(started_at.elapsed());
                on_progress(progress);
            }
            _ = &mut interrupted, if !run.is_stopped() => run.stopped.store(true, Ordering::Relaxed),
        }
    }
    run.result(count)
}

type Schedule = tokio::sync::Mutex<mpsc::UnboundedReceiver<Instant>>;

/// The state that all clients share.
struct Run {
    plan: LoadPlan,
    started_at: Instant,
    tally: Mutex<Tally>,
    stopped: AtomicBool,
}

impl Run {
    fn new(plan: LoadPlan, started_at: Instant) -> Self {
        Self {
            started_at,
            tally: Mutex::new(Tally::new(started_at + plan.warmup)),
            stopped: AtomicBool::new(false),
            plan,
        }
    }

    fn end_time(&self) -> Instant {
        self.started_at + self.plan.warmup + self.plan.duration
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    fn is_over(&self) -> bool {
        self.is_stopped() || self.end_time() <= Instant::now()
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        // Poisoning can be ignored: a panic in any task ends the run.
        self.tally.lock().ignore_poison()
    }

    /// Sends each request's due time to the clients when that time arrives.
    ///
    /// Runs on its own thread, because the runtime's timers fire up to 1 ms late and that error
    /// would dominate the measured latency.
    fn run_scheduler(&self, arrivals: Arrivals, schedule: &mpsc::UnboundedSender<Instant>) {
        for due in arrivals {
            let due = self.started_at + due;
            if self.end_time() <= due {
                return;
            }
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if self.is_stopped() || schedule.send(due).is_err() {
                return;
            }
        }
    }

    /// Runs one client until the run ends.
    async fn run_client(&self, source: &Source, schedule: Option<&Schedule>) {
        let mut last = None;
        loop {
            // A buffered id is ready immediately, so without this yield one client would starve the
            // others.
            consume_budget().await;
            let turn = match schedule {
                None if self.is_over() => return,
                None => None,
                Some(schedule) => match next(schedule).await {
                    None => return,
                    due => due,
                },
            };
            let sent_at = Instant::now();
            let due = turn.unwrap_or(sent_at);
            if self.is_stopped() || self.end_time() + self.plan.grace_period < sent_at {
                self.tally().record_unsent(due);
                continue;
            }
            let floor = source.order_floor(last, &self.tally().verifier);
            let Some(answer) = source.take().await else {
                return;
            };
            let latency = due.elapsed();
            last = answer.as_ref().map_or(last, |range| Some(range.last()));
            let request = Request {
                due,
                sent_at,
                floor,
            };
            let is_repeat = matches!(
                answer,
                Err(ClientError::Fenced {
                    reason: FenceReason::NotAbove { .. },
                    ..
                })
            );
            self.tally().record_response(request, latency, answer);
            // Every later call returns the same grant, which the verifier would count again.
            if is_repeat {
                return;
            }
        }
    }

    fn result(&self, clients: usize) -> LoadResult {
        let plan = &self.plan;
        let mut tally = self.tally();
        let counted_from = self.started_at + plan.warmup;
        // The last response of an open loop may arrive before the planned end.
        let time_min = if self.is_stopped() {
            Duration::ZERO
        } else {
            plan.duration
        };
        let seconds = counted_from.elapsed().max(time_min).as_secs_f64();
        let per_second = |count: u64| {
            if seconds > 0.0 {
                rounded(count as f64 / seconds)
            } else {
                0.0
            }
        };
        let found = tally.verifier.violations().clone();
        let violation_count = found.duplicates + found.order_violations + tally.fenced;
        let (rate, arrivals) = match plan.mode {
            LoadMode::Closed => (None, None),
            LoadMode::Open(rate, kind) => (Some(rate), Some(kind)),
        };
        let figures = LoadReport {
            sequence: plan.sequence.clone(),
            count: plan.count.get(),
            clients,
            buffered: plan.buffered,
            rate,
            arrivals,
            warmup_seconds: plan.warmup.as_secs_f64(),
            seconds: rounded(seconds),
            grants: tally.grants,
            ids: tally.ids,
            grants_per_second: per_second(tally.grants),
            ids_per_second: per_second(tally.ids),
            latency_us: tally.latency(),
            late: tally.late,
            unsent: tally.unsent,
            unused: plan.buffered.then_some(tally.unused),
            errors: tally.errors.clone(),
            verdict: if violation_count == 0 {
                Verdict::Holds
            } else {
                Verdict::Violated
            },
            duplicates: found.duplicates,
            order_violations: found.order_violations,
            fenced: tally.fenced,
            violation: found.first,
            compared: None,
        };
        LoadResult {
            report: figures,
            last_error: tally.last_error.take(),
        }
    }
}

/// Waits for the due time of the next request. Waiting clients are served in FIFO order.
async fn next(schedule: &Schedule) -> Option<Instant> {
    schedule.lock().await.recv().await
}
