//! Tests of the parsers.

use highwater_common::sequence::NUMBER_SAFE_MAX;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::fuzzing::mysql;
use super::packet::{self, HEADER_BYTES, Reader};
use super::prepared::{self, PreparedStatements};
use super::statement::Statement;
use super::value::Value;
use crate::frontend::sql::{Definition, Options};

/// Supported statements, with a space between all tokens.
const SUPPORTED: [&str; 18] = [
    "REPLACE INTO db . `t` ( stub ) VALUES ( 'a' ) , ( 'b' )",
    "INSERT t VALUE ( NULL , 'a' )",
    "INSERT INTO t ( ) VALUES ( )",
    "INSERT INTO t SET id = DEFAULT , stub = 1",
    "UPDATE t SET id = LAST_INSERT_ID ( id + ? ) WHERE name = ? LIMIT 1",
    "SELECT NEXTVAL ( s ) AS a , PREVIOUS VALUE FOR s b , @@ session . sql_mode FROM DUAL",
    "SELECT SETVAL ( s , ? , FALSE )",
    "select next 5 values from s",
    "SET autocommit = 1 , sql_mode = concat ( @@ sql_mode , ',X' ) , NAMES utf8mb4",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    "CREATE TABLE t ( id int AUTO_INCREMENT , stub char ( 1 ) , KEY ( id ) ) ENGINE = MyISAM",
    "SELECT CONVERT_TZ ( '2001-01-01 01:00:00' , 'UTC' , 'UTC' ) IS NOT NULL",
    "INSERT t ( shop , id ) VALUES ( ? , LAST_INSERT_ID ( 1 ) ) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID ( id + 1 )",
    "DO SETVAL ( s , 5 , 0 )",
    "SET @ old = @@ sql_mode , sql_mode = ( SELECT @ old )",
    "SHOW WARNINGS",
    "START TRANSACTION READ WRITE",
    "ROLLBACK TO SAVEPOINT a",
];

/// Returns the error number of a statement that is rejected without a look at any sequence.
fn rejection(text: &str) -> Option<u16> {
    let result = prepared::parse(text).and_then(|(statement, _)| match statement {
        Statement::Insert(insert) => insert.count_tickets(&[]).map(drop),
        _ => Ok(()),
    });
    result.err().map(|error| error.code.0)
}

#[test]
fn supported_statements_parse_but_not_with_an_unknown_tail() {
    for text in SUPPORTED {
        assert_eq!(rejection(text), None, "{text}");
        for tail in [
            "FOR UPDATE",
            "LIMIT 0",
            "+ 1",
            "ON DUPLICATE KEY UPDATE id = 1",
        ] {
            assert!(
                rejection(&format!("{text} {tail}")).is_some(),
                "{text} {tail}"
            );
        }
    }
}

#[test]
fn statements_that_could_repeat_ids_or_lose_data_are_rejected() {
    for text in [
        "INSERT INTO t VALUES (5)",
        "INSERT INTO t VALUES ('5', 'a')",
        "INSERT INTO t (id, stub) VALUES (NULL, 'a'), (5, 'a')",
        "INSERT INTO t (id) VALUES ('x')",
        "INSERT INTO t (title) VALUES ('holiday')",
        "INSERT INTO t (a, b) VALUES ('x', 'y')",
        "INSERT INTO t (stub) VALUES ('a', NULL)",
        "UPDATE t SET id = 5",
        "UPDATE t SET id = id + 1",
        "UPDATE t SET id = LAST_INSERT_ID(id - 1)",
        "UPDATE t SET id = LAST_INSERT_ID(id + step)",
        "UPDATE t SET id = LAST_INSERT_ID(other + 1)",
        "UPDATE t SET id = LAST_INSERT_ID(id + 1) WHERE id = ?",
        "UPDATE t SET id = LAST_INSERT_ID(id + 1) WHERE name = 's' AND version = 1",
        "INSERT t (stub) VALUES ('a') ON DUPLICATE KEY UPDATE id = id + 1",
        "INSERT t (stub) VALUES ('a') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id)",
        "INSERT t (k) VALUES ('aa'), ('bb') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id + 1)",
        "INSERT t (k, l) VALUES ('aa', 'bb') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id + 1)",
        "SET auto_increment_increment = 2",
        "SET NAMES utf8, @@SESSION.AUTO_INCREMENT_OFFSET = 2",
        "/*!40101 SET insert_id = 5 */",
        "SET last_insert_id = 5",
        "SET identity = 5",
        "SET GLOBAL sql_mode = ''",
        "SET @id = 1",
        "SET sql_mode = CONCAT('', LAST_INSERT_ID(5))",
        "CREATE TABLE t (id int)",
        "CREATE TABLE t (id int AUTO_INCREMENT, name varchar(50) UNIQUE)",
        "CREATE TABLE t (id int AUTO_INCREMENT, a char(1), b char(1))",
        "CREATE TABLE t (id int AUTO_INCREMENT) SELECT 1",
        "CREATE TABLE t (id tinyint AUTO_INCREMENT) AUTO_INCREMENT = 128",
        "CREATE TABLE t (id serial) AUTO_INCREMENT = 9007199254740992",
    ] {
        assert_eq!(rejection(text), Some(1235), "{text}");
    }
    for text in [
        "SELECT LAST_INSERT_ID(5)",
        "SELECT id FROM t",
        "SELECT SETVAL(s, 5), NEXTVAL(s)",
        "SELECT SETVAL(s, NEXTVAL(s) + 5)",
        "ALTER TABLE t AUTO_INCREMENT = 1",
        "CREATE OR REPLACE SEQUENCE s",
        "TRUNCATE t",
        "DELETE FROM t",
        "LOCK TABLES t WRITE",
    ] {
        assert_eq!(rejection(text), Some(1064), "{text}");
    }
}

#[test]
fn ticket_table_ends_at_the_highest_value_of_its_column() {
    for (kind, highest) in [
        ("tinyint", 127),
        ("smallint unsigned", 65_535),
        ("mediumint(9)", 8_388_607),
        ("INT", 2_147_483_647),
        ("int(10) unsigned", 4_294_967_295),
        ("bigint(20) unsigned", NUMBER_SAFE_MAX),
    ] {
        let text = format!("CREATE TABLE t (id {kind} AUTO_INCREMENT UNIQUE) AUTO_INCREMENT=7");
        let (statement, _) = prepared::parse(&text).unwrap();

        let expected = Definition::create("t", Options::of_table(Some(7), highest)).unwrap();
        assert_eq!(statement, Statement::Define(expected), "{kind}");
    }
}

#[test]
fn select_has_at_most_64_columns() {
    assert_eq!(rejection(&format!("SELECT 1{}", ",1".repeat(63))), None);
    assert_eq!(
        rejection(&format!("SELECT 1{}", ",1".repeat(64))),
        Some(1064)
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(28),
        ..ProptestConfig::with_cases(1_000)
    })]

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..200)) {
        mysql(&bytes);
    }

    #[test]
    fn spliced_statements_do_not_panic(
        texts in [select(&SUPPORTED[..]), select(&SUPPORTED[..])],
        cuts in any::<[Index; 2]>(),
        parameters in vec(0..9_u8, 0..30),
    ) {
        let [head, tail] = texts.map(|text| text.split(' ').collect::<Vec<_>>());
        let words = [&head[..=cuts[0].index(head.len())], &tail[cuts[1].index(tail.len())..]];
        mysql(&[words.concat().join(" ").as_bytes(), &[0], &parameters].concat());
    }

    #[test]
    fn integers_round_trip(bits in any::<u64>(), shift in 0..64) {
        let mut encoded = Vec::new();
        packet::put_integer(&mut encoded, bits >> shift);

        let mut reader = Reader::new(&encoded);
        prop_assert_eq!(reader.integer(), Some(bits >> shift));
        prop_assert!(reader.is_done());
    }

    #[test]
    fn packets_survive_any_split(payloads in vec(vec(any::<u8>(), 0..300), 1..5), step in 1..40_usize) {
        let stream: Vec<u8> = payloads.iter().flat_map(|payload| packet::framed(0, payload)).collect();
        let mut input = Vec::<u8>::new();
        let mut received = Vec::new();
        for chunk in stream.chunks(step) {
            input.extend(chunk);
            while let Some((size, _)) = packet::header(&input).filter(|(size, _)| *size <= input.len()) {
                received.push(input.drain(..size).skip(HEADER_BYTES).collect::<Vec<u8>>());
            }
        }
        prop_assert_eq!(received, payloads);
    }

    #[test]
    fn parameters_round_trip_and_keep_their_types(count in any::<i16>(), name in "[a-z]{0,300}") {
        let mut statements = PreparedStatements::default();
        statements.prepare(SUPPORTED[4]).unwrap();
        let mut values = count.to_le_bytes().to_vec();
        packet::put_string(&mut values, &name);
        let expected = [Value::Integer(count.into()), Value::Text(name)];

        for types in [&[1, 0x02, 0, 0xfd, 0][..], &[0]] {
            let body = [&[1, 0, 0, 0, 0, 1, 0, 0, 0, 0], types, &values].concat();
            prop_assert_eq!(&statements.bind(&body).unwrap().1, &expected);
            prop_assert!(statements.bind(&body[..body.len() - 1]).is_err());
        }
    }
}
