//! A buffer of the latest [`EVENTS_MAX`] node and cluster events, which `GET /v1/events` streams to
//! operators.
//!
//! Publishing never waits for a reader. Readers have no queue of their own, so a slow reader misses
//! the oldest events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use highwater_common::sequence::SequenceName;
use serde::{Serialize, Serializer, ser};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::watch;

/// Number of events retained: a few days on a healthy cluster, or an hour on an unhealthy one. The
/// oldest is dropped first.
/// Test: `slow_reader_misses_evicted_events`.
const EVENTS_MAX: usize = 256;

/// An event of interest to an operator. It must hold no secrets, because the `read` scope is enough
/// to see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// This node started serving.
    Started {
        /// The node id.
        node: u64,
        /// The binary's version.
        version: &'static str,
    },
    /// This node began a graceful shutdown.
    Draining {
        /// The node id.
        node: u64,
    },
    /// A leader was elected.
    Leader {
        /// The leader's node id.
        leader: u64,
        /// The term in which it was elected.
        term: u64,
    },
    /// A node joined the cluster, or was promoted or demoted.
    Member {
        /// The member's node id.
        node: u64,
        /// Whether the member is a voter.
        votes: bool,
    },
    /// A node was removed from the cluster.
    MemberLeft {
        /// The removed node's id.
        node: u64,
    },
    /// This node's status reports another member as unreachable.
    MemberUnreachable {
        /// The member's node id.
        node: u64,
    },
    /// This node's status no longer reports that member as unreachable.
    MemberReachable {
        /// The member's node id.
        node: u64,
    },
    /// The leader found that a sequence has crossed a usage threshold.
    NearExhaustion {
        sequence: SequenceName,
        /// The threshold, as a percentage of all the sequence's values.
        used_percent: u8,
        /// Time until exhaustion at the current rate.
        exhausted_in_seconds: Option<u64>,
    },
    /// The leader found that a sequence is being used more than 10 times as fast as over the last
    /// day.
    BurnRate {
        sequence: SequenceName,
        /// The current usage rate.
        ids_per_second: u64,
    },
    /// A write or fsync on this node was slow and delayed all grants.
    DiskSlow {
        /// The duration in milliseconds.
        took_ms: u64,
    },
    /// Free space on this node's disk is below the threshold.
    DiskFull,
    /// A write or fsync on this node has been pending for seconds.
    DiskStuck,
    /// This node's disk is healthy again.
    DiskFit,
}

/// An event with its timestamp. The audit and grant logs use it too.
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

/// A handle for publishing and reading events. Clones share the buffer.
#[derive(Debug, Clone)]
pub(crate) struct Events {
    buffer: Arc<watch::Sender<EventBuffer>>,
}

#[derive(Debug)]
struct EventBuffer {
    /// The buffer's creation time in milliseconds. It prefixes event ids, because event numbers are
    /// valid only within one process.
    created_ms: u128,
    newest: VecDeque<Timestamped<Event>>,
    /// The number of older events evicted from the buffer.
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
    /// Appends an event and wakes the readers. Evicts the oldest event if the buffer is full.
    pub(crate) fn publish(&self, event: Event) {
        self.publish_past(event, Duration::ZERO);
    }

    /// Appends an event that happened `age` ago.
    pub(crate) fn publish_past(&self, event: Event, age: Duration) {
        let now = SystemTime::now();
        let at = now.checked_sub(age).unwrap_or(now);
        self.buffer.send_modify(|buffer| {
            if buffer.newest.len() >= EVENTS_MAX {
                buffer.newest.pop_front();
                buffer.evicted += 1;
            }
            buffer.newest.push_back(Timestamped { at, event });
        });
    }

    /// Closes the buffer. Readers stop after the last event.
    pub(crate) fn close(&self) {
        self.buffer.send_modify(|buffer| buffer.is_closed = true);
    }

    /// Returns a reader that starts after the event `id`, or at the oldest event if `id` is absent
    /// or from another process.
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
    /// Returns the first retained event whose number is at least `number`, with its number.
    fn first_from(&self, number: u64) -> Option<(u64, &Timestamped<Event>)> {
        let number = number.max(self.evicted);
        let at = usize::try_from(number - self.evicted).ok()?;
        Some((number, self.newest.get(at)?))
    }
}

/// A cursor over the events.
#[derive(Debug)]
pub(crate) struct Reader {
    buffer: watch::Receiver<EventBuffer>,
    next: u64,
}

impl Reader {
    /// Waits for the next event and returns it with its id. Returns `None` after the last event of
    /// a closed buffer.
    pub(crate) async fn next(&mut self) -> Option<(String, Timestamped<Event>)> {
        let next = self.next;
        let is_ready = |buffer: &EventBuffer| buffer.first_from(next).is_some() || buffer.is_closed;
        // This fails only if the buffer was dropped, which means that the node has stopped.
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

    /// Returns all events that are available without waiting.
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

    // Bounded resources (I9): a reader that does not read holds no memory.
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
        assert!(
            reader.next().now_or_never().is_none(),
            "the reader must wait"
        );

        events.publish(Event::DiskFull);
        events.close();

        let (_, last) = reader.next().await.unwrap();
        let text = serde_json::to_string(&last).unwrap();
        assert!(text.ends_with(r#"Z","event":"disk_full"}"#), "{text}");
        assert!(reader.next().await.is_none());
    }
}
