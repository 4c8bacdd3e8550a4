//! Compatibility with every release: its stored data opens with nothing lost, and its interface
//! still exists.
//!
//! `tests/compat/add_release.py` generated the files in `tests/compat/VERSION`, and that release's
//! lines in `tests/compat/interface.txt`, from the release's binary.

mod fixture;

use std::collections::BTreeSet;
use std::process::Command;
use std::{env, fs};

use serde_json::{Value, json};

use self::fixture::{Fixture, assert_fields, list, text};
use crate::postgres::assert_passes;
use crate::support::cli::{highwater, highwater_with_stdin};
use crate::support::cluster::send;
use crate::support::namespaces::enter_private_network;
use crate::support::node::{
    Node, run_to_exit, serve_args, wait_until, wait_until_ready, with_args,
};
use crate::support::protocols::address;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// The address of node 1 in the cluster file of each fixture.
const FIRST_NODE_URL: &str = "http://127.0.0.1:21001";

/// Returns every release that has a directory in `tests/compat`, from the oldest to the newest.
fn every_release() -> Vec<String> {
    let version = |name: &str| -> Option<Vec<u32>> {
        name.split('.').map(|part| part.parse().ok()).collect()
    };
    let entries = fs::read_dir(format!("{ROOT}/tests/compat")).unwrap();
    let mut releases: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| version(name).is_some())
        .collect();
    releases.sort_by_key(|name| version(name));
    releases
}

/// Returns `first` and every later release, or only `first` and the newest if
/// `HIGHWATER_TEST_FEW_RELEASES` is set.
fn releases_since(first: &str) -> Vec<String> {
    let mut releases = every_release();
    let position = releases.iter().position(|name| name == first);
    let mut releases = releases.split_off(position.unwrap());
    if env::var_os("HIGHWATER_TEST_FEW_RELEASES").is_some() && releases.len() > 2 {
        releases.drain(1..releases.len() - 1);
    }
    releases
}

/// Node 1 has a snapshot of the release's second newest version, and nodes 2 and 3 of the newest:
/// 4 and 5 for 0.1.0, 6 and 7 for 0.2.0 to 0.14.1. All have later entries in sled, and the last
/// ones only in the journal. The nodes dial their recorded addresses, so the test runs in a private
/// network.
#[tokio::test]
async fn data_directories_open_with_nothing_lost() {
    if !enter_private_network() {
        return;
    }
    for release in every_release() {
        let fixture = Fixture::unpack(&release, &["data-dirs", "files"]);
        let expected = &fixture.expected;

        let (_nodes, urls) = fixture.start_cluster().await;

        for url in &urls {
            fixture.assert_state(url, expected).await;
        }
        fixture.assert_replayed(&urls[0], expected).await;
        fixture.assert_leases_continue(&urls[1], expected).await;
        let url = format!("{}/v1/cluster", urls[0]);
        wait_until("all nodes have the same state hash", async || {
            let cluster = fixture.send("admin.token", "GET", &url).await.json();
            assert_fields(&cluster, &expected["cluster"]);
            let members = list(&cluster["members"]).iter();
            let hashes: Vec<&Value> = members.map(|member| &member["state_hash"]).collect();
            hashes[0].is_string() && hashes == [hashes[0]; 3]
        })
        .await;
    }
}

#[tokio::test]
async fn single_node_directory_opens_with_nothing_lost() {
    if !enter_private_network() {
        return;
    }
    for release in releases_since("0.1.0") {
        let fixture = Fixture::unpack(&release, &["single-node", "files"]);
        let expected = &fixture.expected["single"];

        let (_node, url) = fixture.start_node("single", &[]).await;

        // A node without authentication ignores the token that these checks send.
        fixture.assert_state(&url, expected).await;
        fixture.assert_replayed(&url, expected).await;
        fixture.assert_leases_continue(&url, expected).await;
    }
}

#[tokio::test]
async fn pending_restore_continues_from_a_directory_and_from_a_backup() {
    if !enter_private_network() {
        return;
    }
    // Release 0.1.0 has no pending restores.
    for release in releases_since("0.2.0") {
        let fixture = Fixture::unpack(&release, &["single-node", "files"]);
        let expected = &fixture.expected["pending"];
        let options = ["--admin-token-file", &fixture.argument("admin.token")];

        let (_node, url) = fixture.start_node("pending", &options).await;

        let cluster = format!("{url}/v1/cluster");
        let cluster = fixture.send("admin.token", "GET", &cluster).await.json();
        assert_fields(&cluster, &expected["cluster"]);
        fixture.assert_state(&url, expected).await;
        fixture.assert_replayed(&url, expected).await;
        fixture.assert_leases_continue(&url, expected).await;
        fixture.assert_restores("pending.backup", expected).await;
    }
}

#[tokio::test]
async fn initialized_directory_starts_a_cluster() {
    // Release 0.1.0 has no `highwater init`.
    for release in releases_since("0.2.0") {
        let fixture = Fixture::unpack(&release, &["single-node", "files"]);

        let (_node, url) = fixture.start_node("initialized", &["--require-init"]).await;

        let url = format!("{url}/v1/sequences/photos");
        assert_eq!(fixture.send("admin.token", "PUT", &url).await.status, 201);
    }
}

#[tokio::test]
#[ignore = "extends the tests of directories and backups: run scripts/test-release"]
async fn data_directories_can_be_backed_up_offline() {
    for release in releases_since("0.1.0") {
        let fixture = Fixture::unpack(&release, &["data-dirs", "files"]);

        // One for each snapshot version.
        for node in ["node-1", "node-2"] {
            let backup = format!("{node}.backup");
            let file = fixture.argument(&backup);
            let data_dir = fixture.argument(node);
            let written = highwater(&["backup", &file, "--from-dir", &data_dir]);

            assert_eq!(written.exit, 0, "{}", written.err);
            fixture.assert_restores(&backup, &fixture.expected).await;
        }
    }
}

/// A release has one backup for each of its feature levels.
#[tokio::test]
async fn backups_restore_with_nothing_lost() {
    for release in every_release() {
        let fixture = Fixture::unpack(&release, &["files"]);

        for (backup, expected) in fixture.expected["backups"].as_object().unwrap() {
            fixture.assert_restores(backup, expected).await;
        }
    }
}

/// All three nodes were reset. Node 1 holds the restore, node 2 has joined it under a new id, and
/// node 3 has not started since.
#[tokio::test]
async fn reset_nodes_continue_a_restore_in_place() {
    if !enter_private_network() {
        return;
    }
    // Earlier releases have no `highwater reset`.
    for release in releases_since("0.3.0") {
        let fixture = Fixture::unpack(&release, &["reset", "files"]);
        let expected = &fixture.expected["reset"];

        let (_nodes, urls) = fixture.start_cluster().await;

        let cluster = format!("{}/v1/cluster", urls[2]);
        let cluster = fixture.send("admin.token", "GET", &cluster).await.json();
        assert_fields(&cluster, &expected["cluster"]);
        let members = list(&cluster["members"]).iter();
        let ids: Vec<Value> = members.map(|member| member["id"].clone()).collect();
        assert_eq!(
            ids,
            [list(&expected["members"]), &[cluster["node"].clone()]].concat()
        );
        fixture.assert_state(&urls[1], expected).await;
        fixture.assert_leases_continue(&urls[2], expected).await;

        // The old data can be backed up, but no node starts from it.
        let file = fixture.argument("old.backup");
        let old = "node-3/reset/1";
        let written = highwater(&["backup", &file, "--from-dir", &fixture.argument(old)]);
        assert_eq!(written.exit, 0, "{}", written.err);
        fixture
            .assert_restores("old.backup", &expected["old"])
            .await;
        let node = Node::start(&fixture.path("log"), serve_args(&fixture.path(old)));
        let log = node.wait_until_failed().await;
        assert!(log.contains("highwater reset"), "{log}");
    }
}

/// `ROWS` in `write_fixtures.py` lists the rows. A row without an id has a retired sequence.
#[tokio::test]
async fn counter_rows_return_their_next_ids_under_each_name() {
    if !enter_private_network() {
        return;
    }
    // Earlier releases have only one name for a row.
    for release in releases_since("0.3.0") {
        let fixture = Fixture::unpack(&release, &["counter-rows", "files"]);
        let options = [
            "--mysql-listen",
            "127.0.0.1:0",
            "--auto-create-prefix",
            "invoices:*",
        ];

        let (_node, url) = fixture.start_node("rows", &options).await;

        let port = address(&fixture.path("rows"), "mysql").port().to_string();
        let mut imported = Vec::new();
        for row in list(&fixture.expected["rows"]) {
            let query = format!("{}; SELECT LAST_INSERT_ID()", text(&row["update"]));
            let update = || {
                let mut client = tokio::process::Command::new("mariadb");
                client.args(["-h", "127.0.0.1", "-P", &port, "-N", "-e", &query]);
                run_to_exit(client)
            };
            // This row has a name conflict, because another of its sequences is ahead of its own.
            // Release 0.3.0 used that other sequence.
            if query.contains("keyahead") {
                let error = String::from_utf8(update().await.stderr).unwrap();
                let (_, facts) = error.split_once(" up to ").unwrap();
                let (facts, _) = facts.split_once(';').unwrap();
                let (mark, own) = facts.split_once(", which is ahead of ").unwrap();
                let advance = ["sequence", "advance", own, mark, "--url", &url];
                assert_eq!(highwater(&advance).exit, 0, "{error}");
            }
            let mut output = update().await;
            let mut expected = row["id"].as_u64();
            // The row has no sequence, and the release has given it ids from a fallback.
            let error = String::from_utf8_lossy(&output.stderr).into_owned();
            if let Some((_, facts)) = error.split_once("the row ") {
                let (own, facts) = facts.split_once(' ').unwrap();
                let (_, facts) = facts.split_once(" up to ").unwrap();
                let (mark, fix) = facts.split_once("; ").unwrap();
                assert!(fix.starts_with("import the row with that sequence's mark"));
                imported.push(own.to_owned());
                let import = ["sequence", "import", "-", "--url", &url];
                let list = format!("sequence,at_least\n{own},{mark}");
                assert_eq!(highwater_with_stdin(&import, &list).exit, 0, "{error}");
                // Before release 0.11.0, the row `invoices:shared` took this id from their fallback.
                if own == "orders:shared" {
                    expected = Some(71);
                }
                output = update().await;
            }
            let id = String::from_utf8_lossy(&output.stdout);
            let error = String::from_utf8_lossy(&output.stderr);
            match expected {
                Some(expected) => assert_eq!(id.trim(), expected.to_string(), "{query}: {error}"),
                None => assert!(error.contains("ERROR 1146"), "{query}: {id}{error}"),
            }
        }
        let with_fallback = "invoices:bare invoices:written invoices:othercase invoices:shared \
                             orders:shared numbered:1";
        assert_eq!(imported.join(" "), with_fallback, "{release}");
    }
}

/// The log has grants up to id 1100. Only the directory `intact` has those above 100.
#[tokio::test]
async fn grant_log_detects_a_rollback_and_raises_a_restore() {
    if !enter_private_network() {
        return;
    }
    // The grant logs of earlier releases have no cluster and no term.
    for release in releases_since("0.3.0") {
        let fixture = Fixture::unpack(&release, &["grant-log", "files"]);
        let grants = fixture.argument("grants");
        let start = |name| {
            let arguments = with_args(serve_args(&fixture.path(name)), &["--grant-log", &grants]);
            Node::start(&fixture.path(&format!("{name}.log")), arguments)
        };

        fixture.restore_with_grant_log();

        let rolled_back = start("rolled-back");
        let conflict = "photos granted ids up to 1100,";
        wait_until(conflict, async || rolled_back.log().contains(conflict)).await;
        let log = start("halted").wait_until_failed().await;
        assert!(log.contains("records a history conflict"), "{log}");

        for (name, first) in [("intact", 1101), ("restored", 1106)] {
            let (_node, url) = fixture.start_node(name, &["--grant-log", &grants]).await;
            assert_next_photo(&url, first).await;
        }
    }
}

/// The log has grants up to id 1100. A copy of its last line claims id 9100.
#[tokio::test]
async fn grant_log_line_with_a_wrong_checksum_is_ignored() {
    if !enter_private_network() {
        return;
    }
    // The grant logs of earlier releases have no checksums.
    for release in releases_since("0.4.0") {
        let fixture = Fixture::unpack(&release, &["grant-log", "files"]);
        let grants = fixture.argument("grants");
        let log = fs::read_to_string(&grants).unwrap();
        let last_line = log.lines().last().unwrap();
        let corrupt = last_line.replace(r#""last":1100,"#, r#""last":9100,"#);
        assert_ne!(corrupt, last_line);
        fs::write(&grants, format!("{log}{corrupt}\n")).unwrap();

        fixture.restore_with_grant_log();

        for (name, first) in [("intact", 1101), ("restored", 1106)] {
            let (_node, url) = fixture.start_node(name, &["--grant-log", &grants]).await;
            assert_next_photo(&url, first).await;
        }
    }
}

/// `counters.csv` was imported with a margin of 1000. It has the counter `used` at 70, and that
/// sequence has since granted 30 ids.
#[tokio::test]
async fn margins_keep_their_limits_and_leases_continue_above_them() {
    if !enter_private_network() {
        return;
    }
    // Earlier releases have no margins.
    for release in releases_since("0.4.0") {
        let fixture = Fixture::unpack(&release, &["margins", "files"]);
        let expected = &fixture.expected["margins"];
        let counters = fs::read_to_string(fixture.path("counters.csv")).unwrap();

        let (_node, url) = fixture.start_node("margins", &[]).await;

        let run = |arguments: &[&str], list: &str| {
            let common = ["-", "--json", "--url", &url, "--timeout", "60s"];
            let output = highwater_with_stdin(&[&["sequence"], arguments, &common].concat(), list);
            let report: Value = serde_json::from_str(&output.out).expect(&output.err);
            (output.exit, report)
        };
        let check = |list| run(&["check", "--margin"], list);
        // Earlier releases have printed a limit inside the first block of `stepped`. Its old counter
        // has no value there.
        let mut report = expected["check"].clone();
        report["margins"][2]["limit"] = json!(1023);
        report["margins"][2]["left"] = json!(1000);
        assert_fields(&check(&counters).1, &report);
        assert_eq!(check("sequence,at_least\nused,1070\n").0, 0);
        let (exit, report) = check("sequence,at_least\nused,1071\n");
        assert_eq!(exit, 10);
        assert_fields(&report, &json!({"findings": [{"finding": "above_limit"}]}));
        let (_, repeated) = run(&["import", "--margin", "1000"], &counters);
        assert_fields(&repeated, &json!({"unchanged": 3, "changed": false}));
        fixture.assert_state(&url, expected).await;
        fixture.assert_leases_continue(&url, expected).await;
        fixture.assert_restores("margins.backup", expected).await;
    }
}

/// `export.json` has every kind of sequence. `moved.json` has retired ones that continue here.
#[tokio::test]
async fn exports_import_with_their_settings_marks_and_states() {
    // Earlier releases have no exports.
    for release in releases_since("0.6.0") {
        let fixture = Fixture::unpack(&release, &["exports", "files"]);
        let expected = &fixture.expected["exports"];
        let (_node, url) = fixture.start_node("imported", &[]).await;

        for file in ["export.json", "moved.json"] {
            let import = ["sequence", "import", &fixture.argument(file)];
            let imported = highwater(&[&import[..], &["--url", &url, "--timeout", "60s"]].concat());
            assert_eq!(imported.exit, 0, "{file}: {}", imported.err);
        }

        fixture.assert_state(&url, expected).await;
        fixture.assert_leases_continue(&url, expected).await;
    }
}

/// The counter `moved` in `moved.json` has granted 3, 13, 23 and 33 in its old cluster.
#[tokio::test]
async fn import_of_a_moved_counter_reports_early_grants_and_raises_the_mark() {
    // Earlier releases write a moved counter like any other export, whose import has no such check.
    for release in releases_since("0.13.0") {
        let fixture = Fixture::unpack(&release, &["exports", "files"]);
        let (_node, url) = fixture.start_node("imported", &[]).await;
        let sequence = format!("{url}/v1/sequences/moved");
        let settings = json!({"start": 3, "increment": 10}).to_string();
        send("PUT", &format!("{sequence}?timeout=60s"), &settings, &[]).await;
        let leases = format!("{sequence}/leases?timeout=60s");
        let early = send("POST", &leases, "", &[]).await.json();
        assert_fields(&early, &json!({"first": 3}));

        let import = ["sequence", "import", &fixture.argument("moved.json")];
        let options = ["--json", "--url", &url, "--timeout", "60s"];
        let imported = highwater(&[&import[..], &options].concat());

        assert_eq!(imported.exit, 4, "{}", imported.err);
        let report = serde_json::from_str(&imported.out).unwrap();
        assert_fields(&report, &json!({"granted_early": ["moved"]}));
        let next = send("POST", &leases, "", &[]).await.json();
        assert_fields(&next, &json!({"first": 43}));
    }
}

/// The cluster file lists three hosts. `unstarted` has never run, and `node-1` was killed while it
/// waited. `node-2` was reset, and has not started since.
#[tokio::test]
async fn waiting_restore_grants_only_once_a_majority_has_joined() {
    if !enter_private_network() {
        return;
    }
    // A restore of an earlier release does not wait.
    for release in releases_since("0.4.0") {
        for directory in ["unstarted", "node-1"] {
            let fixture = Fixture::unpack(&release, &["waiting-restore", "files"]);
            let first = fixture.start_member(1, directory, &[]);
            assert_waits_for_a_majority(&first).await;

            let second = fixture.start_member(2, "node-2", &[]);

            let url = wait_until_ready(&fixture.path(directory)).await;
            assert_next_photo(&url, 1101).await;
            first.kill().await;
            second.kill().await;
        }
    }
}

#[tokio::test]
async fn waiting_restore_grants_alone_after_force_quorum() {
    if !enter_private_network() {
        return;
    }
    for release in releases_since("0.4.0") {
        let fixture = Fixture::unpack(&release, &["waiting-restore", "files"]);
        let node = fixture.start_member(1, "node-1", &[]);
        assert_waits_for_a_majority(&node).await;

        let force = ["cluster", "force-quorum", "--timeout", "60s"];
        let forced = highwater(&[&force[..], &["--url", FIRST_NODE_URL]].concat());

        assert_eq!(forced.exit, 0, "{}", forced.err);
        let url = wait_until_ready(&fixture.path("node-1")).await;
        assert_next_photo(&url, 1101).await;
        node.kill().await;
    }
}

/// Another restore of the same backup began to grant first. Only the `bootstrap` file shows that,
/// because the other cluster no longer runs.
#[tokio::test]
async fn outdated_restore_refuses_to_start() {
    if !enter_private_network() {
        return;
    }
    for release in releases_since("0.4.0") {
        let fixture = Fixture::unpack(&release, &["waiting-restore", "files"]);

        let node = fixture.start_member(1, "outdated", &[]);

        let log = node.wait_until_failed().await;
        assert!(
            log.contains("holds a restore that must not grant ids"),
            "{log}"
        );
    }
}

#[test]
fn history_verifies_with_the_same_report() {
    for release in releases_since("0.1.0") {
        let fixture = Fixture::unpack(&release, &["files"]);
        let history = fs::read_to_string(fixture.path("history.ndjson")).unwrap();

        let verified = highwater_with_stdin(&["verify", "-", "--json"], &history);

        assert_eq!(verified.exit, 0, "{}", verified.err);
        let report = serde_json::from_str(&verified.out).unwrap();
        assert_fields(&report, &fixture.expected["history"]);
    }
}

#[tokio::test]
async fn column_default_keeps_working_before_and_after_the_current_script() {
    assert_passes("test_released_sql.ColumnDefault").await;
}

#[tokio::test]
#[ignore = "PublishedScripts runs the same cases: run scripts/test-release"]
async fn sql_scripts_keep_their_names_steps_and_errors() {
    assert_passes("test_released_sql.Scripts").await;
}

#[tokio::test]
async fn sql_scripts_publish_nothing_and_their_plan_survives_a_failover() {
    assert_passes("test_released_sql.PublishedScripts").await;
}

/// The dumps have the address of their node's listener, so the test runs in a private network.
#[tokio::test]
async fn column_default_of_converted_databases_survives_an_upgrade() {
    if !enter_private_network() {
        return;
    }
    assert_passes("test_released_shards").await;
}

#[test]
fn interface_still_has_every_name_and_code() {
    let output = Command::new("python3")
        .args(["-B", "tests/compat/list_interface.py"])
        .args([env!("CARGO_BIN_EXE_highwater"), "clients"])
        .current_dir(ROOT)
        .output()
        .unwrap();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let current = String::from_utf8(output.stdout).unwrap();
    let current: BTreeSet<&str> = current.lines().collect();
    // A command that requires nothing now still accepts what it required before.
    let is_kept = |line: &str| {
        let relaxed = (line.split_once(" requires "))
            .map(|(command, _)| format!("{command} requires 0 arguments and the flags []"));
        current.contains(line) || relaxed.is_some_and(|relaxed| current.contains(&*relaxed))
    };
    let released = fs::read_to_string(format!("{ROOT}/tests/compat/interface.txt")).unwrap();
    let missing = released.lines().filter(|line| {
        let (_release, fact) = line.split_once(' ').unwrap();
        !is_kept(fact)
    });
    let missing = missing.collect::<Vec<_>>().join("\n");
    assert!(missing.is_empty(), "missing from the interface:\n{missing}");
}

/// Checks that the first node reports the wait for its hosts, and rejects a lease.
async fn assert_waits_for_a_majority(node: &Node) {
    let wait = "needs a majority of its 3 listed hosts, but has only 1";
    wait_until(wait, async || node.log().contains(wait)).await;
    let url = format!("{FIRST_NODE_URL}/v1/cluster");
    let cluster = send("GET", &url, "", &[]).await.json();
    assert!(text(&cluster["restore_wait"]).contains(wait), "{cluster}");
    let url = format!("{FIRST_NODE_URL}/v1/sequences/photos/leases");
    let response = send("POST", &url, "", &[]).await;
    let rejection = json!({"status": 503, "outcome": "not_applied"});
    assert_fields(&response.json(), &rejection);
}

/// Leases one id of `photos`, and checks that it is `first`.
async fn assert_next_photo(url: &str, first: u64) {
    let url = format!("{url}/v1/sequences/photos/leases?timeout=60s");
    let grant = send("POST", &url, "", &[]).await.json();
    assert_fields(&grant, &json!({"first": first}));
}
