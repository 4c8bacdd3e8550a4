//! Sends the same statements to MariaDB and to Highwater.

use super::{CREATE_TICKETS, Console, arguments};
use crate::support::databases::maria_db;
use crate::support::protocols::{Server, TAKE_TICKET};

/// Queries with identical results.
const SAME: &[&str] = &[
    "USE tickets",
    "SELECT DATABASE()",
    CREATE_TICKETS,
    CREATE_TICKETS,
    TAKE_TICKET,
    "select @@identity, @@last_insert_id AS id from dual",
    "CREATE TABLE t (id tinyint AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT=122",
    "CREATE TABLE IF NOT EXISTS t (id tinyint AUTO_INCREMENT PRIMARY KEY)",
    "INSERT INTO tickets.`t` VALUES (NULL), (DEFAULT), (NULL); SELECT LAST_INSERT_ID()",
    "BEGIN; INSERT INTO t () VALUES (); ROLLBACK; SELECT LAST_INSERT_ID()",
    "SET autocommit = 0; INSERT t SET id = NULL; SET autocommit = 1; SELECT @@autocommit",
    "INSERT INTO t VALUE (NULL); INSERT INTO t VALUE (NULL); SELECT 1",
    "INSERT INTO T VALUES (NULL)",
    "UPDATE counter SET id = LAST_INSERT_ID(id + 10); SELECT LAST_INSERT_ID()",
    "UPDATE counters SET id = LAST_INSERT_ID(id + 5) WHERE name = 'photos' LIMIT 1",
    "CREATE SEQUENCE s START WITH 10 INCREMENT BY 5 MAXVALUE 40 NOCACHE",
    "ALTER SEQUENCE s MAXVALUE 100",
    "SELECT LASTVAL(s)",
    "SELECT NEXTVAL(s), LASTVAL(s), NEXT VALUE FOR tickets.s, PREVIOUS VALUE FOR `s` previous",
    "SELECT LAST_INSERT_ID()",
    "SELECT SETVAL(s, 50); SELECT LASTVAL(s), NEXTVAL(s)",
    "SELECT SETVAL(s, 55); SELECT SETVAL(s, 20); SELECT NEXTVAL(s)",
    "SELECT SETVAL(s, 100, false); SELECT NEXTVAL(s)",
    "SELECT NEXTVAL(s)",
    "SELECT LASTVAL(s)",
    "CREATE SEQUENCE s",
    "SELECT NEXTVAL(missing)",
    "SELECT SETVAL(missing, 1)",
    "DROP SEQUENCE missing",
    "DROP SEQUENCE IF EXISTS missing; DROP SEQUENCE s",
    "SELECT NEXTVAL(s)",
    "CREATE SEQUENCE done; DO SETVAL(done, 500, 0); SELECT NEXTVAL(done)",
    "INSERT INTO tallies (name, id) VALUES ('albums', LAST_INSERT_ID(2)) \
     ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id + 2); SELECT LAST_INSERT_ID()",
    "SET @saved = @@sql_mode; SET sql_mode = @saved; DROP TABLE IF EXISTS missing",
    "SELEKT 1",
    "SELECT 'unclosed",
    "SELECT NEXTVAL(?)",
    "/* only a comment */",
];

/// Each deliberate difference: the query, MariaDB's result and Highwater's result.
const DIFFERENT: &[[&str; 3]] = &[
    [
        "REPLACE INTO Tickets64 (stub) VALUES ('a')",
        "2 rows, id 2",
        "1 rows, id 2",
    ],
    [
        "INSERT INTO Tickets64 (stub) VALUES ('a')",
        "error 1062",
        "1 rows, id 3",
    ],
    [
        "REPLACE INTO Tickets64 VALUES (2, 'a')",
        "2 rows, id 2",
        "error 1235",
    ],
    ["SELECT LAST_INSERT_ID() a", "a bigint: [[2]]", "error 1235"],
    ["SELECT id FROM Tickets64", "id bigint: [[2]]", "error 1064"],
    [
        "SELECT LAST_INSERT_ID(7) a",
        "a bigint: [[7]]",
        "error 1064",
    ],
    [
        "CREATE TABLE data (id serial, title text)",
        "0 rows, id 0",
        "error 1235",
    ],
    [
        "CREATE TABLE big (id serial) AUTO_INCREMENT=72157623227190423",
        "0 rows, id 0",
        "error 1235",
    ],
    [
        "BEGIN; UPDATE counter SET id = LAST_INSERT_ID(id + 1); ROLLBACK; \
         UPDATE counter SET id = LAST_INSERT_ID(id + 1)",
        "0 rows, id 0 in transaction; 1 rows, id 11 in transaction; 0 rows, id 0; 1 rows, id 11",
        "0 rows, id 0 in transaction; 1 rows, id 11 in transaction; 0 rows, id 0; 1 rows, id 12",
    ],
    [
        "SET TRANSACTION READ ONLY; UPDATE counter SET id = LAST_INSERT_ID(id + 1)",
        "0 rows, id 0; error 1792",
        "0 rows, id 0; 1 rows, id 13",
    ],
    [
        "COMMIT; UPDATE counter SET id = LAST_INSERT_ID(id + -1)",
        "0 rows, id 0; 1 rows, id 10",
        "0 rows, id 0; error 1210",
    ],
    [
        "SELECT id FROM counter FOR UPDATE",
        "id bigint: [[10]]",
        "error 1064",
    ],
    [
        "LOCK TABLES counter WRITE; UNLOCK TABLES",
        "0 rows, id 0; 0 rows, id 0",
        "error 1064",
    ],
    [
        "UPDATE counters SET id = LAST_INSERT_ID(id + 1) WHERE name = 'missing'",
        "0 rows, id 0",
        "error 1146",
    ],
    [
        "UPDATE counters SET id = LAST_INSERT_ID(id + 1) WHERE version = '0'",
        "1 rows, id 6",
        "error 1235",
    ],
    [
        "SELECT NEXTVAL(other.photos) a",
        "error 4091",
        "a bigint: [[1]]",
    ],
    [
        "SELECT NEXT 10 VALUES FROM photos",
        "error 1064",
        "nextval bigint: [[2]]",
    ],
    [
        "SELECT NEXT VALUE FROM photos",
        "error 1064",
        "nextval bigint: [[12]]",
    ],
    [
        "CREATE SEQUENCE s START 10 INCREMENT 5; SELECT NEXTVAL(s) a",
        "0 rows, id 0; a bigint: [[10]]",
        "0 rows, id 0; a bigint: [[105]]",
    ],
    [
        "SELECT SETVAL(s, 201) a; SELECT NEXTVAL(s) a",
        "a bigint: [[201]]; a bigint: [[206]]",
        "a bigint: [[201]]; a bigint: [[210]]",
    ],
    ["SELECT NEXT 2 VALUES FROM s", "error 1064", "error 1210"],
    [
        "SELECT LASTVAL(missing) a",
        "error 4091",
        "a bigint: [[None]]",
    ],
    [
        "CREATE SEQUENCE late START 10; SELECT SETVAL(late, 5) a; SELECT NEXTVAL(late) a",
        "0 rows, id 0; a bigint: [[None]]; a bigint: [[10]]",
        "0 rows, id 0; a bigint: [[5]]; a bigint: [[10]]",
    ],
    [
        "SELECT SETVAL(late, 20) a, 'b' b",
        "a bigint, b: [[20, 'b']]",
        "error 1064",
    ],
    [
        "SELECT SETVAL(late, 9007199254740992) a",
        "a bigint: [[9007199254740992]]",
        "error 1210",
    ],
    [
        "SET time_zone = '+01:00'; SELECT @@time_zone a",
        "0 rows, id 0; a: [['+01:00']]",
        "0 rows, id 0; a: [['SYSTEM']]",
    ],
    ["SET GLOBAL sql_mode = ''", "0 rows, id 0", "error 1235"],
    [
        "SHOW TABLES LIKE 't'",
        "Tables_in_tickets (t): [['t']]",
        "error 1064",
    ],
    ["ALTER SEQUENCE s RESTART", "0 rows, id 0", "error 1235"],
    ["CREATE SEQUENCE round CYCLE", "0 rows, id 0", "error 1235"],
    [
        "SET auto_increment_increment = 2",
        "0 rows, id 0",
        "error 1235",
    ],
    [
        "SET auto_increment_offset = 2",
        "0 rows, id 0",
        "error 1235",
    ],
    ["SET insert_id = 1", "0 rows, id 0", "error 1235"],
    ["SET last_insert_id = 1", "0 rows, id 0", "error 1235"],
    ["TRUNCATE Tickets64", "0 rows, id 0", "error 1064"],
    ["DROP TABLE Tickets64", "0 rows, id 0", "error 1064"],
];

#[tokio::test]
async fn results_match_mariadb_except_for_the_documented_differences() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server) = tokio::join!(maria_db(directory.path(), "real"), Server::start(&[]));
    let counters = "CREATE TABLE counter (id bigint); INSERT INTO counter VALUES (0);
        CREATE TABLE counters (name varchar(9) UNIQUE, id bigint, version int);
        INSERT INTO counters VALUES ('photos', 0, 0);
        CREATE TABLE tallies LIKE counters; INSERT INTO tallies VALUES ('albums', 0, 0)";
    database.recreate("tickets", counters).await;
    server.cli("sequence create counter").await;
    server.cli("sequence create photos").await;
    server.cli("sequence create counters:photos").await;
    server.cli("sequence create tallies:albums").await;
    let mut real = Console::open(&[database.socket.display().to_string()]);
    let mut ours = Console::open(&arguments(&server, None));

    let mut mismatches = Vec::new();
    for query in SAME {
        let results = [real.run(query).await, ours.run(query).await];
        if results[0] != results[1] {
            mismatches.push((query, results));
        }
    }
    for [query, expected @ ..] in DIFFERENT {
        let results = [real.run(query).await, ours.run(query).await];
        if results != *expected {
            mismatches.push((query, results));
        }
    }

    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
