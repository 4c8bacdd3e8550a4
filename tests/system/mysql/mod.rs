//! Runs the guide's recipe for an `AUTO_INCREMENT` column, and imports dumps, on MariaDB and MySQL.

use std::path::Path;

use crate::clients::python::assert_unittest_passes;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/mysql");
const MYSQL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/tools/mysql/bin");

async fn assert_passes_on_mariadb(tests: &str) {
    assert_unittest_passes(Path::new(TESTS), tests, &[]).await;
}

async fn assert_passes_on_mysql(tests: &str) {
    let programs = ("HIGHWATER_TEST_MYSQL", MYSQL);
    assert_unittest_passes(Path::new(TESTS), tests, &[programs]).await;
}

#[tokio::test]
async fn band_recipe_moves_writers_on_mariadb() {
    assert_passes_on_mariadb("test_bands_under_load").await;
}

#[tokio::test]
async fn script_stays_compatible_with_its_releases_on_mariadb() {
    assert_passes_on_mariadb("test_released_script").await;
}

#[tokio::test]
#[ignore = "tests another server: run scripts/test-release"]
async fn script_stays_compatible_with_its_releases_on_mysql() {
    assert_passes_on_mysql("test_released_script").await;
}

#[tokio::test]
#[ignore = "extends the recipe under load: run scripts/test-release"]
async fn band_recipe_survives_mistakes_on_mariadb() {
    assert_passes_on_mariadb("test_bands").await;
}

#[tokio::test]
#[ignore = "extends the recipe under load: run scripts/test-release"]
async fn band_recipe_fits_other_setups_on_mariadb() {
    assert_passes_on_mariadb("test_band_setups").await;
    assert_passes_on_mariadb("test_released_bands").await;
}

#[tokio::test]
#[ignore = "tests another server: run scripts/test-release"]
async fn band_recipe_moves_writers_and_survives_mistakes_on_mysql() {
    assert_passes_on_mysql("test_bands_under_load").await;
    assert_passes_on_mysql("test_bands").await;
}

#[tokio::test]
#[ignore = "tests another server: run scripts/test-release"]
async fn band_recipe_fits_other_setups_on_mysql() {
    assert_passes_on_mysql("test_band_setups").await;
    assert_passes_on_mysql("test_released_bands").await;
}

#[tokio::test]
async fn dump_with_line_breaks_is_imported_unless_it_is_misread_on_mariadb() {
    assert_passes_on_mariadb("test_dumps").await;
}

#[tokio::test]
#[ignore = "tests another server: run scripts/test-release"]
async fn dump_with_line_breaks_is_imported_unless_it_is_misread_on_mysql() {
    assert_passes_on_mysql("test_dumps").await;
}
