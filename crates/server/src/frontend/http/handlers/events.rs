//! `GET /v1/events`: streams recent and new events as [server-sent
//! events](https://html.spec.whatwg.org/multipage/server-sent-events.html).

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName};
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures::{Stream, StreamExt as _};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::frontend::http::Api;
use crate::frontend::http::error::ApiError;
use crate::telemetry::events::Events;

/// The header with which a reconnecting client resumes its stream.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The header that stops nginx from buffering a response, which would hold back the events.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// Maximum concurrent streams per node. Streams serve operators, and each holds a connection.
/// Test: `event_stream_beyond_the_limit_is_rejected`.
const EVENT_STREAMS_MAX: usize = 64;
/// Maximum duration of a stream. The client must then reconnect.
/// Test: `event_stream_closes_after_a_minute`.
const EVENT_STREAM_TIME_MAX: Duration = Duration::from_secs(60);
/// Idle time after which a keep-alive line is sent, so that a quiet connection can be distinguished
/// from a dead one.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How often a stream without events checks its token.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The event source and the limit on concurrent streams.
#[derive(Debug)]
pub(crate) struct EventStreams {
    events: Events,
    permits: Arc<Semaphore>,
}

impl EventStreams {
    pub(crate) fn new(events: Events) -> Self {
        Self {
            events,
            permits: Arc::new(Semaphore::new(EVENT_STREAMS_MAX)),
        }
    }

    /// Opens a stream of the events that follow the event id `after`, including future ones.
    fn open(
        &self,
        after: Option<&str>,
    ) -> Result<impl Stream<Item = Result<Event, axum::Error>> + use<>, ApiError> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_full| ApiError::StreamsFull {
            max: EVENT_STREAMS_MAX,
            what: "event streams",
        })?;
        let reader = (self.events.subscribe_after(after), permit);
        let events = futures::stream::unfold(reader, async |(mut reader, permit)| {
            let (id, event) = reader.next().await?;
            Some((Event::default().id(id).json_data(event), (reader, permit)))
        });
        Ok(events.take_until(sleep(EVENT_STREAM_TIME_MAX)))
    }
}

/// Ends the stream once `is_valid` returns false. No event passes without a check.
fn while_valid<S: Stream>(
    events: S,
    is_valid: impl Fn() -> bool + Clone,
) -> impl Stream<Item = S::Item> {
    let is_valid_when_idle = is_valid.clone();
    let invalid = async move {
        while is_valid_when_idle() {
            sleep(TOKEN_CHECK_INTERVAL).await;
        }
    };
    let checked = events.take_while(move |_| ready(is_valid()));
    checked.take_until(invalid)
}

pub(crate) async fn stream(
    State(api): State<Api>,
    headers: HeaderMap,
) -> Result<impl IntoResponse, ApiError> {
    let after = headers.get(LAST_EVENT_ID);
    let after = after.and_then(|id| id.to_str().ok());
    let events = api.shared.streams.open(after)?;
    let caller = api.access()?.0.clone();
    let events = while_valid(events, move || api.handle().is_still_valid(&caller));
    let events = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL));
    Ok(([(PROXY_BUFFERING, "no")], events))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn event_stream_beyond_the_limit_is_rejected() {
        let streams = EventStreams::new(Events::default());
        let mut open: Vec<_> = (0..EVENT_STREAMS_MAX)
            .map(|_| streams.open(None).ok().unwrap())
            .collect();

        let refused = streams.open(None).err().unwrap().to_string();

        assert_eq!(
            refused,
            "this node has reached its limit of 64 concurrent event streams"
        );
        open.pop();
        assert!(streams.open(None).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_ends_once_its_token_is_invalid() {
        let is_valid = Cell::new(true);
        let events = while_valid(futures::stream::pending::<()>(), || is_valid.get());
        let mut events = std::pin::pin!(events);
        assert!(events.next().now_or_never().is_none(), "must stay open");

        is_valid.set(false);
        sleep(TOKEN_CHECK_INTERVAL).await;

        assert_eq!(events.next().now_or_never(), Some(None));
    }

    #[tokio::test(start_paused = true)]
    async fn event_stream_closes_after_a_minute() {
        let streams = EventStreams::new(Events::default());
        let events = streams.open(None).ok().unwrap();
        let mut events = std::pin::pin!(events);

        assert!(events.next().now_or_never().is_none(), "must stay open");
        sleep(EVENT_STREAM_TIME_MAX).await;

        assert!(events.next().await.is_none());
    }
}
