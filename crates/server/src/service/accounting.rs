//! Records granted leases in the metrics and the grant log, an optional record of which client was
//! granted which values.

use tokio::time::Instant;

use super::{Execution, GrantedLease, Leased, RequestContext, Service};
use crate::config::Protocol;
use crate::table::EntryId;
use crate::telemetry::audit::{GrantRecord, GrantedRange, Requester};

impl Service {
    /// Records the grants of one request, which the service received at `started`.
    pub(super) async fn record_grants(
        &self,
        context: RequestContext<'_>,
        Leased {
            granted,
            entry,
            execution,
        }: Leased<&[GrantedLease]>,
        started: Instant,
    ) {
        let replayed = execution == Execution::Replayed;
        let leases = &self.metrics.leases;
        if replayed {
            leases.replayed();
        } else {
            let grants = u64::try_from(granted.len()).unwrap_or(u64::MAX);
            let counts = granted.iter().map(|granted| granted.part.count.get());
            let ids = counts.map(u64::from).sum();
            leases.granted(grants, ids, started.elapsed());
            self.metrics
                .protocols
                .granted(context.protocol, grants, ids);
        }
        if self.grant_log.is_enabled() {
            let grants = granted.iter().map(|granted| granted_range(granted, entry));
            let record = GrantRecord {
                cluster: self.cluster,
                term: entry.term,
                grants: grants.collect(),
                requester: Requester {
                    from: context.peer,
                    token: context.caller.name().map(str::to_owned),
                    request_id: context.request_id.map(str::to_owned),
                    replayed,
                    protocol: (context.protocol != Protocol::Http)
                        .then_some(context.protocol.name()),
                },
            };
            self.grant_log.record(record).await;
        }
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
