//! Checks idempotency (I4): all lines with the same idempotency key are one request and must get
//! one range. The lines of a key arrive together, ordered by send time.

use std::time::Duration;

use crate::findings::Findings;
use crate::op::{Op, OpKind};

/// The minimum time for which a cluster remembers an idempotency key. After it, the same key may
/// start a new request.
const KEY_WINDOW: Duration = Duration::from_mins(10);

/// The lines of one idempotency key.
#[derive(Debug, Default)]
pub(crate) struct KeyGroup {
    /// The distinct ranges granted for the key. There is normally at most one.
    grants: Vec<Op>,
    open: Vec<Op>,
}

/// Whether a line repeats an earlier grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occurrence {
    /// The line has an unknown outcome or a new range.
    First,
    /// The line has the same range as an earlier one.
    Replay,
}

impl KeyGroup {
    /// Adds the next line of the key.
    pub(crate) fn add(&mut self, line: Op) -> Occurrence {
        if line.kind == OpKind::OpenLease {
            self.open.push(line);
            return Occurrence::First;
        }
        let known = self
            .grants
            .iter_mut()
            .find(|known| known.low == line.low && known.high == line.high);
        let Some(same) = known else {
            self.grants.push(line);
            return Occurrence::First;
        };
        // Merge the replay: the grant happened after the earliest send and before the earliest
        // response.
        if line.received_ns < same.received_ns {
            *same = Op {
                sent_ns: same.sent_ns,
                ..line
            };
        }
        Occurrence::Replay
    }

    /// Returns the distinct requests of the key. Records a conflict if the key got two ranges
    /// within the window.
    pub(crate) fn into_requests(mut self, name: &str, conflicts: &mut Findings) -> Vec<Op> {
        let mut requests: Vec<Op> = Vec::new();
        for open in self.open {
            let mut resolved = false;
            for grant in &mut self.grants {
                resolved |= within_window(grant, &open);
                // This attempt may be the one that was granted, however old it is, because a
                // cluster may keep keys longer than the window. An attempt with a different count
                // cannot be: the later request would have been rejected.
                if open.count == grant.count {
                    grant.sent_ns = grant.sent_ns.min(open.sent_ns);
                }
            }
            let repeated = requests
                .iter()
                .any(|other| other.count == open.count && within_window(other, &open));
            if !resolved && !repeated {
                requests.push(open);
            }
        }
        self.grants.sort_unstable_by_key(Op::by_sent);
        for (index, grant) in self.grants.iter().enumerate() {
            let before = self.grants.get(..index).unwrap_or_default();
            let other = before
                .iter()
                .rev()
                .find(|other| within_window(other, grant));
            if let Some(other) = other {
                conflicts.add(&[other, grant], || {
                    format!("I4: one idempotency key of {name} received two different ranges")
                });
            }
        }
        requests.append(&mut self.grants);
        requests
    }
}

/// Returns whether both operations certainly fall within one key window, if they were applied at
/// all.
fn within_window(one: &Op, other: &Op) -> bool {
    let from = one.sent_ns.min(other.sent_ns);
    let to = one.received_ns.max(other.received_ns);
    Duration::from_nanos(to - from) <= KEY_WINDOW
}
