//! Runs the manual's runbooks back to back, while a worker checks the grants.

use std::path::Path;

use crate::clients::python::assert_script_passes;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/runbooks");

// The first 3 seeds have every kind of step, both sizes and every disk speed.
#[tokio::test]
async fn grants_continue_and_no_id_repeats_in_seeded_runbooks() {
    assert_script_passes(Path::new(TESTS), &["run.py", "--seeds=3", "--jobs=3"]).await;
}
