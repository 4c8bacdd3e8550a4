//! Runs the tests of the column default for PostgreSQL, of its guide and of its example.

use super::python::{assert_passes, assert_passes_with};

const NEWEST_POSTGRES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools/postgres/bin");

#[tokio::test]
async fn column_default_works_as_documented() {
    assert_passes("test_postgres_default").await;
}

#[tokio::test]
async fn shards_repeat_no_id_through_faults() {
    assert_passes("test_shards.Faults").await;
}

#[tokio::test]
async fn example_merges_two_shards_after_a_leader_kill() {
    assert_passes("test_shards.Example").await;
}

#[tokio::test]
async fn guide_converts_running_shards() {
    assert_passes("test_shard_guide").await;
}

async fn assert_passes_on_the_newest_postgres(tests: &str) {
    assert_passes_with(tests, &[("HIGHWATER_TEST_POSTGRES", NEWEST_POSTGRES)]).await;
}

#[tokio::test]
#[ignore = "tests another PostgreSQL: run scripts/test-release"]
async fn column_default_works_on_the_newest_postgres() {
    assert_passes_on_the_newest_postgres("test_postgres_default").await;
}

#[tokio::test]
#[ignore = "tests another PostgreSQL: run scripts/test-release"]
async fn shards_repeat_no_id_on_the_newest_postgres() {
    assert_passes_on_the_newest_postgres("test_shards").await;
}

#[tokio::test]
#[ignore = "tests another PostgreSQL: run scripts/test-release"]
async fn guide_converts_shards_on_the_newest_postgres() {
    assert_passes_on_the_newest_postgres("test_shard_guide.Conversion").await;
}

#[tokio::test]
#[ignore = "tests another PostgreSQL: run scripts/test-release"]
async fn guide_survives_mistakes_on_the_newest_postgres() {
    assert_passes_on_the_newest_postgres("test_shard_guide.Mistakes").await;
}

#[tokio::test]
async fn dump_of_converted_tables_gives_their_stored_ids() {
    assert_passes("test_converted_dump").await;
}
