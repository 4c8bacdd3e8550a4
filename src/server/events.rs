//! What happened to this node and its cluster lately, for whoever watches: the newest [`EVENTS_MAX`].
//!
//! Whoever notices something tells it and goes on. No reader is waited for, and none has a queue of its own: one that is slower than
//! what happens misses the oldest.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::SystemTime;

use serde::{Serialize, Serializer, ser};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::watch;

use crate::sequence::SequenceName;

/// How many are kept: some days of a cluster that is well, and an hour of one that is not.
const EVENTS_MAX: usize = 256;

/// Something that an operator wants to see when it happens. It tells no secrets: `read` is enough to see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// This node serves.
    Started {
        /// Its id.
        node: u64,
        /// The program's.
        version: &'static str,
    },
    /// This node was asked to end, and hands over what it does.
    Draining {
        /// Its id.
        node: u64,
    },
    /// Another leadership than before, as this node knows it.
    Leader {
        /// Who leads.
        leader: u64,
        /// Since which term.
        term: u64,
    },
    /// A node is a member now, or votes now, or does not any more.
    Member {
        /// Its id.
        node: u64,
        /// Whether it votes.
        votes: bool,
    },
    /// A node is no member any more.
    MemberLeft {
        /// Its id.
        node: u64,
    },
    /// This node cannot reach another member.
    MemberUnreachable {
        /// Its id.
        node: u64,
    },
    /// This node reaches that member again.
    MemberReachable {
        /// Its id.
        node: u64,
    },
    /// So much of a sequence is used up, as its leader sees.
    NearExhaustion {
        /// Which.
        sequence: SequenceName,
        /// In hundredths of all its values.
        used_percent: u8,
        /// When it ends, if it goes on so.
        exhausted_in_seconds: Option<u64>,
    },
    /// A sequence is used up more than ten times as fast as over the last day, as its leader sees.
    BurnRate {
        /// Which.
        sequence: SequenceName,
        /// Values that it gives a second.
        ids_per_second: u64,
    },
    /// A write or a sync of this node's disk took long, and all grants waited for it.
    DiskSlow {
        /// How long, in milliseconds.
        took_ms: u64,
    },
    /// Less is free on this node's disk than its floor.
    DiskFull,
    /// This node's disk has not carried out a write or a sync for seconds.
    DiskStuck,
    /// This node's disk is as it should be again.
    DiskFit,
}

/// Something that happened, and when: an event here, or a line of the audit log.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Timestamped<E> {
    #[serde(serialize_with = "as_text")]
    pub(crate) at: SystemTime,
    #[serde(flatten)]
    pub(crate) event: E,
}

fn as_text<S: Serializer>(at: &SystemTime, serializer: S) -> Result<S::Ok, S::Error> {
    let text = OffsetDateTime::from(*at).format(&Rfc3339);
    serializer.serialize_str(&text.map_err(ser::Error::custom)?)
}

/// Where events go in. Clones are of the same list.
#[derive(Debug, Clone)]
pub(crate) struct Events {
    buffer: Arc<watch::Sender<EventBuffer>>,
}

#[derive(Debug)]
struct EventBuffer {
    /// When this process made it, in milliseconds: numbers mean nothing to another one.
    created_ms: u128,
    newest: VecDeque<Timestamped<Event>>,
    /// How many were told before these.
    evicted: u64,
    is_closed: bool,
}

impl Default for Events {
    fn default() -> Self {
        let created_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let buffer = EventBuffer {
            created_ms: created_ms.unwrap_or_default().as_millis(),
            newest: VecDeque::new(),
            evicted: 0,
            is_closed: false,
        };
        Self {
            buffer: Arc::new(watch::Sender::new(buffer)),
        }
    }
}

impl Events {
    /// Tells it to whoever watches now, or later.
    pub(crate) fn publish(&self, event: Event) {
        let at = SystemTime::now();
        self.buffer.send_modify(|buffer| {
            if EVENTS_MAX <= buffer.newest.len() {
                buffer.newest.pop_front();
                buffer.evicted += 1;
            }
            buffer.newest.push_back(Timestamped { at, event });
        });
    }

    /// There will be no more: readers end once they have read all.
    pub(crate) fn close(&self) {
        self.buffer.send_modify(|buffer| buffer.is_closed = true);
    }

    /// Reads on after the event with this id; from the oldest on, where that is none of this process.
    pub(crate) fn subscribe_after(&self, id: Option<&str>) -> Reader {
        let buffer = self.buffer.subscribe();
        let read = id.and_then(|id| {
            let (created_ms, number) = id.split_once('-')?;
            let is_ours = created_ms.parse() == Ok(buffer.borrow().created_ms);
            number.parse().ok().filter(|_| is_ours)
        });
        let next = read.map_or(0, |number: u64| number.saturating_add(1));
        Reader { buffer, next }
    }
}

impl EventBuffer {
    /// The first event from this number on, with its own.
    fn first_from(&self, number: u64) -> Option<(u64, &Timestamped<Event>)> {
        let number = number.max(self.evicted);
        let at = usize::try_from(number - self.evicted).ok()?;
        Some((number, self.newest.get(at)?))
    }
}

/// Reads events, one after another.
#[derive(Debug)]
pub(crate) struct Reader {
    buffer: watch::Receiver<EventBuffer>,
    next: u64,
}

impl Reader {
    /// The next one and its id, once there is one; none after the last.
    pub(crate) async fn next(&mut self) -> Option<(String, Timestamped<Event>)> {
        let next = self.next;
        let is_ready = |buffer: &EventBuffer| buffer.first_from(next).is_some() || buffer.is_closed;
        // An error would be a node without its list, which has ended.
        let buffer = self.buffer.wait_for(is_ready).await.ok()?;
        let (number, event) = buffer.first_from(next)?;
        self.next = number + 1;
        Some((format!("{}-{number}", buffer.created_ms), event.clone()))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn leader_event(term: u64) -> Event {
        Event::Leader { leader: 1, term }
    }

    /// What can be read without waiting.
    fn read(reader: &mut Reader) -> Vec<(String, Event)> {
        let next = || reader.next().now_or_never().flatten();
        let read = std::iter::from_fn(next);
        read.map(|(id, timestamped)| (id, timestamped.event))
            .collect()
    }

    #[test]
    fn reader_resumes_after_a_known_id_and_restarts_otherwise() {
        let events = Events::default();
        for term in 1..=3 {
            events.publish(leader_event(term));
        }

        let all = read(&mut events.subscribe_after(None));
        let terms: Vec<_> = all.iter().map(|(_, event)| event.clone()).collect();
        assert_eq!(terms, [leader_event(1), leader_event(2), leader_event(3)]);
        assert_eq!(read(&mut events.subscribe_after(Some(&all[0].0))), all[1..]);
        for id in ["", "1", "x-1", "1-x", "1-1-1"] {
            assert_eq!(read(&mut events.subscribe_after(Some(id))), all, "{id}");
        }
        let other = all[2].0.replacen('1', "2", 1);
        assert_eq!(read(&mut events.subscribe_after(Some(&other))), all);
    }

    // I9: whoever does not read costs nothing.
    #[test]
    fn slow_reader_misses_evicted_events() {
        let events = Events::default();
        let mut slow = events.subscribe_after(None);
        for term in 0..EVENTS_MAX as u64 + 3 {
            events.publish(leader_event(term));
        }

        let seen = read(&mut slow);

        assert_eq!(seen.len(), EVENTS_MAX);
        assert_eq!(seen[0].1, leader_event(3));
    }

    #[tokio::test]
    async fn reader_waits_for_events_and_stops_after_close() {
        let events = Events::default();
        let mut reader = events.subscribe_after(None);
        assert!(reader.next().now_or_never().is_none(), "it waits");

        events.publish(Event::DiskFull);
        events.close();

        let (_, last) = reader.next().await.unwrap();
        let text = serde_json::to_string(&last).unwrap();
        assert!(text.ends_with(r#"Z","event":"disk_full"}"#), "{text}");
        assert!(reader.next().await.is_none());
    }
}
