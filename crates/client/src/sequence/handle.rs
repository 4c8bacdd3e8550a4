//! The part of a [`Sequence`](super::Sequence) that belongs to one process: its buffer and its
//! refill task.

use std::sync::{Arc, Mutex};

use highwater_common::sequence::{Range, RangeCount, SequenceName};
use highwater_common::sync::IgnorePoison as _;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::buffer::Piece;
use super::builder::Options;
use super::refill::Refill;
use super::size::Sizer;
use super::supply::Supply;
use super::{Background, NextError, OpenError};
use crate::client::Client;
use crate::types::grant::Grant;

/// A buffer and the task that refills it.
#[derive(Debug)]
pub(super) struct Handle {
    pub(super) supply: Arc<Supply>,
    background: Arc<Background>,
    refill: Mutex<Option<RefillTask>>,
}

#[derive(Debug)]
struct RefillTask {
    task: JoinHandle<Option<Piece>>,
    /// Dropping this sender stops the task.
    closing: oneshot::Sender<()>,
}

impl Handle {
    pub(super) fn open(
        client: &Client,
        name: SequenceName,
        options: &Options,
    ) -> Result<Self, OpenError> {
        let background = client.background()?;
        let supply = Arc::new(Supply::new(
            background.client().clone(),
            name,
            options.retention,
        ));
        client.shared().handles.add(&supply);
        let (closing, closed) = oneshot::channel();
        let sizer = Sizer::new(options.sizes.clone(), options.retention.max_age());
        let refill = Refill::new(Arc::clone(&supply), sizer);
        let task = background.spawn(refill.run(closed));
        Ok(Self {
            supply,
            background,
            refill: Mutex::new(Some(RefillTask { task, closing })),
        })
    }

    pub(super) async fn wait_for_id(&self) -> Result<u64, NextError> {
        if self.supply.has_max_age() {
            let pieces = self.supply.take_in_order(1).await?;
            return Ok(pieces.first().ok_or(NextError::Closed)?.first);
        }
        Ok(self.supply.wait(1).await?.first)
    }

    pub(super) async fn next_ids(&self, count: u32) -> Result<Vec<u64>, NextError> {
        if self.supply.has_max_age() && count > 0 {
            let pieces = self.supply.take_in_order(count).await?;
            return Ok(pieces.into_iter().flat_map(ids_of).collect());
        }
        // The cluster may grant far fewer than `count`, so reserve only for the buffered ids.
        let buffered = self.supply.remaining().min(count.into());
        let mut ids = Vec::with_capacity(buffered.try_into().unwrap_or_default());
        let mut missing = count;
        while missing > 0 {
            let piece = match self.supply.take(missing) {
                Some(piece) => piece,
                None => self.supply.wait(missing).await?,
            };
            missing -= piece.count;
            ids.extend(ids_of(piece));
        }
        Ok(ids)
    }

    pub(super) async fn lease(&self, count: RangeCount) -> Result<Grant, NextError> {
        let supply = Arc::clone(&self.supply);
        let lease = async move { supply.client().lease(supply.sequence(), count).await };
        // The background thread drives this client's connections.
        match self.background.spawn(lease).await {
            Ok(leased) => Ok(leased?),
            Err(_ended) => Err(NextError::Closed),
        }
    }

    pub(super) async fn close(&self) -> Vec<Range> {
        let running = (self.refill.lock()).ignore_poison().take();
        let final_cursor = self.supply.close();
        // Only the first call returns the unused ids.
        let Some(running) = running else {
            return Vec::new();
        };
        let Some(final_cursor) = final_cursor else {
            return Vec::new();
        };
        drop(running.closing);
        let late = running.task.await.ok().flatten();
        let unused = self.supply.unused(final_cursor).into_iter().chain(late);
        self.supply.count_unused(unused)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // The task stops when `closing` is dropped. Only `close` counts the unused ids.
        self.supply.close();
        self.supply.client().shared().handles.remove(&self.supply);
    }
}

fn ids_of(piece: Piece) -> impl Iterator<Item = u64> {
    (0..piece.count).map(move |index| piece.first + u64::from(index) * piece.increment)
}
