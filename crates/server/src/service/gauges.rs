//! The node's counters and current gauges for `/metrics`. They are available in every node
//! state, including startup, and always have the same metric names.

use highwater_common::wire::{HealthBody, HealthVerdict};

use super::headroom::{self, Headroom, Overview};
use super::{Caller, Permission, Service, ServiceError, ServiceHandle, TokenUses, bulk, now_ms};
use crate::consensus::{Consensus, Progress};
use crate::host;
use crate::store::DiskState;
use crate::table::Table;
use crate::telemetry::metrics::{GaugeSet, Label, TextFormat};

/// The approximate number of lines in the metrics.
const LINES: usize = 512;

impl ServiceHandle {
    /// Returns all metrics. Requires the `read` scope.
    pub(crate) async fn metrics_text(
        &self,
        caller: &Caller,
        format: TextFormat,
    ) -> Result<String, ServiceError> {
        caller.check(Permission::Read)?;
        let service = self.running().ok();
        let service = service.as_deref();
        let overview = match service {
            Some(service) => service.headroom_monitor.overview().await,
            None => Overview::default(),
        };
        bulk::turn(LINES).await;
        if let Some(service) = service {
            service.consensus.cached.close_stale_windows();
        }
        let mut gauges = GaugeSet::new();
        let consensus = service.map(|service| &service.consensus);
        let health = service.and_then(Service::known_health);
        add_health_gauges(&mut gauges, health.as_ref());
        add_raft_gauges(&mut gauges, consensus);
        add_store_gauges(&mut gauges, consensus);
        add_clock_gauge(&mut gauges, consensus);
        add_table_gauges(&mut gauges, service);
        add_token_gauge(&mut gauges, consensus, &self.token_uses());
        add_sequence_gauges(&mut gauges, &overview);
        Ok(self.metrics.encode(&gauges, format))
    }
}

fn add_health_gauges(gauges: &mut GaugeSet, health: Option<&HealthBody>) {
    gauges.add_labeled(
        "health",
        "1 for this node's current verdict on the cluster's health, and 0 for the others",
        HealthVerdict::ALL.map(|verdict| {
            let labels: Vec<Label> = vec![("verdict", verdict.name().to_owned())];
            let is_current = health.map(|health| health.verdict == verdict);
            (labels, is_current.map_or(f64::NAN, f64::from))
        }),
    );
    gauges.add(
        "tolerates_loss_of",
        "Number of additional voters that can fail and still leave a connected quorum",
        health
            .and_then(|health| health.tolerates_loss_of)
            .map(float),
    );
}

fn add_raft_gauges(gauges: &mut GaugeSet, consensus: Option<&Consensus>) {
    let progress = consensus.map(|consensus| consensus.monitor.progress());
    let progress = progress.as_ref();
    let count = |read: fn(&Progress) -> u64| progress.map(|progress| float(read(progress)));
    gauges.add(
        "ready",
        "1 if this node is a leader with a quorum or a follower that hears from the leader and can \
         connect to it, and commits are not stalled, otherwise 0",
        consensus.map(|consensus| consensus.monitor.has_working_leader()),
    );
    gauges.add(
        "halted",
        "1 if this node grants no ids because of a history conflict, otherwise 0",
        consensus.map(|consensus| consensus.history.halt_reason().is_some()),
    );
    gauges.add(
        "leads",
        "1 if this node is the leader, otherwise 0",
        progress.map(|progress| progress.is_leader),
    );
    gauges.add("term", "Current Raft term", count(|progress| progress.term));
    gauges.add(
        "voters",
        "Number of voting members",
        progress.map(|progress| progress.voters),
    );
    gauges.add(
        "log_last_index",
        "Index of the last log entry",
        count(|progress| progress.last),
    );
    gauges.add(
        "log_committed_index",
        "Index of the last committed log entry",
        count(|progress| progress.committed),
    );
    gauges.add(
        "log_applied_index",
        "Index of the last log entry applied to the state machine",
        count(|progress| progress.applied),
    );
    let timing = consensus.map(|consensus| consensus.timing());
    let peers = progress.into_iter().flat_map(|progress| &progress.peers);
    let peers = || {
        peers.clone().map(|(id, peer)| {
            let role = if peer.is_voter { "follower" } else { "learner" };
            let labels: Vec<Label> = vec![("peer", id.to_string()), ("role", role.to_owned())];
            (labels, peer)
        })
    };
    gauges.add_labeled(
        "peer_lag_entries",
        "Log entries that a peer is missing, reported by the leader",
        peers().map(|(labels, peer)| (labels, float(peer.lag))),
    );
    gauges.add_labeled(
        "peer_answers",
        "1 if a peer responded within the election timeout and neither its disk nor its replication is stalled, otherwise 0",
        peers().map(|(labels, peer)| {
            let is_heard = timing.is_some_and(|timing| peer.is_heard_within(timing.election_max()));
            (labels, (is_heard && !peer.is_stalled).into())
        }),
    );
}

fn add_store_gauges(gauges: &mut GaugeSet, consensus: Option<&Consensus>) {
    let disk = consensus.map(|consensus| consensus.monitor.disk());
    let is = |state| disk.map(|disk| disk.state() == state);
    gauges.add(
        "disk_full",
        "1 if free disk space is below --disk-free-mib-min, otherwise 0",
        is(DiskState::Full),
    );
    gauges.add(
        "disk_stuck",
        "1 if a disk write has stalled for several seconds, otherwise 0",
        is(DiskState::Stuck),
    );
    gauges.add(
        "disk_free_bytes",
        "Free space on the file system of the data directory",
        disk.and_then(|disk| disk.free()).map(float),
    );
    gauges.add(
        "disk_floor_bytes",
        "Free-space threshold below which this node stops proposing writes",
        disk.map(|disk| float(disk.threshold())),
    );
    let log = consensus.map(|consensus| consensus.monitor.log_status());
    gauges.add(
        "log_entries",
        "Number of entries retained in the log",
        log.map(|log| float(log.entries)),
    );
    gauges.add(
        "log_bytes",
        "Size of the entries retained in the log",
        log.map(|log| float(log.bytes)),
    );
    let snapshot = consensus.map(|consensus| consensus.monitor.snapshot());
    gauges.add(
        "snapshot_bytes",
        "Size of the current snapshot",
        snapshot.map(|(bytes, _)| float(bytes)),
    );
    gauges.add(
        "snapshot_timestamp_seconds",
        "Creation time of the current snapshot, in Unix seconds",
        snapshot.and_then(|(_, created)| created).map(float),
    );
}

fn add_clock_gauge(gauges: &mut GaugeSet, consensus: Option<&Consensus>) {
    let polling = consensus.filter(|consensus| consensus.tables().with_table(Table::needs_clock));
    let cluster_ms = polling.and_then(|consensus| consensus.clock.now());
    gauges.add(
        "clock_offset_seconds",
        "This node's wall clock minus the cluster time, measured while a time-based sequence exists",
        cluster_ms.map(|cluster_ms| (float(host::unix_ms()) - float(cluster_ms)) / 1e3),
    );
}

fn add_table_gauges(gauges: &mut GaugeSet, service: Option<&Service>) {
    let table = service.map(|service| service.consensus.tables().table());
    let count = |read: fn(&Table) -> usize| {
        let count = table.as_ref().map(read);
        count.and_then(|count| u64::try_from(count).ok()).map(float)
    };
    gauges.add(
        "sequences",
        "Number of sequences, including retired ones",
        count(|table| table.len()),
    );
    gauges.add(
        "restore_pending",
        "1 from a restore until highwater cluster finish-restore, otherwise 0",
        count(|table| usize::from(!table.restore_steps().pending().is_empty())),
    );
    gauges.add(
        "sessions",
        "Number of open sessions used to deduplicate batches",
        count(|table| table.sessions().len()),
    );
    gauges.add(
        "request_keys",
        "Number of stored idempotency keys",
        count(|table| table.keys().len()),
    );
    gauges.add(
        "queue_requests",
        "Requests queued on this node for the next batch",
        service.map(|service| float(service.batcher.waiting())),
    );
}

/// Adds a count without the tokens' names, which the scope `read` must not reveal.
fn add_token_gauge(gauges: &mut GaugeSet, consensus: Option<&Consensus>, uses: &TokenUses) {
    let now_ms = now_ms();
    let count = consensus.map(|consensus| {
        let tokens = consensus.tables().tokens();
        let expiring = tokens
            .iter()
            .filter(|(_, token)| uses.is_expiring(token, now_ms));
        expiring.count()
    });
    gauges.add(
        "tokens_expiring",
        "Number of tokens in use whose secret has less than 10% of its lifetime left",
        count.and_then(|count| u64::try_from(count).ok()).map(float),
    );
}

/// Adds gauges for each of the reported sequences, and aggregates for the rest.
fn add_sequence_gauges(gauges: &mut GaugeSet, overview: &Overview) {
    let each = |read: fn(&Headroom) -> Option<f64>| {
        let reported = overview.reported.iter();
        reported.filter_map(move |(name, headroom)| {
            let labels: Vec<Label> = vec![("sequence", name.to_string())];
            Some((labels, read(headroom)?))
        })
    };
    gauges.add_labeled(
        "sequence_high",
        "High-water mark: the highest id granted or reserved",
        each(|headroom| headroom.high.map(float)),
    );
    gauges.add_labeled(
        "sequence_remaining",
        "Ids remaining in the sequence",
        each(|headroom| Some(headroom::float(headroom.remaining))),
    );
    gauges.add_labeled(
        "sequence_used_ratio",
        "Fraction of the sequence's ids that has been used, from 0 to 1",
        each(|headroom| Some(headroom.used_ratio)),
    );
    gauges.add_labeled(
        "sequence_ids_per_second",
        "Ids consumed per second over the last few minutes",
        each(|headroom| headroom.ids_per_second),
    );
    gauges.add_labeled(
        "sequence_exhausted_in_seconds",
        "Estimated time until the sequence is exhausted at the current rate, absent if it is idle or new",
        each(|headroom| headroom.exhausted_in_seconds.map(float)),
    );
    gauges.add_labeled(
        "sequence_ahead_seconds",
        "Time by which the high-water mark of a time-based sequence leads the cluster time",
        each(|headroom| headroom.ahead_ms.map(|ms| float(ms) / 1e3)),
    );
    let others = u64::try_from(overview.others).ok();
    gauges.add(
        "other_sequences",
        "Number of sequences without per-sequence metrics",
        others.map(float),
    );
    gauges.add(
        "other_sequences_ids_per_second",
        "Ids consumed per second by sequences without per-sequence metrics",
        Some(overview.others_ids_per_second),
    );
}

fn float(number: u64) -> f64 {
    headroom::float(number.into())
}
