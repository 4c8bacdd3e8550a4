//! Checks that a node recovers everything it acknowledged from a disk image.

use std::path::Path;

use crate::lone::{SingleNode, StartOutcome};
use crate::omission::DATA;
use crate::replay::Verdict;
use crate::support::expected_state::ExpectedState;

/// Starts a node on the image at `root` and checks it against the expected state.
pub(crate) async fn check_recovery(root: &Path, owed: &ExpectedState) -> Verdict {
    let log = root.with_extension("log");
    let node = SingleNode::spawn(&root.join(DATA), &log, &[]);
    match node.wait_until_started().await {
        StartOutcome::Serving(node) => match owed.check(&node.api).await {
            Ok(()) => Verdict::Recovered,
            Err(wrong) => Verdict::WrongState(wrong),
        },
        StartOutcome::Refused(line) => Verdict::Refused(line),
        StartOutcome::Crashed(output) => Verdict::Crashed(output),
        StartOutcome::Hung(output) => Verdict::Hung(output),
    }
}
