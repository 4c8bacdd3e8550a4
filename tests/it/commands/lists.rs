//! Imports lists of marks as spreadsheets and database clients write them.

use std::fs;
use std::path::Path;

use highwater_common::isolation::isolated_command;
use serde_json::Value;

use crate::support::cli::{highwater, highwater_with_stdin};
use crate::support::command::output_of;
use crate::support::node::{Node, populated_data_dir, serve_args, wait_until_ready};

/// Creates a backup that contains the sequence `photos`, and returns its path.
pub(super) async fn backup(directory: &Path) -> String {
    let data_dir = populated_data_dir(directory, "data").await;
    let file = directory.join("photos.backup").display().to_string();
    let created = highwater(&["backup", &file, "--from-dir", data_dir.to_str().unwrap()]);
    assert_eq!(created.exit, 0, "{}", created.err);
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn spreadsheet_is_imported_and_checked_against_a_psql_table() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let run = |words: &str, input: &str| {
        let words: Vec<&str> = words.split(' ').chain(["--url", &url]).collect();
        highwater_with_stdin(&words, input)
    };
    let sheet =
        "Marks;;\r\nSequence;At least;Owner\r\nusers;7.654.321;Kim\r\ntags;12.500;\r\n;;\r\n";
    let table = |tags| format!(" sequence | at_least\n---+---\n tags | {tags}\n(1 row)\n");

    let rehearsed = run("sequence import - --dry-run", sheet);
    let imported = run("sequence import -", sheet);

    let names = "would create users with mark 7654321\nwould create tags with mark 12500\n";
    assert!(rehearsed.err.ends_with(names), "{}", rehearsed.err);
    assert_eq!(rehearsed.out, "2 created, 0 advanced, 0 unchanged\n");
    assert_eq!(imported.out, rehearsed.out);
    let warning = "standard input:4: warning: \"12.500\" could also be a decimal";
    assert!(imported.err.contains(warning), "{}", imported.err);
    // The second entry of `tags` is in another chunk.
    let unchanged = "users,1\n".repeat(1_500);
    let list = format!("sequence,at_least\ntags,13000\n{unchanged}tags,12600\n");
    let advance = run("sequence import - --dry-run", &list).err;
    let change = "changed\nwould advance tags from 12500 to 13000\n";
    assert!(advance.ends_with(change), "{advance}");
    let repeat = run("sequence import - --dry-run", &table(12_500)).err;
    assert_eq!(repeat, "dry run: nothing was changed\n");
    assert_eq!(run("sequence check -", &table(12_500)).exit, 0);
    assert_eq!(run("sequence check -", &table(12_501)).exit, 10);
    assert_eq!(run("lease users", "").out, "7654322 7654322\n");

    for (alias, command) in [
        ("get tags", "show tags"),
        ("ls", "list"),
        ("delete tags", "retire tags"),
        ("rm tags", "retire tags"),
    ] {
        let alias = run(&format!("sequence {alias}"), "");
        let command = run(&format!("sequence {command}"), "");
        assert_eq!((alias.exit, alias.out), (0, command.out));
    }
    assert!(node.terminate().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn mark_applies_to_each_existing_spelling_and_keeps_the_increment() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let run = |words: &str, input: &str| {
        let words: Vec<&str> = words.split(' ').chain(["--url", &url]).collect();
        highwater_with_stdin(&words, input)
    };
    for name in [
        "a",
        "public.b",
        "c",
        "public.c",
        "e",
        "pooled --increment 50",
        "plain",
    ] {
        assert_eq!(run(&format!("sequence create {name}"), "").exit, 0);
    }
    let list = "sequence,at_least\npublic.a,10\nb,20\nc,30\npublic.d,5\nd,40";
    let data_only = "SELECT setval('public.e', 50); SELECT setval('public.pooled', 1020);";
    let plain = "CREATE SEQUENCE plain INCREMENT 50; SELECT setval('plain', 51);";

    assert_eq!(run("sequence check -", list).exit, 10);
    let imported = run("sequence import -", list);
    assert_eq!(run("sequence import -", data_only).exit, 0);
    let rejected = run("sequence import -", plain);

    assert_eq!(imported.out, "1 created, 4 advanced, 1 unchanged\n");
    assert!(
        imported.err.contains("public.a applies to a"),
        "{}",
        imported.err
    );
    assert_eq!(run("sequence check -", list).exit, 0);
    assert_eq!(rejected.exit, 4);
    assert!(
        rejected
            .err
            .contains("`highwater errors immutable_setting`"),
        "{}",
        rejected.err
    );
    run("sequence retire plain", "");
    run("sequence create plain --increment 50", "");
    assert_eq!(run("sequence import -", plain).exit, 0);
    let next = |name| run(&format!("next {name}"), "").out.trim().to_owned();
    let names = [
        "a", "public.b", "c", "public.c", "public.d", "e", "pooled", "plain",
    ];
    assert_eq!(
        names.map(next),
        ["11", "21", "31", "31", "41", "51", "1101", "151"]
    );
    assert_eq!(["public.a", "b", "d", "public.e"].map(next), [""; 4]);
    for (name, exit) in [("c", 0), ("a", 4)] {
        run(&format!("sequence retire {name}"), "");
        for written in [name, &format!("public.{name}")] {
            let imported = run(
                "sequence import -",
                &format!("sequence,at_least\n{written},30"),
            );
            assert_eq!(imported.exit, exit, "{written}: {}", imported.err);
        }
    }
    assert!(node.terminate().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_reads_floors_from_a_utf16_spreadsheet() {
    let directory = tempfile::tempdir().unwrap();
    let backup = backup(directory.path()).await;
    let floors = directory.path().join("floors.txt");
    let text = "\u{feff}At least\tSequence\r\n\"7,654,321\"\tphotos\r\n\t\r\n";
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&floors, bytes).unwrap();

    let restored = highwater(&[
        "restore",
        &backup,
        "--data-dir",
        directory.path().join("restored").to_str().unwrap(),
        "--floors",
        floors.to_str().unwrap(),
        "--old-cluster-is-stopped",
        "--json",
    ]);

    assert_eq!((restored.exit, restored.err.as_str()), (0, ""));
    let report: Value = serde_json::from_str(&restored.out).unwrap();
    assert_eq!(report["sequences"][0]["next"], 7_654_322);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_and_check_cover_the_ids_that_a_dump_stores() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let run = |words: &str, stored: u64| {
        let words: Vec<&str> = words.split(' ').chain(["--url", &url]).collect();
        let dump = format!(
            "CREATE SEQUENCE s INCREMENT 10; CREATE TABLE t (id int DEFAULT nextval('s'));
             INSERT INTO t VALUES ({stored}); SELECT setval('s', 1);"
        );
        highwater_with_stdin(&words, &dump)
    };

    let imported = run("sequence import -", 495);

    assert!(imported.err.contains("the id 495"), "{}", imported.err);
    assert_eq!(run("sequence check -", 495).exit, 0);
    assert_eq!(run("sequence check -", 511).exit, 10);
    assert_eq!(highwater(&["next", "s", "--url", &url]).out, "511\n");
    assert_eq!(run("sequence check -", 511).exit, 0);
    assert!(node.terminate().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_lists_are_rejected_under_a_memory_cap() {
    let directory = tempfile::tempdir().unwrap();
    let backup = backup(directory.path()).await;
    let write = |name: &str, start: &str, part: &str, times: usize, end: &str| {
        let path = directory.path().join(name);
        fs::write(&path, [start, &part.repeat(times), end].concat()).unwrap();
        path.display().to_string()
    };
    let header = "sequence,at_least\n";
    let lines = "limit of 4000000 lines";
    let entries = "at most 1000000 entries";
    let lists = [
        ("/dev/zero".to_owned(), "limit of 256 MiB"),
        (write("short", header, "a,1\n", 20_000_000, ""), lines),
        (write("blank", header, "\r", 20_000_000, ""), lines),
        (write("bad", header, "x\n", 2_000_000, ""), "at least 100"),
        (write("wide", header, ",", 1_000_000, ""), "limit of 64 KiB"),
        (write("array", "[", "{},", 1_000_000, "{}]"), entries),
    ];
    let target = directory.path().join("restored");
    let restore = ["restore", &backup, "--data-dir", target.to_str().unwrap()];
    let restore = [&restore[..], &["--old-cluster-is-stopped", "--floors"]].concat();

    for (file, cause) in &lists {
        for arguments in [&["sequence", "import"][..], &restore] {
            let output = output_of(
                isolated_command("sh")
                    .args(["-c", "ulimit -v 2097152 && exec \"$@\"", "sh"])
                    .arg(env!("CARGO_BIN_EXE_highwater"))
                    .args(arguments)
                    .arg(file),
            );

            let error = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{file}: {error}");
            assert!(error.contains(cause), "{file}: {error}");
        }
    }
    assert!(!target.exists());
}
