//! Tests of cached sequences whose reservations the test intercepts or proposes.

use highwater_common::sequence::{RangeCount, SequenceName, Settings};

use super::stored::{StoredNode, cluster, stored_leader};
use super::*;
use crate::consensus::{CachedLease, CachedReply, ForwardReply, Retention, ValueUse};
use crate::table::{BatchResult, Command, EntryId, GrantPart, Outcome, Refusal};

/// Creates a sequence with windows of 10 values.
async fn cached_sequence(leader: &StoredNode) -> SequenceName {
    let sequence: SequenceName = "s".parse().unwrap();
    let create = Command::Create {
        sequence: sequence.clone(),
        settings: Settings::default().with_cache(10),
    };
    assert!(leader.propose(vec![create]).await);
    sequence
}

// A deposed leader can learn a reservation's outcome after its successor has raised `max_value`.
#[tokio::test(flavor = "multi_thread")]
async fn outdated_rejection_of_a_reservation_does_not_reject_the_lease() {
    let cluster = cluster(1);
    let nodes = cluster.start(Retention::default()).await;
    let leader = stored_leader(&nodes).await;
    let sequence = cached_sequence(leader).await;
    let (intercept, mut reservations) = mpsc::channel(1);
    let tasks = Tasks::default();
    tasks.spawn(Arc::clone(&leader.consensus.cached).reserve_windows(intercept));
    let proposals = leader.proposals.clone();
    let count = RangeCount::ONE;
    tasks.spawn(async move {
        let exhausted = Refusal::Exhausted {
            requested: count,
            left: 0,
        };
        let outdated = ForwardReply::Applied(BatchResult {
            entry: EntryId { term: 1, index: 1 },
            outcomes: vec![Outcome::Refused(exhausted)],
        });
        let first = reservations.recv().await.unwrap();
        first.reply.send(outdated).unwrap();
        while let Some(later) = reservations.recv().await {
            proposals.send(later).await.unwrap();
        }
    });
    let lease = CachedLease {
        part: GrantPart { sequence, count },
        value_use: ValueUse::Response,
        token: None,
    };

    let replies = leader
        .consensus
        .cached
        .lease_cached(&[lease], deadline())
        .await;

    assert!(
        matches!(*replies, [CachedReply::Granted(..)]),
        "{replies:?}"
    );
    tasks.stop().await;
}

// A deposed leader could still take values from such a window for a command.
#[tokio::test(flavor = "multi_thread")]
async fn position_ends_a_lost_window_until_deposed_leaders_are_excluded() {
    let cluster = cluster(1);
    let nodes = cluster.start(Retention::default()).await;
    let leader = stored_leader(&nodes).await;
    let sequence = cached_sequence(leader).await;
    let reserve = Command::Reserve {
        sequence: sequence.clone(),
        count: RangeCount::ONE,
    };
    assert!(leader.propose(vec![reserve]).await);
    let cached = &leader.consensus.cached;
    let tasks = Tasks::default();
    tasks.spawn(Arc::clone(cached).reserve_windows(leader.proposals.clone()));
    let tables = leader.consensus.tables();
    assert!(tables.table().has_window(&sequence));
    let names = [sequence.clone()];

    let positions = cached.positions(&names, deadline()).await;

    assert_eq!(positions, Ok(vec![Some(10)]));
    assert!(!tables.table().has_window(&sequence));
    let applied = leader.applied();
    assert_eq!(cached.positions(&names, deadline()).await, positions);
    assert_eq!(leader.applied(), applied, "a second read writes nothing");
    tasks.stop().await;
}
