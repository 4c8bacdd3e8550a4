//! Imports that hold the evidence of a repeat or of a wrong input, and the harmless ones that
//! resemble them.

use highwater_common::clock;
use serde_json::{Value, json};

use super::imports::Fixture;
use super::lists::backup;
use crate::support::cli::{CliOutput, highwater};
use crate::support::examples::run;

const HOUR_MS: u64 = 60 * 60 * 1_000;

/// The inputs of the histories, by name. `@` stands for the name of a sequence.
const FILES: [(&str, &str); 15] = [
    ("low", "sequence,at_least\n@,100"),
    ("high", "sequence,at_least\n@,5000"),
    ("pair", "sequence,at_least\n@,4999\n@,5000"),
    ("qualified", "sequence,at_least\npublic.@,5000"),
    ("settings", "sequence,at_least,start\n@,unused,1"),
    ("cached", "sequence,at_least,cache\n@,5000,7"),
    ("ticket", "sequence\tat_least\tcolumn\n@\t5000\tbigint"),
    (
        "plan",
        "sequence,at_least,start,increment,max_value\n@,1030,1,10,2147483647",
    ),
    ("band", "sequence,at_least,max_value\n@,5000,999999"),
    ("leaf", "biz_tag,max_id,step\n@,5000,100"),
    ("tinyid", "biz_type,max_id,delta,remainder\n@,5001,2,1"),
    (
        "pg_dump",
        "CREATE SEQUENCE @ INCREMENT 50; SELECT setval('@', 1020);",
    ),
    ("data_only", "SELECT setval('@', 1020);"),
    (
        "mysqldump",
        "CREATE TABLE `@` (`id` int AUTO_INCREMENT) AUTO_INCREMENT=5001;",
    ),
    (
        "export",
        r#"[{"sequence":"@","at_least":5000,"highwater_state":"active"}]"#,
    ),
];

impl Fixture {
    /// Runs commands that are separated by `; ` on the sequence `name`. `< FILE` imports one of
    /// `FILES`, with any flags after it. The last command exits with `exit`, and the others with 0.
    fn history(&self, name: &str, history: &str, exit: i32) -> CliOutput {
        let run = |step: &str, exit| {
            let Some(import) = step.strip_prefix("< ") else {
                return self.run(&step.replace('@', name), "", exit);
            };
            let (file, flags) = import.split_at(import.find(' ').unwrap_or(import.len()));
            let (_, input) = FILES.iter().find(|(known, _)| *known == file).unwrap();
            let command = format!("sequence import -{flags}");
            self.run(&command, &input.replace('@', name), exit)
        };
        println!("{history}");
        let steps = Vec::from_iter(history.split("; "));
        let (last, earlier) = steps.split_last().unwrap();
        for step in earlier {
            run(step, 0);
        }
        run(last, exit)
    }
}

#[tokio::test]
async fn import_succeeds_unless_it_advances_a_counter_that_has_granted_ids() {
    let node = Fixture::start().await;

    for (case, history) in [
        // The recipes of the migration guide, which are repeated after the writers have switched.
        "< high --dry-run; < high; lease @ 100; < high",
        "< pair; lease @; < pair",
        "< ticket; lease @; < ticket",
        "< plan; lease @; < plan",
        "< leaf; lease @; < leaf",
        "< tinyid; lease @; < tinyid",
        "< pg_dump; lease @; < pg_dump; < data_only",
        "< mysqldump; lease @; < mysqldump",
        "< high --margin 1000; lease @; < high --margin 1000",
        "< band; lease @; < band",
        // The sequence has a mark or settings, but has granted nothing.
        "sequence create @; < high",
        "< low; < high",
        "sequence create @; sequence advance @ 100; < pair",
        "sequence create @ --increment 50; < data_only",
        "sequence create @ --start 9000; < high --margin 1000",
        // The list has ids that Highwater has granted, or none.
        "sequence create @; lease @ 100; < low",
        "sequence create @ --increment 50; lease @ 3; < low",
        "sequence create @ --cache 1000; lease @; < low",
        "sequence create @; lease @; < settings",
        // A staging cluster is refreshed.
        "sequence create @; lease @; < export",
    ]
    .into_iter()
    .enumerate()
    {
        node.history(&format!("s{case}"), history, 0);
    }
}

#[tokio::test]
async fn import_that_is_redone_after_a_restore_succeeds() {
    let node = Fixture::start_after(async |data_dir| {
        let backup = backup(data_dir.parent().unwrap()).await;
        let target = format!("--data-dir={}", data_dir.display());
        let stopped = "--old-cluster-is-stopped";
        let restored = highwater(&["restore", &backup, &target, "--advance-by=10000", stopped]);
        assert_eq!(restored.exit, 0, "{}", restored.err);
    })
    .await;

    let redone = node.history("photos", "lease @; < high", 0);

    assert_eq!(redone.out, "0 created, 1 advanced, 0 unchanged\n");
}

#[tokio::test]
async fn import_that_advances_a_used_counter_raises_the_mark_and_fails_once() {
    let node = Fixture::start().await;

    for (case, (before, file, next)) in [
        ("sequence create @", "high", 5_001),
        ("sequence create @", "pair", 5_001),
        ("sequence create @", "qualified", 5_001),
        ("sequence create @", "leaf", 5_001),
        ("sequence create @", "mysqldump", 5_001),
        ("sequence create @ --cache 1000", "high", 5_001),
        ("sequence create @ --increment 50", "data_only", 1_101),
        ("< low", "high", 5_001),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("s{case}");
        node.history(
            &name,
            &format!("{before}; lease @ 10; < {file} --dry-run"),
            4,
        );

        let first = node.history(&name, &format!("< {file}"), 4);

        assert_eq!(first.err.matches("has already granted").count(), 1);
        let restart = format!("; restart the workers of {name}\n");
        assert!(first.out.ends_with(&restart), "{}", first.out);
        node.history(&name, &format!("< {file}"), 0);
        assert_eq!(node.next(&name), next);
    }
}

#[tokio::test]
async fn early_grants_are_reported_even_if_the_import_fails_for_another_reason() {
    let node = Fixture::start().await;
    let others = "other,1,\n".repeat(highwater::IMPORT_PARTS_MAX);
    let interrupted = format!("sequence,at_least,cache\nq,5000,\n{others}r,70,4294967296");
    node.history("q", "sequence create @; lease @ 100", 0);

    let conflict = node.history("p", "sequence create @; lease @; < cached --json", 4);
    let errors = node.run("sequence import -", &interrupted, 2).err;

    let report: Value = serde_json::from_str(&conflict.out).unwrap();
    assert_eq!(report["granted_early"], json!(["p"]));
    let evidence = "q: the sequence has already granted ids up to 100";
    assert!(errors.contains(evidence), "{errors}");
    assert_eq!([node.next("p"), node.next("q")], [5_001, 5_001]);
}

#[tokio::test]
async fn data_only_dump_advances_sequences_but_creates_none() {
    let node = Fixture::start().await;
    node.run("sequence create old", "", 0);
    let dump = "SELECT setval('old', 7); SELECT setval('called', 1001);
        SELECT setval('restarted', 1001, false);";

    node.run("sequence import - --dry-run", dump, 3);
    let rejected = node.run("sequence import -", dump, 3);

    assert!(rejected.out.starts_with("0 created, 1 advanced"));
    assert_eq!(rejected.err.matches("first create the sequence").count(), 2);
    for name in ["called", "restarted"] {
        node.run(&format!("sequence show {name}"), "", 3);
        node.run(&format!("sequence create {name} --increment 50"), "", 0);
    }
    node.run("sequence import -", dump, 0);
    let next = ["old", "called", "restarted"].map(|name| node.next(name));
    assert_eq!(next, [8, 1_051, 1_051]);
}

#[tokio::test]
async fn data_only_dump_creates_no_sequence_after_an_added_extension() {
    let node = Fixture::start().await;

    for rows in [
        "",
        "COPY t (id) FROM stdin;\n7\n\\.\n",
        "INSERT INTO t (id) VALUES (7);",
    ] {
        let dump = format!("CREATE EXTENSION pgcrypto;\n{rows}SELECT setval('blocks', 1001);");

        node.run("sequence import -", &dump, 3);
    }

    node.run("sequence show blocks", "", 3);
}

#[tokio::test]
async fn dump_that_is_not_data_only_creates_a_sequence_without_its_definition() {
    let node = Fixture::start().await;

    for (name, definition) in [
        (
            "cron.jobid_seq",
            "CREATE EXTENSION pg_cron; CREATE TABLE t (id uuid)",
        ),
        (
            "cron.runid_seq",
            "CREATE EXTENSION pg_cron; CREATE SEQUENCE s; SELECT setval('s', 1)",
        ),
        ("t_id_seq", "CREATE TABLE t (id serial)"),
        ("altered", "ALTER SEQUENCE altered INCREMENT 1"),
    ] {
        let dump = format!("{definition}; SELECT setval('{name}', 7);");

        node.run("sequence import -", &dump, 0);

        assert_eq!(node.next(name), 8);
    }
}

#[tokio::test]
async fn data_only_dump_takes_the_increment_from_the_dump_of_another_shard() {
    let node = Fixture::start().await;
    let directory = tempfile::tempdir().unwrap();
    let full = directory.path().join("full.sql");
    let definition = "CREATE SEQUENCE p INCREMENT 50; SELECT setval('p', 51);";
    std::fs::write(&full, definition).unwrap();

    let import = format!("sequence import - {}", full.display());
    node.run(&import, "SELECT setval('p', 1020);", 0);

    assert_eq!([node.next("p"), node.next("p")], [1_101, 1_151]);
}

/// Returns the dump of a table whose `AUTO_INCREMENT` has reached 10.
fn table_dump(name: &str, columns: &str, rows: &str) -> String {
    format!(
        "CREATE TABLE `{name}` (`id` int AUTO_INCREMENT, {columns}) AUTO_INCREMENT=11;
         INSERT INTO `{name}` VALUES {rows};"
    )
}

#[tokio::test]
async fn dump_creates_no_sequence_for_a_table_whose_only_row_may_be_a_higher_counter() {
    let node = Fixture::start().await;
    let wide = "`a` text, `b` text, `price` int";

    for (case, (columns, rows, exit)) in [
        ("`stub` char(1)", "(10,'a')", 0),
        ("`value` int", "(1,10)", 0),
        ("`value` int", "(1,NULL)", 0),
        ("`value` int", "(1,5000),(2,6000)", 0),
        ("`flag` tinyint", "(1,100)", 0),
        (wide, "(1,'a','b',5000)", 0),
        ("`value` int", "(1,11)", 3),
        (
            "`a` text, `b` text, `last_number` int",
            "(1,'a','b',5000)",
            3,
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("t{case}");

        node.run("sequence import -", &table_dump(&name, columns, rows), exit);

        node.run(&format!("sequence show {name}"), "", exit);
    }
}

#[tokio::test]
async fn hints_for_a_table_with_one_counter_row_import_either_number() {
    let node = Fixture::start().await;
    let directory = tempfile::tempdir().unwrap();

    for (name, choice, next, max_value) in [
        ("row", 0, 5_001, "4294967295"),
        ("ids", 1, 11, "2147483647"),
    ] {
        let dump = table_dump(name, "`last_number` int unsigned", "(1,5000)");
        // The hint of a rehearsal creates nothing.
        for import in ["sequence import - --dry-run", "sequence import -"] {
            let errors = node.run(import, &dump, 3).err;
            let mut commands = errors.split('`').skip(1).step_by(2);
            run(directory.path(), "", commands.nth(choice).expect(&errors));
        }

        node.run("sequence import -", &dump, 0);

        assert_eq!(node.next(name), next);
        let shown = node.run(&format!("sequence show {name} --json"), "", 0).out;
        assert!(shown.contains(max_value), "{shown}");
    }
    let dump = table_dump("keyed", "`last_number` int", "(1,5000)");
    let others = table_dump("other", "`title` text", "(1,'a')");
    node.run("sequence import - --skip keyed", &(dump + &others), 0);
}

#[tokio::test]
async fn table_with_one_counter_row_is_rejected_if_its_sequence_is_unused() {
    let node = Fixture::start().await;
    let directory = tempfile::tempdir().unwrap();
    let dump = |name: &str| table_dump(name, "`last_number` int", "(1,5000)");
    // The options of the sequence, its mark, the mark in a second file, the exit code and the next id.
    let cases = [
        // The operator has chosen a counter, or the sequence is above both.
        ("", Some(5), None, 0, 11),
        ("", Some(5_000), None, 0, 5_001),
        ("", None, Some(5_000), 0, 5_001),
        (" --start 5001", None, None, 0, 5_001),
        // The row's counter would restart, so the operator follows the first hint.
        ("", None, None, 3, 5_001),
        ("", Some(0), None, 3, 5_001),
        ("", None, Some(0), 3, 5_001),
        (" --start 5000", None, None, 3, 5_001),
        (" --column bigint --cache 100", None, None, 3, 5_001),
    ];

    for (case, (options, mark, listed, exit, next)) in cases.into_iter().enumerate() {
        let name = format!("t{case}");
        node.run(&format!("sequence create {name}{options}"), "", 0);
        if let Some(mark) = mark {
            node.run(&format!("sequence advance {name} {mark}"), "", 0);
        }
        let mut import = "sequence import -".to_owned();
        if let Some(listed) = listed {
            let list = directory.path().join("list.csv");
            std::fs::write(&list, format!("sequence,at_least\n{name},{listed}\n")).unwrap();
            import = format!("{import} {}", list.display());
        }

        let errors = node.run(&import, &dump(&name), exit).err;

        if exit != 0 {
            run(directory.path(), "", errors.split('`').nth(1).unwrap());
            node.run(&import, &dump(&name), 0);
        }
        assert_eq!(node.next(&name), next, "case {case}");
    }
    node.run("sequence create ids", "", 0);
    let errors = node.run("sequence import -", &dump("ids"), 3).err;
    run(directory.path(), "", errors.split('`').nth(3).unwrap());
    node.run("sequence import -", &dump("ids"), 0);
    assert_eq!(node.next("ids"), 11);
    // The sequence is now between the two numbers.
    node.run("sequence import -", &dump("ids"), 4);
}

#[tokio::test]
async fn final_dump_fails_if_its_only_row_has_passed_the_imported_number() {
    let node = Fixture::start().await;
    let directory = tempfile::tempdir().unwrap();
    let dump = |name| table_dump(name, "`last_number` int", "(1,9000)");
    let import_mark = |name, mark| {
        let list = format!("sequence,at_least,column\n{name},{mark},int");
        node.run("sequence import -", &list, 0);
    };
    for (name, mark) in [("earlier_ids", 5), ("ids", 10), ("row", 9_000)] {
        import_mark(name, mark);
        node.run("sequence import -", &dump(name), 0);
    }
    import_mark("earlier_row", 5_000);

    let errors = node.run("sequence import -", &dump("earlier_row"), 4).err;

    run(directory.path(), "", errors.split('`').nth(1).unwrap());
    node.run("sequence import -", &dump("earlier_row"), 0);
    assert_eq!(node.next("earlier_row"), 9_001);
}

#[tokio::test]
async fn mark_that_ends_in_zeros_is_raised_unless_it_is_known_to_be_exact() {
    const CUT: u64 = 72_157_623_227_190_400;
    let node = Fixture::start().await;
    let list = |name| format!("sequence,at_least,column\n{name},{CUT},bigint");
    let dump = format!(
        "CREATE TABLE `leaf` (`biz_tag` text, `max_id` bigint) ENGINE=x;
         INSERT INTO `leaf` VALUES ('dumped', {CUT});"
    );

    node.run("sequence import -", &dump, 0);
    assert_eq!(node.next("dumped"), CUT + 1);
    node.history(
        "own",
        &format!("sequence create @ --column bigint --start {CUT}; lease @"),
        0,
    );
    node.run("sequence check -", &list("own"), 0);
    node.run("sequence import -", &list("own"), 0);
    assert_eq!(node.next("own"), CUT + 1);

    node.history(
        "cut",
        &format!("sequence create @ --column bigint; sequence advance @ {CUT}"),
        0,
    );
    node.run("sequence check -", &list("cut"), 10);
    node.run("sequence import -", &list("cut"), 0);
    node.run("sequence check -", &list("cut"), 0);
    assert_eq!(node.next("cut"), CUT + 100);
}

#[tokio::test]
async fn import_moves_a_time_based_sequence_at_most_a_day_ahead() {
    let node = Fixture::start().await;
    // An odd id does not end in zeros, which the import would raise.
    let id_after =
        |hours: u64| ((clock::unix_ms() + hours * HOUR_MS - 1_288_834_974_657) << 22) + 1;
    let list = |id| format!("sequence,at_least\np,{id}");
    let near = id_after(23);
    let far = id_after(25);
    node.run("sequence create p --time snowflake", "", 0);
    node.next("p");

    node.run("sequence import -", &list(near), 0);
    for input in [
        list(far),
        format!("sequence,at_least,cache\np,{far},7"),
        format!("sequence,at_least,time_layout\nnew,{far},snowflake"),
        format!("CREATE SEQUENCE p; SELECT setval('p', {far});"),
    ] {
        let errors = node.run("sequence import -", &input, 2).err;
        assert!(errors.contains("over 1 day ahead of the clock"), "{errors}");
    }

    assert_eq!(node.next("p"), near + 1);
    node.run("sequence show new", "", 3);
    // The manual's fix for a generator whose clock was that fast.
    node.run(&format!("sequence advance p {far}"), "", 0);
    node.run("sequence import -", &list(far), 0);
}
