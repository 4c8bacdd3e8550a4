//! Every way to continue a sequence leaves room for the block of ids that ends at the next value.

use std::fs;

use highwater::client::FakeCluster;
use serde_json::{Value, json};

use super::imports::Fixture;
use crate::support::backup::run_restore;
use crate::support::cli::{highwater, highwater_with_stdin};
use crate::support::cluster::send;
use crate::support::protocols::Server;
use crate::support::redis::Wire;

/// The `start`, the `increment`, the highest used id, and the resulting mark and next value.
const CASES: [[u64; 5]; 9] = [
    // The next block is already above the used id.
    [1, 1, 1_000, 1_000, 1_001],
    [1, 50, 1_001, 1_001, 1_051],
    [1, 50, 0, 0, 1],
    [1_001, 50, 500, 500, 1_001],
    [1_001, 50, 951, 951, 1_001],
    // The next block would hold it.
    [1, 50, 1_000, 1_001, 1_051],
    [1, 50, 952, 1_001, 1_051],
    [1_001, 50, 952, 1_001, 1_051],
    [2, 2, 7, 8, 10],
];

/// Creates a sequence for each case. Its name is `prefix` and the number of the case.
fn create_all(node: &Fixture, prefix: &str) {
    for (case, [start, increment, ..]) in CASES.into_iter().enumerate() {
        let settings = format!("--start {start} --increment {increment}");
        node.run(&format!("sequence create {prefix}{case} {settings}"), "", 0);
    }
}

/// Returns a list with each case for each prefix.
fn list(prefixes: &[&str]) -> String {
    let mut lines = vec!["sequence,at_least,start,increment".to_owned()];
    for (case, [start, increment, used, ..]) in CASES.into_iter().enumerate() {
        let line = |prefix| format!("{prefix}{case},{used},{start},{increment}");
        lines.extend(prefixes.iter().map(line));
    }
    lines.join("\n")
}

fn assert_next_values(node: &Fixture, prefix: &str) {
    for (case, [.., next]) in CASES.into_iter().enumerate() {
        assert_eq!(
            node.next(&format!("{prefix}{case}")),
            next,
            "{prefix}{case}"
        );
    }
}

#[tokio::test]
async fn advance_rounds_its_mark_up_once() {
    let node = Fixture::start().await;
    create_all(&node, "s");

    for (case, [_, _, used, mark, _]) in CASES.into_iter().enumerate() {
        let advance = |more| node.run(&format!("sequence advance s{case} {used}{more}"), "", 0);
        let planned = format!("s{case} would advance to {mark}\n");
        assert_eq!(advance(" --dry-run").out, planned);
        let advanced = advance("");
        assert_eq!(advanced.out, format!("s{case} advanced to {mark}\n"));
        assert_eq!(advanced.err, "");
        assert_eq!(advance("").out, format!("s{case} stays at {mark}\n"));
    }

    assert_next_values(&node, "s");
}

#[tokio::test]
async fn fake_cluster_rounds_an_advance_like_a_node() {
    for [start, increment, used, mark, _] in CASES {
        let client = FakeCluster::new().client_builder().build().unwrap();
        let name = "s".parse().unwrap();
        let settings = json!({"start": start, "increment": increment});
        let settings = serde_json::from_value(settings).unwrap();
        client.create_sequence(&name, &settings).await.unwrap();

        let advanced = client.advance(&name, used).await.unwrap();

        assert_eq!(advanced.high.unwrap().get(), Some(mark));
    }
}

#[tokio::test]
async fn import_rounds_the_marks_of_new_and_existing_sequences_up_once() {
    let node = Fixture::start().await;
    create_all(&node, "old");
    let marks = list(&["old", "new"]);

    let imported = node.run("sequence import -", &marks, 0);
    let repeated = node.run("sequence import -", &marks, 0);

    assert!(!imported.err.contains("block"), "{}", imported.err);
    assert_eq!(repeated.out, "0 created, 0 advanced, 18 unchanged\n");
    assert_next_values(&node, "old");
    assert_next_values(&node, "new");
}

#[tokio::test]
async fn import_request_uses_the_increment_of_the_sequence_unless_it_is_exact() {
    let node = Fixture::start().await;

    for (name, query, next) in [("exact", "?rounding=none", 1_001), ("rounded", "", 1_051)] {
        let entries = json!([
            {"sequence": name, "at_least": 1, "increment": 50},
            {"sequence": name, "at_least": 1_000},
        ]);
        let url = format!("{}/v1/sequences{query}", node.url);

        send("POST", &url, &entries.to_string(), &[]).await;

        assert_eq!(node.next(name), next);
    }
}

#[tokio::test]
async fn dump_continues_with_the_next_value_of_its_source_unless_that_block_has_a_stored_id() {
    let node = Fixture::start().await;

    for (name, stored, next) in [("below", 101, 151), ("inside", 120, 201)] {
        let dump = format!(
            "CREATE SEQUENCE {name} INCREMENT 50; CREATE TABLE t (id int DEFAULT nextval('{name}'));
             CREATE SEQUENCE {name}_plain; SELECT setval('{name}_plain', 7);
             INSERT INTO t VALUES ({stored}); SELECT setval('{name}', 101);"
        );

        node.run("sequence import -", &dump, 0);

        assert_eq!(node.next(name), next);
        assert_eq!(node.next(&format!("{name}_plain")), 8);
    }
}

#[tokio::test]
async fn advance_above_the_last_value_exhausts_the_sequence_and_a_higher_maximum_leaves_room() {
    let node = Fixture::start().await;

    for (name, used, max_value, mark, next) in [
        ("last", 951, "2000", 951, 1_001),
        ("above", 990, "2000", 1_001, 1_051),
        (
            "wide",
            990,
            "9007199254740992 --allow-string-ids",
            1_001,
            1_051,
        ),
    ] {
        node.run(
            &format!("sequence create {name} --increment 50 --max-value 1000"),
            "",
            0,
        );
        let advanced = node.run(&format!("sequence advance {name} {used} --yes"), "", 0);
        assert_eq!(advanced.out, format!("{name} advanced to {used}\n"));

        let altered = node.run(
            &format!("sequence alter {name} --json --max-value {max_value}"),
            "",
            0,
        );

        let high = &serde_json::from_str::<Value>(&altered.out).unwrap()["high"];
        assert!(
            *high == json!(mark) || *high == json!(mark.to_string()),
            "{name}: {high}"
        );
        assert_eq!(node.next(name), next);
    }
}

#[tokio::test]
async fn redis_set_rounds_like_an_advance_and_can_be_repeated() {
    let rules = "--auto-create-prefix=one:*,fifty:* increment=50";
    let server = Server::start(&[rules]).await;
    let mut wire = Wire::connect(server.address("redis")).await;
    server.cli("sequence create one").await;
    server.cli("sequence create fifty --increment 50").await;
    server.cli("sequence create exact --increment 50").await;

    for (set, name, used, next) in [
        ("SET", "one", 1_000, 1_001),
        ("SET", "one:new", 1_000, 1_001),
        ("SET", "exact", 1_001, 1_051),
        ("SET", "fifty:zero", 0, 1),
        ("SET", "fifty", 1_000, 1_051),
        ("SET", "fifty:new", 952, 1_051),
        ("SETNX", "fifty:absent", 1_000, 1_051),
    ] {
        wire.call(&format!("{set} {name} {used}")).await;

        wire.expect(&[
            (&format!("SET {name} {used}"), "+OK"),
            (&format!("INCR {name}"), &format!(":{next}")),
        ])
        .await;
    }
}

#[tokio::test]
async fn mark_between_two_values_is_rounded_by_its_import_and_by_the_advance_that_check_suggests() {
    let node = Fixture::start().await;

    for (name, fix) in [("p", "sequence import -"), ("q", "sequence advance q 1000")] {
        node.run(&format!("sequence create {name} --increment 50"), "", 0);
        let url = format!("{}/v1/sequences/{name}/advance?purpose=grant", node.url);
        let granted = send("POST", &url, r#"{"to":1000}"#, &[]).await;
        assert_eq!(granted.field("high"), "1000");
        let marks = format!("sequence,at_least\n{name},1000");
        let warning = node.run("sequence check -", &marks, 0).err;
        assert!(warning.contains("advance each to its listed"), "{warning}");

        node.run(fix, &marks, 0);

        assert_eq!(node.run("sequence check -", &marks, 0).err, "");
        assert_eq!(node.next(name), 1_051);
    }
}

#[tokio::test]
async fn repeated_import_of_a_dump_or_an_export_keeps_a_mark_between_two_values() {
    let node = Fixture::start().await;
    let dump = "CREATE SEQUENCE p INCREMENT 50; SELECT setval('p', 101);";
    node.run("sequence import -", dump, 0);
    let export = node.run("sequence export", "", 0).out;

    for file in [dump, &export] {
        let repeated = node.run("sequence import -", file, 0);

        assert_eq!(repeated.out, "0 created, 0 advanced, 1 unchanged\n");
    }
    assert_eq!(node.next("p"), 151);
}

#[tokio::test]
async fn create_notes_a_first_block_that_may_hold_used_ids() {
    let node = Fixture::start().await;
    let notes = |words: &str| {
        let created = node.run(&format!("sequence create {words}"), "", 0);
        created.err.contains("protocols.md#blocks-in-sql")
    };

    assert!(!notes("p --increment 50"));
    assert!(!notes("even --start 2 --increment 2"));
    assert!(!notes("plain --start 1001"));
    assert!(notes("r --start 1001 --increment 50"));
}

#[tokio::test]
async fn floor_leaves_room_in_sequences_that_the_backup_has_or_lacks() {
    let old = Fixture::start().await;
    create_all(&old, "saved");
    let node = Fixture::start_after(async |data_dir| {
        let backup = data_dir.with_file_name("backup").display().to_string();
        assert_eq!(highwater(&["backup", &backup, "--url", &old.url]).exit, 0);
        let target = format!("--data-dir={}", data_dir.display());
        let stopped = "--old-cluster-is-stopped";
        let restore = ["restore", &backup, &target, "--floors=-", stopped, "--yes"];
        let restored = highwater_with_stdin(&restore, &list(&["saved", "created", "imported"]));
        assert_eq!(restored.exit, 0, "{}", restored.err);
    })
    .await;

    create_all(&node, "created");
    for (case, [start, increment, ..]) in CASES.into_iter().enumerate() {
        let entry =
            format!("sequence,at_least,start,increment\nimported{case},0,{start},{increment}");
        node.run("sequence import -", &entry, 0);
    }

    for prefix in ["saved", "created", "imported"] {
        assert_next_values(&node, prefix);
    }
}

#[tokio::test]
async fn rule_leaves_room_above_a_floor() {
    let mut server = Server::start_with_tokens(&[]).await;
    let token = server.create_token("w", "--scope lease:*").await;
    server.cli("backup saved").await;
    server.stop().await;
    fs::remove_dir_all(server.path("data")).unwrap();
    let cases = [
        // The next block is already above the floor.
        ("one:a", "PING", 1_000, 1_001),
        ("fifty:a", "PING", 1_001, 1_051),
        // The next block would hold it, whether a lease or another command creates the name.
        ("fifty:b", "PING", 1_000, 1_051),
        ("fifty:c", "SETNX fifty:c 0", 1_000, 1_051),
    ];
    let floors = cases.map(|(name, _, floor, _)| format!("--floor={name}={floor}"));
    let choices = Vec::from_iter(floors.iter().map(String::as_str).chain(["--yes"]));
    let restored = run_restore(&server.path("saved"), &server.path("data"), &choices);
    assert_eq!(restored.exit, 0, "{}", restored.err);
    let options = [
        "--admin-token-file=admin.token",
        "--leaf-token-file=admin.token",
        "--auto-create-prefix=one:*,fifty:* increment=50",
    ];
    let server = server.start_again(&options).await;
    let mut wire = Wire::connect(server.address("redis")).await;
    wire.expect(&[(&format!("AUTH {token}"), "+OK")]).await;

    for (name, before, _, next) in cases {
        wire.call(before).await;

        assert_eq!(
            wire.call(&format!("INCR {name}")).await,
            format!(":{next}"),
            "{name}"
        );
    }
}
