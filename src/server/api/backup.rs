//! `GET /v1/backup`: the sequences of one moment, as a file that another cluster can be made of.
//!
//! It is written while it is sent, by a thread that waits for its reader, so it takes a few pieces of memory however many
//! sequences there are. What it is written from is a table that shares structure with the one that goes on.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Api;
use super::error::ApiError;
use super::extract::{Consistency, Options, Timeout};
use crate::server::store::{Backup, RateTracker};

/// Backups that a node sends at once: each has a thread, and reads the whole table.
const BACKUPS_MAX: usize = 2;
/// What is handed to the connection at once.
const CHUNK_BYTES: usize = 64 * 1024;
/// How many of these may wait for it.
const CHUNKS_MAX: usize = 4;

/// What backups need beside the table.
#[derive(Debug)]
pub(crate) struct Backups {
    rate_tracker: RateTracker,
    permits: Arc<Semaphore>,
}

impl Backups {
    /// Backups with rates of this pace.
    pub(crate) fn new(rate_tracker: RateTracker) -> Self {
        Self {
            rate_tracker,
            permits: Arc::new(Semaphore::new(BACKUPS_MAX)),
        }
    }
}

fn acquire_permit(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, ApiError> {
    let permit = Arc::clone(permits).try_acquire_owned();
    permit.map_err(|_full| ApiError::StreamsFull {
        max: BACKUPS_MAX,
        what: "backups",
    })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupOptions {
    #[serde(default)]
    timeout: Timeout,
}

pub(super) async fn download(
    State(api): State<Api>,
    Options(options): Options<BackupOptions>,
) -> Result<Response, ApiError> {
    let deadline = options.timeout.deadline();
    let service = api.service()?;
    let permit = acquire_permit(&service.backups.permits)?;
    service.read(Consistency::Linearizable, deadline).await?;
    let (table, last) = service.consensus.tables().table_at();
    let taken = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let taken_ms = u64::try_from(taken.unwrap_or(Duration::ZERO).as_millis());

    // Not the service itself: a slow reader must not keep a node that ends.
    let (cluster, rate_tracker) = (service.cluster, service.backups.rate_tracker.clone());
    let (chunks, sent) = mpsc::channel(CHUNKS_MAX);
    tokio::task::spawn_blocking(move || {
        let backup = Backup {
            cluster,
            taken_ms: taken_ms.unwrap_or(u64::MAX),
            growth: rate_tracker.growth(&table),
            last,
            table: table.restored(table.header().epoch),
        };
        let file = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks));
        // An error is a client that went away.
        if let Err(error) = backup.write(file) {
            tracing::debug!(%error, "backup not sent");
        }
        drop(permit);
    });
    let body = futures::stream::unfold(sent, async |mut sent| {
        let chunk = sent.recv().await?;
        Some((io::Result::Ok(chunk), sent))
    });
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    Ok((kind, Body::from_stream(body)).into_response())
}

/// Hands what is written to the connection, and waits where that is slow.
struct ChunkWriter(mpsc::Sender<Bytes>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = Bytes::copy_from_slice(bytes);
        let sent = self.0.blocking_send(chunk);
        sent.map_err(|_gone| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_concurrent_backup_is_rejected() {
        let permits = Arc::new(Semaphore::new(BACKUPS_MAX));
        let held: Vec<_> = (0..BACKUPS_MAX)
            .map(|_| acquire_permit(&permits).unwrap())
            .collect();

        let refused = acquire_permit(&permits).unwrap_err().to_string();
        assert_eq!(refused, "2 backups are being sent by this node already");
        drop(held);
        drop(acquire_permit(&permits).unwrap());
    }

    // I9: what is sent slowly waits where it is made.
    #[tokio::test]
    async fn unread_backup_buffers_a_limited_number_of_chunks() {
        let (chunks, mut sent) = mpsc::channel(CHUNKS_MAX);
        let writer = tokio::task::spawn_blocking(move || {
            let mut chunks = ChunkWriter(chunks);
            let mut written = 0;
            while chunks.write(&[0; 1024]).is_ok() {
                written += 1;
            }
            written
        });
        while sent.len() < CHUNKS_MAX {
            tokio::task::yield_now().await;
        }

        // It has no room for more, and ends when the reader goes.
        sent.close();
        assert_eq!(writer.await.unwrap(), CHUNKS_MAX);
        assert_eq!(sent.recv().await.unwrap().len(), 1024);
    }
}
