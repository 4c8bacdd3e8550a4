//! Golden tests of the CLI: the help of every subcommand, and the exact output of typical commands.
//!
//! The expected texts are files in the `golden` directory. Set `HIGHWATER_TEST_GOLDEN=write` to
//! regenerate them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use highwater::chaos::ClaimedPort;
use serde_json::Value;

use crate::support::cli::{CliOutput, highwater};
use crate::support::node::{Node, highwater_command, run_to_exit, serve_args, wait_until_ready};

/// Maximum width of a help line.
const COLUMNS: usize = 80;

fn folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden");
    folder.join(name)
}

/// Compares `text` with its golden file, or rewrites the file. Ignores trailing whitespace on each
/// line.
fn assert_golden(name: &str, text: &str) {
    let lines = text.lines().map(|line| format!("{}\n", line.trim_end()));
    let path = folder(name);
    let text = lines.collect::<String>();
    if std::env::var_os("HIGHWATER_TEST_GOLDEN").is_some_and(|value| value == "write") {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, &text).unwrap();
        return;
    }
    let golden = fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(text, golden, "the output differs from {}", path.display());
}

/// Returns the subcommands that a help text lists.
pub(super) fn subcommands(help: &str) -> Vec<String> {
    let groups = help.split("\n\n").filter(|it| it.starts_with("Commands"));
    let lines = groups.flat_map(|group| group.lines().skip(1));
    // Continuation lines are indented further.
    let named = lines.filter(|line| !line.starts_with("   "));
    let names = named.filter_map(|line| line.split_whitespace().next());
    names
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

#[test]
fn help_matches_golden_has_examples_and_fits_80_columns() {
    let mut open = vec![Vec::new()];
    let mut files = BTreeSet::new();
    while let Some(verb) = open.pop() {
        let arguments: Vec<&str> = verb.iter().map(String::as_str).chain(["--help"]).collect();
        let CliOutput { exit, out, err } = highwater(&arguments);

        assert_eq!((exit, err.as_str()), (0, ""), "{verb:?}");
        assert!(out.contains("\nExamples:\n  "), "{verb:?} has no examples");
        let wide = out.lines().find(|line| line.chars().count() > COLUMNS);
        assert_eq!(wide, None, "{verb:?}");
        let name = if verb.is_empty() {
            "highwater".to_owned()
        } else {
            verb.join("-")
        };
        let file = format!("{name}.txt");
        assert_golden(&format!("help/{file}"), &out);
        files.insert(file);
        open.extend(
            subcommands(&out)
                .into_iter()
                .map(|name| [&verb[..], &[name]].concat()),
        );
    }

    assert!(files.len() > 20, "too few subcommands found: {files:?}");
    let there = fs::read_dir(folder("help")).unwrap();
    let there = there.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let there: BTreeSet<String> = there.collect();
    assert_eq!(there, files, "each golden file belongs to a subcommand");
}

/// A single node, and a transcript of the commands run against it.
struct Shell {
    directory: tempfile::TempDir,
    _node: Node,
    /// Values that differ between runs, each with its placeholder.
    masks: Vec<(String, &'static str)>,
    url: String,
    transcript: String,
}

/// JSON fields with measurements, which appear only after a node has run for a while.
const REMOVED_FIELDS: [&str; 9] = [
    "sync_ms",
    "uptime_seconds",
    "grants_per_second",
    "ids_per_second",
    "refusals_per_second",
    "p50_ms",
    "p99_ms",
    "exhausted_in_seconds",
    "estimates_pending",
];

/// JSON fields whose numeric values are irrelevant here.
const MASKED_FIELDS: [&str; 9] = [
    "index",
    "match_index",
    "applied_index",
    "log_entries",
    "log_bytes",
    "log_bytes_appended",
    "bytes",
    "taken_ms",
    "term",
];

impl Shell {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
        let url = wait_until_ready(&data_dir).await;
        let mut shell = Self {
            masks: Vec::new(),
            transcript: String::new(),
            _node: node,
            directory,
            url,
        };
        let output = shell.run("cluster status --json").await;
        let cluster: Value = serde_json::from_str(&output.out).unwrap();
        let member = &cluster["members"][0];
        let mut mask = |value: &Value, mask| {
            let text = value.as_str().unwrap().to_owned();
            shell.masks.push((text, mask));
        };
        // The placeholders are as wide as the values, because cell widths determine table layout.
        mask(&member["api"], "127.0.0.1:_API_");
        mask(&member["peer"], "127.0.0.1:_PEER");
        mask(&cluster["cluster"], "_CLUSTER_");
        mask(&member["incarnation"], "_INCARNATION_");
        shell
            .masks
            .push((env!("CARGO_PKG_VERSION").to_owned(), "_VERSION_"));
        shell
    }

    async fn run(&self, words: &str) -> CliOutput {
        let mut command = highwater_command(words.split(' '));
        command
            .current_dir(self.directory.path())
            .env("HIGHWATER_URL", &self.url);
        let output = run_to_exit(command).await;
        CliOutput {
            exit: output.status.code().unwrap(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Runs these commands and appends their output to the transcript. Lines of standard error
    /// start with `! `.
    async fn record(&mut self, commands: &[&str]) {
        for words in commands {
            let CliOutput { exit, out, err } = self.run(words).await;
            let mut text = format!("$ highwater {words}\n{out}");
            for line in err.lines() {
                text.push_str(&format!("! {line}\n"));
            }
            if exit != 0 {
                text.push_str(&format!("exit code {exit}\n"));
            }
            let text = self.masked(&text);
            self.transcript.push_str(&format!("{text}\n"));
        }
    }

    fn masked(&self, text: &str) -> String {
        let masks = self.masks.iter();
        let mut text = masks.fold(text.to_owned(), |text, (value, mask)| {
            text.replace(value, mask)
        });
        for field in MASKED_FIELDS {
            text = mask_digits(&text, &format!("\"{field}\":"));
        }
        for field in REMOVED_FIELDS {
            text = remove_field(&text, &format!(",\"{field}\":"));
        }
        if let Some((before, rates)) = text.split_once(",\"rates\":[") {
            text = format!("{before}{}", rates.split_once(']').unwrap().1);
        }
        text = mask_quoted(&text, "\"state_hash\":\"");
        mask_digits(&text, "failed after ").replace("_ attempt in", "_ attempts in")
    }

    fn assert_golden(&self, name: &str) {
        assert_golden(name, &self.transcript);
    }
}

/// Removes each occurrence of `field`, with the scalar that follows it.
fn remove_field(text: &str, field: &str) -> String {
    let mut parts = text.split(field);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let end = part.find([',', '}']).unwrap();
        format!("{text}{}", &part[end..])
    })
}

/// Replaces the digits after each occurrence of `before` with `_`.
fn mask_digits(text: &str, before: &str) -> String {
    let mut parts = text.split(before);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_digit());
        let mask = if rest == part { "" } else { "_" };
        format!("{text}{before}{mask}{rest}")
    })
}

/// Replaces the text between each occurrence of `before` and the next quote with `_`.
fn mask_quoted(text: &str, before: &str) -> String {
    let mut parts = text.split(before);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let (_, rest) = part.split_once('"').unwrap();
        format!("{text}{before}_\"{rest}")
    })
}

#[tokio::test]
async fn sequence_commands_match_golden() {
    let mut shell = Shell::start().await;

    shell
        .record(&[
            "sequence list",
            "sequence create photos --max-value 100",
            "sequence create photos --max-value 100",
            "sequence create photos",
            "sequence create even --start 2 --increment 2 --json",
            "lease photos",
            "lease photos 3",
            "lease photos 3 --json",
            "lease photos 3 --key order-17",
            "lease photos 4 --key order-17",
            "lease photos 1000",
            "lease albums",
            "lease albums --json",
            "next even 3",
            "next even 2 --json",
            "sequence show photos",
            "sequence show photos --json",
            "sequence list",
            "sequence list --json --limit 1",
            "sequence alter photos --max-value 5",
            "sequence alter photos --max-value 200",
            "sequence advance photos 50 --dry-run",
            "sequence advance photos 50",
            "sequence advance photos 50 --json",
            "sequence retire even",
            "next even",
        ])
        .await;

    shell.assert_golden("sequences.txt");
}

#[tokio::test]
async fn cluster_commands_match_golden() {
    let mut shell = Shell::start().await;

    shell
        .record(&[
            "wait --ready",
            "wait --ready --json",
            "wait --ready --members 3 --timeout 1s",
            "cluster status",
            "cluster status --json",
            "cluster status --can-stop 1",
            "cluster status --can-stop 1 --json",
            "cluster status --can-stop 2",
            "member list",
            "member list --json",
            "member remove 1",
            "member promote 2",
            "member promote 1 --json",
            "member add --timeout 1s",
        ])
        .await;

    shell.assert_golden("cluster.txt");
}

#[tokio::test]
async fn file_commands_match_golden() {
    let mut shell = Shell::start().await;
    let write = |name: &str, text: &str| {
        fs::write(shell.directory.path().join(name), text).unwrap();
    };
    write("marks.csv", "sequence,at_least\nphotos,5000\nalbums,7\n");
    write("bad.csv", "sequence,at_least\nphotos,many\n");
    write("high.csv", "sequence,at_least\nphotos,6000\nvideos,7\n");
    let lease = |worker: &str| {
        format!(
            "{{\"v\":1,\"worker\":\"{worker}\",\"node\":2,\"sequence\":\"photos\",\"count\":3,\"key\":null,\"sent_ns\":1,\
             \"received_ns\":2,\"outcome\":\"granted\",\"first\":1,\"last\":3,\"increment\":1}}\n"
        )
    };
    write("good.ndjson", &lease("w1"));
    write("twice.ndjson", &(lease("w1") + &lease("w2")));

    shell
        .record(&[
            "sequence import marks.csv --dry-run",
            "sequence import marks.csv",
            "sequence import marks.csv --json",
            "sequence import bad.csv",
            "sequence import nothing.csv",
            "sequence check marks.csv",
            "sequence check high.csv",
            "sequence check high.csv --json",
            "backup photos.backup",
            "backup photos.backup",
            "backup photos.backup --force --json",
            "restore nothing.backup --data-dir restored",
            "inspect nothing",
            "verify good.ndjson",
            "verify good.ndjson --json",
            "verify twice.ndjson",
            "verify bad.csv",
        ])
        .await;

    shell.assert_golden("files.txt");
}

#[tokio::test]
async fn errors_match_golden() {
    let mut shell = Shell::start().await;
    let nobody = ClaimedPort::claim(1).unwrap().remove(0);
    let nobody = format!("http://{}", nobody.address());
    let lease = |more: &str| format!("lease photos --timeout 1s --url {nobody}{more}");
    let wait = format!("wait --ready --timeout 1s --url {nobody}");
    shell
        .masks
        .push((nobody.clone(), "http://127.0.0.1:NOBODY"));

    shell
        .record(&[
            &lease(""),
            &lease(" --json"),
            &wait,
            "leese photos",
            "leese photos --json",
            "lease",
            "lease photos 0",
            "lease pho/tos",
            "lease photos --timeout 5",
            "lease photos --timeout 1h",
            "lease photos --url ftp://127.0.0.1:7101",
            "lease photos --urk 127.0.0.1:7101",
            "sequence",
            "sequence create photos --max-value many",
            "serve --nod 1",
            "serve --heartbeat-ms 5 --data-dir none",
            "verify",
            "errors",
            "errors exhausted",
            "errors exhausted --json",
            "errors exausted",
        ])
        .await;

    shell.assert_golden("errors.txt");
}
