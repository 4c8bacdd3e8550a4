//! Timing under which a busy machine causes no election.

use highwater::chaos::Program;

use super::timeouts::STABLE_LEADER;

/// Returns `program` with an election timeout of 2 s. The leader then changes only if it exits,
/// transfers leadership or is silent for 4 s, instead of the default 240 ms.
///
/// The longer timeout does not delay a single node's start or the failover after a leader exits. It
/// delays these events:
///
/// - A node takes 4 s to notice a lost quorum or a frozen leader.
/// - A leader that gets SIGTERM waits 4 s for a successor if no other voter is running.
/// - A restarted cluster takes 2 to 4 s to elect a leader. So does a new cluster if node 1 is ready
///   before the others.
/// - A new node waits 24 s for old peers if its peer address has a fixed port and is not loopback.
pub(crate) fn with_stable_leader(program: Program) -> Program {
    let (name, value) = STABLE_LEADER;
    let mut arguments = vec![format!("{name}={value}").into(), program.path.into()];
    arguments.extend(program.arguments);
    Program {
        path: "/usr/bin/env".into(),
        arguments,
    }
}
