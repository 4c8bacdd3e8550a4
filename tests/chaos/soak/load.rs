//! The soak test's closed-loop workers. They send single and batched leases, and check every value
//! they receive.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater::SequenceName;
use highwater::chaos::{Connection, RawAnswer};
use highwater::wire::{GrantBody, GrantsBody, Number, Problem, ProblemOutcome};
use tokio::time::sleep;

use super::ledger::Ledger;

/// Leases per batched request, which is the maximum allowed.
const LEASES: usize = 256;
/// The ratio of batched grants to single grants.
const BATCHED_PER_SINGLE: u64 = 4;
/// How long a worker waits if its node has no leader, or if the single leases must catch up.
const PAUSE: Duration = Duration::from_millis(5);

/// State shared by all workers.
#[derive(Debug)]
pub(super) struct Load {
    urls: Vec<String>,
    names: Vec<SequenceName>,
    ledgers: BTreeMap<SequenceName, Mutex<Ledger>>,
    singles: AtomicU64,
    several: AtomicU64,
    /// The number of values in requests whose outcome is unknown.
    unknown: AtomicU64,
    /// The number of requests that were rejected and retried.
    refused: AtomicU64,
    /// The total number of grants to reach.
    wanted: u64,
}

/// The outcome of a request.
enum RequestOutcome {
    Granted(RawAnswer),
    /// The request changed nothing.
    Rejected,
    /// The request may or may not have been applied.
    Unknown,
}

impl Load {
    pub(super) fn new(urls: Vec<String>, names: Vec<SequenceName>, wanted: u64) -> Self {
        let ledgers = names.iter().map(|name| (name.clone(), Mutex::default()));
        Self {
            urls,
            ledgers: ledgers.collect(),
            names,
            singles: AtomicU64::new(0),
            several: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            wanted,
        }
    }

    /// Returns the number of grants so far.
    pub(super) fn grants(&self) -> u64 {
        self.singles() + self.several.load(Ordering::Relaxed)
    }

    /// Returns the number of grants from single leases.
    pub(super) fn singles(&self) -> u64 {
        self.singles.load(Ordering::Relaxed)
    }

    pub(super) fn unknown(&self) -> u64 {
        self.unknown.load(Ordering::Relaxed)
    }

    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    pub(super) fn is_done(&self) -> bool {
        self.wanted <= self.grants()
    }

    /// Returns each sequence's highest granted value, and the number of lower values that no worker
    /// received.
    pub(super) fn granted(&self) -> BTreeMap<SequenceName, (u64, u64)> {
        let ledgers = self.ledgers.iter().map(|(name, ledger)| {
            let ledger = ledger.lock().unwrap();
            (name.clone(), (ledger.high(), ledger.missing()))
        });
        ledgers.collect()
    }

    /// Checks a grant against all others of its sequence, and returns its last value.
    pub(super) fn check(&self, grant: &GrantBody) -> Result<u64, String> {
        let value = |number: Number| number.get().ok_or("a value that is none");
        let (first, last) = (value(grant.first)?, value(grant.last)?);
        let ledger = self.ledgers.get(&grant.sequence);
        let ledger = ledger.ok_or_else(|| format!("{} was not asked for", grant.sequence))?;
        ledger.lock().unwrap().grant(first, last)?;
        Ok(last)
    }

    /// Leases one value at a time.
    pub(super) async fn lease_singles(self: Arc<Self>, number: usize) -> Result<(), String> {
        let mut worker = Worker::new(&self, number).await?;
        let name = &self.names[number % self.names.len()];
        let path = format!("/v1/sequences/{name}/leases");
        while !self.is_done() {
            let RequestOutcome::Granted(answer) = worker.send(&path, "", 1).await? else {
                continue;
            };
            let grant: GrantBody = parse_body(&answer)?;
            worker.check_grant(&grant)?;
            self.singles.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Leases from many sequences per request. Each request is one commit.
    pub(super) async fn lease_batches(self: Arc<Self>, number: usize) -> Result<(), String> {
        let mut worker = Worker::new(&self, number).await?;
        let part = |name| format!("{{\"sequence\":\"{name}\"}}");
        let parts = self.names.iter().cycle().take(LEASES).map(part);
        let body = format!("[{}]", parts.collect::<Vec<_>>().join(","));
        while !self.is_done() {
            self.wait_for_singles().await;
            let RequestOutcome::Granted(answer) =
                worker.send("/v1/leases", &body, LEASES as u64).await?
            else {
                continue;
            };
            let grants: GrantsBody = parse_body(&answer)?;
            if grants.grants.len() != LEASES {
                return Err(format!(
                    "{} grants for {LEASES} leases",
                    grants.grants.len()
                ));
            }
            for grant in &grants.grants {
                worker.check_grant(grant)?;
            }
            self.several.fetch_add(LEASES as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until the single leases have caught up, so that both kinds run until the end.
    async fn wait_for_singles(&self) {
        let several = || self.several.load(Ordering::Relaxed);
        while !self.is_done() && self.singles() * BATCHED_PER_SINGLE < several() {
            sleep(PAUSE).await;
        }
    }
}

/// One connection and the values it has received.
struct Worker<'a> {
    load: &'a Load,
    url: &'a str,
    connection: Connection,
    /// The highest value of each sequence received on this connection.
    seen: BTreeMap<SequenceName, u64>,
}

impl<'a> Worker<'a> {
    async fn new(load: &'a Load, number: usize) -> Result<Self, String> {
        let url = &load.urls[number % load.urls.len()];
        let connection = Connection::open(url).await;
        Ok(Self {
            load,
            url,
            connection: connection.map_err(|error| error.to_string())?,
            seen: BTreeMap::new(),
        })
    }

    /// Sends a request for `values` values.
    async fn send(
        &mut self,
        path: &str,
        body: &str,
        values: u64,
    ) -> Result<RequestOutcome, String> {
        let asked = match self.connection.ask("POST", path, body).await {
            Ok(answer) if answer.status == 201 => return Ok(RequestOutcome::Granted(answer)),
            Ok(answer) => classify_failure(&answer)?,
            Err(_lost) => {
                self.connection = self.reconnect().await.map_err(|error| error.to_string())?;
                RequestOutcome::Unknown
            }
        };
        match asked {
            RequestOutcome::Unknown => self.load.unknown.fetch_add(values, Ordering::Relaxed),
            _ => self.load.refused.fetch_add(1, Ordering::Relaxed),
        };
        wait_a_moment().await;
        Ok(asked)
    }

    async fn reconnect(&self) -> io::Result<Connection> {
        Connection::open(self.url).await
    }

    /// Checks a grant for uniqueness, and for ordering (I2) against this worker's earlier grants.
    fn check_grant(&mut self, grant: &GrantBody) -> Result<(), String> {
        let last = self.load.check(grant)?;
        let before = self.seen.insert(grant.sequence.clone(), last);
        if before.is_some_and(|before| last <= before) {
            let name = &grant.sequence;
            return Err(format!("I2: {name} fell from {before:?} to {last}"));
        }
        Ok(())
    }
}

async fn wait_a_moment() {
    sleep(PAUSE).await;
}

/// Classifies a failed request. The soak test allows only a 503 that was not applied, or a 504 with
/// an unknown outcome.
fn classify_failure(answer: &RawAnswer) -> Result<RequestOutcome, String> {
    let problem: Problem = parse_body(answer)?;
    match (answer.status, problem.outcome) {
        (503, ProblemOutcome::NotApplied) => Ok(RequestOutcome::Rejected),
        (504, ProblemOutcome::Unknown) => Ok(RequestOutcome::Unknown),
        (status, _) => Err(format!("{status} {}: {}", problem.code, problem.detail)),
    }
}

fn parse_body<T: serde::de::DeserializeOwned>(answer: &RawAnswer) -> Result<T, String> {
    serde_json::from_slice(&answer.body).map_err(|error| {
        let body = String::from_utf8_lossy(&answer.body);
        format!("{error}: {} {body}", answer.status)
    })
}
