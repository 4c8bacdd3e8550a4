//! The node's counters and current gauges in OpenMetrics format. They are available in every node
//! state, including startup, and always have the same metric names.

use std::sync::Arc;

use super::headroom::{self, Headroom, Overview};
use super::{Caller, Permission, Service, ServiceError, ServiceHandle};
use crate::consensus::{Consensus, Progress};
use crate::store::DiskState;
use crate::table::Table;
use crate::telemetry::metrics::{GaugeSet, Label};

impl ServiceHandle {
    /// Returns all metrics. Requires the `read` scope.
    pub(crate) async fn metrics_text(&self, caller: &Caller) -> Result<String, ServiceError> {
        caller.check(Permission::Read)?;
        let service = self.running().ok();
        let service = service.as_deref();
        if let Some(service) = service {
            service.consensus.close_stale_windows();
        }
        let mut gauges = GaugeSet::new();
        let consensus = service.map(|service| &service.consensus);
        add_raft_gauges(&mut gauges, consensus);
        add_store_gauges(&mut gauges, consensus);
        add_table_gauges(&mut gauges, service);
        let overview = match service {
            Some(service) => service.headroom_monitor.overview().await,
            None => Arc::default(),
        };
        add_sequence_gauges(&mut gauges, &overview);
        Ok(self.metrics.text(&gauges))
    }
}

fn add_raft_gauges(gauges: &mut GaugeSet, consensus: Option<&Consensus>) {
    let progress = consensus.map(Consensus::progress);
    let progress = progress.as_ref();
    let count = |read: fn(&Progress) -> u64| progress.map(|progress| float(read(progress)));
    gauges.add(
        "ready",
        "1 where this node leads with a quorum, or heard of its leader just now",
        consensus.map(|consensus| consensus.has_leader_contact()),
    );
    gauges.add(
        "leads",
        "1 where this node leads",
        progress.map(|progress| progress.is_leader),
    );
    gauges.add("term", "The term of Raft", count(|progress| progress.term));
    gauges.add(
        "voters",
        "Members that vote",
        progress.map(|progress| progress.voters),
    );
    gauges.add(
        "log_last_index",
        "The last entry in the log",
        count(|progress| progress.last),
    );
    gauges.add(
        "log_committed_index",
        "The last entry that a quorum has",
        count(|progress| progress.committed),
    );
    gauges.add(
        "log_applied_index",
        "The last entry in the table",
        count(|progress| progress.applied),
    );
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
        "Entries that another member lacks, as its leader knows",
        peers().map(|(labels, peer)| (labels, float(peer.lag))),
    );
    gauges.add_labeled(
        "peer_answers",
        "1 where another member answered its leader within an election time-out",
        peers().map(|(labels, peer)| (labels, peer.is_responsive.into())),
    );
}

fn add_store_gauges(gauges: &mut GaugeSet, consensus: Option<&Consensus>) {
    let disk = consensus.map(Consensus::disk);
    let is = |state| disk.map(|disk| disk.state() == state);
    gauges.add(
        "disk_full",
        "1 where less is free than --disk-free-mib-min",
        is(DiskState::Full),
    );
    gauges.add(
        "disk_stuck",
        "1 where the disk has not carried out a write for seconds",
        is(DiskState::Stuck),
    );
    gauges.add(
        "disk_free_bytes",
        "What may still be written",
        disk.and_then(|disk| disk.free()).map(float),
    );
    gauges.add(
        "disk_floor_bytes",
        "Below this much free nothing is granted",
        disk.map(|disk| float(disk.threshold())),
    );
    let log = consensus.map(Consensus::log_status);
    gauges.add(
        "log_entries",
        "Records that the log keeps",
        log.map(|log| float(log.entries)),
    );
    gauges.add("log_bytes", "Their bytes", log.map(|log| float(log.bytes)));
    let snapshot = consensus.map(Consensus::snapshot);
    gauges.add(
        "snapshot_bytes",
        "The size of the snapshot",
        snapshot.map(|(bytes, _)| float(bytes)),
    );
    gauges.add(
        "snapshot_timestamp_seconds",
        "When the snapshot was made, in seconds since 1970",
        snapshot.and_then(|(_, created)| created).map(float),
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
        "Sequences, retired ones too",
        count(|table| table.len()),
    );
    gauges.add(
        "sessions",
        "Sessions of the nodes' batches",
        count(|table| table.sessions().len()),
    );
    gauges.add(
        "request_keys",
        "Request keys that are remembered",
        count(|table| table.keys().len()),
    );
    gauges.add(
        "queue_requests",
        "Requests that wait at this node for a batch",
        service.map(|service| float(service.batcher.waiting())),
    );
}

/// Adds gauges for each of the fullest and busiest sequences, and aggregates for the rest.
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
        "The highest value that is granted or reserved",
        each(|headroom| headroom.high.map(float)),
    );
    gauges.add_labeled(
        "sequence_remaining",
        "Values that are left",
        each(|headroom| Some(headroom::float(headroom.remaining))),
    );
    gauges.add_labeled(
        "sequence_used_ratio",
        "The part of all values that is used up, 0 to 1",
        each(|headroom| Some(headroom.used_ratio)),
    );
    gauges.add_labeled(
        "sequence_ids_per_second",
        "Values given a second, over the last minutes",
        each(|headroom| headroom.ids_per_second),
    );
    gauges.add_labeled(
        "sequence_exhausted_in_seconds",
        "When it ends if it goes on so; none where it stands still",
        each(|headroom| headroom.exhausted_in_seconds.map(float)),
    );
    let others = u64::try_from(overview.others).ok();
    gauges.add(
        "other_sequences",
        "Sequences that have no metric of their own",
        others.map(float),
    );
    gauges.add(
        "other_sequences_ids_per_second",
        "Values that these gave a second",
        Some(overview.others_ids_per_second),
    );
}

fn float(number: u64) -> f64 {
    headroom::float(number.into())
}
