//! A stub HTTP server that replaces a node. It records requests and sends scripted responses.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// A stub's reaction to one request.
#[derive(Clone)]
pub(super) enum Reply {
    /// Sends a complete response.
    Http {
        status: u16,
        headers: String,
        body: String,
    },
    /// Reads the request and closes the connection.
    Close,
    /// Starts a response with this status, then closes the connection.
    Truncated(u16),
    /// Reads the request and never responds.
    Hang,
    /// Sends this part of the body, then stalls.
    Stall(&'static str),
    /// Waits for the notification, and then replies.
    After(Arc<Notify>, Box<Self>),
    /// Notifies, and then replies.
    Notifying(Arc<Notify>, Box<Self>),
}

/// A request that a stub received.
#[derive(Clone)]
pub(super) struct RecordedRequest {
    /// The request line.
    line: String,
    key: Option<String>,
    cluster: Option<String>,
    is_optional: bool,
}

/// A fake node that responds from a script and repeats the last entry.
pub(super) struct Stub {
    pub(super) address: SocketAddr,
    replies: Arc<Mutex<VecDeque<Reply>>>,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    probes: Arc<Mutex<Probes>>,
    _task: JoinSet<()>,
}

/// The status requests of the cluster check, and those after a refusal with the longest deadline.
const PROBES: [&str; 2] = [
    "GET /v1/cluster?timeout=10ms ",
    "GET /v1/cluster?timeout=15000ms ",
];

/// The replies to [`PROBES`], and how many there were. These requests are not recorded as a
/// `RecordedRequest`.
struct Probes {
    replies: VecDeque<Reply>,
    count: usize,
}

/// Returns a response with this status and body.
pub(super) fn http_reply(status: u16, body: &str) -> Reply {
    Reply::Http {
        status,
        headers: String::new(),
        body: body.to_owned(),
    }
}

pub(super) fn member_of(cluster: &str, epoch: u64) -> Reply {
    let members = [serde_json::json!({"id": 1, "role": "leader", "reachable": true})];
    let status = serde_json::json!({"cluster": cluster, "epoch": epoch, "members": members});
    http_reply(200, &status.to_string())
}

/// Takes the next reply. The last one repeats.
fn next_reply(replies: &mut VecDeque<Reply>) -> Reply {
    if replies.len() > 1 {
        replies.pop_front().unwrap()
    } else {
        replies[0].clone()
    }
}

impl Stub {
    pub(super) async fn start(replies: impl IntoIterator<Item = Reply>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let replies = Arc::new(Mutex::new(replies.into_iter().collect::<VecDeque<_>>()));
        let mut task = JoinSet::new();
        let script = Arc::clone(&replies);
        let seen = Arc::clone(&requests);
        let probes = Arc::new(Mutex::new(Probes {
            replies: [member_of("c", 1)].into(),
            count: 0,
        }));
        let probed = Arc::clone(&probes);
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let replies = Arc::clone(&script);
                let seen = Arc::clone(&seen);
                connections.spawn(serve(stream, replies, seen, Arc::clone(&probed)));
            }
        });
        Self {
            address,
            replies,
            requests,
            probes,
            _task: task,
        }
    }

    pub(super) fn reply_to_requests(&self, replies: impl IntoIterator<Item = Reply>) {
        *self.replies.lock().unwrap() = replies.into_iter().collect();
    }

    pub(super) fn reply_to_probes(&self, replies: impl IntoIterator<Item = Reply>) {
        self.probes.lock().unwrap().replies = replies.into_iter().collect();
    }

    pub(super) fn probes(&self) -> usize {
        self.probes.lock().unwrap().count
    }

    pub(super) fn requests(&self) -> Vec<String> {
        let requests = self.requests.lock().unwrap();
        requests
            .iter()
            .map(|requests| requests.line.clone())
            .collect()
    }

    /// Returns the cluster that each request has named.
    pub(super) fn named_clusters(&self) -> Vec<Option<String>> {
        let requests = self.requests.lock().unwrap();
        requests.iter().map(|it| it.cluster.clone()).collect()
    }

    pub(super) fn has_optional_request(&self) -> bool {
        let requests = self.requests.lock().unwrap();
        requests.iter().any(|request| request.is_optional)
    }

    /// Returns the idempotency keys of the requests that had one.
    pub(super) fn keys(&self) -> Vec<String> {
        let requests = self.requests.lock().unwrap();
        requests
            .iter()
            .filter_map(|requests| requests.key.clone())
            .collect()
    }
}

async fn serve(
    mut stream: TcpStream,
    replies: Arc<Mutex<VecDeque<Reply>>>,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    probes: Arc<Mutex<Probes>>,
) {
    while let Some(request) = read_request(&mut stream).await {
        let reply = if PROBES.iter().any(|it| request.line.starts_with(it)) {
            let mut probes = probes.lock().unwrap();
            probes.count += 1;
            next_reply(&mut probes.replies)
        } else {
            requests.lock().unwrap().push(request);
            next_reply(&mut replies.lock().unwrap())
        };
        let reply = match reply {
            Reply::After(notify, reply) => {
                notify.notified().await;
                *reply
            }
            Reply::Notifying(notify, reply) => {
                notify.notify_one();
                *reply
            }
            reply => reply,
        };
        match reply {
            Reply::After(..) | Reply::Notifying(..) => panic!("these replies cannot be nested"),
            Reply::Http {
                status,
                headers,
                body,
            } => {
                let text = format!(
                    "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n{headers}\r\n{body}",
                    body.len()
                );
                if stream.write_all(text.as_bytes()).await.is_err() {
                    return;
                }
            }
            Reply::Close => return,
            Reply::Truncated(status) => {
                let text = format!("HTTP/1.1 {status} X\r\ncontent-length: 100\r\n\r\n{{");
                drop(stream.write_all(text.as_bytes()).await);
                return;
            }
            Reply::Hang => std::future::pending().await,
            Reply::Stall(body) => {
                let text = format!("HTTP/1.1 200 X\r\ncontent-length: 100\r\n\r\n{body}");
                stream.write_all(text.as_bytes()).await.unwrap();
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Reads one complete request.
pub(super) async fn read_request(stream: &mut TcpStream) -> Option<RecordedRequest> {
    let mut bytes = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let header = |wanted: &str| {
                let mut headers = head.lines().filter_map(|line| line.split_once(": "));
                let found = headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted));
                found.map(|(_, value)| value.to_owned())
            };
            let length = header("content-length").map_or(0, |value| value.parse().unwrap());
            if length <= body.len() {
                return Some(RecordedRequest {
                    line: head.lines().next().unwrap().to_owned(),
                    key: header("idempotency-key"),
                    cluster: header("highwater-cluster"),
                    is_optional: header("highwater-optional").as_deref() == Some("true"),
                });
            }
        }
        match stream.read_buf(&mut bytes).await {
            Ok(0) | Err(_) => return None,
            Ok(_) => {}
        }
    }
}
