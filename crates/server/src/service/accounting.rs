//! Accounting for granted leases: metrics, and the grant log record with the client's
//! `X-Request-Id`.
//!
//! The handler attaches the record to its response. The middleware adds the client's address and
//! request id, and writes the record to the log.

use std::net::SocketAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use tokio::time::Instant;

use super::auth::Caller;
use super::idempotency::Execution;
use crate::frontend::http::Service;
use crate::frontend::http::handlers::leases::GrantedLease;
use crate::table::EntryId;
use crate::telemetry::audit::{GrantLog, GrantRecord, GrantedRange, Requester};

const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// Maximum length of a request id. A longer one is ignored.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// The client's `X-Request-Id`, in visible ASCII.
#[derive(Debug, Clone)]
pub(crate) struct RequestId(HeaderValue);

impl RequestId {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let id = headers.get(REQUEST_ID_HEADER)?;
        let is_short = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len());
        (is_short && id.to_str().is_ok()).then(|| Self(id.clone()))
    }

    /// Copies the request id into the response headers.
    pub(crate) fn echo(self, response: &mut Response) {
        response.headers_mut().insert(REQUEST_ID_HEADER, self.0);
    }

    pub(crate) fn text(&self) -> String {
        self.0.to_str().unwrap_or_default().to_owned()
    }
}

/// The data needed to account for one lease request.
pub(crate) struct LeaseAccounting<'a> {
    pub(crate) service: &'a Service,
    /// The authenticated client, or `None` if the node requires no tokens.
    pub(crate) caller: Option<&'a Caller>,
    /// When the request had been fully read.
    pub(crate) started: Instant,
}

impl LeaseAccounting<'_> {
    /// Records the grants in the metrics. If the grant log is enabled, attaches their record to the
    /// response.
    pub(crate) fn record_grants(
        &self,
        mut response: Response,
        (granted, entry, execution): (&[GrantedLease], EntryId, Execution),
    ) -> Response {
        let leases = &self.service.consensus.metrics().leases;
        if execution == Execution::Replayed {
            leases.replayed();
        } else {
            let grants = u64::try_from(granted.len()).unwrap_or(u64::MAX);
            let counts = granted.iter().map(|granted| granted.part.count.get());
            leases.granted(grants, counts.map(u64::from).sum(), self.started.elapsed());
        }
        let log = &self.service.grant_log;
        if log.is_enabled() {
            let grants = granted.iter().map(|granted| granted_range(granted, entry));
            let requester = Requester {
                token: self.caller.map(|caller| caller.name().to_owned()),
                replayed: execution == Execution::Replayed,
                ..Requester::default()
            };
            response.extensions_mut().insert(PendingGrantRecord {
                log: log.clone(),
                record: GrantRecord {
                    grants: grants.collect(),
                    requester,
                },
            });
        }
        response
    }
}

fn granted_range(GrantedLease { part, grant, .. }: &GrantedLease, entry: EntryId) -> GrantedRange {
    GrantedRange {
        sequence: part.sequence.clone(),
        first: grant.range.first(),
        last: grant.range.last(),
        increment: grant.range.increment().get(),
        index: entry.index,
    }
}

/// A response extension that carries a grant log record to the middleware, which knows the client's
/// address and request id.
#[derive(Debug, Clone)]
pub(crate) struct PendingGrantRecord {
    log: GrantLog,
    record: GrantRecord,
}

impl PendingGrantRecord {
    pub(crate) fn write(mut self, from: Option<SocketAddr>, id: Option<&RequestId>) {
        self.record.requester.from = from;
        self.record.requester.request_id = id.map(RequestId::text);
        self.log.record(self.record);
    }
}
