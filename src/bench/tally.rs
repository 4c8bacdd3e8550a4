//! Accumulates the results of a load run: counters, the latency histogram and the verifier.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use highwater_client::ClientError;
use highwater_common::sequence::Range;
use highwater_common::wire::ProblemOutcome;
use highwater_history::OrderFloor;
use tokio::time::Instant;

use super::report::Latency;
use super::verifier::Verifier;

/// The highest latency that the histogram records. The lowest is 1 µs, and the precision is 0.1%.
const LATENCY_MAX_US: u64 = 3_600_000_000;
/// A request that is sent more than this long after its due time counts as late: it had to wait for
/// a free client.
const LATE_AFTER: Duration = Duration::from_millis(1);

/// The timing of one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    /// When the request should have been sent.
    pub(super) due: Instant,
    /// When it was sent.
    pub(super) sent_at: Instant,
    /// The value that its grant must exceed.
    pub(super) floor: OrderFloor,
}

/// The running totals of a load run.
///
/// Throughput counts the responses received after `counted_from`. Latency counts the requests that
/// were due after it. A cluster that falls behind during the warm-up is therefore still measured
/// correctly. Earlier requests are only verified.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) verifier: Verifier,
    counted_from: Instant,
    latencies: Histogram<u64>,
    pub(super) grants: u64,
    pub(super) ids: u64,
    pub(super) late: u64,
    pub(super) unsent: u64,
    pub(super) unused: u64,
    pub(super) fenced: u64,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) last_error: Option<ClientError>,
}

/// Interim results for progress output.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    /// The time since the first request.
    pub(crate) elapsed: Duration,
    pub(crate) grants: u64,
    pub(crate) errors: u64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

impl Tally {
    pub(super) fn new(counted_from: Instant) -> Self {
        #[expect(clippy::expect_used, reason = "the bounds are valid constants")]
        let latencies =
            Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("valid histogram bounds");
        Self {
            verifier: Verifier::default(),
            counted_from,
            latencies,
            grants: 0,
            ids: 0,
            late: 0,
            unsent: 0,
            unused: 0,
            fenced: 0,
            errors: BTreeMap::new(),
            last_error: None,
        }
    }

    /// Records a response and its latency, measured from the request's due time.
    pub(super) fn record_response(
        &mut self,
        request: Request,
        latency: Duration,
        response: Result<Range, ClientError>,
    ) {
        let Request {
            due,
            sent_at,
            floor,
        } = request;
        let granted = match &response {
            Ok(range) => Some(*range),
            // The client rejected this grant, but the verifier must still check it.
            Err(ClientError::Fenced { grant, .. }) => Some(grant.range()),
            Err(_) => None,
        };
        if let Some(range) = granted {
            self.verifier.record(range, floor);
        }
        self.fenced += u64::from(matches!(response, Err(ClientError::Fenced { .. })));
        if self.counted_from <= due {
            self.late += u64::from(sent_at.duration_since(due) > LATE_AFTER);
            if response.is_ok() {
                self.record_latency(latency);
            }
        }
        if due + latency < self.counted_from {
            return;
        }
        match response {
            Ok(range) => {
                self.grants += 1;
                self.ids += range.count();
            }
            Err(error) => {
                *self
                    .errors
                    .entry(error_code(&error).to_owned())
                    .or_default() += 1;
                self.last_error = Some(error);
            }
        }
    }

    /// Records a request for which no client became free before the end. The time it has waited is
    /// a lower bound of its latency.
    pub(super) fn record_unsent(&mut self, due: Instant) {
        if self.counted_from <= due {
            self.late += 1;
            self.unsent += 1;
            self.record_latency(due.elapsed());
        }
    }

    fn record_latency(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(LATENCY_MAX_US);
        self.latencies.saturating_record(micros.max(1));
    }

    pub(super) fn latency(&self) -> Latency {
        let at = |quantile| self.latencies.value_at_quantile(quantile);
        Latency {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            max: self.latencies.max(),
        }
    }

    pub(super) fn progress(&self, elapsed: Duration) -> Progress {
        let Latency { p50, p99, .. } = self.latency();
        Progress {
            elapsed,
            grants: self.grants,
            errors: self.errors.values().sum(),
            p50_us: p50,
            p99_us: p99,
        }
    }
}

/// Returns the code under which an error is counted.
fn error_code(error: &ClientError) -> &str {
    if let ClientError::Fenced { .. } = error {
        return "fenced";
    }
    match (error.problem(), error.outcome()) {
        (Some(problem), _) => &problem.code,
        (None, ProblemOutcome::NotApplied) => "unavailable",
        (None, ProblemOutcome::Unknown) => "unknown",
    }
}
