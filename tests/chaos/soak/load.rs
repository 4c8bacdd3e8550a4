//! The soak test's closed-loop workers. They send single and batched leases, and check every value
//! they receive.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use highwater::SequenceName;
use highwater::wire::GrantBody;
use highwater_history::RangeSet;
use tokio::time::sleep;

use crate::raw_client::{LeaseRequest, Outcome, RawClient};

/// Leases per batched request, which is the maximum allowed.
const LEASES: usize = 256;
/// The ratio of batched grants to single grants.
const BATCHED_PER_SINGLE: u64 = 4;
/// How long a worker waits if its node has no leader, or if the single leases must catch up.
const PAUSE: Duration = Duration::from_millis(5);

/// The length of a run.
#[derive(Debug, Clone, Copy)]
pub(super) enum Length {
    Grants(u64),
    Minutes(u64),
}

/// State shared by all workers.
#[derive(Debug)]
pub(super) struct Load {
    urls: Vec<String>,
    names: Vec<SequenceName>,
    values: BTreeMap<SequenceName, Mutex<RangeSet>>,
    singles: AtomicU64,
    batched: AtomicU64,
    /// The number of values in requests whose outcome is unknown.
    unknown: AtomicU64,
    /// The number of requests that were rejected and retried.
    refused: AtomicU64,
    length: Length,
    begun: Instant,
}

impl Load {
    pub(super) fn new(urls: Vec<String>, names: Vec<SequenceName>, length: Length) -> Self {
        let values = names.iter().map(|name| (name.clone(), Mutex::default()));
        Self {
            urls,
            values: values.collect(),
            names,
            singles: AtomicU64::new(0),
            batched: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            length,
            begun: Instant::now(),
        }
    }

    /// Returns the number of grants so far.
    pub(super) fn grants(&self) -> u64 {
        self.singles() + self.batched.load(Ordering::Relaxed)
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
        self.has_completed(1, 1)
    }

    /// Returns whether the run has completed `parts` of `total` equal parts.
    pub(super) fn has_completed(&self, parts: u64, total: u64) -> bool {
        let (done, wanted) = match self.length {
            Length::Grants(grants) => (self.grants(), grants),
            Length::Minutes(minutes) => (self.begun.elapsed().as_secs(), minutes * 60),
        };
        done * total >= wanted * parts
    }

    /// Returns each sequence's highest granted value, and the number of lower values that no worker
    /// received.
    pub(super) fn granted(&self) -> BTreeMap<SequenceName, (u64, u64)> {
        let granted = self.values.iter().map(|(name, values)| {
            let values = values.lock().unwrap();
            (
                name.clone(),
                (values.highest().unwrap_or(0), values.missing()),
            )
        });
        granted.collect()
    }

    /// Checks a grant against all others of its sequence for uniqueness (I1).
    pub(super) fn check(&self, grant: &GrantBody) -> Result<(), String> {
        let range = grant.first.get().unwrap()..=grant.last.get().unwrap();
        let values = self.values.get(&grant.sequence);
        let values = values.ok_or_else(|| format!("{} was not requested", grant.sequence))?;
        let inserted = values.lock().unwrap().insert(range.clone(), 1);
        inserted.map_err(|other| format!("I1: {range:?} overlaps the earlier grants {other:?}"))
    }

    /// Leases one value at a time.
    pub(super) async fn lease_singles(self: Arc<Self>, number: usize) -> Result<(), String> {
        let name = &self.names[number % self.names.len()];
        let path = format!("/v1/sequences/{name}/leases");
        self.run_worker(number, LeaseRequest::Single { path }).await
    }

    /// Leases from many sequences per request. Each request is one commit.
    pub(super) async fn lease_batches(self: Arc<Self>, number: usize) -> Result<(), String> {
        let part = |name| format!("{{\"sequence\":\"{name}\"}}");
        let parts = self.names.iter().cycle().take(LEASES).map(part);
        let body = format!("[{}]", parts.collect::<Vec<_>>().join(","));
        let request = LeaseRequest::Batch {
            body,
            leases: LEASES,
        };
        self.run_worker(number, request).await
    }

    /// Repeats `request` on one connection until the load is done.
    async fn run_worker(&self, number: usize, request: LeaseRequest) -> Result<(), String> {
        let mut client = RawClient::connect(&self.urls[number % self.urls.len()]).await?;
        while !self.is_done() {
            let (granted, values) = match request {
                LeaseRequest::Single { .. } => (&self.singles, 1),
                LeaseRequest::Batch { leases, .. } => {
                    self.wait_for_singles().await;
                    (&self.batched, leases as u64)
                }
            };
            match client.lease(&request).await? {
                Outcome::Granted(grants) => {
                    grants.iter().try_for_each(|grant| self.check(grant))?;
                    granted.fetch_add(values, Ordering::Relaxed);
                    continue;
                }
                Outcome::Rejected(_) => self.refused.fetch_add(1, Ordering::Relaxed),
                Outcome::Unknown(_) => self.unknown.fetch_add(values, Ordering::Relaxed),
            };
            wait_before_retry().await;
        }
        Ok(())
    }

    /// Waits until the single leases have caught up, so that both kinds run until the end.
    async fn wait_for_singles(&self) {
        let batched = || self.batched.load(Ordering::Relaxed);
        while !self.is_done() && self.singles() * BATCHED_PER_SINGLE < batched() {
            sleep(PAUSE).await;
        }
    }
}

async fn wait_before_retry() {
    sleep(PAUSE).await;
}
