//! Sends the same messages to PostgreSQL and to Highwater, and compares the replies.

use crate::support::databases::postgres;
use crate::support::postgres::{Wire, bind, execute, message, parse, query, synced};
use crate::support::protocols::{Server, transcript_clients};

/// Simple queries with equal replies, one per line.
const EQUAL: &str = r#"
;
SELECT lastval()
SELECT nextval('a')
SELECT currval('a')
CREATE SEQUENCE a
CREATE SEQUENCE a
CREATE SEQUENCE IF NOT EXISTS a START 50
CREATE SEQUENCE public."B" AS integer START WITH 3 INCREMENT BY 10 MAXVALUE 60 NO CYCLE CACHE 1
CREATE SEQUENCE "c--d"
SELECT currval('a')
SELECT nextval('a')
select NEXTVAL('A'), pg_catalog.nextval('public.a'::regclass) AS "Id", nextval('"a"'::text) id
SELECT nextval(CAST('postgres.public.a' AS regclass)) /* a /* nested */ comment */; -- another
SELECT nextval('c--d'), lastval(), currval('a')
SELECT nextval('a') AS v LIMIT 1
SELECT nextval('a')::text, CAST(nextval('a') AS integer), nextval('a')::smallint id
SELECT * FROM nextval('a')
SELECT last_value, is_called FROM public.a
SELECT last_value, is_called FROM "B"
SELECT last_value FROM missing
SELECT 1+1 AS result
SELECT * FROM current_schema()
ALTER SEQUENCE a OWNER TO postgres; ALTER TABLE a OWNER TO postgres; SET SESSION AUTHORIZATION DEFAULT
SELECT nextval('B')
SELECT nextval('a b')
SELECT nextval('a
SELECT nextval(NULL), currval(NULL)
SELECT nextval($1)
SELECT nextval('a'), nextval('"B"'), nextval('a') FROM generate_series(1, 3)
SELECT lastval(), currval('"B"')
SELECT nextval('a') FROM generate_series(-1, 1) AS g(i)
SELECT nextval('a') FROM generate_series(1, 0)
SELECT nextval('a') FROM generate_series(1, NULL)
SELECT setval('a', 100); SELECT currval('a'), lastval(); SELECT nextval('a')
SELECT setval('a', 200, false); SELECT currval('a'); SELECT nextval('a')
SELECT setval('a', 200)
SELECT setval('a', -1)
SELECT setval('a', 'x')
SELECT setval('a', NULL)
SELECT setval('"B"', 61)
SELECT setval('"B"', 43); SELECT nextval('"B"')
SELECT nextval('"B"')
SELECT currval('"B"')
ALTER SEQUENCE "B" MAXVALUE 100; SELECT nextval('"B"')
ALTER SEQUENCE "B" MAXVALUE 10
ALTER SEQUENCE missing MAXVALUE 10
ALTER SEQUENCE IF EXISTS missing MAXVALUE 10
CREATE SEQUENCE invalid START 10 MAXVALUE 5
DROP SEQUENCE "B"
DROP SEQUENCE "B"
DROP SEQUENCE IF EXISTS "B"
SELECT nextval('"B"')
SELECT currval('"B"')
SELECT lastval()
SELECT nextval('a'); SELECT nextval('missing'); SELECT nextval('a')
COMMIT
ROLLBACK
SAVEPOINT s
BEGIN; SELECT nextval('a')
BEGIN
DISCARD ALL
SELECT nextval('a')
COMMIT
START TRANSACTION ISOLATION LEVEL REPEATABLE READ; SAVEPOINT s; SELECT nextval('missing')
;
ROLLBACK TO SAVEPOINT s; RELEASE SAVEPOINT s; SELECT nextval('a')
SELECT nextval('missing')
ROLLBACK AND CHAIN
ABORT TRANSACTION; SELECT currval('a')
BEGIN READ ONLY; SHOW transaction_read_only; SELECT currval('a'); SELECT nextval('a')
END
BEGIN; SET TRANSACTION READ ONLY; SELECT setval('a', 900)
ROLLBACK; SHOW transaction_read_only; SHOW TRANSACTION ISOLATION LEVEL
SET extra_float_digits = 3; SET application_name TO 'x'; SET search_path = public
SELECT set_config('TimeZone', 'UTC', false), current_setting('standard_conforming_strings')
SHOW missing
SELECT 1, 'text' AS t, current_schema(), pg_is_in_recovery()
SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;
DEALLOCATE missing
DEALLOCATE ALL
DISCARD SEQUENCES; SELECT lastval()
SELECT nextval('a')
DISCARD ALL
SELECT currval('a')"#;

/// The differences that docs/reference/postgres.md lists, one per line: a query, and a part of the reply of
/// PostgreSQL and of Highwater.
const DIFFERENT: &str = "\
CREATE SEQUENCE d; SELECT setval('d', 9); SELECT setval('d', 5) | D(5) | E(22003)
ALTER SEQUENCE d RESTART | C(ALTER SEQUENCE) | E(0A000)
ALTER SEQUENCE d INCREMENT 2 | C(ALTER SEQUENCE) | E(0A000)
DROP SEQUENCE d; CREATE SEQUENCE d; SELECT nextval('d') | D(1) | D(10)
CREATE SEQUENCE cycling CYCLE | C(CREATE SEQUENCE) | E(0A000)
CREATE SEQUENCE falling INCREMENT -1 | C(CREATE SEQUENCE) | E(0A000)
CREATE SEQUENCE \"a b\" | C(CREATE SEQUENCE) | E(42602)
CREATE SEQUENCE e INCREMENT 10; SELECT setval('e', 25); SELECT nextval('e') | D(35) | D(41)
CREATE SEQUENCE f START 100; SELECT setval('f', 5); SELECT nextval('f') | D(6) | D(100)
SELECT setval('f', 9007199254740992) | D(9007199254740992) | E(22003)
SELECT setval('f', nextval('f') + 9) | C(SELECT 1) | E(0A000)
BEGIN; CREATE SEQUENCE g MAXVALUE 3; ROLLBACK | SEQUENCE) C(ROLLBACK) | N(01000) C(ROLLBACK)
SELECT nextval('g') | E(42P01) | D(1)
CREATE SEQUENCE h MAXVALUE 2 | C(CREATE SEQUENCE) | C(CREATE SEQUENCE)
SELECT nextval('h') FROM generate_series(1, 3) | E(2200H) | E(2200H)
SELECT nextval('h') | E(2200H) | D(1)
CREATE SEQUENCE shop.i | E(3F000) | C(CREATE SEQUENCE)
CREATE SEQUENCE IF NOT EXISTS a INCREMENT 50 | C(CREATE SEQUENCE) | E(0A000)
CREATE SEQUENCE j START 40000; SELECT nextval('j')::smallint | E(22003) | E(40003)
SELEC 1 | E(42601) | E(0A000)
BEGIN; RELEASE missing | E(3B001) | C(RELEASE)
ROLLBACK; SET TIME ZONE 'Asia/Tokyo'; SHOW TIME ZONE | D(Asia/Tokyo) | D(UTC)
SET ROLE postgres | C(SET) | E(0A000)
SET standard_conforming_strings = off | C(SET) | E(0A000)
SET search_path = shop | C(SET) | E(0A000)
SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY | C(SET) | E(0A000)";

/// Requests in the extended protocol with equal replies.
fn extended() -> Vec<Vec<u8>> {
    let series = "SELECT nextval($1::text) FROM generate_series(1, $2)";
    let describe = |target: &str| message(b'D', format!("{target}\0"));
    let close = |target: &str| message(b'C', format!("{target}\0"));
    let unnamed = |sql| [parse("", sql, &[]), bind("", "", 0, &[]), execute("", 0)].concat();
    let all = execute("", 0);
    let three = 3_i32.to_be_bytes();
    vec![
        synced(&[parse("n", "SELECT nextval($1)", &[]), describe("Sn")]),
        synced(&[parse("n", "SELECT 1", &[])]),
        synced(&[parse("v", "SELECT setval($1, $2, $3)", &[]), describe("Sv")]),
        synced(&[bind("", "v", 0, &[b"a", b"1000", b"f"]), all.clone()]),
        synced(&[bind("", "n", 0, &[b"a"]), describe("P"), all.clone()]),
        synced(&[bind("", "n", 0, &[b"a"]), execute("", 1), execute("", 1)]),
        synced(&[bind("", "n", 0, &[]), all.clone()]),
        synced(&[parse("s", series, &[]), describe("Ss")]),
        synced(&[
            bind("", "s", 1, &[b"a", &three]),
            describe("P"),
            all.clone(),
        ]),
        synced(&[
            parse("", series, &[1043, 21]),
            bind("", "", 1, &[b"a", &[0, 2]]),
            all.clone(),
        ]),
        synced(&[
            parse("", "SELECT 7", &[]),
            bind("", "", 1, &[]),
            all.clone(),
        ]),
        synced(&[
            parse(
                "",
                "SELECT nextval('a')::text, nextval('a')::int2, 1::int8",
                &[],
            ),
            bind("", "", 1, &[]),
            all.clone(),
        ]),
        synced(&[unnamed(""), describe("P"), describe("S")]),
        synced(&[parse("", "SELECT 1; SELECT 2", &[])]),
        synced(&[bind("", "missing", 0, &[]), unnamed("SELECT nextval('a')")]),
        // A suspended portal lasts until the end of its transaction.
        synced(&[bind("p", "s", 0, &[b"a", b"2"]), execute("p", 2)]),
        synced(&[execute("p", 0)]),
        synced(&[unnamed("BEGIN"), bind("p", "s", 0, &[b"a", b"5"])]),
        synced(&[execute("p", 2), unnamed("SELECT currval('a')")]),
        synced(&[execute("p", 2), execute("p", 2), execute("p", 2)]),
        synced(&[bind("p", "n", 0, &[b"a"])]),
        synced(&[unnamed("SELECT nextval('a')")]),
        synced(&[unnamed("COMMIT"), execute("p", 0)]),
        synced(&[unnamed("SET jit = off"), all]),
        synced(&[close("Sn"), close("Pmissing"), describe("Sn")]),
        synced(&[unnamed("DEALLOCATE s"), describe("Ss")]),
        synced(&[unnamed("SELECT nextval('a')")]),
    ]
}

#[tokio::test]
async fn replies_equal_those_of_postgres_except_for_the_documented_differences() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server) = tokio::join!(postgres(directory.path(), "real"), Server::start(&[]));
    let mut real = Wire::postgres(&database.socket).await;
    let mut ours = Wire::highwater(&server).await;
    let mut mismatches = Vec::new();

    for request in EQUAL.lines().map(query).chain(extended()) {
        let expected = real.ask(&request).await;
        let found = ours.ask(&request).await;
        if expected != found {
            let request = request.escape_ascii();
            mismatches.push(format!("{request}\n  real: {expected}\n  ours: {found}"));
        }
    }
    for line in DIFFERENT.lines() {
        let parts: Vec<&str> = line.split(" | ").collect();
        let request = query(parts[0]);
        let expected = real.ask(&request).await;
        let found = ours.ask(&request).await;
        if !expected.contains(parts[1]) || !found.contains(parts[2]) {
            mismatches.push(format!("{line}\n  real: {expected}\n  ours: {found}"));
        }
    }

    database.stop_postgres().await;
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Returns the column names of each result in a reply.
fn column_names(reply: &str) -> Vec<Vec<&str>> {
    let descriptions = reply.split(' ').filter_map(|part| part.strip_prefix("T("));
    let columns = descriptions.map(|columns| columns.split(','));
    columns
        .map(|columns| {
            columns
                .filter_map(|column| column.split(':').next())
                .collect()
        })
        .collect()
}

#[tokio::test]
async fn fixed_replies_have_the_columns_that_postgres_returns() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server) = tokio::join!(postgres(directory.path(), "real"), Server::start(&[]));
    let mut real = Wire::postgres(&database.socket).await;
    let mut ours = Wire::highwater(&server).await;
    let clients = transcript_clients(include_str!("../../../it/protocols/postgres/clients.txt"));
    let statements = clients.flat_map(|(_, statements)| statements);
    let mut mismatches = Vec::new();

    for sql in statements.filter(|sql| sql.contains("FROM pg_") || sql.contains("from pg_")) {
        let request = query(&sql.replace("$1", "'int4'"));
        let expected = real.ask(&request).await;
        let found = ours.ask(&request).await;
        let expected = column_names(&expected);
        if expected.is_empty() || expected != column_names(&found) {
            mismatches.push(format!("{sql}\n  real: {expected:?}\n  ours: {found}"));
        }
    }

    database.stop_postgres().await;
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
