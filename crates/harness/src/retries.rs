//! Recognizes the retries of a keyed lease while a history is recorded.
//!
//! A replay is no new grant. Every live count must omit it, as the checker's final report does.

use std::collections::BTreeMap;

use highwater_history::{LeaseOutcome, Line, Operation};

/// Each worker's latest lease with an idempotency key. A worker leases from one sequence, and
/// never returns to an earlier key.
#[derive(Debug, Default)]
pub(crate) struct Retries(BTreeMap<String, KeyedRequest>);

#[derive(Debug)]
struct KeyedRequest {
    key: String,
    sent_ns: u64,
    granted: Option<(u64, u64)>,
}

/// A range that its request has not received before.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewGrant {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The send time of the first attempt, because a retry may return that attempt's grant.
    pub(crate) sent_ns: u64,
}

impl Retries {
    /// Records one history line, and returns its grant unless that is a replay.
    pub(crate) fn observe(&mut self, line: &Line) -> Option<NewGrant> {
        let Operation::Lease { key, outcome, .. } = &line.operation else {
            return None;
        };
        let request = key.as_deref().map(|key| self.request(line, key));
        let LeaseOutcome::Granted { first, last, .. } = *outcome else {
            return None;
        };
        let mut sent_ns = line.sent_ns;
        if let Some(request) = request {
            if request.granted == Some((first, last)) {
                return None;
            }
            request.granted = Some((first, last));
            sent_ns = request.sent_ns;
        }
        Some(NewGrant {
            first,
            last,
            sent_ns,
        })
    }

    /// Returns the request of which this line is an attempt.
    fn request(&mut self, line: &Line, key: &str) -> &mut KeyedRequest {
        let new = || KeyedRequest {
            key: key.to_owned(),
            sent_ns: line.sent_ns,
            granted: None,
        };
        let request = self.0.entry(line.worker.clone()).or_insert_with(new);
        if request.key != key {
            *request = new();
        }
        request
    }
}
