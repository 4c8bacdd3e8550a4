//! The task that reserves windows in the log, through the proposer's queue.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::WindowCache;
use super::sequence_windows::ProposalOutcome;
use super::windows::ReservationRequest;
use crate::codec;
use crate::consensus::peer::handler::ForwardedBatch;
use crate::consensus::peer::messages::ForwardReply;
use crate::consensus::pipeline::{Pipeline, Step};
use crate::table::{Batch, BatchHash, Command, SessionId};
use crate::types::Leadership;

/// Maximum number of reservations per batch. This many fit even with the longest sequence names.
/// Test: `reservations_are_dequeued_in_limited_batches_without_stale_ones`.
const RESERVATIONS_MAX: usize = 256;

impl WindowCache {
    /// Proposes the requested reservations. On a fast link one batch is in flight at a time, and
    /// requests that arrive meanwhile form the next batch. A sequence waits for at most one
    /// reservation, so batches may finish in any order.
    pub(crate) async fn reserve_windows(self: Arc<Self>, proposals: mpsc::Sender<ForwardedBatch>) {
        let mut batches = Pipeline::new(1);
        loop {
            let step = batches.next(self.handle.round_trip(), self.next_requests());
            if let Step::Start((owner, requests)) = step.await {
                batches.start(self.serve_requests(owner, requests, &proposals));
            }
        }
    }

    async fn serve_requests(
        &self,
        owner: Leadership,
        requests: Vec<ReservationRequest>,
        proposals: &mpsc::Sender<ForwardedBatch>,
    ) {
        let mut changes = self.handle.changes();
        // A new receiver would report past changes, which would skip the pause below.
        drop(changes.borrow_and_update());
        let replies = self.reserve(owner, &requests, proposals).await;
        if replies.is_none() {
            // Pause before waking the waiters, because they retry immediately.
            self.handle.wait_for_change(&mut changes).await;
        }
        let replies = replies.unwrap_or_else(|| vec![ProposalOutcome::Lost; requests.len()]);
        debug_assert_eq!(
            replies.len(),
            requests.len(),
            "each reservation needs an outcome"
        );
        let mut windows = self.windows();
        for (request, reply) in requests.iter().zip(replies) {
            windows.finish_reservation(owner, request, reply);
        }
    }

    /// Waits for reservations to propose. This method is cancel safe.
    async fn next_requests(&self) -> (Leadership, Vec<ReservationRequest>) {
        loop {
            if let Some(requests) = self.windows().requests(RESERVATIONS_MAX) {
                return requests;
            }
            self.requested.notified().await;
        }
    }

    /// Proposes the reservations under the leadership `owner` and returns their outcomes. Returns
    /// `None` if the batch was not applied or its outcome is unknown.
    async fn reserve(
        &self,
        owner: Leadership,
        requests: &[ReservationRequest],
        proposals: &mpsc::Sender<ForwardedBatch>,
    ) -> Option<Vec<ProposalOutcome>> {
        let commands = requests.iter().map(|request| {
            let sequence = request.sequence.clone();
            match request.count {
                Some(count) => Command::Reserve { sequence, count },
                // Every advance ends the table's window, and this one cannot raise the mark.
                None => Command::Advance { sequence, to: 0 },
            }
        });
        // The batch needs no session because it is sent only once. An unknown outcome costs one
        // window per reservation.
        let batch = Batch {
            session: SessionId::NONE,
            number: 0,
            ack: 0,
            hash: BatchHash([0; 16]),
            commands: commands.collect(),
        };
        let (reply, receiver) = oneshot::channel();
        let forwarded = ForwardedBatch {
            batch: codec::encode(&batch).into(),
            deadline: Instant::now() + self.handle.timing().election_max() * 4,
            required: Some(owner),
            traced: Vec::new(),
            reply,
        };
        proposals.send(forwarded).await.ok()?;
        match receiver.await.ok()? {
            ForwardReply::Applied(answered) if answered.outcomes.len() == requests.len() => {
                let outcomes = answered.outcomes.into_iter();
                Some(
                    outcomes
                        .map(|outcome| ProposalOutcome::Applied(answered.entry, outcome))
                        .collect(),
                )
            }
            ForwardReply::DiskFull => Some(vec![ProposalOutcome::DiskFull; requests.len()]),
            _ => None,
        }
    }
}
