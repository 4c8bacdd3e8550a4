//! Runs the tests of the column default for PostgreSQL, of its commands and of its guide.

use std::path::Path;

use crate::clients::python::assert_unittest_passes;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/postgres");
const NEWEST_POSTGRES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools/postgres/bin");

/// Runs the named Python tests of this folder on the system's PostgreSQL.
pub(crate) async fn assert_passes(tests: &str) {
    assert_unittest_passes(Path::new(TESTS), tests, &[]).await;
}

async fn assert_passes_on_newest(tests: &str) {
    let programs = ("HIGHWATER_TEST_POSTGRES", NEWEST_POSTGRES);
    assert_unittest_passes(Path::new(TESTS), tests, &[programs]).await;
}

#[tokio::test]
#[ignore = "tests another PostgreSQL: run scripts/test-release"]
async fn check_passes_after_a_major_upgrade() {
    assert_passes("test_damage.MajorUpgrade").await;
}

#[tokio::test]
#[ignore = "tests another PostgreSQL: run scripts/test-release"]
async fn native_range_is_renewed_after_a_major_upgrade_or_a_logical_move() {
    assert_passes("test_native_owners.MajorMoves").await;
}

#[tokio::test]
#[ignore = "extends the random damage: run scripts/test-release"]
async fn check_fails_or_shards_work_after_each_kind_of_damage() {
    assert_passes("test_damage.EachDamage").await;
}

/// Defines two tests for each `unittest` name: one for the system's PostgreSQL, which gets the
/// attribute, and a release test for the newest.
macro_rules! postgres_tests {
    ($($(#[$attribute:meta])? $name:ident: $tests:literal,)*) => {
        $(
            #[tokio::test]
            $(#[$attribute])?
            async fn $name() {
                assert_passes($tests).await;
            }
        )*

        mod newest {
            $(
                #[tokio::test]
                #[ignore = "tests another PostgreSQL: run scripts/test-release"]
                async fn $name() {
                    super::assert_passes_on_newest($tests).await;
                }
            )*
        }
    };
}

postgres_tests! {
    #[ignore = "extends compat::column_default: run scripts/test-release"]
    column_default_works_as_documented: "test_default",
    shards_repeat_no_id_through_faults: "test_shards.Faults",
    #[ignore = "extends the tests of the buffer's rules: run scripts/test-release"]
    buffers_work_as_documented: "test_buffer",
    buffer_needs_each_rule: "test_buffer_rules",
    copies_do_not_use_the_buffer_of_their_source: "test_copies.Copies",
    restore_from_another_shard_supplies_no_id: "test_foreign_registers.Restores",
    #[ignore = "tests availability: run scripts/test-release"]
    reserves_are_full_before_an_outage: "test_reserves.Reserves",
    #[ignore = "tests availability: run scripts/test-release"]
    reserve_covers_an_outage: "test_outages.OneNode",
    #[ignore = "follows a page: run scripts/test-release"]
    dump_of_a_schema_is_restored_in_place: "test_schema_restore",
    dump_of_converted_tables_gives_their_stored_ids: "test_converted_dump",

    convert_handles_common_schemas: "test_convert.Schemas",
    convert_refuses_before_the_first_switch: "test_convert.Refusals",
    convert_rejects_an_outdated_node: "test_outdated_node",
    convert_handles_roles_tokens_and_publications: "test_convert.Setups",
    convert_finishes_after_a_kill_at_each_step: "test_interruptions.Interruptions",
    #[ignore = "extends check_finds_each_problem: run scripts/test-release"]
    check_accounts_for_sequences_objects_and_shards: "test_check",
    #[ignore = "extends convert_handles_common_schemas: run scripts/test-release"]
    convert_leaves_no_key_counting_locally: "test_coverage",
    convert_refuses_a_new_key_without_all_shards_and_a_list_of_copies: "test_coverage.Rules",
    late_shard_needs_the_shards_that_may_hold_its_ids: "test_late_shards",
    convert_fails_once_if_workers_have_leased_stored_ids: "test_early_grants",
    #[ignore = "tests false alarms: run scripts/test-release"]
    convert_only_warns_about_expected_or_equal_rows: "test_collisions.HarmlessRuns",
    convert_fails_once_if_a_new_key_has_a_collision: "test_collisions.NewKeys",
    convert_compares_the_highest_ids_of_a_new_key: "test_collisions.HighestIds",
    #[ignore = "tests a large schema: run scripts/test-release"]
    convert_searches_a_table_in_a_constant_number_of_passes: "test_scans.OtherQueries",
    convert_compares_a_table_in_a_constant_number_of_passes: "test_scans.Comparisons",
    runbook_renumbers_a_rebuilt_table: "test_renumbering.RebuiltTable",
    runbook_renumbers_only_what_it_must: "test_renumbering.OtherData",
    runbook_repairs_a_lookup_table: "test_renumbering.LookupTable",
    #[ignore = "extends runbook_renumbers_a_rebuilt_table: run scripts/test-release"]
    runbook_renumbers_other_tables_and_more_shards: "test_renumbering.OtherCases",
    #[ignore = "tests a report: run scripts/test-release"]
    convert_reports_each_change_to_a_converted_shard: "test_other_changes",
    check_finds_stored_ids_in_many_schemas: "test_many_schemas.StoredIds",
    #[ignore = "extends the interruptions of a first conversion: run scripts/test-release"]
    convert_of_many_schemas_finishes_after_a_kill: "test_many_schemas.Interruptions",
    check_fails_or_damaged_shards_work: "test_damage.RandomDamage",
    #[ignore = "extends the random damage: run scripts/test-release"]
    check_fails_or_damaged_shards_work_with_more_seeds: "test_damage.MoreSeeds",
    #[ignore = "tests false alarms: run scripts/test-release"]
    harmless_events_do_not_fail_check: "test_damage.HarmlessEvents",
    native_sequences_get_ranges: "test_native_ranges",
    native_range_starts_again_in_its_middle: "test_native_starts",
    #[ignore = "extends the tests of native owners: run scripts/test-release"]
    native_ranges_are_checked_and_renewed: "test_native_defects",
    native_range_has_one_owner_through_copies_and_rewinds: "test_native_owners.Events",
    commands_claim_no_more_than_they_know: "test_native_owners.Claims",
    shards_return_to_their_own_sequences: "test_uninstall",
    shards_recover_a_new_cluster_under_load: "test_recovery.UnderLoad",
    recovery_needs_a_stated_margin: "test_recovery.StatedMargin",
    #[ignore = "extends recovery_needs_a_stated_margin: run scripts/test-release"]
    shards_recover_a_restored_cluster: "test_recovery.RestoredCluster",
    #[ignore = "extends the recovery under load: run scripts/test-release"]
    shards_recover_each_kind_of_sequence: "test_recovery.NewCluster",
    #[ignore = "extends the recovery under load: run scripts/test-release"]
    recovery_refuses_what_it_cannot_know: "test_recovery.Refusals",
    buffer_that_has_seen_a_repeat_stops_until_the_recovery: "test_stopped_buffers.Repeats",
    detached_copy_forgets_the_ranges_of_its_original: "test_stopped_buffers.Staging",
    #[ignore = "tests false alarms: run scripts/test-release"]
    harmless_events_stop_no_buffer: "test_stopped_buffers.HarmlessEvents",
    currval_fails_for_a_key_with_a_buffer: "test_currval.Lookups",
    check_finds_stored_code_that_currval_makes_wrong: "test_currval.StoredCode",
    #[ignore = "tests an application: run scripts/test-release"]
    copies_and_frameworks_work_with_the_installed_currval: "test_currval.HarmlessEvents",
    new_keys_count_in_bands: "test_bands.Events",
    #[ignore = "extends new_keys_count_in_bands: run scripts/test-release"]
    commands_assign_and_remove_bands: "test_bands.Commands",
    #[ignore = "extends the tests of collisions: run scripts/test-release"]
    preview_reports_overlapping_ids: "test_bands.Preview",
    #[ignore = "tests an application: run scripts/test-release"]
    migration_tools_work_with_bands: "test_band_frameworks",
    check_finds_each_problem: "test_convert.Check",
    guard_and_stand_in_work_as_documented: "test_guard",
    #[ignore = "follows a page: run scripts/test-release"]
    recipes_of_the_shard_pages_work: "test_shard_guide.Recipes",
    #[ignore = "follows a page: run scripts/test-release"]
    native_recipes_of_the_shard_pages_work: "test_shard_guide.NativeRecipes",
    token_stays_out_of_dumps_and_the_role_of_check: "test_shard_guide.Token",
    #[ignore = "extends the unit tests of connections: run scripts/test-release"]
    commands_connect_as_psql_does: "test_connections",
    #[ignore = "tests an application: run scripts/test-release"]
    example_merges_two_shards_after_a_leader_kill: "test_shards.Example",

    #[ignore = "tests load: run scripts/test-release"]
    buffers_repeat_no_id_through_copies_under_load: "test_copies.UnderLoad",
    #[ignore = "tests load: run scripts/test-release"]
    no_order_of_foreign_registers_repeats_an_id: "test_foreign_registers.EveryOrder",
    #[ignore = "extends the interruptions of a first conversion: run scripts/test-release"]
    convert_moves_between_settings_after_a_kill_at_each_step: "test_interruptions.Moves",
    #[ignore = "tests an application: run scripts/test-release"]
    frameworks_work_unchanged_with_native_sequences: "test_native_frameworks",
    #[ignore = "tests a large schema: run scripts/test-release"]
    procedure_fills_many_reserves: "test_reserves.ManyReserves",
    #[ignore = "tests a large schema: run scripts/test-release"]
    commands_cost_in_proportion_to_the_schemas: "test_many_schemas.Cost",
    #[ignore = "tests availability: run scripts/test-release"]
    buffers_survive_failed_nodes: "test_outages.ThreeNodes",
    #[ignore = "tests availability: run scripts/test-release"]
    lost_first_node_fails_no_insert: "test_convert.LostNode",
    #[ignore = "tests an application: run scripts/test-release"]
    django_project_follows_the_guide: "test_shard_guide.Django",
    #[ignore = "tests an application: run scripts/test-release"]
    declared_models_have_no_drift: "test_shard_models",
    #[ignore = "extends compat::sql_scripts: run scripts/test-release"]
    scripts_convert_running_shards: "test_shard_scripts.Conversion",
    #[ignore = "extends compat::sql_scripts: run scripts/test-release"]
    scripts_survive_mistakes: "test_shard_scripts.Mistakes",
}
