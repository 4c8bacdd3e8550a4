//! Tests of `sequence export`, and of the import of its lists and of files of settings.

use serde_json::Value;

use super::imports::Fixture;
use super::lists::backup;
use crate::support::cli::highwater;
use crate::support::examples::run;

impl Fixture {
    fn sequence(&self, commands: &[&str]) {
        for command in commands {
            self.run(&format!("sequence {command}"), "", 0);
        }
    }

    fn export(&self) -> String {
        self.run("sequence export", "", 0).out
    }

    fn show(&self, name: &str) -> Value {
        let shown = self.run(&format!("sequence show {name} --json"), "", 0);
        serde_json::from_str(&shown.out).unwrap()
    }
}

/// Runs the command that a hint quotes.
fn follow_hint(errors: &str) {
    let directory = tempfile::tempdir().unwrap();
    run(
        directory.path(),
        "",
        errors.split('`').nth(1).expect(errors),
    );
}

#[tokio::test]
async fn import_of_an_export_keeps_every_setting_and_repeats_no_id() {
    let old = Fixture::start().await;
    let new = Fixture::start().await;
    old.sequence(&[
        "create cached --cache 100 --max-lease 7",
        "create even --start 2 --increment 2 --column integer",
        "create events --time snowflake --max-lease 500",
        "create wide --start 18446744073709551000 --max-value 18446744073709551615",
        "create x",
        "create public.x --start 500",
        "create gone --time js",
        "create from-zero --start 0",
        "create idle-events --time 1420070400000:22",
        "create never --start 1000",
    ]);
    let used = ["cached", "even", "events", "wide", "x", "public.x"];
    let last_ids = used.map(|name| old.next(name));
    old.next("gone");
    old.sequence(&["retire gone", "retire never"]);

    let export = old.run("sequence export", "", 0);
    let dry = new.run("sequence import - --dry-run", &export.out, 0);
    assert_eq!(new.export(), "[]\n");
    let first = new.run("sequence import -", &export.out, 0);
    let second = new.run("sequence import -", &export.out, 0);

    assert!(export.err.contains("not a backup"), "{}", export.err);
    assert_eq!(first.out, "10 created, 0 advanced, 0 unchanged\n");
    assert_eq!(first.err, "");
    assert_eq!(dry.out, first.out);
    assert_eq!(second.out, "0 created, 0 advanced, 10 unchanged\n");
    assert_eq!(new.export(), export.out);
    for (name, last) in used.into_iter().zip(last_ids) {
        assert!(last < new.next(name), "I1: {name}");
    }
    assert_eq!(new.next("cached"), 102);
    assert_eq!(new.next("from-zero"), 0);
    assert_eq!(new.show("events")["time"], old.show("events")["time"]);
    new.run("next gone", "", 4);
    new.run("next never", "", 4);
}

#[tokio::test]
async fn export_spans_pages_and_a_truncated_one_imports_nothing() {
    let old = Fixture::start().await;
    let new = Fixture::start().await;
    let rows = (0..1_001).map(|number| format!("t{number},5\n"));
    let list = format!("sequence,at_least\nother,1\n{}", String::from_iter(rows));
    old.run("sequence import -", &list, 0);

    let export = old.run("sequence export --prefix t", "", 0).out;

    let (first_page, _) = export.rsplit_once(",\n").unwrap();
    new.run("sequence import -", first_page, 2);
    let imported = new.run("sequence import -", &export, 0);
    assert_eq!(imported.out, "1001 created, 0 advanced, 0 unchanged\n");
}

#[tokio::test]
async fn import_changes_the_state_of_no_sequence_that_exists() {
    let old = Fixture::start().await;
    let new = Fixture::start().await;
    old.sequence(&[
        "create moved",
        "advance moved 9",
        "retire moved",
        "create stopped",
    ]);
    new.sequence(&["create moved", "create stopped", "retire stopped"]);

    let errors = new.run("sequence import -", &old.export(), 4).err;

    assert!(
        errors.contains("state is active in the cluster, not retired"),
        "{errors}"
    );
    assert_eq!(new.next("moved"), 10);
    new.run("next stopped", "", 4);
    follow_hint(&errors);
    new.run("sequence import - --skip stopped", &old.export(), 0);
}

#[tokio::test]
async fn mark_that_a_restore_raised_above_the_maximum_is_kept() {
    let old = Fixture::start_after(async |data_dir| {
        let backup = backup(data_dir.parent().unwrap()).await;
        let target = format!("--data-dir={}", data_dir.display());
        let advance = "--advance-by=9007199254740991";
        let restored = highwater(&[
            "restore",
            &backup,
            &target,
            advance,
            "--old-cluster-is-stopped",
        ]);
        assert_eq!(restored.exit, 0, "{}", restored.err);
    })
    .await;
    let new = Fixture::start().await;

    let export = old.run("sequence export", "", 0);
    new.run("sequence import -", &export.out, 0);

    assert!(export.err.contains("photos is exhausted"), "{}", export.err);
    assert_eq!(new.show("photos")["high"], old.show("photos")["high"]);
    new.run("next photos", "", 5);
}

#[tokio::test]
async fn move_requires_a_named_and_retired_sequence() {
    let old = Fixture::start().await;
    old.sequence(&["create p"]);

    old.run("sequence export --move", "", 2);
    old.run("sequence export --move --prefix p", "", 2);
    assert_eq!(old.run("sequence export p --move", "", 2).out, "");
    assert_eq!(old.run("sequence export p typo", "", 3).out, "");
}

#[tokio::test]
async fn import_of_a_move_reports_early_grants_and_that_of_another_export_does_not() {
    let old = Fixture::start().await;
    let new = Fixture::start().await;
    for name in ["copied", "moved"] {
        old.sequence(&[&format!("create {name}")]);
        old.run(&format!("lease {name} 1000"), "", 0);
        new.sequence(&[&format!("create {name}")]);
        new.next(name);
    }
    old.sequence(&["retire moved"]);
    let copied = old.run("sequence export copied", "", 0).out;
    let moved = old.run("sequence export moved --move", "", 0).out;

    new.run("sequence import -", &copied, 0);
    let first = new.run("sequence import -", &moved, 4);

    assert!(first.out.ends_with("restart the workers of moved\n"));
    assert_eq!(new.next("moved"), 1_001);
    new.run("sequence import -", &moved, 0);
}

#[tokio::test]
async fn move_keeps_every_setting_and_mark() {
    let old = Fixture::start().await;
    let new = Fixture::start().await;
    old.sequence(&[
        "create blocks --start 2 --increment 50 --column integer --max-lease 7",
        "create events --time js",
        "advance events 4503599627370496",
        "create unused --start 0",
    ]);
    old.next("blocks");
    // The sequence is far ahead of the clock, so it must exist before the import.
    new.sequence(&["create events --time js"]);
    let before = old.export();
    old.sequence(&["retire blocks", "retire events", "retire unused"]);

    let moved = old.run("sequence export blocks events unused --move", "", 0);
    new.run("sequence import -", &moved.out, 0);

    assert_eq!(new.export(), before);
}

#[tokio::test]
async fn hint_for_a_sequence_ahead_of_the_clock_keeps_its_layout_and_mark() {
    let old = Fixture::start().await;
    let new = Fixture::start().await;
    old.sequence(&[
        "create events --time js --max-lease 9",
        "advance events 4503599627370496",
    ]);
    let last = old.next("events");
    let export = old.export();

    let errors = new.run("sequence import -", &export, 2).err;

    new.run("sequence show events", "", 3);
    follow_hint(&errors);
    new.run("sequence import -", &export, 0);
    assert_eq!(new.export(), export);
    assert_eq!(new.next("events"), last + 1);
}

#[tokio::test]
async fn file_of_settings_is_repeatable_and_names_each_conflict() {
    let node = Fixture::start().await;
    let file = "sequence,at_least,start,cache,time_layout\np,unused,1000,50,\nevents,unused,,,js";
    assert_eq!(node.run("sequence import -", file, 0).err, "");
    assert_eq!(node.next("p"), 1_000);

    let again = node.run("sequence import -", file, 0);

    assert_eq!(again.out, "0 created, 0 advanced, 2 unchanged\n");
    assert_eq!(node.next("p"), 1_001, "the cached ids must not be skipped");
    let changed = file.replace(",50,", ",60,").replace("js", "tso");
    for file in [changed.clone(), changed.replace("unused", "999")] {
        let errors = node.run("sequence import -", &file, 4).err;
        assert!(
            errors.contains("cache is 50 in the cluster, not 60"),
            "{errors}"
        );
        assert!(
            errors.contains("time is js in the cluster, not tso"),
            "{errors}"
        );
    }
    let error = node.run("sequence create p --cache 50", "", 4).err;
    assert!(
        error.contains(": start is 1000 in the cluster, not 1\n"),
        "{error}"
    );
}

#[tokio::test]
async fn unrelated_time_and_state_columns_are_ignored_but_a_wrong_layout_or_state_is_not() {
    let node = Fixture::start().await;

    for (column, value) in [("time_layout", "jss"), ("highwater_state", "Retired")] {
        let list = format!("sequence,at_least,{column}\np,5,{value}");
        let error = node.run("sequence import -", &list, 2).err;
        assert!(error.contains(&format!("{column} of p is")), "{error}");
    }
    let list = "sequence,at_least,time,state\np,5,never,retired";
    let warnings = node.run("sequence import -", list, 0).err;

    assert_eq!(warnings.matches("is ignored").count(), 2, "{warnings}");
    assert_eq!(node.next("p"), 6);
}
