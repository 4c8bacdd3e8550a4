//! `GET /v1/backup`: streams a consistent copy of the table, from which a new cluster can be
//! restored.
//!
//! A blocking thread encodes the backup as the client reads it, so it buffers only a few chunks
//! regardless of the number of sequences. The thread reads a clone of the table that shares
//! structure with the live one.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::frontend::http::extract::{Options, Timeout};
use crate::service::bulk;

/// Maximum concurrent backups per node. Each occupies a thread and reads the whole table.
/// Test: `third_concurrent_backup_is_rejected`.
pub(crate) const BACKUPS_MAX: usize = 2;
/// Size of a chunk passed to the connection.
const CHUNK_BYTES: usize = 64 * 1024;
/// Maximum chunks queued for the connection. The backup then waits for its reader.
/// Test: `unread_backup_buffers_a_limited_number_of_chunks`.
const CHUNKS_MAX: usize = 4;

fn acquire_permit(permits: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, ApiError> {
    let permit = Arc::clone(permits).try_acquire_owned();
    permit.map_err(|_full| ApiError::StreamsFull {
        max: BACKUPS_MAX,
        what: "backups",
    })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupOptions {
    #[serde(default)]
    timeout: Timeout,
}

pub(crate) async fn download(
    State(api): State<Api>,
    Options(options): Options<BackupOptions>,
) -> Result<Response, ApiError> {
    let context = api.context(options.timeout)?;
    let service = api.service()?;
    let permit = acquire_permit(&api.shared.backup_permits)?;
    let write_backup = service.backup(context).await?;

    let (chunks, sent) = mpsc::channel(CHUNKS_MAX);
    let encoder = tokio::task::spawn_blocking(move || {
        let file = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks));
        let written = write_backup(file);
        // A write fails only if the client has disconnected.
        if let Err(error) = &written {
            tracing::debug!(%error, "backup transfer failed");
        }
        drop(permit);
        written
    });
    let state = (sent, encoder, api.handle().backup_recorder());
    let body = futures::stream::unfold(state, |(mut sent, encoder, record)| async move {
        if let Some(chunk) = sent.recv().await {
            bulk::turn(bulk::SLICE_ITEMS_MAX).await;
            return Some((io::Result::Ok(chunk), (sent, encoder, record)));
        }
        // The connection has taken the last chunk. An abandoned download never gets here.
        if matches!(encoder.await, Ok(Ok(()))) {
            record();
        }
        None
    });
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    Ok((kind, Body::from_stream(body)).into_response())
}

/// A writer that passes chunks to the connection and blocks while the client is slow.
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
        assert_eq!(
            refused,
            "this node has reached its limit of 2 concurrent backups"
        );
        drop(held);
        drop(acquire_permit(&permits).unwrap());
    }

    // Bounded resources (I9): a slow reader applies backpressure to the writer.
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
        let filled = async {
            while sent.len() < CHUNKS_MAX {
                tokio::task::yield_now().await;
            }
        };
        let filled = tokio::time::timeout(std::time::Duration::from_secs(20), filled);
        filled.await.expect("the writer fills the channel");

        // The channel is full, so the writer blocks until the reader closes it.
        sent.close();
        assert_eq!(writer.await.unwrap(), CHUNKS_MAX);
        assert_eq!(sent.recv().await.unwrap().len(), 1024);
    }
}
