//! A bounded queue in front of a destination whose reader may stall, such as standard error.
//!
//! Only the queue's own thread waits for the reader (liveness, I10). A full queue drops new entries
//! until it is empty again, so that one stall leaves one gap (bounded resources, I9).

use std::collections::VecDeque;
use std::io;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use highwater_common::sync::IgnorePoison as _;

use super::stall::{Activity, Detector};

/// How long an exiting process waits for the reader. It then drops all but the essential entries,
/// waits as long again, and exits without the rest.
/// Test: `flush_gives_up_on_a_stalled_reader_and_keeps_essential_entries`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a full queue may drop an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    Droppable,
    /// The entry is always queued. A process sends a limited number, such as its exit message.
    Essential,
}

/// The entries that wait for one destination.
#[derive(Debug)]
pub(crate) struct OutputQueue {
    bytes_max: usize,
    state: Mutex<State>,
    /// Notified when an entry is queued, and when the thread becomes idle.
    changed: Condvar,
    writes: Activity,
}

#[derive(Debug)]
struct State {
    entries: VecDeque<(Priority, Vec<u8>)>,
    /// The total size of `entries`.
    bytes: usize,
    /// Whether the queue has reached its limit since it was last empty.
    has_overflowed: bool,
    /// Whether the thread is handling an entry that it has removed from `entries`.
    is_writing: bool,
    /// The number of entries that were dropped or could not be written.
    dropped: u64,
}

impl OutputQueue {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            state: Mutex::new(State {
                entries: VecDeque::new(),
                bytes: 0,
                has_overflowed: false,
                is_writing: false,
                dropped: 0,
            }),
            changed: Condvar::new(),
            writes: Activity::new(),
        }
    }

    /// Starts the thread, which passes each entry to `write` in order. Once the destination works
    /// again after a gap, the thread passes the number of missing entries to `report_gap`.
    pub(crate) fn start(
        &'static self,
        name: &str,
        write: impl Fn(&[u8]) -> io::Result<()> + Send + 'static,
        report_gap: impl Fn(u64) + Send + 'static,
    ) -> io::Result<()> {
        let thread = thread::Builder::new().name(name.to_owned());
        thread.spawn(move || self.run(write, report_gap)).map(drop)
    }

    fn run(&self, write: impl Fn(&[u8]) -> io::Result<()>, report_gap: impl Fn(u64)) {
        let mut reported = 0;
        loop {
            let text = self.take_next();
            let written = self.writes.track(|| write(&text));
            let mut state = self.lock();
            if written.is_err() {
                state.dropped += 1;
                continue;
            }
            // The gap follows the queued entries, and its report would be dropped too.
            if state.has_overflowed {
                continue;
            }
            let missing = state.dropped - reported;
            reported = state.dropped;
            drop(state);
            if missing > 0 {
                report_gap(missing);
            }
        }
    }

    /// Waits for an entry and removes it.
    fn take_next(&self) -> Vec<u8> {
        let mut state = self.lock();
        loop {
            if let Some((_, text)) = state.entries.pop_front() {
                state.bytes -= text.len();
                state.has_overflowed &= !state.entries.is_empty();
                state.is_writing = true;
                return text;
            }
            state.is_writing = false;
            self.changed.notify_all();
            state = self.changed.wait(state).ignore_poison();
        }
    }

    /// Queues an entry, or drops it if the queue is full. Never waits for the reader.
    pub(crate) fn push(&self, priority: Priority, text: Vec<u8>) {
        let mut state = self.lock();
        // An empty queue accepts an entry of any size.
        if !state.entries.is_empty() && state.bytes + text.len() > self.bytes_max {
            state.has_overflowed = true;
        }
        if state.has_overflowed && priority == Priority::Droppable {
            state.dropped += 1;
            return;
        }
        state.bytes += text.len();
        state.entries.push_back((priority, text));
        self.changed.notify_all();
    }

    /// Waits a limited time until the queued entries are written. A process calls it before it exits.
    pub(crate) fn flush(&self) {
        let mut state = self.wait_until_idle(self.lock());
        // A slow reader must get the exit message, which is the last entry.
        let queued = state.entries.len();
        let entries = &mut state.entries;
        entries.retain(|(priority, _)| *priority == Priority::Essential);
        state.dropped += (queued - state.entries.len()) as u64;
        state.bytes = state.entries.iter().map(|(_, text)| text.len()).sum();
        state.has_overflowed = false;
        drop(self.wait_until_idle(state));
    }

    fn wait_until_idle<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let is_busy = |state: &mut State| state.is_writing || !state.entries.is_empty();
        let waited = self
            .changed
            .wait_timeout_while(state, FLUSH_TIMEOUT, is_busy);
        waited.ignore_poison().0
    }

    /// Returns the number of entries that were dropped or could not be written.
    pub(crate) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// Returns a check for `Warnings::watch`, which finds `message` while the reader has stalled.
    pub(crate) fn stall_check(
        &'static self,
        message: &'static str,
    ) -> impl FnMut() -> Option<String> {
        let mut detector = Detector::default();
        move || detector.check(&self.writes).then(|| message.to_owned())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::Priority::{Droppable, Essential};
    use super::*;

    /// A reader that receives the entry `first`, and stalls until `resume` is dropped. It fails on
    /// the entry `bad`.
    struct Reader {
        resume: Option<Sender<()>>,
        received: Receiver<String>,
    }

    impl Reader {
        fn stalled(queue: &'static OutputQueue) -> Self {
            let (resume, resumed) = channel();
            let (sender, received) = channel();
            let write = move |text: &[u8]| {
                if text == b"bad" {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                sender.send(String::from_utf8_lossy(text).into_owned()).ok();
                resumed.recv().ok();
                Ok(())
            };
            let report_gap = |missing| queue.push(Droppable, format!("gap {missing}").into());
            queue.start("test-output", write, report_gap).unwrap();
            queue.push(Droppable, "first".into());
            let reader = Self {
                resume: Some(resume),
                received,
            };
            assert_eq!(reader.next(), "first");
            reader
        }

        fn next(&self) -> String {
            self.received.recv_timeout(Duration::from_secs(60)).unwrap()
        }
    }

    #[test]
    fn full_queue_drops_entries_and_reports_one_gap() {
        static QUEUE: OutputQueue = OutputQueue::new(7);
        let mut reader = Reader::stalled(&QUEUE);

        for text in ["one", "two", "three", "4"] {
            QUEUE.push(Droppable, text.into());
        }

        assert_eq!(QUEUE.dropped(), 2);
        reader.resume = None;
        assert_eq!([(); 3].map(|()| reader.next()), ["one", "two", "gap 2"]);
        QUEUE.push(Droppable, "larger than the queue".into());
        assert_eq!(reader.next(), "larger than the queue");
    }

    #[test]
    fn failed_write_is_reported_after_the_next_successful_one() {
        static QUEUE: OutputQueue = OutputQueue::new(100);
        let mut reader = Reader::stalled(&QUEUE);

        for text in ["bad", "bad", "good"] {
            QUEUE.push(Droppable, text.into());
        }

        reader.resume = None;
        assert_eq!([(); 2].map(|()| reader.next()), ["good", "gap 2"]);
    }

    #[test]
    fn flush_gives_up_on_a_stalled_reader_and_keeps_essential_entries() {
        static QUEUE: OutputQueue = OutputQueue::new(4);
        let mut reader = Reader::stalled(&QUEUE);
        QUEUE.push(Droppable, "line".into());
        QUEUE.push(Essential, "error".into());

        QUEUE.flush();

        reader.resume = None;
        assert_eq!(reader.next(), "error");
    }
}
