//! Finds the *position* of a cached sequence: every granted value is at or below it, and every
//! later one is above it.
//!
//! The mark does not show the position, because windows hold free values below the mark. Only the
//! leader knows which, so every other node asks it with `Call::Positions`. The argument is in
//! "The position of a sequence" in `docs/internals/cached-sequences.md`.

use futures::future::try_join_all;
use highwater_common::sequence::SequenceName;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::deposed::DeposedLeader;
use super::sequence_windows::ReservationResult;
use super::windows::Windows;
use super::{WindowCache, wait_for_result};
use crate::consensus::handle::{Leader, left_ms};
use crate::consensus::peer::messages::{Call, PositionsReply, Reply};
use crate::consensus::read::ReadError;
use crate::table::Table;
use crate::types::Leadership;

/// The reason why positions are unknown. The query has granted and skipped nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PositionError {
    /// The disk is full, so the window of an unreachable earlier leader cannot be ended.
    DiskFull,
    /// No leader replied in time.
    Read(ReadError),
}

/// The result of one attempt to find the position of a sequence.
#[derive(Debug)]
pub(super) enum PositionResult {
    /// The position, or `None` if every value of the sequence is still free.
    Known(Option<u64>),
    /// The position depends on an entry in flight. The receiver yields a result or closes when the
    /// caller should retry.
    Wait(watch::Receiver<ReservationResult>),
    /// A later leadership owns the windows.
    NotOwner,
}

impl WindowCache {
    /// Returns the position of each sequence, or `None` for one that has no mark. The read is
    /// linearizable (I6), and is retried until the deadline.
    pub(crate) async fn positions(
        &self,
        names: &[SequenceName],
        deadline: Instant,
    ) -> Result<Vec<Option<u64>>, PositionError> {
        let permit = self.reads.acquire_permit(deadline).await;
        let _permit = permit.map_err(PositionError::Read)?;
        let query = |leader| async move {
            match self.positions_from(&leader, names, deadline).await {
                PositionsReply::Known(positions) if positions.len() == names.len() => {
                    Some(Ok(positions))
                }
                PositionsReply::Known(_) | PositionsReply::Unconfirmed => None,
                PositionsReply::DiskFull => Some(Err(PositionError::DiskFull)),
            }
        };
        let result = self.reads.query_leader(deadline, query).await;
        result.map_err(PositionError::Read)?
    }

    async fn positions_from(
        &self,
        leader: &Leader,
        names: &[SequenceName],
        deadline: Instant,
    ) -> PositionsReply {
        let (id, member) = match leader {
            Leader::Local(_) => return self.positions_as_leader(names, deadline).await,
            Leader::Remote(id, member) => (*id, member),
            Leader::Unknown => return PositionsReply::Unconfirmed,
        };
        let call = Call::Positions {
            sequences: names.to_vec(),
            left_ms: left_ms(deadline),
        };
        match self.handle.call(id, member, call, deadline).await {
            Ok(Reply::Positions(reply)) => reply,
            Ok(_) | Err(_) => PositionsReply::Unconfirmed,
        }
    }

    /// Reports the positions if a quorum confirms that this node is the leader.
    pub(in crate::consensus) async fn positions_as_leader(
        &self,
        names: &[SequenceName],
        deadline: Instant,
    ) -> PositionsReply {
        // No later leader has granted anything before the request, and the table has every grant
        // and window of the earlier ones.
        let Some(owner) = self.reads.linearize_as_leader(deadline).await else {
            return PositionsReply::Unconfirmed;
        };
        // Attempt all names at once, so that one entry ends all their recorded windows.
        let attempts: Vec<PositionResult> = {
            let mut windows = self.windows();
            let attempt = |name| self.try_position(&mut windows, owner, name);
            names.iter().map(attempt).collect()
        };
        let positions = names
            .iter()
            .zip(attempts)
            .map(|(name, attempt)| self.wait_for_position(owner, name, attempt, deadline));
        match try_join_all(positions).await {
            Ok(positions) => PositionsReply::Known(positions),
            Err(failure) => failure,
        }
    }

    async fn wait_for_position(
        &self,
        owner: Leadership,
        name: &SequenceName,
        mut attempt: PositionResult,
        deadline: Instant,
    ) -> Result<Option<u64>, PositionsReply> {
        loop {
            let mut result = match attempt {
                PositionResult::Known(position) => return Ok(position),
                PositionResult::Wait(result) => result,
                PositionResult::NotOwner => return Err(PositionsReply::Unconfirmed),
            };
            match timeout_at(deadline, wait_for_result(&mut result)).await {
                Ok(ReservationResult::DiskFull) => return Err(PositionsReply::DiskFull),
                Ok(_) => {}
                Err(_elapsed) => return Err(PositionsReply::Unconfirmed),
            }
            attempt = self.try_position(&mut self.windows(), owner, name);
        }
    }

    fn try_position(
        &self,
        windows: &mut Windows,
        owner: Leadership,
        name: &SequenceName,
    ) -> PositionResult {
        if self.handle.leadership() != Some(owner) {
            return PositionResult::NotOwner;
        }
        let (table, last) = self.handle.tables().table_at();
        // The mark may include the window of a later leader, whose free values are unknown here.
        if last.is_none_or(|last| *last.committed_leader_id() != owner) {
            return PositionResult::NotOwner;
        }
        let result = windows.position(owner, name, &table, self.deposed_leader(owner));
        if windows.has_requests() {
            self.requested.notify_one();
        }
        result
    }
}

impl Windows {
    /// Finds the position of a sequence. `table` must end with an entry of the leadership `owner`.
    pub(super) fn position(
        &mut self,
        owner: Leadership,
        sequence: &SequenceName,
        table: &Table,
        deposed_leader: DeposedLeader,
    ) -> PositionResult {
        if !self.claim(owner) {
            return PositionResult::NotOwner;
        }
        if let Some(sequence_windows) = self.sequence_windows(sequence) {
            // The command in flight may end these windows (rule 2).
            if let Some(paused) = &sequence_windows.paused {
                return PositionResult::Wait(paused.subscribe());
            }
            if sequence_windows.current.is_some() {
                return PositionResult::Known(sequence_windows.last_taken());
            }
            // The mark may already include the window that is about to open.
            if let Some(pending) = &sequence_windows.pending {
                return PositionResult::Wait(pending.result.subscribe());
            }
        }
        // A deposed leader can take values from its window for a command, and the log grants them
        // for as long as the table records that window (rule 6).
        if table.has_window(sequence) && deposed_leader == DeposedLeader::Possible {
            return PositionResult::Wait(self.end_recorded_window(sequence));
        }
        PositionResult::Known(table.get(sequence).and_then(|found| found.high))
    }
}
