//! Imports real dumps whose strings span lines, or whose quotes a character set has hidden.

use super::{DUMP, Recipe, assert_rejected, mysql, psql};
use crate::support::databases::{maria_db, postgres};

/// Imitates a conversion from a double-byte character set, in which the last byte of `表` swallows
/// the quote after it. Windows PowerShell does that to redirected output on a Chinese system.
const CONVERT: &str = "sed \"s/表'/?/g\"";

/// Asserts that the import of the dump gives each sequence its next id.
async fn assert_read(clients: &str, dump: &str, expected: &[(&str, u64)]) {
    let recipe = Recipe::start(DUMP, clients).await;
    let import = format!("{dump} && highwater sequence import dump.sql");
    recipe.shell(&import).await.expect(dump);
    for (sequence, next) in expected {
        assert_eq!(recipe.next(sequence).await, *next, "{dump}: {sequence}");
    }
}

#[tokio::test]
async fn mariadb_dump_with_a_misread_string_is_rejected_until_it_is_taken_as_hinted() {
    let directory = tempfile::tempdir().unwrap();
    let server = maria_db(directory.path(), "shop").await;
    let schema = r#"SET NAMES utf8mb4; ALTER DATABASE shop CHARACTER SET utf8mb4;
        CREATE TABLE a (id serial, title text) AUTO_INCREMENT=1000 COMMENT '表';
        CREATE TABLE b (id serial, `two
            lines` varchar(9) DEFAULT 'x;\ny' COMMENT 'x;\ny' CHECK (`two
            lines` <> ';\n')) AUTO_INCREMENT=2000
            PARTITION BY RANGE (id) (PARTITION p VALUES LESS THAN MAXVALUE COMMENT 'x;\ny');
        CREATE TABLE c (id serial, title text) AUTO_INCREMENT=3000 COMMENT '表';
        INSERT INTO a (title) VALUES ('表'); INSERT INTO b VALUES (); INSERT INTO c (title) VALUES ("it's");
        CREATE TABLE leaf_alloc (biz_tag text, max_id bigint, description text, updated text);
        INSERT INTO leaf_alloc VALUES ('d', 4000, '表', '1'), ('e', 5000, '表', '2');
        CREATE VIEW v AS SELECT 'x;\ny' AS text;
        DELIMITER //
        CREATE PROCEDURE p() SELECT 'x;
            y'//
        CREATE TRIGGER t BEFORE DELETE ON a FOR EACH ROW DO 'x;
            y'//
        DELIMITER ;
        DO 1"#;
    server.recreate("shop", schema).await;
    let clients = mysql(&[&server.socket]);
    let fix = "--default-character-set=utf8mb4 --hex-blob --result-file=dump.sql";
    let all = [("a", 1_001), ("b", 2_001), ("c", 3_001), ("e", 5_001)];

    assert_rejected(
        &clients,
        &[
            (
                "mysqldump --compact --default-character-set=cp932 shop",
                fix,
            ),
            (&format!("mysqldump shop | {CONVERT}"), fix),
            (&format!("mysqldump --no-data shop a b c | {CONVERT}"), fix),
        ],
    )
    .await;
    for options in ["", "--routines --complete-insert --compact"] {
        assert_read(&clients, &format!("mysqldump {fix} {options} shop"), &all).await;
    }
}

#[tokio::test]
async fn postgres_dump_is_read_with_strings_that_span_lines_and_rejected_if_they_are_misread() {
    let directory = tempfile::tempdir().unwrap();
    let server = postgres(directory.path(), "postgres").await;
    let schema = r"CREATE TABLE a (id serial, title text); COMMENT ON TABLE a IS '表';
        CREATE TABLE b (id serial, title text); COMMENT ON TABLE b IS E'x;\ny';
        CREATE TABLE c (id serial); COMMENT ON TABLE c IS '表';
        INSERT INTO a (title) VALUES (E'x;\ny'); INSERT INTO b (title) VALUES (E'\n'), ('')";
    server.recreate("shop", schema).await;
    let clients = psql(&server);
    let all = [("a_id_seq", 2), ("b_id_seq", 3), ("c_id_seq", 1)];
    let recipe = Recipe::start(DUMP, &clients).await;

    assert_read(&clients, "pg_dump --inserts -f dump.sql shop", &all).await;
    // The positions are at the end of the dump, where they show that a definition is lost.
    let misread = format!("pg_dump --no-owner shop | {CONVERT} | highwater sequence import -");
    recipe.shell(&misread).await.unwrap_err();
    server.stop_postgres().await;
}
