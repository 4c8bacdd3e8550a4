//! Serves and closes an HTTP/1.1 connection for the API, Leaf, TinyId and the agent.
//!
//! A client whose connection closes without notice cannot tell whether its request was applied.
//! hyper would close one in two cases, which this module prevents:
//!
//! - The client shuts down its side after the request. This module enables hyper's `half_close`.
//!   A client that has disconnected looks the same, so its request runs until its deadline.
//!   A client that hedges never half-closes, so its request gets a [`Disconnect`] signal.
//! - The response is ready before the request body has been read. See `watch_body`.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::response::Response;
use futures::FutureExt as _;
use highwater_common::wire::HEDGED_HEADER;
use http::header::{CONNECTION, EXPECT};
use http::{HeaderValue, Request};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::LINGER;
use super::activity::{Activity, ResumableStream};
use crate::tasks::Tasks;

/// How long a client may take to send a request body.
/// Tests: `missing_body_times_out_after_ten_seconds`, `unread_body_that_never_arrives_times_out`,
/// `incomplete_segment_request_body_times_out`.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest unread body that is discarded to keep its connection open. With a larger one, a
/// chunked one or `Expect: 100-continue`, the response has `Connection: close`.
/// Test: `early_response_announces_the_close_if_the_body_is_not_discarded`.
const DISCARD_BYTES_MAX: u64 = 64 * 1024;

/// A request extension whose token is cancelled when the client closes the connection. The handler
/// keeps running, because only it knows where it can stop safely.
#[derive(Debug, Clone)]
pub(crate) struct Disconnect(pub(crate) CancellationToken);

/// The limits on the request heads of one connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeadLimits {
    pub(crate) bytes: usize,
    /// The time from connecting to the end of the first head.
    pub(crate) first: Duration,
    /// The time from a response to the end of the next head.
    pub(crate) next: Duration,
}

/// Serves the requests of one connection. Once `closing` is cancelled, it finishes the request in
/// flight. hyper and its buffers exist only while a request is in flight.
pub(crate) async fn serve_connection<F: Future<Output = Response>>(
    limits: Option<HeadLimits>,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request<WatchedBody<Incoming>>) -> F,
    closing: &CancellationToken,
) -> io::Result<()> {
    let tasks = Tasks::default();
    let activity = Activity::default();
    let has_new_request = AtomicBool::new(false);
    let mut service = service_fn(|mut request: Request<Incoming>| {
        has_new_request.store(true, Ordering::Relaxed);
        if request.headers().contains_key(HEDGED_HEADER) {
            let disconnect = Disconnect(activity.watch_for_disconnect());
            request.extensions_mut().insert(disconnect);
        }
        let (request, unread) = watch_body(request, &tasks);
        let response = Box::pin(respond(request));
        response.map(|response| {
            activity.stop_watching();
            Ok::<_, Infallible>(unread.discard(response))
        })
    });
    let builder = builder(limits, &activity);
    let mut stream = ResumableStream::new(stream, &activity);
    let mut head_timer = pin!(sleep(limits.map_or(Duration::MAX, |limits| limits.first)));
    let mut closed = pin!(closing.cancelled().fuse());
    let mut has_served = false;
    let mut is_closing = false;
    let result = loop {
        let has_partial_head = !stream.unread.is_empty();
        let mut served = Box::new(builder.serve_connection(TokioIo::new(stream), service));
        // A stray line break after a request must not delay the shutdown.
        if has_served && has_partial_head && closing.is_cancelled() {
            Pin::new(&mut *served).graceful_shutdown();
        }
        let ended = poll_fn(|context| {
            let mut polled = served.poll_unpin(context);
            if polled.is_pending() && closed.as_mut().poll(context).is_ready() {
                is_closing = true;
                Pin::new(&mut *served).graceful_shutdown();
                polled = served.poll_unpin(context);
            }
            if polled.is_ready() || !activity.take_awaits_head() {
                return polled.map(|result| Some(result.map_err(io::Error::other)));
            }
            if has_new_request.swap(false, Ordering::Relaxed) {
                has_served = true;
                if let Some(limits) = limits {
                    head_timer.as_mut().reset(Instant::now() + limits.next);
                }
            }
            if head_timer.as_mut().poll(context).is_ready() {
                Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())))
            } else if is_closing || activity.is_writing() {
                Poll::Pending
            } else {
                Poll::Ready(None)
            }
        });
        if let Some(result) = ended.await {
            break result;
        }
        // The block frees both allocations before the wait.
        {
            let served = served;
            let parts = served.into_parts();
            stream = parts.io.into_inner();
            service = parts.service;
            stream.unread = parts.read_buf.to_vec();
        }
        // The stream, the timer and `closing` were just polled, so each of them wakes this task.
        futures::pending!();
    };
    tasks.stop().await;
    result
}

fn builder(limits: Option<HeadLimits>, activity: &Activity) -> Builder {
    let mut builder = Builder::new();
    // Any timeout makes hyper use the timer, which ignores its value.
    builder
        .half_close(true)
        .timer(activity.clone())
        .header_read_timeout(Duration::ZERO);
    if let Some(HeadLimits { bytes, .. }) = limits {
        builder.max_header_size(bytes).max_buf_size(bytes);
    }
    builder
}

/// Prepares a request for a handler that may respond without reading the whole body. Pass the
/// response to [`UnreadBody::discard`], which spawns its work in `tasks`.
fn watch_body<B: Body>(
    request: Request<B>,
    tasks: &Tasks,
) -> (Request<WatchedBody<B>>, UnreadBody<B>) {
    let mut sender = None;
    let mut unread = UnreadBody(None);
    if !request.body().is_end_stream() {
        let (rest_sender, rest) = oneshot::channel();
        sender = Some(rest_sender);
        unread.0 = Some(Watch {
            rest,
            awaits_continue: request.headers().contains_key(EXPECT),
            deadline: Instant::now() + BODY_TIMEOUT,
            tasks: tasks.clone(),
        });
    }
    let request = request.map(|body| WatchedBody {
        body: Some(body),
        sender,
    });
    (request, unread)
}

/// A request body that passes its rest to an `UnreadBody` if it is dropped before its end.
pub(crate) struct WatchedBody<B> {
    /// `None` only while this value is dropped.
    body: Option<B>,
    /// `None` once the body has ended or failed.
    sender: Option<oneshot::Sender<B>>,
}

impl<B: Body + Unpin> Body for WatchedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = match &mut self.body {
            Some(body) => ready!(Pin::new(body).poll_frame(context)),
            None => None,
        };
        if self.is_end_stream() || !matches!(frame, Some(Ok(_))) {
            self.sender = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(B::size_hint).unwrap_or_default()
    }
}

impl<B> Drop for WatchedBody<B> {
    fn drop(&mut self) {
        if let Some((sender, body)) = self.sender.take().zip(self.body.take()) {
            // This fails only if the connection is gone.
            drop(sender.send(body));
        }
    }
}

/// The part of a request body that the handler leaves unread. `None` if the request has no body.
struct UnreadBody<B>(Option<Watch<B>>);

struct Watch<B> {
    rest: oneshot::Receiver<B>,
    /// Whether the client may send the body only after `100 Continue`, and so perhaps never.
    awaits_continue: bool,
    deadline: Instant,
    tasks: Tasks,
}

impl<B: Body + Send + Unpin + 'static> UnreadBody<B> {
    /// Discards the rest of the body while `response` is sent, so that the connection can carry
    /// another request. If the rest may be too large or may not arrive, it adds `Connection: close`.
    fn discard(self, mut response: Response) -> Response {
        let Some(mut watch) = self.0 else {
            return response;
        };
        let Ok(mut rest) = watch.rest.try_recv() else {
            return response;
        };
        let now = Instant::now();
        let bytes = rest.size_hint().exact();
        let is_small = bytes.is_some_and(|bytes| bytes <= DISCARD_BYTES_MAX);
        let deadline = if is_small && !watch.awaits_continue && now < watch.deadline {
            watch.deadline
        } else {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
            now + LINGER
        };
        watch.tasks.spawn(async move {
            let discarded =
                async { while rest.frame().await.is_some_and(|frame| frame.is_ok()) {} };
            // After a timeout, hyper closes the connection because the body is dropped.
            timeout_at(deadline, discarded).await.ok();
        });
        response
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::{ReadBuf, join, sink};
    use tokio::time::timeout;

    use super::*;

    const BODY_BYTES: usize = 60_000;
    const HEDGED: &str = "highwater-hedged: false";

    /// The input of a client that has sent a whole request and disconnected.
    struct CountedInput<'a> {
        rest: &'a [u8],
        reads: &'a Cell<usize>,
    }

    impl AsyncRead for CountedInput<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            into: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            self.reads.set(self.reads.get() + 1);
            Pin::new(&mut self.rest).poll_read(context, into)
        }
    }

    /// Serves one request with a large body, and returns the number of reads. The handler checks
    /// the body, and then waits for the request's disconnect signal if it has one.
    async fn reads_of_large_request(header: &str) -> usize {
        let body: String = ('a'..='z').cycle().take(BODY_BYTES).collect();
        let head = format!("POST / HTTP/1.1\r\n{header}\r\ncontent-length: {BODY_BYTES}\r\n\r\n");
        let request = head + &body;
        let reads = Cell::new(0);
        let input = CountedInput {
            rest: request.as_bytes(),
            reads: &reads,
        };
        let has_responded = Cell::new(false);
        let respond = async |request: Request<WatchedBody<Incoming>>| {
            let disconnect = request.extensions().get::<Disconnect>().cloned();
            assert_eq!(disconnect.is_some(), header == HEDGED);
            let received = request.into_body().collect().await.unwrap();
            assert!(received.to_bytes() == body);
            if let Some(Disconnect(token)) = disconnect {
                token.cancelled().await;
            }
            has_responded.set(true);
            Response::default()
        };
        let closing = CancellationToken::new();

        let served = serve_connection(None, join(input, sink()), &respond, &closing);
        let served = timeout(BODY_TIMEOUT, served).await;

        served.expect("the disconnect must be noticed").unwrap();
        assert!(has_responded.get());
        reads.get()
    }

    #[tokio::test(start_paused = true)]
    async fn hedged_body_is_read_in_blocks_and_the_disconnect_after_it_is_noticed() {
        let plain = reads_of_large_request("accept: */*").await;

        let hedged = reads_of_large_request(HEDGED).await;

        assert!(hedged <= 3 * plain, "{hedged} reads instead of {plain}");
    }
}
