//! Runs the table of a counter's uses against the exhaustion alerts.

use std::path::Path;

use crate::clients::python::assert_unittest_passes;

const TESTS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/system/observability/exhaustion"
);

#[tokio::test]
#[ignore = "needs Prometheus: run scripts/test-release"]
async fn alerts_follow_the_mean_demand_of_each_use() {
    assert_unittest_passes(Path::new(TESTS), "test_alerts", &[]).await;
}
