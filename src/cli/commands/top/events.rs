//! Follows a node's event stream for `highwater top`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use highwater_client::{Client, Download};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch::Sender;
use tokio::time::sleep;
use tokio_util::codec::{Decoder, LinesCodec};

use super::Dashboard;
use super::summary::NAME_CHARS_MAX;
use crate::cli::screen::fit;

/// Maximum number of events shown.
const EVENTS_MAX: usize = 4;
/// Maximum length of a line. Many times the longest event.
const LINE_BYTES_MAX: usize = 4096;

/// An event of any type, including types added in later versions.
#[derive(Deserialize)]
struct Event {
    at: String,
    event: String,
    #[serde(flatten)]
    facts: BTreeMap<String, Value>,
}

/// Follows the event stream, and reconnects to any available node when it ends.
pub(super) async fn follow(client: &Client, interval: Duration, dashboard: &Sender<Dashboard>) {
    loop {
        // Ignore connection errors: the polling task already reports them.
        if let Ok(stream) = client.events().await {
            read(stream, dashboard).await;
        }
        sleep(interval).await;
    }
}

/// Reads one stream. It starts with all events that its node retains, so it replaces the displayed
/// ones.
async fn read(mut stream: Download, dashboard: &Sender<Dashboard>) {
    let mut lines = LinesCodec::new_with_max_length(LINE_BYTES_MAX);
    let mut bytes = BytesMut::new();
    let mut newest = VecDeque::new();
    while let Ok(Some(piece)) = stream.piece().await {
        bytes.extend_from_slice(&piece);
        while let Some(line) = lines.decode(&mut bytes).transpose() {
            if let Some(event) = line.ok().as_deref().and_then(format_event) {
                newest.push_front(event);
                newest.truncate(EVENTS_MAX);
            }
        }
        dashboard.send_modify(|dashboard| dashboard.events.clone_from(&newest));
    }
}

/// Formats the event on one line of the stream. Returns `None` if the line holds no event.
pub(super) fn format_event(line: &str) -> Option<String> {
    let Event { at, event, facts } = serde_json::from_str(line.strip_prefix("data:")?).ok()?;
    let second = at.split(['.', 'Z']).next()?.replace('T', " ");
    let facts = facts.iter().filter(|(_, value)| !value.is_null());
    let facts: String = facts
        .map(|(name, value)| match value {
            Value::String(text) => format!("  {name}={}", fit::name(text, NAME_CHARS_MAX)),
            _ => format!("  {name}={value}"),
        })
        .collect();
    let event = match event.as_str() {
        "leader" => "leader elected".to_owned(),
        "member" => "membership changed".to_owned(),
        other => other.replace('_', " "),
    };
    Some(format!("{second}  {event}{facts}"))
}
