//! Serves the callers of a handle with `max_age`.
//!
//! Callers lock the aged buffer, and the refill task sends the waiters their ids. The lock order is
//! `ledger`, `aged`, and then `waiters` or `halt`.

use std::mem;
use std::sync::MutexGuard;
use std::time::Instant;

use highwater_common::sync::IgnorePoison as _;

use super::{Supply, Waiter};
use crate::sequence::aged::{AgedBuffer, Demand};
use crate::sequence::buffer::Piece;
use crate::sequence::{NextError, telemetry};

impl Supply {
    /// Takes up to `max_count` consecutive ids from the aged buffer without waiting.
    #[inline(never)]
    pub(super) fn take_unexpired(&self, max_count: u32) -> Option<Piece> {
        let now = Instant::now();
        let mut aged = self.aged()?;
        aged.expire(now);
        let piece = aged.take(max_count);
        let is_new_request = if piece.is_some() {
            aged.prefetch(now)
        } else {
            self.resume_if_reported();
            aged.request_refill()
        };
        if is_new_request {
            self.wake.notify_one();
        }
        piece
    }

    /// Takes `count` ids from the aged buffer, and waits behind earlier calls if it has too few.
    pub(in crate::sequence) async fn take_in_order(
        &self,
        count: u32,
    ) -> Result<Vec<Piece>, NextError> {
        let mut is_first_try = true;
        loop {
            let reply = {
                let mut aged = self.aged().ok_or(NextError::Closed)?;
                // Reading the clock under the lock keeps the waiters sorted by this time.
                let began = Instant::now();
                let mut demand = Demand::new(began, count);
                aged.serve(&mut demand);
                if demand.missing == 0 {
                    if aged.prefetch(began) {
                        self.wake.notify_one();
                    }
                    return Ok(demand.pieces);
                }
                if mem::take(&mut is_first_try) {
                    self.resume_if_reported();
                }
                self.add_waiter(began + self.client.deadline(), Some(demand))
            };
            telemetry::record_wait(&self.sequence);
            if let Some(pieces) = self.receive(reply).await? {
                return Ok(pieces);
            }
        }
    }

    /// Records that a lease is about to be sent, which qualifies it for the current waiters.
    /// Returns how many ids their demands lack.
    pub(in crate::sequence) fn start_lease(&self) -> u32 {
        let mut waiters = self.waiters.lock().ignore_poison();
        waiters.retain(|waiter| !waiter.reply.is_closed());
        let mut awaited = 0_u32;
        for demand in waiters.iter_mut().flat_map(|waiter| &mut waiter.demand) {
            demand.precedes_lease = true;
            awaited = awaited.saturating_add(demand.missing);
        }
        awaited
    }

    /// Distributes a new range in order of arrival, and wakes the waiters that have all their ids.
    pub(super) fn serve_waiters(&self, mut aged: MutexGuard<'_, AgedBuffer>) {
        let now = Instant::now();
        let mut waiters = self.waiters.lock().ignore_poison();
        waiters.retain(|waiter| !waiter.reply.is_closed());
        let is_complete = |waiter: &mut Waiter| {
            waiter.demand.as_mut().is_none_or(|demand| {
                if aged.serve(demand) {
                    // As without `max_age`, the deadline applies to each range of a call.
                    waiter.until = now + self.client.deadline();
                    aged.prefetch(now);
                }
                demand.missing == 0
            })
        };
        let complete: Vec<Waiter> = waiters.extract_if(.., is_complete).collect();
        drop((waiters, aged));
        for Waiter { demand, reply, .. } in complete {
            drop(reply.send(Ok(demand.map(|demand| demand.pieces))));
        }
    }
}
