//! Timing under which a busy machine causes no election.

use highwater::chaos::Program;

/// Returns `program` with an election timeout of 2 s. The leader then changes only if it exits,
/// transfers leadership or is silent for 4 s, instead of the default 240 ms.
///
/// A test needs it if it relies on a node's role, the term, a cached window, or the success of a
/// single transfer or membership change. In return, a node takes 4 s to notice a lost quorum, and a
/// restarted cluster takes up to 4 s to elect a leader.
pub(crate) fn with_stable_leader(program: Program) -> Program {
    let mut arguments = vec![
        "HIGHWATER_ELECTION_TIMEOUT_MS=2000".into(),
        program.path.into(),
    ];
    arguments.extend(program.arguments);
    Program {
        path: "/usr/bin/env".into(),
        arguments,
    }
}
