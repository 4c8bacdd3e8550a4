//! Counter rows that have more than one possible sequence.

use std::fs;

use futures::future::join_all;

use super::packets::Client;
use crate::support::examples::{assert_prints, console_examples, read_section, run};
use crate::support::protocols::{Server, suggested_commands};

const SAME_NUMBER_WARNING: &str = "has the same number as its key";

async fn start(options: &[&str], marks: &str) -> (Server, Client) {
    let server = Server::start(&[&["--auto-create-prefix", "t:*"], options].concat()).await;
    let list = format!("sequence,at_least {marks}").replace(' ', "\n");
    fs::write(server.path("marks.csv"), list).unwrap();
    server.cli("sequence import marks.csv").await;
    let client = Client::login(&server).await;
    (server, client)
}

#[tokio::test]
async fn row_works_with_one_sequence_or_if_its_own_is_not_behind() {
    let marks = "t:high,20 high,3 t:Zed,30 t:007,50 t:8,60";
    let (_server, mut client) = start(&[], marks).await;

    for (key, id) in [("'high'", 21), ("'zed '", 31), ("'007'", 51), ("'08'", 61)] {
        assert_eq!(client.increment(key).await, Ok(id), "{key}");
    }
}

#[tokio::test]
async fn statement_uses_its_own_sequence_and_a_rule_creates_a_row_without_a_fallback() {
    let marks = "plain,10 plain:1,10 t:6,30 public.t:9,35 gone,40 low,3 t:low,3 single,80";
    let (server, mut client) = start(&["--auto-create-prefix=u:Big*"], marks).await;
    server.cli("sequence retire gone").await;

    for (table, condition, expected) in [
        ("plain", "WHERE k = 1", Ok(11)),
        ("plain", "WHERE k = '01'", Ok(12)),
        ("t", "WHERE k = '006'", Ok(31)),
        ("t", "WHERE k = '+6'", Ok(32)),
        ("t", "WHERE k = 9", Ok(36)),
        ("t", "WHERE k = 'low'", Ok(4)),
        ("t", "WHERE k = 7", Ok(1)),
        ("t", "WHERE k = 'new'", Ok(1)),
        ("u", "WHERE k = 'Big'", Ok(1)),
        ("single", "WHERE stub = 'a'", Ok(81)),
        ("single", "", Ok(82)),
        ("t", "WHERE k = 'gone'", Err("retired")),
        ("other", "WHERE k = 7", Err("unknown_sequence")),
    ] {
        let update = format!("UPDATE {table} SET n = LAST_INSERT_ID(n + 1) {condition}");
        match (client.insert_id(&update).await, expected) {
            (Err(error), Err(code)) => assert!(error.contains(code), "{error}"),
            (id, _) => assert_eq!(id, expected.map_err(str::to_owned), "{update}"),
        }
    }
}

#[tokio::test]
async fn row_with_a_fallback_fails_until_it_is_imported() {
    let marks = "one,10 zero,15 Bare,20 Two,30 TWO,5 t,45 t:6,9 Acme,50 x,90 y,100";
    let (server, mut client) = start(&[], marks).await;

    for (table, key, own, other, mark) in [
        ("one", "1", "one:1", "one", 10),
        ("zero", "0", "zero:0", "zero", 15),
        ("counters", "'BARE'", "counters:bare", "Bare", 20),
        ("t", "'two'", "t:two", "Two", 30),
        ("t", "'ACME'", "t:acme", "Acme", 50),
        ("t", "'00'", "t:00", "t", 45),
        ("x", "2", "x:2", "x", 90),
        ("y", "'008'", "y:008", "y", 100),
    ] {
        let update = format!("UPDATE {table} SET n = LAST_INSERT_ID(n + 1) WHERE k = {key}");

        let error = client.insert_id(&update).await.unwrap_err();

        assert!(error.contains(&format!("row {own} has no")), "{error}");
        assert!(error.contains(&format!("{other} up to {mark};")), "{error}");
        // With only that flag, a rule would restart the row.
        assert!(!error.contains("--mysql-exact-rows"), "{error}");
        let list = format!("sequence,at_least\n{own},{mark}");
        fs::write(server.path("own.csv"), list).unwrap();
        server.cli("sequence import own.csv").await;
        assert_eq!(client.insert_id(&update).await, Ok(mark + 1));
    }
}

#[tokio::test]
async fn row_without_a_valid_name_of_its_own_does_not_use_its_fallback() {
    let key = "k".repeat(127);
    let (_server, mut client) = start(&[], &format!("{key},10")).await;

    let error = client.increment(&format!("'{key}'")).await.unwrap_err();

    assert!(error.contains("is not a valid sequence name"), "{error}");
}

#[tokio::test]
async fn rule_does_not_restart_a_row_that_has_used_the_sequence_of_its_table() {
    let (_server, mut client) = start(&[], "t,45").await;

    let error = client.increment("7").await.unwrap_err();

    assert!(error.contains("may have used t up to 45"), "{error}");
}

#[tokio::test]
async fn documented_merge_keeps_one_counter_for_a_row_and_other_clients() {
    let (server, mut client) = start(&[], "photos,2 t:albums,9").await;
    let update = "UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE k = 'photos'";
    let error = client.insert_id(update).await.unwrap_err();
    assert!(error.contains("merge the two names"), "{error}");

    server.cli("sequence create t:photos").await;
    server.cli("sequence retire photos").await;
    server.cli("sequence advance t:photos 3").await;

    assert_eq!(client.insert_id(update).await, Ok(4));
    assert_eq!(server.cli("next t:photos").await.trim(), "5");
    assert_eq!(client.insert_id(update).await, Ok(6));
}

#[tokio::test]
async fn rule_creates_neither_a_fallback_nor_a_row_that_has_one() {
    let (server, mut client) = start(&["--auto-create-prefix=acme*"], "other,9").await;
    server.cli("sequence create unused").await;

    let update = "UPDATE u SET n = LAST_INSERT_ID(n + 1) WHERE k = 'acme'";
    let error = client.insert_id(update).await.unwrap_err();
    assert!(error.contains("unknown_sequence"), "{error}");

    let error = client.increment("'unused'").await.unwrap_err();
    assert!(error.contains("may have used unused;"), "{error}");
}

#[tokio::test]
async fn row_behind_another_of_its_names_fails_until_its_own_is_advanced() {
    let marks = "t:low,3 low,10 t:Two,20 t:TWO,5 t,30 t:1,17 t:8,9 cached,50";
    let (server, mut client) = start(&[], marks).await;
    server.cli("sequence create t:cached --cache 100").await;
    server.cli("lease t:cached").await;

    for (key, own, mark) in [
        ("'low'", "t:low", 10),
        ("'two'", "t:two", 20),
        ("1", "t:1", 30),
        ("'08'", "t:8", 30),
        ("'cached'", "t:cached", 50),
    ] {
        let error = client.increment(key).await.unwrap_err();
        let facts = format!("up to {mark}, which is ahead of {own};");
        assert!(error.contains(&facts), "{error}");

        fs::write(
            server.path("own.csv"),
            format!("sequence,at_least\n{own},{mark}"),
        )
        .unwrap();
        server.cli("sequence import own.csv").await;

        assert!(mark < client.increment(key).await.unwrap(), "{key}");
    }
}

// An advance would not last here, because another application keeps using the table's sequence.
#[tokio::test]
async fn conflict_of_a_row_names_the_flag_and_suggests_no_command() {
    let (_server, mut client) = start(&[], "t:orders,20 orders,9000").await;

    let error = client.increment("'orders'").await.unwrap_err();

    assert!(error.contains("--mysql-exact-rows"), "{error}");
    assert_eq!(suggested_commands(&error).next(), None);
}

#[tokio::test]
async fn documented_separation_continues_a_row_above_all_its_ids_with_its_limit() {
    let mut server = Server::start(&[]).await;
    server
        .cli("sequence create orders --start 41 --column integer")
        .await;
    let update = "UPDATE orders SET n = LAST_INSERT_ID(n + 1) WHERE shop = 7";
    server.cli("lease orders 5").await;

    let url = format!("http://{}", server.address("api"));
    let section = read_section("docs/reference/mysql.md", "Counter rows");
    for (command, output) in console_examples(section) {
        assert_prints(&server.path(""), &url, &command, &output);
    }
    server.stop().await;
    let server = server.start_again(&["--mysql-exact-rows", "orders"]).await;

    server.cli("lease orders 100").await;
    let mut client = Client::login(&server).await;
    assert_eq!(client.insert_id(update).await, Ok(46));
    let shown = server.cli("sequence show orders:7").await;
    assert!(shown.contains("max_value  2147483647"), "{shown}");
}

#[tokio::test]
async fn import_of_a_dump_without_rows_warns_once_that_it_cannot_see_counter_rows() {
    let server = Server::start(&[]).await;
    let url = format!("http://{}", server.address("api"));
    let tables = "CREATE TABLE `a` (`id` int AUTO_INCREMENT, `cards` int) AUTO_INCREMENT=4;
        CREATE TABLE `b` (`id` int AUTO_INCREMENT, `cards` int) AUTO_INCREMENT=9;";

    for (rows, expected) in [("", 1), ("INSERT INTO `b` VALUES (1,0);", 0)] {
        fs::write(server.path("dump.sql"), format!("{tables}{rows}")).unwrap();

        let (_, stderr) = run(&server.path(""), &url, "highwater sequence import dump.sql");

        let warnings = stderr.matches("cannot see counter rows").count();
        assert_eq!(warnings, expected, "{stderr}");
        assert!(stderr.contains("stored ids are not checked"), "{stderr}");
    }
}

#[tokio::test]
async fn exact_rows_ignore_the_sequences_of_the_table_and_the_key() {
    let marks = "t,40 t:1,17 acme,50 t:7,60 t:007,5 t:Zed,70";
    let (_server, mut client) = start(&["--mysql-exact-rows", "other,t"], marks).await;

    for (key, id) in [
        ("1", 18),
        ("2", 1),
        ("'acme'", 1),
        ("'007'", 6),
        ("'zed'", 71),
    ] {
        assert_eq!(client.increment(key).await, Ok(id), "{key}");
    }
}

#[tokio::test]
async fn padded_key_and_its_number_do_not_use_two_sequences() {
    let (server, mut client) = start(&[], "t:007,50 t:7,50").await;

    let error = client.increment("'007'").await.unwrap_err();
    assert!(error.contains("t:007 and t:7 both exist"), "{error}");
    server.cli("sequence retire t:7").await;

    assert_eq!(client.increment("'007'").await, Ok(51));
    client.increment("7").await.unwrap_err();
}

#[tokio::test]
async fn row_that_was_purged_in_another_letter_case_does_not_restart() {
    let (server, mut client) = start(&[], "t:A20200101,5 t:A20210101,7").await;

    server
        .cli("sequence purge --prefix t:A --before t:A20210101 --yes")
        .await;

    let error = client.increment("'a20200101'").await.unwrap_err();
    assert!(error.contains("purged"), "{error}");
    assert_eq!(client.increment("'a20210101'").await, Ok(8));
}

#[tokio::test]
async fn concurrent_first_updates_of_a_row_all_succeed() {
    let (server, _client) = start(&[], "other,1").await;
    let mut clients = join_all((0..8).map(|_| Client::login(&server))).await;

    let mut ids = join_all(clients.iter_mut().map(|client| client.increment("'new'"))).await;

    ids.sort();
    assert_eq!(ids, (1..=8).map(Ok).collect::<Vec<_>>());
}

#[tokio::test]
async fn row_that_was_imported_under_an_equal_key_is_not_created_again() {
    let marks = "t:2026-03-09,50 t:7,50 t:0042,50 T:3.00,50";
    for options in [&["--mysql-exact-rows", "t"][..], &[]] {
        let (_server, mut client) = start(options, marks).await;

        for key in [
            "'20260309'",
            "260309",
            "'2026.3.9'",
            "'2026-3-9'",
            "'007'",
            "42",
            "3",
        ] {
            match client.increment(key).await {
                Ok(id) => assert!(id > 50, "{key} restarted at {id} with {options:?}"),
                Err(error) => assert!(error.contains("was not created"), "{error}"),
            }
        }
    }
}

#[tokio::test]
async fn quoted_keys_with_a_dot_are_distinct_rows() {
    for options in [&["--mysql-exact-rows", "t"][..], &[]] {
        let (_server, mut client) = start(options, "t:1.1,50 t:2,50").await;

        for key in ["'01.1'", "'1.10'", "'2.0'", "'2026.1'", "'2026.10'"] {
            assert_eq!(client.increment(key).await, Ok(1), "{key} with {options:?}");
        }
        assert_eq!(client.increment("'1.1'").await, Ok(51));
    }
}

#[tokio::test]
async fn node_warns_only_when_it_creates_a_row_with_the_number_of_another() {
    let marks = "t:20,50 t:1.5,50 T:2.50,50 t:003.50,50 t:004.00,50 t:5.1,50 t:5.10,50 u:6,50";
    let created = [
        ("'20.00'", "t:20.00", "t:20"),
        ("'1.50'", "t:1.50", "t:1.5"),
        ("'2.500'", "t:2.500", "T:2.50"),
        ("'3.50'", "t:3.50", "t:003.50"),
        ("4", "t:4", "t:004.00"),
    ];
    for options in [&["--mysql-exact-rows", "t"][..], &[]] {
        let (mut server, mut client) = start(options, marks).await;
        server.cli("sequence create t:5.100").await;

        // Rows that the operator has created, and numbers that no other row of the table has.
        for key in ["'5.1'", "'5.10'", "'5.100'", "'6.0'", "'200.0'", "'1.05'"] {
            client.increment(key).await.unwrap();
        }
        // A rejected key creates nothing.
        client.increment("'2.5'").await.unwrap_err();
        for (key, ..) in created {
            assert_eq!(client.increment(key).await, Ok(1), "{key}");
            assert_eq!(client.increment(key).await, Ok(2), "{key}");
        }

        server.stop().await;
        let log = server.node.log();
        let warnings = log.lines().filter(|it| it.contains(SAME_NUMBER_WARNING));
        let warnings: Vec<_> = warnings.collect();
        assert_eq!(warnings.len(), created.len(), "{log}");
        for (warning, (_, row, other)) in warnings.iter().zip(created) {
            let names = format!("row={row} other={other} ");
            assert!(warning.contains("WARN"), "{warning}");
            assert!(warning.contains(&names), "{warning}");
        }
    }
}

#[tokio::test]
async fn warnings_about_rows_with_the_same_number_are_throttled() {
    const ROWS: usize = 40;
    let marks: Vec<_> = (0..ROWS).map(|row| format!("t:{row},50")).collect();
    let (mut server, mut client) = start(&["--mysql-exact-rows", "t"], &marks.join(" ")).await;

    for row in 0..ROWS {
        assert_eq!(client.increment(&format!("'{row}.0'")).await, Ok(1));
    }

    server.stop().await;
    let warnings = server.node.log().matches(SAME_NUMBER_WARNING).count();
    assert!((1..ROWS).contains(&warnings), "{warnings}");
}

#[tokio::test]
async fn quoted_key_does_not_restart_an_imported_decimal() {
    let marks = "t:1.50,50 t:20.00,50";
    let (server, mut client) = start(&["--mysql-exact-rows", "t"], marks).await;

    for (key, imported) in [("'1.5'", "t:1.50"), ("'20.0'", "t:20.00")] {
        let error = client.increment(key).await.unwrap_err();
        let reason = format!("MySQL may treat it as {imported}");
        assert!(error.contains(&reason), "{error}");
    }

    // The fix for a text column, in which the two keys are separate rows.
    server.cli("sequence create t:1.5").await;
    assert_eq!(client.increment("'1.5'").await, Ok(1));
    assert_eq!(client.increment("'1.50'").await, Ok(51));
}

#[tokio::test]
async fn parameter_with_a_dot_is_compared_as_a_number_unless_it_is_a_string() {
    const DOUBLE: u8 = 0x05;
    const DECIMAL: u8 = 0xf6;
    const STRING: u8 = 0xfd;
    let (server, _client) = start(&["--mysql-exact-rows", "t"], "t:1.50,50").await;
    let increment = async |code, key: &[u8]| {
        let mut client = Client::login(&server).await;
        client.increment_prepared(code, key).await
    };

    let double = 1.5_f64.to_le_bytes();
    for (code, key) in [(DOUBLE, &double[..]), (DECIMAL, b"\x051.500")] {
        let error = increment(code, key).await.unwrap_err();
        assert!(error.contains("MySQL may treat it as t:1.50"), "{error}");
    }
    assert_eq!(increment(DECIMAL, b"\x041.50").await, Ok(51));
    assert_eq!(increment(STRING, b"\x051.500").await, Ok(1));
}

#[tokio::test]
async fn distinct_keys_are_created() {
    let marks = "t:1-11,50 t:7,50 other:8,50";
    let (_server, mut client) = start(&["--mysql-exact-rows", "t"], marks).await;

    for key in ["'11-1'", "70", "8"] {
        assert_eq!(client.increment(key).await, Ok(1), "{key}");
    }
}

#[tokio::test]
async fn next_day_is_created_after_a_purge_that_covers_its_other_spellings() {
    let marks = "t:20251231,50 t:20260101,50";
    let (server, mut client) = start(&["--mysql-exact-rows", "t"], marks).await;

    // This range includes t:2026-01-02 and t:020260102, which never existed.
    server
        .cli("sequence purge --prefix t: --before t:20260101 --yes")
        .await;

    assert_eq!(client.increment("20260102").await, Ok(1));
}

#[tokio::test]
async fn similar_key_works_once_it_is_created_as_documented() {
    let options = ["--auto-create-prefix=orders:*", "--mysql-exact-rows=orders"];
    let (server, mut client) = start(&options, "orders:7,50").await;
    let update = |key| format!("UPDATE orders SET n = LAST_INSERT_ID(n + 1) WHERE shop = {key}");
    client.insert_id(&update("'007'")).await.unwrap_err();

    let names = read_section("docs/guide/protocols.md", "Name errors");
    let (similar, _) = names.split_once("### Name conflicts").unwrap();
    let url = format!("http://{}", server.address("api"));
    for (command, output) in console_examples(similar) {
        assert_prints(&server.path(""), &url, &command, &output);
    }

    assert_eq!(client.insert_id(&update("'007'")).await, Ok(1));
    assert_eq!(client.insert_id(&update("7")).await, Ok(51));
}

#[tokio::test]
async fn table_that_was_imported_in_another_letter_case_is_not_created_again() {
    let (_server, mut client) = start(&["--auto-create-prefix=Tick*"], "tickets,50").await;

    for statement in [
        "CREATE TABLE IF NOT EXISTS Tickets (id int AUTO_INCREMENT PRIMARY KEY)",
        "CREATE SEQUENCE IF NOT EXISTS TICKETS",
        "REPLACE INTO Tickets (stub) VALUES ('a')",
    ] {
        let error = client.insert_id(statement).await.unwrap_err();
        assert!(error.contains("MySQL may treat it as tickets"), "{error}");
    }

    // Without a rule nothing would be created, so the table is just unknown.
    let error = client.insert_id("REPLACE INTO TICKETS (stub) VALUES ('a')");
    assert!(error.await.unwrap_err().contains("unknown_sequence"));
}

/// Unsupported statements on counter rows, one per line, each with a part of its cause.
const UNSUPPORTED: &str = "\
INSERT INTO t (shop, yr, n) VALUES ('north', 2026, LAST_INSERT_ID(1)) {upsert} | several columns
INSERT INTO t (shop, yr) VALUES ('north', 2026) {upsert} | several columns
INSERT INTO t (shop, n, at) VALUES ('north', 1, NOW()) {upsert}, at = NOW() | several columns
INSERT INTO t (shop, n) VALUES ('north', 1) {upsert}, at = NOW() | sets another column
INSERT INTO t (day, n) VALUES (CURDATE(), 1) {upsert} | not a string
INSERT INTO t (shop, n) VALUES ('north', 1), ('south', 1) {upsert} | several rows
INSERT INTO t VALUES ('north', 1) {upsert} | does not list its columns
INSERT INTO t SET shop = 'north', n = 1 {upsert} | does not list its columns
INSERT IGNORE INTO t (shop, n) VALUES ('north', 1) {upsert} | modifier
INSERT INTO t (shop, n) VALUES ('north', 1) ON DUPLICATE KEY UPDATE n = n + 1 | does not set the counter
UPDATE t SET {step} WHERE shop = 'north' AND yr = 2026 | several conditions
UPDATE t SET at = NOW(), {step} WHERE shop = 'north' | sets another column
UPDATE t SET {step} WHERE rate = 1.5 | not a string
UPDATE t SET {step} WHERE shop IN ('north', 'south') | key = value
UPDATE t SET n = n + 1 WHERE shop = 'north' | does not set the counter";

#[tokio::test]
async fn unsupported_statement_gets_its_cause_and_a_working_form_that_keeps_the_key() {
    let (_server, mut client) = start(&[], "t,200 t:north,10").await;

    for (line, id) in UNSUPPORTED.lines().zip(11..) {
        let line = line.replace("{upsert}", "ON DUPLICATE KEY UPDATE {step}");
        let line = line.replace("{step}", "n = LAST_INSERT_ID(n + 1)");
        let (statement, cause) = line.split_once(" | ").unwrap();

        let error = client.insert_id(statement).await.unwrap_err();

        assert!(error.contains(cause), "{error}");
        let suggested = error.split('`').nth(1).unwrap().replace("'key'", "'north'");
        assert_eq!(suggested[..6], statement[..6], "{error}");
        assert_eq!(client.insert_id(&suggested).await, Ok(id), "{error}");
    }
}

#[tokio::test]
async fn unsupported_statement_without_a_key_gets_a_form_that_keeps_the_counter_of_the_table() {
    let (_server, mut client) = start(&[], "t,200").await;

    for (statement, id) in [
        ("UPDATE t SET n = n + 1", 201),
        (
            "INSERT INTO t (n) VALUES (1) ON DUPLICATE KEY UPDATE n = LAST_INSERT_ID(n + 1)",
            202,
        ),
    ] {
        let error = client.insert_id(statement).await.unwrap_err();

        let suggested = error.split('`').nth(1).unwrap();
        assert_eq!(client.insert_id(suggested).await, Ok(id), "{error}");
    }
}

#[tokio::test]
async fn plain_insert_with_data_gets_advice_for_tickets_and_for_counter_rows() {
    let (_server, mut client) = start(&[], "t,200").await;

    let insert = "INSERT INTO t (shop, n) VALUES ('north', 0)";
    let error = client.insert_id(insert).await.unwrap_err();

    assert!(error.contains("mysql.md#counter-rows"), "{error}");
    let ticket = "REPLACE INTO t (stub) VALUES ('a')";
    assert!(error.contains(ticket), "{error}");
    assert_eq!(client.insert_id(ticket).await, Ok(201));
}

// `NEXTVAL(t)` alone would take the row's ids from the counter of the table.
#[tokio::test]
async fn select_of_a_row_gets_advice_for_counter_rows() {
    let (_server, mut client) = start(&[], "t,200").await;

    let select = "SELECT n FROM t WHERE shop = 'north' FOR UPDATE";
    let error = client.insert_id(select).await.unwrap_err();

    assert!(error.contains("mysql.md#counter-rows"), "{error}");
}
