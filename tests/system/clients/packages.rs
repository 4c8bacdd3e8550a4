//! Runs the tests in the `packages` folder, which use the client packages as applications do.

use super::python::assert_passes;

/// Defines one test for each `unittest` name, so that they run in parallel. An attribute at the
/// start of the list applies to all of its tests.
macro_rules! python_tests {
    ($(#[$attribute:meta])?) => {};
    ($(#[$attribute:meta])? $name:ident: $tests:literal, $($rest:tt)*) => {
        #[tokio::test]
        $(#[$attribute])?
        async fn $name() {
            assert_passes($tests).await;
        }

        python_tests! { $(#[$attribute])? $($rest)* }
    };
}

python_tests! {
    python_clients_and_fakes_return_the_same_results: "test_parity",
    orm_does_not_start_a_sequence_below_stored_ids: "test_first_use",
    http_recipe_survives_leader_kills_and_a_rolling_restart: "test_http_recipe.Restarts",
    http_recipe_handles_each_kind_of_failure: "test_http_recipe.Failures",
    node_client_tests_pass_without_nodes: "test_node_client.WithoutNodes",
    go_buffer_repeats_no_id_under_concurrent_takes_and_discards: "test_go_client.Buffer",
    java_buffer_repeats_no_id_under_concurrent_takes_and_discards: "test_java_client.Buffer",
}

python_tests! {
    #[ignore = "extends the conformance scenarios: run scripts/test-release"]
    node_client_tests_pass_with_nodes: "test_node_client.WithNodes",
    go_client_tests_pass: "test_go_client.Package",
    java_client_tests_pass: "test_java_client.Package",
}

python_tests! {
    #[ignore = "tests an application or a package: run scripts/test-release"]
    python_package_installs_from_wheel_and_git: "test_install.Python",
    node_package_installs_from_tarball: "test_install.Npm",
    node_package_installs_from_folder: "test_install.NpmFolder",
    prisma_recipe_stores_distinct_ids: "test_node_orms.Prisma",
    drizzle_recipe_stores_distinct_ids: "test_node_orms.Drizzle",
    typeorm_recipe_stores_distinct_ids: "test_node_orms.TypeOrm",
    node_page_quotes_the_recipes: "test_node_orms.Page",
    python_clients_work_alongside_application_tools: "test_neighbors",
    node_client_works_with_test_tools: "test_node_client.WithTools",

    django_field_assigns_ids: "test_django",
    django_models_keep_the_ids_of_their_rows: "test_django_models",
    django_migrations_work_on_sqlite: "test_django_migrations.Sqlite",
    django_migrations_work_on_postgresql: "test_django_migrations.PostgreSql",
    sqlalchemy_default_assigns_ids: "test_sqlalchemy",

    django_under_uwsgi_survives_leader_kills:
        "test_applications.Applications.test_django_under_uwsgi",
    django_under_gunicorn_survives_leader_kills:
        "test_applications.Applications.test_django_under_gunicorn",
    fastapi_survives_leader_kills: "test_applications.Applications.test_fastapi_under_uvicorn",
    node_in_cluster_mode_survives_leader_kills:
        "test_applications.Applications.test_node_in_cluster_mode",
    go_application_survives_leader_kills: "test_go_client.Application",
    java_application_survives_leader_kills: "test_java_client.Application",
    java_examples_store_distinct_ids: "test_java_client.Frameworks",

    generated_python_clients_work: "test_openapi_python",
    generated_typescript_clients_work: "test_openapi_typescript",
}
