//! A proxy that loses the requests or the responses of changes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The messages of changes that a proxy loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    FirstResponse,
    Responses,
    Requests,
}

/// A proxy that closes the connection instead of forwarding a lost message.
pub(super) struct LossyProxy {
    pub(super) url: String,
    has_lost: Arc<AtomicBool>,
    _task: JoinSet<()>,
}

impl LossyProxy {
    pub(super) async fn start(node_url: &str, loss: Loss) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let address = node_url.strip_prefix("http://").unwrap().to_owned();
        let has_lost = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&has_lost);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let node = TcpStream::connect(&address).await.unwrap();
                connections.spawn(forward(client, node, loss, Arc::clone(&shared)));
            }
        });
        Self {
            url,
            has_lost,
            _task: task,
        }
    }

    pub(super) fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Relaxed)
    }
}

async fn forward(
    mut client: TcpStream,
    mut node: TcpStream,
    loss: Loss,
    has_lost: Arc<AtomicBool>,
) -> io::Result<()> {
    let mut is_change = false;
    loop {
        let mut request = Vec::with_capacity(4_096);
        let mut response = Vec::with_capacity(4_096);
        let length = tokio::select! {
            length = client.read_buf(&mut request) => length?,
            length = node.read_buf(&mut response) => length?,
        };
        if length == 0 {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&request);
        if text.contains(" HTTP/1.1\r\n") {
            is_change = !text.starts_with("GET") && !text.contains("dry_run");
        }
        let is_success = response.starts_with(b"HTTP/1.1 2");
        let is_lost = match loss {
            Loss::FirstResponse => is_success && !has_lost.load(Ordering::Relaxed),
            Loss::Responses => is_success,
            Loss::Requests => true,
        };
        if is_change && is_lost {
            has_lost.store(true, Ordering::Relaxed);
            return Ok(());
        }
        node.write_all(&request).await?;
        client.write_all(&response).await?;
    }
}
