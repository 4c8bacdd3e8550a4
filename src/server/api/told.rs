//! What is told of a lease beside its answer: figures for `/metrics`, and a line for the grant log, which also has what the client
//! calls the request (`X-Request-Id`).

use std::net::SocketAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use tokio::time::Instant;

use super::Service;
use super::access::Caller;
use super::keys::Execution;
use super::leases::GrantedLease;
use crate::sequence::EntryId;
use crate::server::audit::{GrantLog, GrantRecord, GrantedRange, Requester};

const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// The longest name of a request. A longer one is no name.
const REQUEST_ID_BYTES_MAX: usize = 128;

/// What a client calls its request, in visible ASCII.
#[derive(Debug, Clone)]
pub(super) struct RequestId(HeaderValue);

impl RequestId {
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let id = headers.get(REQUEST_ID_HEADER)?;
        let is_short = (1..=REQUEST_ID_BYTES_MAX).contains(&id.len());
        (is_short && id.to_str().is_ok()).then(|| Self(id.clone()))
    }

    /// The answer says it again.
    pub(super) fn echo(self, response: &mut Response) {
        response.headers_mut().insert(REQUEST_ID_HEADER, self.0);
    }

    pub(super) fn text(&self) -> String {
        self.0.to_str().unwrap_or_default().to_owned()
    }
}

/// A request for leases.
pub(super) struct LeaseAccounting<'a> {
    pub(super) service: &'a Service,
    /// Who asks, where tokens are asked for.
    pub(super) caller: Option<&'a Caller>,
    /// When it was read.
    pub(super) started: Instant,
}

impl LeaseAccounting<'_> {
    /// Counts what it was granted, and has the answer carry it to the log, where there is one.
    pub(super) fn record_grants(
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

/// What a lease got, on its way to the log with its answer: who asked is known where that leaves the node.
#[derive(Debug, Clone)]
pub(super) struct PendingGrantRecord {
    log: GrantLog,
    record: GrantRecord,
}

impl PendingGrantRecord {
    pub(super) fn write(mut self, from: Option<SocketAddr>, id: Option<&RequestId>) {
        self.record.requester.from = from;
        self.record.requester.request_id = id.map(RequestId::text);
        self.log.record(self.record);
    }
}
