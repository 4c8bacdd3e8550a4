//! Tests the layer check itself. It must find every kind of violation, and report nothing else.

use crate::{Layers, ROOT, SERVER};

/// Asserts that `text` has exactly one violation, on its second line.
#[track_caller]
fn assert_reported(table: &'static str, file: &str, text: &str, message: &str) {
    let found = Layers::parse(table).violations(file, text);

    let expected = format!("{file}:2: {message}");
    assert!(
        matches!(&found[..], [only] if only.starts_with(&expected)),
        "{text}: {found:?}"
    );
}

#[track_caller]
fn assert_allowed(table: &'static str, file: &str, text: &str) {
    let found = Layers::parse(table).violations(file, text);

    assert_eq!(found, [""; 0], "{text}");
}

#[test]
fn every_form_of_upward_import_is_reported() {
    for text in [
        "\nuse crate::service::Service;",
        "\nuse super::super::service;",
        "\nuse crate::service::*;",
        "\nuse crate::{table::Table, service::{auth as a}};",
        "\nfn f() -> Vec<crate::service::Service> {}",
        "\nimpl From<super::super::service::Service> for T {}",
        "\nstruct T(pub crate::service::Service);",
        "mod inner {\nuse super::super::super::service; }",
        "macro_rules! m { () => {\n $crate::service::f() } }",
        "#[cfg(not(test))]\nuse crate::service;",
        "#[cfg(test)] use crate::node;\nuse crate::service;",
        "#[cfg(test)] fn f() {}\nuse crate::service;",
        "struct T { #[cfg(test)] a: A,\nb: crate::service::B }",
    ] {
        let message = "store must not import service";
        assert_reported(SERVER, "store/log.rs", text, message);
    }
}

#[test]
fn import_through_an_alias_is_reported() {
    for text in [
        "use crate::consensus as c; fn f() {\nc::peer::g() }",
        "use crate::consensus::{self}; fn f() {\nconsensus::peer::g() }",
    ] {
        let table = "rest | consensus store |\npeer | consensus::peer |";
        assert_reported(table, "store.rs", text, "rest must not import peer");
    }
}

#[test]
fn path_in_no_layer_is_reported() {
    let check = |text, message| assert_reported(SERVER, "store/mod.rs", text, message);

    check("\nuse crate::other::X;", "`other::X` is in no layer");
    check("\nuse crate::*;", "`` is in no layer");
    check("\nuse super::*;", "`` is in no layer");
}

#[test]
fn allowed_imports_comments_and_strings_are_not_reported() {
    for text in [
        "use super::Log; use super::super::types::X; use self::inner::Y;",
        "use crate::{codec, table::{self, Table}}; use std::{io, ::fs};",
        "mod inner { use super::*; use super::super::Log; }",
        "// crate::service\n/* super::super::service */ /// [`crate::node`]\nfn f() {}",
        r##"const S: &str = "crate::service"; const R: &str = r#"http::Uri"#;"##,
        "pub(in crate::service) fn f() {} pub(super) fn g() {} fn h() { x.service::<T>() }",
        "fn f(http: u8, service: u8) -> u8 { http + service }",
        "mod http; fn f() { http::g() }",
    ] {
        assert_allowed(SERVER, "store/log.rs", text);
    }
}

#[test]
fn tests_may_import_anything() {
    let text = "use crate::node; use axum::Router;";

    for file in ["sim/run.rs", "store/tests/a.rs", "table/tests.rs"] {
        assert_allowed(SERVER, file, text);
    }
    let inline = format!("#[cfg(test)] mod tests {{ {text} }}");
    assert_allowed(SERVER, "table/mod.rs", &inline);
}

#[test]
fn http_crate_in_or_below_service_is_reported() {
    for (file, layer) in [("service/lease.rs", "service"), ("tasks.rs", "shared")] {
        for text in [
            "\nuse axum::Router;",
            "\nuse http as h;",
            "\nuse ::http::StatusCode;",
            "\nuse {std::io, http_body::Body};",
            "\nimpl tower_service::Service<R> for T {}",
        ] {
            let message = format!("{layer} must not import http_crates");
            assert_reported(SERVER, file, text, &message);
        }
    }
    assert_allowed(SERVER, "frontend/http/mod.rs", "use axum::Router;");
}

#[test]
fn front_end_that_bypasses_service_is_reported() {
    for (layer, other) in [
        ("frontend::http", "batcher"),
        ("frontend::net", "batcher"),
        ("frontend::net", "consensus"),
        ("frontend::net", "store"),
    ] {
        let file = format!("{}/mod.rs", layer.replace("::", "/"));
        let message = format!("{layer} must not import {other}");
        assert_reported(SERVER, &file, &format!("\nuse crate::{other};"), &message);
    }
    let text = "use crate::{consensus::peer, store, service};";
    assert_allowed(SERVER, "frontend/http/mod.rs", text);
}

#[test]
fn import_of_another_front_end_is_reported() {
    let check = |file, text, message| assert_reported(SERVER, file, text, message);

    let message = "frontend must not import frontend::http";
    check("frontend/new/mod.rs", "\nuse super::http::X;", message);
    let message = "frontend::net must not import frontend::http";
    check("frontend/net/mod.rs", "\nuse super::http::X;", message);
    let message = "frontend::http must not import frontend";
    check("frontend/http/mod.rs", "\nuse super::new::X;", message);
}

#[test]
fn peer_import_of_other_consensus_modules_is_reported() {
    for text in ["\nuse super::Consensus;", "\nuse super::read::X;"] {
        let message = "consensus::peer must not import consensus";
        assert_reported(SERVER, "consensus/peer/mod.rs", text, message);
    }
}

#[test]
fn subfolder_row_may_import_one_type_of_a_later_row() {
    let table = "a::b | a::b | a::Handle\na | a | a::b";

    assert_allowed(table, "a/b.rs", "use super::Handle;");
    let message = "a::b must not import a";
    assert_reported(table, "a/b.rs", "\nuse super::Other;", message);
}

#[test]
fn agent_may_import_only_cross_site_from_the_server() {
    let file = "agent/mod.rs";

    assert_allowed(ROOT, file, "use highwater_server::cross_site::X;");
    let text = "\nuse highwater_server::node;";
    assert_reported(ROOT, file, text, "agent must not import server");
}

#[test]
fn file_without_layer_and_layer_without_file_are_reported() {
    let layers = Layers::parse("table | table |\nstore | store ::sled | table");

    assert_eq!(
        layers.violations("cache.rs", ""),
        ["cache.rs is in no layer: add cache to the table in crates/checks"]
    );
    assert_eq!(
        layers.missing_modules(&["store/mod.rs"]),
        ["table is in the table but has no file"]
    );
}

#[test]
#[should_panic(expected = "table imports store, which is not in an earlier row")]
fn row_importing_later_row_is_rejected() {
    Layers::parse("table | table | store\nstore | store |");
}

#[test]
#[should_panic(expected = "store is in two layers")]
fn module_in_two_rows_is_rejected() {
    Layers::parse("table | table store |\nstore | store |");
}
