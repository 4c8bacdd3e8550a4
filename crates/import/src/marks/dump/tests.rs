//! Tests of the dump reader, from bytes to entries, warnings and errors.

use proptest::prelude::*;

use super::super::fuzzing::{self, Trickle, escape};
use super::super::tests::describe;
use super::super::{Mark, Purpose};
use super::objects::COLUMNS_MAX;
use super::*;

const POSTGRES: &str = include_str!("../../../../../fuzz/corpus/marks/pg_dump");
const POSTGRES_ROWS: &str = include_str!("../../../../../fuzz/corpus/marks/pg_dump_rows");
const GUI: &str = include_str!("../../../../../fuzz/corpus/marks/gui_export");
const MYSQL: &str = include_str!("../../../../../fuzz/corpus/marks/mysqldump");

fn parse(dialect: Dialect, mut source: impl Read) -> Result<(Vec<Mark>, Vec<String>), String> {
    let mut list = List::new("f", Purpose::Marks, Vec::new());
    read(&mut source, dialect, &mut list).map_err(|error| error.to_string())?;
    list.finish().map_err(|error| error.to_string())
}

/// Returns the entries and the warnings, or the error.
fn outcome(text: &str) -> String {
    match parse(detect(text).unwrap(), text.as_bytes()) {
        Ok((marks, warnings)) => describe(&marks) + &warnings.concat(),
        Err(error) => error,
    }
}

/// Returns the entries without the warnings.
fn entries(text: &str) -> String {
    describe(&parse(detect(text).unwrap(), text.as_bytes()).unwrap().0)
}

#[test]
fn dumps_give_their_counters_and_nothing_from_data_or_function_bodies() {
    for (text, expected) in [
        (
            POSTGRES,
            "order=2001 cart=9 hilo=100@1+50 north.bills=6<32767 User_Id_seq=10@1+5<2147483647",
        ),
        (
            MYSQL,
            "odd=101@1+2 even=101@2+2 user_seq=1000 s=50000@1+50 empty=0 t=2<4294967295",
        ),
        (
            "SET search_path = north, pg_catalog; CREATE SEQUENCE a; CREATE SEQUENCE public.a;
             SELECT setval('a', 5); ALTER SEQUENCE public.a RESTART WITH 9;",
            "north.a=5 a=8",
        ),
        (
            "CREATE SEQUENCE a; SELECT setval('a', 9); CREATE SEQUENCE a INCREMENT 2; SELECT setval('a', 4);",
            "a=9 a=5@2+2",
        ),
        (
            "CREATE TABLE `t` (`id` int) ENGINE=InnoDB; INSERT INTO `t` VALUES (1);
             ALTER TABLE `t` MODIFY `id` int AUTO_INCREMENT, AUTO_INCREMENT=7;",
            "t=6<2147483647",
        ),
    ] {
        assert_eq!(entries(text), expected);
        assert_eq!(entries(&text.replace('\n', "\r\n")), expected);
    }
}

#[test]
fn column_belongs_to_the_highwater_sequence_that_its_default_names() {
    for (default, name) in [
        ("highwater.next_id('North.Photos'::text)", "North.Photos"),
        ("highwater.next_id('public.a')", "public.a"),
        ("highwater.next_id('highwater.calls')", "highwater.calls"),
        ("highwater.next_id('t')", "t"),
        ("highwater.next_id(sequence_name => 'a'::text)", "a"),
        ("highwater.next_id(('a'::character varying)::text)", "a"),
        (r#""highwater"."next_id"('a'::"text")"#, "a"),
        ("(highwater.next_id('a'::text))::numeric(20,0)", "a"),
        ("public.highwater_nextval('Photos'::text)", "photos"),
        (r#"app.highwater_nextval('"Photos"'::text)"#, "Photos"),
    ] {
        for schema in [
            format!("CREATE TABLE t (id integer DEFAULT {default} NOT NULL);"),
            format!("CREATE TABLE t (id integer); ALTER TABLE t ALTER id SET DEFAULT {default};"),
            format!("CREATE DOMAIN d AS integer DEFAULT {default}; CREATE TABLE t (id d);"),
        ] {
            for rows in [
                "INSERT INTO t VALUES (7), (3);",
                "COPY t (id) FROM stdin;\n7\n3\n\\.\n",
            ] {
                let text = format!("{schema}{rows}");

                assert_eq!(outcome(&text), format!("{name}=7<2147483647"), "{text}");
            }
        }
    }
}

#[test]
fn highwater_sequence_covers_the_rows_of_all_its_tables() {
    for other in [
        "CREATE TABLE north.u (id numeric DEFAULT highwater.next_id('s'));",
        "CREATE TABLE north.u () INHERITS (t);",
        "CREATE TABLE north.u (id bigint); ALTER TABLE t ATTACH PARTITION north.u DEFAULT;",
    ] {
        let text = format!(
            "CREATE TABLE t (id bigint DEFAULT highwater.next_id('s')); {other}
             INSERT INTO north.u VALUES (9); INSERT INTO t VALUES (5);"
        );

        assert_eq!(outcome(&text), "s=9", "{other}");
    }
}

#[test]
fn highwater_sequence_without_usable_ids_is_reported() {
    const ROW: &str = "INSERT INTO t VALUES (7000);";
    for (call, rows, expected) in [
        ("('s')", "", "has no rows for these counters: \"s\""),
        ("('s') * 1000", ROW, "no column to these counters: \"s\""),
        ("('s' || f())", ROW, "no column to these counters"),
        ("('a b')", ROW, "invalid names: \"a b\""),
        ("('s')", "INSERT INTO t VALUES (32767);", "would exhaust"),
        ("('s')", "INSERT INTO t VALUES (f());", "cannot be read"),
    ] {
        let found = outcome(&format!(
            "CREATE TABLE u (id serial); INSERT INTO u VALUES (1); SELECT setval('u_id_seq', 1);
             CREATE TABLE t (id smallint DEFAULT highwater.next_id{call}); {rows}"
        ));

        assert!(found.contains(expected), "{call}: {found}");
        assert!(!found.contains("=7000"), "{call}: {found}");
    }
}

#[test]
fn schema_highwater_is_ignored() {
    let text = r#"CREATE SEQUENCE highwater."a""b" CYCLE; SELECT setval('highwater."a""b"', 5);
        CREATE TABLE highwater.hibernate_sequence (next_val bigint DEFAULT nextval('s'));
        INSERT INTO highwater.hibernate_sequence VALUES (9);
        CREATE SEQUENCE s; CREATE TABLE t (id bigint DEFAULT nextval('s'));
        INSERT INTO t VALUES (2); SELECT setval('s', 2);"#;

    assert_eq!(outcome(text), "s=2");
}

#[test]
fn script_without_its_last_semicolon_is_read_once_the_hint_is_followed() {
    let script = "CREATE TABLE `leaf_alloc` (`biz_tag` varchar(128), `max_id` bigint, `step` int)
        ENGINE=InnoDB;
        INSERT INTO leaf_alloc(biz_tag, max_id, step) VALUES ('orders', 2001, 2000)";

    assert!(outcome(script).contains("if the file is complete, add the semicolon"));
    assert_eq!(entries(&format!("{script};")), "orders=2001");
    let without_closing_lines = &MYSQL[..MYSQL.find("CREATE TABLE").unwrap()];
    assert!(!outcome(without_closing_lines).contains("semicolon"));
}

#[test]
fn dump_that_is_cut_anywhere_is_rejected() {
    for (text, opening, dialect) in [
        (POSTGRES, "\\restrict", Dialect::Postgres),
        (MYSQL, "/*!40101", Dialect::Mysql),
        (GUI, "CREATE", Dialect::Mysql),
    ] {
        for end in text.find(opening).unwrap()..text.trim_end().len() {
            let error = parse(dialect, &text.as_bytes()[..end]).unwrap_err();

            assert!(error.contains("truncated"), "{}: {error}", &text[..end]);
        }
    }
}

#[test]
fn missing_position_is_reported_with_its_cause() {
    for (text, cause) in [
        ("CREATE SEQUENCE a;", "--schema-only: \"a\""),
        (
            "CREATE TABLE t (n text DEFAULT 'x' || nextval('a'));",
            "--schema-only: \"a\"",
        ),
        ("ALTER SEQUENCE a OWNED BY t.id;", "--schema-only: \"a\""),
        ("CREATE TABLE t (id serial);", "--schema-only: \"t_id_seq\""),
        (
            "ALTER TABLE `t` MODIFY `id` int AUTO_INCREMENT;",
            "or edited: \"t\"",
        ),
        ("CREATE SEQUENCE a CYCLE; SELECT setval('a', 1);", "cycle"),
        (
            "CREATE SEQUENCE a INCREMENT -1; SELECT setval('a', 1);",
            "descend",
        ),
        ("SELECT setval('\"a b\"', 1);", "invalid names: \"a b\""),
        ("SELECT setval('a', max(id)) FROM t;", "not understood"),
        ("SELECT setval('a', 1), setval('b', 2);", "not understood"),
        (
            "SET a = 1;\npg_dump: warning\nSELECT setval('a', 1);",
            "pg_dump: warning",
        ),
        ("CREATE TABLE t (id int);", "has no marks"),
        ("CREATE TABLE `t` (`id` int);", "--skip-opt"),
        ("INSERT INTO `t` VALUES (1);", "--no-create-info"),
        (
            "CREATE TABLE `t` (`id` int AUTO_INCREMENT) ENGINE=InnoDB;",
            "or edited: \"t\"",
        ),
        (
            "CREATE TABLE `t` (`next_val` int) ENGINE=InnoDB;",
            "without data: \"t\"",
        ),
        ("/*!40101 SET NAMES gbk */;", "utf8mb4"),
        (
            "CREATE EXTENSION e; CREATE TABLE t (id int); SELECT setval('a', 1);",
            "increment 1: \"a\"",
        ),
        (
            "INSERT INTO leaf_alloc VALUES ('a', 1); SELECT setval('a', 1);",
            "\"leaf_alloc\" are not imported",
        ),
        (
            "CREATE TABLE t (k text, next_val int); SELECT setval('a', 1);",
            "\"t\" are not imported",
        ),
    ] {
        assert!(outcome(text).contains(cause), "{text}: {}", outcome(text));
    }
    let edited = MYSQL.replace("`t` VALUES", "`empty` VALUES");
    assert!(outcome(&edited).contains("or edited: \"empty\""));
}

/// The line before each table of `mysqldump`, even with `--compact`.
const MYSQLDUMP_SIGN: &str = "/*!40101 SET @saved_cs_client     = @@character_set_client */;\n";

/// Returns a MySQL dump of the table `t`, between `head` and `statements`.
fn mysql_table(head: &str, statements: &str) -> String {
    format!(
        "{head}CREATE TABLE `t` (`id` int AUTO_INCREMENT, `a` text) AUTO_INCREMENT=8;\n{statements}"
    )
}

#[test]
fn string_may_span_lines_where_its_tool_writes_it_so() {
    let row = "INSERT INTO `t` VALUES (1,'x;\ny');";
    for (head, statements) in [
        ("-- phpMyAdmin SQL Dump\n", row),
        ("-- MySQL dump 10.13\n-- Dump completed\n", row),
        (MYSQLDUMP_SIGN, "SET @@GLOBAL.GTID_PURGED='a:1-5,\nb:1';"),
        (
            MYSQLDUMP_SIGN,
            "INSERT INTO `t` (`id`, `x\ny`) VALUES\n(1,'x\\ny'),\n(2,'');",
        ),
        (
            MYSQLDUMP_SIGN,
            "/*!50001 CREATE VIEW `v` AS SELECT\n 1 AS `concat('BEGIN;\nINSERT INTO ``t``', a)` */;",
        ),
        (
            MYSQLDUMP_SIGN,
            "CREATE TABLE `u` (`a` int) ENGINE=x /*!50100 (PARTITION p COMMENT = 'x;\ny') */;",
        ),
        (
            MYSQLDUMP_SIGN,
            "CREATE TABLE `u` (`x;\ny` text) ENGINE=x;\nINSERT INTO `u` (`x;\ny`) VALUES ('');",
        ),
        (
            MYSQLDUMP_SIGN,
            "DELIMITER ;;\nCREATE PROCEDURE p() INSERT t VALUES ('x;\ny');;\nDELIMITER ;",
        ),
    ] {
        assert_eq!(entries(&mysql_table(head, statements)), "t=7<2147483647");
    }
}

#[test]
fn mysqldump_with_a_misread_string_is_rejected() {
    for statements in [
        "INSERT INTO `t` VALUES (1,'x\\'),\n(2,'it\\'s');",
        "INSERT INTO `t` VALUES (1,'x?),(2,'y'),(3,'z?),(4,'y');",
        "CREATE TABLE `u` (`id` int) COMMENT='x?;\nCREATE TABLE `v` (`id` int) COMMENT='x?;",
        "DROP TABLE `x?;\nCREATE TABLE `v` (`id` int) ENGINE=x;\nDROP TABLE `y?;",
        "CREATE TABLE `u` (`id` int) COMMENT='x?;\nINSERT INTO `u` VALUES (1,'y?);",
        "CREATE TABLE `u` (`x? int) ENGINE=x;\n/*!40101 SET a = 1 */;\nDROP TABLE `y?;",
        "CREATE VIEW `v` AS SELECT 1 AS `x?;\nSET character_set_client = @a;\nDROP TABLE `y?;",
    ] {
        for end in ["\n", "\r\n"] {
            let found = outcome(&mysql_table(MYSQLDUMP_SIGN, statements).replace('\n', end));

            assert!(found.starts_with("f:3: "), "{statements}: {found}");
            assert!(found.contains("--result-file"), "{statements}: {found}");
        }
    }
}

#[test]
fn list_is_not_taken_for_a_dump() {
    for text in [
        "-- marks\nsequence;at_least\na;1",
        "SET lock_timeout = 1;\nsequence,at_least\na,1",
        "SET\nbiz_tag;max_id\na;1",
    ] {
        assert_eq!(detect(text), None, "{text}");
    }
}

#[test]
fn data_and_counter_tables_can_be_longer_than_the_kept_text() {
    let long = "x".repeat(2 * TEXT_BYTES_MAX);
    let rows = format!("('a',1,'{}'),", "y".repeat(2000)).repeat(2000);
    let text = format!(
        "CREATE TABLE `leaf` (`biz_tag` text, `max_id` int, `note` text) ENGINE=InnoDB;
         INSERT INTO `leaf` VALUES {rows}('last',7,'{long}');"
    );

    assert!(entries(&text).ends_with("a=1 last=7"));
    assert!(
        outcome(&format!(
            "COPY t (a) FROM stdin;\n{long}\n\\.\nSELECT setval('a', 7);"
        ))
        .starts_with("a=7")
    );
}

#[test]
fn table_that_may_hold_a_counter_is_named_and_keeps_its_mark() {
    let text = "CREATE TABLE `c` (`id` bigint AUTO_INCREMENT, `n` bigint) AUTO_INCREMENT=2;
        CREATE TABLE `bills` (`shop` text, `last_id` int) ENGINE=x;
        CREATE TABLE `likes` (`user_id` int, `post_id` int) ENGINE=x;
        INSERT INTO `c` VALUES (1,50002);
        INSERT INTO `bills` VALUES ('a',7),('b',8);
        INSERT INTO `likes` VALUES (1,7),(2,8);";

    assert_eq!(entries(text), "c=1");
    assert!(outcome(text).ends_with("as a list: \"c\", \"bills\""));
}

/// Returns a dump in which the sequence `s` is at 5 and belongs to the second column of `t`.
fn with_owned_sequence(statements: &str) -> String {
    format!(
        "CREATE TABLE t (a text, id bigint); CREATE SEQUENCE s OWNED BY public.t.id;
         SELECT setval('s', 5); {statements}"
    )
}

#[test]
fn higher_stored_id_raises_the_mark_with_a_warning() {
    let blob = format!(
        "INSERT INTO t VALUES (0x{}, 70);",
        "f".repeat(TEXT_BYTES_MAX)
    );
    for rows in [
        "COPY t (id, a) FROM stdin;\n70\t900\n\\N\t\n-900\tx\n\\.\n",
        "COPY t FROM stdin;\r\n900\t70\r\n\\.\r\n",
        "INSERT INTO t VALUES (900, 70.00), (900, -900), (900, NULL) ON CONFLICT (id) DO NOTHING;",
        "INSERT INTO t VALUES (f(1, 900), 6), (ARRAY[1, 900], /* 9, */ '0070'), ($$,$$, 6);",
        "INSERT INTO t VALUES (900, 6); INSERT INTO t (id, a) VALUES (70, 900);",
        "INSERT INTO t VALUES (9, 6); COPY t (id) FROM stdin;\n\\.\nINSERT INTO t VALUES (9, 70);",
        &blob,
    ] {
        assert_eq!(
            outcome(&with_owned_sequence(rows)),
            "s=70f:1: warning: the counter s is at 5, but a row has the id 70; the mark covers \
             that row",
            "{rows:.100}"
        );
    }
    for rows in [
        "INSERT INTO t VALUES (900, 5);",
        "COPY t FROM stdin;\n\\.\n",
    ] {
        assert_eq!(outcome(&with_owned_sequence(rows)), "s=5");
    }
}

#[test]
fn stored_ids_that_are_not_checked_are_reported_and_never_guessed() {
    for (rows, cause) in [
        ("", "no rows"),
        ("INSERT INTO t VALUES (900, 900, 900);", "cannot be read"),
        ("INSERT INTO t VALUES (1, 9e3);", "cannot be read"),
        (
            "INSERT INTO t VALUES (1, 18446744073709551616);",
            "cannot be read",
        ),
        ("INSERT INTO t (a) VALUES (900);", "cannot be read"),
        ("INSERT INTO t SELECT f(1, 900);", "cannot be read"),
        (
            "INSERT INTO t VALUES (1, 1), warning (1, 900);",
            "cannot be read",
        ),
        (
            "ALTER TABLE t ALTER id SET DEFAULT snowflake(); INSERT INTO t VALUES (1, 900);",
            "no column",
        ),
        (
            "ALTER TABLE t ALTER id SET DEFAULT (nextval('s') * 9);",
            "no column",
        ),
        (
            "ALTER TABLE t ALTER id SET DEFAULT 9 * nextval('s');",
            "no column",
        ),
    ] {
        let outcome = outcome(&with_owned_sequence(rows));

        assert!(
            outcome.starts_with("s=5f") && outcome.ends_with("\"s\""),
            "{outcome}"
        );
        assert!(outcome.contains(cause), "{rows}: {outcome}");
    }
}

#[test]
fn rows_of_partitions_and_child_tables_belong_to_the_counter_of_the_parent() {
    let cycle = with_owned_sequence("ALTER TABLE t ATTACH PARTITION t DEFAULT;");

    assert_eq!(
        entries(POSTGRES_ROWS),
        "events_id_seq=71<32767 north.ids=81@1+10 own=7000"
    );
    assert_eq!(entries(&cycle), "s=5");
}

#[test]
fn limit_is_that_of_the_narrowest_column_that_the_counter_has_not_outgrown() {
    for (kind, position, expected) in [
        ("integer", 5, "s=5<2147483647"),
        ("numeric(6,0)", 5, "s=5<999999"),
        ("public.code", 5, "s=5<32767"),
        ("smallint", 40_000, "s=40000"),
    ] {
        let text = with_owned_sequence(&format!(
            "CREATE DOMAIN public.code AS smallint; SELECT setval('s', {position});
             CREATE TABLE u (id {kind} DEFAULT nextval('s'::regclass) NOT NULL);"
        ));

        assert_eq!(entries(&text), expected);
    }
    let full = "CREATE TABLE `t` (`id` tinyint AUTO_INCREMENT) AUTO_INCREMENT=128;";
    assert_eq!(entries(full), "t=127<127");
}

#[test]
fn row_at_the_limit_does_not_exhaust_a_counter() {
    let dump = |id: u32| {
        format!(
            "CREATE SEQUENCE s; SELECT setval('s', 5);
             CREATE TABLE t (id smallint DEFAULT nextval('s')); INSERT INTO t VALUES ({id});"
        )
    };

    assert!(outcome(&dump(32_767)).contains("would exhaust"));
    assert_eq!(entries(&dump(32_766)), "s=32766<32767");
}

#[test]
fn export_of_a_graphical_client_is_read() {
    assert_eq!(entries(GUI), "boxes=70<16777215 lids=71<32767");
}

#[test]
fn hundreds_of_tables_share_each_warning() {
    let table = |n| format!("CREATE TABLE t{n} (id int AUTO_INCREMENT) AUTO_INCREMENT=5;");
    let text: String = (0..300).map(table).collect();

    let (_, warnings) = parse(Dialect::Mysql, text.as_bytes()).unwrap();

    assert_eq!(warnings.len(), 2);
    assert!(warnings[0].contains("cannot see counter rows"));
    assert!(warnings[1].ends_with("\"t19\", and 280 more"));
}

#[test]
fn table_with_too_many_columns_is_rejected() {
    let columns: Vec<_> = (0..=COLUMNS_MAX).map(|n| format!("c{n} int")).collect();

    let outcome = outcome(&format!("CREATE TABLE t ({});", columns.join(",")));

    assert!(outcome.contains("more than 4096 columns"), "{outcome}");
}

#[test]
fn list_with_a_comment_that_resembles_a_banner_is_not_a_dump() {
    let list = "-- MySQL dump of our counters\nsequence,at_least\np,7\n";

    assert_eq!(detect(list), None);
}

#[test]
fn escape_is_read_whole_at_the_end_of_a_buffer() {
    for length in 0..200 {
        let text = format!("SET a = '{}\\''; DO SETVAL(s, 7);", "x".repeat(length));

        let (marks, _) = parse(Dialect::Mysql, Trickle(text.as_bytes())).unwrap();

        assert_eq!(marks[0].number().get(), Some(7), "{length}");
    }
}

#[test]
fn read_error_is_not_taken_for_the_end() {
    let directory = std::fs::File::open(".").unwrap();

    let error = parse(Dialect::Postgres, POSTGRES.as_bytes().chain(directory)).unwrap_err();

    assert!(error.contains("directory"), "{error}");
}

/// Generates bytes that are rich in SQL's delimiters.
fn data() -> impl Strategy<Value = Vec<u8>> {
    let pieces = [
        "'",
        "\"",
        "`",
        "\\",
        ";",
        "\n",
        "\r",
        "\t",
        ",",
        "9",
        "(",
        ")",
        "$$",
        "$a",
        "--",
        "/*",
        "/*!",
        "*/",
        "#",
        "E",
        "\n\\.\n",
        "\nDELIMITER ;\n",
        ";SELECT setval('fake', 1);",
    ];
    let piece = prop::sample::select(pieces.to_vec()).prop_map(|text| text.as_bytes().to_vec());
    let piece = prop_oneof![8 => piece, 1 => any::<u8>().prop_map(|byte| vec![byte]), 1 => Just(vec![b'x'; 340])];
    prop::collection::vec(piece, 0..40).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn mark_is_the_stored_id_whatever_surrounds_it(id: u64, shift in 0..64_u32, data in data()) {
        fuzzing::rows(id >> shift, &data);
    }

    #[test]
    fn data_never_changes_the_marks(data in data()) {
        let standard = escape(&data, &[(b'\'', "''")]);
        let escaped = escape(&data, &[(b'\'', "\\'"), (b'\\', "\\\\")]);
        let copied = escape(&data, &[(b'\n', "\\n"), (b'\r', "\\r"), (b'\\', "\\\\")]);
        for (dialect, before, data, after) in [
            (Dialect::Postgres, "INSERT INTO t VALUES ('", &standard, "');"),
            (Dialect::Postgres, "COMMENT ON TABLE t IS E'", &escaped, "';"),
            (Dialect::Postgres, "COPY t (a) FROM stdin;\n", &copied, "\n\\.\n"),
            (Dialect::Postgres, "CREATE FUNCTION f() AS $body$", &data, "$body$;"),
            (Dialect::Mysql, "CREATE TABLE t (a text COMMENT '", &escaped, "') ENGINE=x;"),
            (Dialect::Mysql, "CREATE TABLE t (a text) ENGINE=x; INSERT INTO t VALUES ('", &escaped, "');"),
            (Dialect::Mysql, "DELIMITER ;;\n/*!50003 SET @a = '", &escaped, "' */;;\nDELIMITER ;\n"),
        ] {
            let end = "CREATE SEQUENCE s; SELECT setval(s, 7);";
            let bytes = [before.as_bytes(), data, after.as_bytes(), end.as_bytes()].concat();

            let (marks, _) = parse(dialect, Trickle(&bytes)).unwrap();

            prop_assert_eq!(describe(&marks), "s=7", "{}", before);
        }
    }

    #[test]
    fn damaged_dump_gives_one_result_however_its_bytes_arrive(
        text in prop::sample::select(&[POSTGRES, POSTGRES_ROWS, MYSQL, GUI]),
        data in data(),
        at: prop::sample::Index,
    ) {
        let (before, after) = text.as_bytes().split_at(at.index(text.len()));
        fuzzing::file(&[before, &data, after].concat());
    }

    #[test]
    fn sequence_continues_with_the_next_value_of_its_source(
        value in 1..1_u64 << 62,
        shift in 0..62_u32,
        increment in 1..1000_u64,
        is_called: bool,
    ) {
        let value = (value >> shift).max(1);
        let text = format!("CREATE SEQUENCE s INCREMENT {increment}; SELECT setval('s', {value}, {is_called});");
        let next = value + if is_called { increment } else { 0 };

        let (marks, _) = parse(Dialect::Postgres, text.as_bytes()).unwrap();

        let body = marks[0].body();
        let setting = |number: Option<highwater_common::wire::Number>| number.map_or(1, |n| n.get().unwrap());
        prop_assert_eq!(body.at_least.get(), Some(next - 1));
        prop_assert_eq!(setting(body.increment), increment);
        prop_assert_eq!((next - setting(body.start)) % increment, 0);
    }
}
