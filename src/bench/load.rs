//! The load itself: clients that lease, each one request at a time, and what tells them when.

use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinSet, consume_budget};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::arrivals::{ArrivalKind, Arrivals, Rate};
use super::figures::{LoadReport, Verdict, rounded};
use super::source::Source;
use super::tally::{Progress, Request, Tally};
use crate::client::ClientError;
use crate::sequence::{RangeCount, SequenceName};

/// How often it is told how it goes.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// What is to be asked of a cluster.
#[derive(Debug, Clone)]
pub(crate) struct LoadPlan {
    pub(crate) sequence: SequenceName,
    /// Values each time.
    pub(crate) count: RangeCount,
    /// Where they are from, as each [`Source`] has it.
    pub(crate) buffered: bool,
    pub(crate) mode: LoadMode,
    /// Requests of the first so much time count for nothing.
    pub(crate) warmup: Duration,
    /// How long they count then.
    pub(crate) duration: Duration,
    /// Requests of an open loop that are still unsent so long after the end stay so.
    pub(crate) grace_period: Duration,
}

/// When requests are sent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LoadMode {
    /// Each client's next one when its last is answered.
    Closed,
    /// At times of their own, by whichever client is free.
    Open(Rate, ArrivalKind),
}

/// What a run came to, and the last error there was.
#[derive(Debug)]
pub(crate) struct LoadResult {
    pub(crate) report: LoadReport,
    pub(crate) last_error: Option<ClientError>,
}

/// Has the sources give, and tells how it goes. It ends early, with what there is, when the process is interrupted.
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
            let (run, arrivals) = (Arc::clone(&run), Arrivals::new(rate, kind));
            tasks.spawn_blocking(move || run.run_scheduler(arrivals, &sender));
            Some(Arc::new(tokio::sync::Mutex::new(receiver)))
        }
    };
    for source in sources {
        let (run, schedule) = (Arc::clone(&run), schedule.clone());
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

/// What all clients share.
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
        // Whoever panicked ends the run.
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells at its time that a request is due, on a thread of its own: the runtime's timers are a millisecond late, which
    /// would be the most of a latency.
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

    /// One client, to the end.
    async fn run_client(&self, source: &Source, schedule: Option<&Schedule>) {
        let mut last = None;
        loop {
            // What is in memory is there at once, and the others' turn would never come.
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
            let answered = (due.elapsed(), answer);
            last = answered.1.as_ref().map_or(last, |range| Some(range.last()));
            let request = Request {
                due,
                sent_at,
                floor,
            };
            self.tally().record_response(request, answered);
        }
    }

    fn result(&self, clients: usize) -> LoadResult {
        let plan = &self.plan;
        let mut tally = self.tally();
        let counted_from = self.started_at + plan.warmup;
        // The last request of an open loop may be answered before the time is over.
        let time_min = if self.is_stopped() {
            Duration::ZERO
        } else {
            plan.duration
        };
        let seconds = counted_from.elapsed().max(time_min).as_secs_f64();
        let per_second = |count: u64| {
            if 0.0 < seconds {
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

/// The next request that is due. Clients that wait for one wait in turn.
async fn next(schedule: &Schedule) -> Option<Instant> {
    schedule.lock().await.recv().await
}
