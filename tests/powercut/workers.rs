//! The load for power-cut tests. Each worker leases, advances and reads its own sequence, and
//! records its requests and responses. One of the sequences is cached.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::history::{History, Response, Step, now_ns};
use crate::support::process::http_client;

const WORKERS: u64 = 3;
/// The index of the worker whose sequence is cached.
const CACHED: u64 = 2;
/// The cache size, small enough that a few leases exhaust a window.
const CACHE: u64 = 200;
/// An upper bound on the windows that one request can reserve. Each leader it reaches may reserve
/// the current window and the next.
const WINDOWS_PER_REQUEST: u64 = 8;
/// The maximum number of windows above a granted value: its own, the next, and one being proposed.
const WINDOWS_ABOVE: u64 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A timeout longer than any operation takes on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A set of running workers.
#[derive(Debug)]
pub(crate) struct Workers {
    log: Arc<LogGrowth>,
    history: Arc<Mutex<History>>,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Workers {
    /// Starts workers on the nodes at `urls`, continuing `history`. Every earlier request must
    /// already have been applied, or never be.
    pub(crate) fn start(urls: &[String], history: History, seed: u64) -> Self {
        let mut workers = Self {
            log: Arc::default(),
            history: Arc::new(Mutex::new(history)),
            stop: CancellationToken::new(),
            tasks: JoinSet::new(),
        };
        for number in 0..WORKERS {
            let worker = Worker {
                http: http_client(),
                urls: urls.to_vec(),
                turn: usize::try_from(number).unwrap(),
                sequence: format!("s{number}"),
                cache: if number == CACHED { CACHE } else { 0 },
                random: StdRng::seed_from_u64(seed * WORKERS + number),
                high_seen: 0,
                high_max: 0,
                unanswered: 0,
                log: Arc::clone(&workers.log),
                history: Arc::clone(&workers.history),
            };
            let stop = workers.stop.clone();
            workers.tasks.spawn(async move {
                stop.run_until_cancelled(worker.run()).await;
            });
        }
        workers
    }

    /// Waits until the log has grown by `entries`. The timeout applies to each step, because a busy
    /// machine can take longer for all of them.
    pub(crate) async fn wait_until_grown(&self, entries: u64) {
        let before = self.log.grown();
        let mut grown = before;
        let mut since = Instant::now();
        while grown < before + entries {
            assert!(
                since.elapsed() < WAIT_TIMEOUT,
                "grants have stalled at {grown}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
            if grown < self.log.grown() {
                grown = self.log.grown();
                since = Instant::now();
            }
        }
    }

    /// Stops the workers, abandoning in-flight requests, and returns the history.
    pub(crate) async fn stop(self) -> History {
        self.stop.cancel();
        self.tasks.join_all().await;
        Arc::into_inner(self.history).unwrap().into_inner().unwrap()
    }
}

/// The lowest and highest log index seen in responses.
#[derive(Debug)]
struct LogGrowth {
    first: AtomicU64,
    last: AtomicU64,
}

impl Default for LogGrowth {
    fn default() -> Self {
        Self {
            first: AtomicU64::new(u64::MAX),
            last: AtomicU64::new(0),
        }
    }
}

impl LogGrowth {
    fn observe(&self, index: u64) {
        self.first.fetch_min(index, Ordering::Relaxed);
        self.last.fetch_max(index, Ordering::Relaxed);
    }

    fn grown(&self) -> u64 {
        let first = self.first.load(Ordering::Relaxed);
        self.last.load(Ordering::Relaxed).saturating_sub(first)
    }
}

struct Worker {
    http: reqwest::Client,
    urls: Vec<String>,
    /// Selects the node for the next request.
    turn: usize,
    sequence: String,
    cache: u64,
    random: StdRng,
    /// The highest value or high-water mark in any response.
    high_seen: u64,
    /// An upper bound on the high-water mark.
    high_max: u64,
    /// The total by which unacknowledged requests may have raised the mark, or may still raise it.
    unanswered: u64,
    log: Arc<LogGrowth>,
    history: Arc<Mutex<History>>,
}

impl Worker {
    async fn run(mut self) {
        while self.send(0, self.create()).await.is_none() {
            self.wait_for_the_next_node().await;
        }
        loop {
            let count = self.random.random_range(1..=50);
            let (raise, request) = match self.random.random_range(0..10) {
                0 => (count, self.advance(self.high_seen + count)),
                1 => (0, self.show()),
                2 => {
                    let key = self.random.random::<u64>().to_string();
                    let lease = self.lease(count).header("Idempotency-Key", key);
                    (count, lease)
                }
                _ => (count, self.lease(count)),
            };
            let answer = self.send(raise, request).await;
            match answer.map(|body| body["index"].as_u64()) {
                Some(Some(index)) => self.log.observe(index),
                Some(None) => {}
                None => self.wait_for_the_next_node().await,
            }
        }
    }

    fn url(&self, verb: &str) -> String {
        let node = &self.urls[self.turn % self.urls.len()];
        format!("{node}/v1/sequences/{}{verb}", self.sequence)
    }

    fn create(&self) -> reqwest::RequestBuilder {
        let settings = json!({ "cache": self.cache });
        self.http.put(self.url("")).json(&settings)
    }

    fn show(&self) -> reqwest::RequestBuilder {
        self.http.get(self.url(""))
    }

    fn lease(&self, count: u64) -> reqwest::RequestBuilder {
        let url = self.url("/leases");
        self.http.post(url).json(&json!({ "count": count }))
    }

    fn advance(&self, to: u64) -> reqwest::RequestBuilder {
        let url = self.url("/advance");
        self.http.post(url).json(&json!({ "to": to }))
    }

    async fn wait_for_the_next_node(&mut self) {
        self.turn += 1;
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    /// Sends a request that raises the mark by at most `raise`, not counting reserved windows.
    /// Records the request, and its response if it succeeds.
    async fn send(&mut self, raise: u64, request: reqwest::RequestBuilder) -> Option<Value> {
        let raise = raise + WINDOWS_PER_REQUEST * self.cache;
        self.high_max += raise;
        self.unanswered += raise;
        let step = self.record(Step {
            sent_ns: now_ns(),
            high_max: self.high_max,
            answer: None,
        });
        let answer = request.send().await;
        if answer.as_ref().is_err_and(reqwest::Error::is_connect) {
            // The request never reached a node.
            self.high_max -= raise;
            self.unanswered -= raise;
        }
        let answer = answer.ok()?;
        if !answer.status().is_success() {
            return None;
        }
        let body: Value = answer.json().await.ok()?;
        let high = body.get("last").unwrap_or(&body["high"]);
        let high = high.as_u64().unwrap_or_default();
        self.high_seen = self.high_seen.max(high);
        self.unanswered -= raise;
        // Only this worker's requests raise the mark.
        self.high_max = high + WINDOWS_ABOVE * self.cache + self.unanswered;
        let mut history = self.history.lock().unwrap();
        history.steps.get_mut(&self.sequence).unwrap()[step].answer = Some(Response {
            received_ns: now_ns(),
            high,
            term: body["term"].as_u64(),
            index: body["index"].as_u64(),
        });
        drop(history);
        Some(body)
    }

    fn record(&self, step: Step) -> usize {
        let mut history = self.history.lock().unwrap();
        let steps = history.steps.entry(self.sequence.clone()).or_default();
        steps.push(step);
        steps.len() - 1
    }
}
