//! Streaming downloads of backups and server-sent events. The caller receives each chunk as it
//! arrives.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Method, Response};
use tokio::time::timeout;

use crate::attempt::request::{Effect, Request};
use crate::client::Client;
use crate::net::send_error::root_cause;
use crate::types::error::{ClientError, Setback, SetbackReason};
use crate::types::node_url::NodeUrl;

/// How long the client waits for the next chunk. The node may have to wait for access to its state
/// machine. The download then fails.
/// Test: `stalled_backup_times_out`.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// A backup download in progress. A backup ends with a checksum, so its reader detects a truncated
/// download.
#[derive(Debug)]
pub struct Download {
    node: NodeUrl,
    response: Response,
}

impl Client {
    /// Starts downloading a backup of the cluster's current state, as `highwater backup` does.
    /// Changes nothing in the cluster. A token needs the `backup` or `admin` scope.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if no node starts to respond within the deadline.
    pub async fn backup(&self) -> Result<Download, ClientError> {
        self.download("/v1/backup").await
    }

    /// Opens the stream of server-sent events: recent events first, then new ones as they occur.
    #[doc(hidden)]
    pub async fn events(&self) -> Result<Download, ClientError> {
        self.download("/v1/events").await
    }

    async fn download(&self, path: &str) -> Result<Download, ClientError> {
        let request = Request::new(Method::GET, path.to_owned(), Effect::None);
        let (node, response) = self
            .call(request.with_streaming_response().long_running())
            .await?
            .into_stream()?;
        Ok(Download { node, response })
    }
}

impl Download {
    /// Returns the address of the node that sends the download.
    #[must_use]
    pub fn node(&self) -> &NodeUrl {
        &self.node
    }

    /// Returns the next chunk, or `None` at the end of the download.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if the connection breaks or no chunk arrives within 30 seconds.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, ClientError> {
        let reason = match timeout(CHUNK_TIMEOUT, self.response.chunk()).await {
            Ok(Ok(piece)) => return Ok(piece),
            Ok(Err(error)) => SetbackReason::Lost {
                cause: root_cause(&error),
            },
            Err(_elapsed) => SetbackReason::Elapsed,
        };
        Err(ClientError::Unavailable {
            deadline: CHUNK_TIMEOUT,
            attempts: 1,
            last: Box::new(Setback {
                node: self.node.clone(),
                reason,
            }),
        })
    }
}
