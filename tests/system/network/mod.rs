//! Runs clusters in network namespaces, under faults of the network, of DNS and of their processes.

use std::path::Path;

use crate::clients::python::{assert_script_passes, assert_unittest_passes};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/network");

/// Runs the cases that these arguments of `run.py` select. The runner limits the time of each case.
async fn assert_cases_pass(arguments: &[&str]) {
    assert_script_passes(Path::new(TESTS), &[&["run.py"], arguments].concat()).await;
}

#[tokio::test]
async fn model_counts_only_links_that_must_work() {
    assert_unittest_passes(Path::new(TESTS), "test_model", &[]).await;
}

// In every checked state of the seeds 6 and 7, a majority has working links.
#[tokio::test]
async fn majority_grants_and_status_is_true_under_seeded_faults() {
    assert_cases_pass(&["--first=6", "--seeds=1", "--jobs=2", "--phase=harmful"]).await;
}

#[tokio::test]
#[ignore = "extends the seeded faults: run scripts/test-release"]
async fn majority_grants_and_status_is_true_with_another_seed() {
    assert_cases_pass(&["--first=7", "--seeds=1", "--jobs=2", "--phase=harmful"]).await;
}

// A node that waits for a CPU causes an election, so only one cluster runs at a time.
#[tokio::test]
#[ignore = "needs an idle machine: run scripts/test-release"]
async fn harmless_faults_cause_no_alarm() {
    let arguments = "--first 6 --seeds 2 --jobs 1 --phase harmless";
    assert_cases_pass(&Vec::from_iter(arguments.split(' '))).await;
}

#[tokio::test]
#[ignore = "extends the seeded faults: run scripts/test-release"]
async fn majority_grants_and_status_is_true_in_fixed_scenarios() {
    assert_cases_pass(&["--scenarios", "all", "--jobs", "4"]).await;
}
