//! Plays random histories of an operator's commands on a real node, and checks that no id repeats.

use std::path::Path;

use crate::clients::python::{assert_script_passes, assert_unittest_passes};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/histories");

#[tokio::test]
async fn oracle_detects_ids_and_blocks_that_are_in_use() {
    assert_unittest_passes(Path::new(TESTS), "test_oracle", &[]).await;
}

#[tokio::test]
async fn histories_detect_injected_faults() {
    assert_unittest_passes(Path::new(TESTS), "test_faults", &[]).await;
}

#[tokio::test]
async fn no_id_repeats_in_seeded_histories() {
    // Every kind of step succeeds in these seeds, which the runner checks.
    assert_script_passes(Path::new(TESTS), &["run.py", "--seeds", "12"]).await;
}
