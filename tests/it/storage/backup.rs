//! Tests of `highwater backup`, which writes a complete file from any node or leaves no file.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;
use std::time::SystemTime;

use highwater::RangeCount;
use highwater_common::isolation::isolated_command;
use serde_json::Value;

use crate::support::backup::{run_restore, take_backup};
use crate::support::cli::highwater;
use crate::support::cluster::{self, send, three_nodes};
use crate::support::command::output_of;
use crate::support::files::copy_tree;
use crate::support::node::{
    Node, assert_fails_with, highwater_command, lease_photos, os_args, populated_data_dir,
    runtime_failure, serve_args, wait_until, wait_until_ready,
};
use crate::support::terminal::Terminal;

const PROGRAM: &str = env!("CARGO_BIN_EXE_highwater");

/// Returns the backup summary that `restore` prints when its required flags are missing.
fn restore_preview(file: &Path) -> Value {
    let file = file.to_str().unwrap();
    let output = highwater(&["restore", file, "--data-dir", "/nowhere", "--json"]);
    assert_eq!(output.exit, 2, "{}", output.err);
    serde_json::from_str(&output.out).unwrap()
}

/// Returns the name and high-water mark of each sequence in a backup.
fn marks(file: &Path) -> Vec<(String, Value)> {
    let restore_preview = restore_preview(file);
    let rows = restore_preview["sequences"].as_array().unwrap().iter();
    rows.map(|row| {
        (
            row["sequence"].as_str().unwrap().to_owned(),
            row["high"].clone(),
        )
    })
    .collect()
}

/// Starts a node, leases from it, and returns it with its URL.
async fn start_node_with_lease(directory: &Path) -> (Node, String) {
    let data_dir = directory.join("data");
    let node = Node::start(&directory.join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    lease_photos(std::slice::from_ref(&url)).await;
    (node, url)
}

/// Returns the sorted file names in `directory`.
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let name = |entry: fs::DirEntry| entry.file_name().into_string().unwrap();
    let mut names: Vec<String> = entries.map(|entry| name(entry.unwrap())).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_from_any_node_includes_all_acknowledged_grants() {
    let directory = tempfile::tempdir().unwrap();
    let files = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(cluster::WAIT_TIMEOUT).await.unwrap();
    let sequence = cluster::create_sequence(&cluster, "photos").await;
    let client = cluster::client(&cluster);
    for (id, url) in (1..).zip(cluster.urls()) {
        let grant = client
            .lease(&sequence, RangeCount::constant(100))
            .await
            .unwrap();
        let file = files.path().join(format!("{id}.backup"));

        let output = take_backup(&url, &file);

        assert_eq!(output["cluster"], grant.cluster());
        assert_eq!(output["epoch"], 1);
        assert!(
            grant.index() <= output["index"].as_u64().unwrap(),
            "{output}"
        );
        assert_eq!(output["bytes"], fs::metadata(&file).unwrap().len());
        let marks = marks(&file);
        assert_eq!(
            marks,
            [("photos".to_owned(), grant.last().into())],
            "node {id}, leader {leader}"
        );
    }
    assert_eq!(names(files.path()), ["1.backup", "2.backup", "3.backup"]);
}

// Its backup could miss grants that the other nodes have made since (I6, linearizable reads).
#[tokio::test(flavor = "multi_thread")]
async fn backup_fails_without_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    lease_photos(&cluster.urls()).await;
    cluster.kill(&[1, 2]).await.unwrap();
    let file = directory.path().join("photos.backup");
    let path = file.to_str().unwrap();
    let url = &cluster.urls()[2];

    let output = highwater(&["backup", path, "--url", url, "--timeout", "2s"]);

    assert_eq!(output.exit, 8, "{}", output.err);
    assert!(output.err.contains("no_leader"), "{}", output.err);
    assert!(!file.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_file_is_replaced_only_with_force() {
    let guard = tempfile::tempdir().unwrap();
    let (_node, url) = start_node_with_lease(guard.path()).await;
    let file = guard.path().join("photos.backup");
    fs::write(&file, "mine").unwrap();
    let path = file.to_str().unwrap();

    let refused = highwater(&["backup", path, "--url", &url]);
    let forced = highwater(&["backup", path, "--url", &url, "--force"]);

    assert_eq!(refused.exit, 4);
    assert_eq!(
        refused.err,
        format!(
            "highwater: {path} already exists\n  hint: choose another name, or overwrite it with --force\n"
        )
    );
    assert_eq!(forced.exit, 0, "{}", forced.err);
    assert!(
        forced
            .out
            .starts_with(&format!("{path}: 1 sequence of cluster ")),
        "{}",
        forced.out
    );
    assert_eq!(marks(&file), [("photos".to_owned(), 3.into())]);
}

/// Runs a bash script in `directory`, with the binary as `hw`.
fn shell(directory: &Path, url: &str, script: &str) -> Output {
    let mut bash = isolated_command("bash");
    let script = format!("hw() {{ '{PROGRAM}' \"$@\"; }}; {script}");
    bash.args(["-o", "pipefail", "-c", &script]);
    bash.env("HIGHWATER_URL", url);
    output_of(bash.current_dir(directory))
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_work_through_pipes() {
    let guard = tempfile::tempdir().unwrap();
    let (_node, url) = start_node_with_lease(guard.path()).await;
    let files = tempfile::tempdir().unwrap();
    let restore = "hw restore --advance-by 10 --old-cluster-is-stopped --data-dir";

    for (script, exit, text) in [
        (
            "hw backup - > piped".to_owned(),
            0,
            "standard output: 1 sequence of",
        ),
        (
            "hw backup - --json > piped".to_owned(),
            0,
            r#""sequences":1"#,
        ),
        (format!("hw backup - | {restore} one - >&2"), 0, " 14 "),
        (format!("{restore} two <(cat piped) >&2"), 0, " 14 "),
        (
            format!("head -c -1 piped | {restore} none -"),
            1,
            "standard input: the backup is corrupt",
        ),
        (
            format!("{restore} none - --floors - < piped"),
            2,
            "cannot both come from",
        ),
        (
            "hw backup - > /dev/full".to_owned(),
            1,
            "cannot write to standard output",
        ),
        // The pipe's reader has exited before the backup starts.
        (
            "exec > >(:); wait $!; hw backup -".to_owned(),
            1,
            "cannot write to standard output",
        ),
    ] {
        let output = shell(files.path(), &url, &script);

        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(exit), "{script}: {error}");
        assert!(error.contains(text), "{script}: {error}");
    }
    assert_eq!(names(files.path()), ["one", "piped", "two"]);
    assert_eq!(
        marks(&files.path().join("piped")),
        [("photos".to_owned(), 3.into())]
    );
}

#[test]
#[ignore = "needs script(1): run scripts/test-system"]
fn terminal_is_rejected_in_place_of_a_pipe() {
    let guard = tempfile::tempdir().unwrap();
    let directory = guard.path().display();
    for command in ["backup - --from-dir data", "restore - --data-dir data"] {
        let command = format!("cd {directory} && '{PROGRAM}' {command}");

        let (status, screen) = Terminal::run(&command, &[]).ended();

        assert_eq!(status.code(), Some(2), "{}", screen.lines);
        assert!(screen.lines.contains("a terminal"), "{}", screen.lines);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metric_reports_time_of_last_complete_backup() {
    let guard = tempfile::tempdir().unwrap();
    let (_node, url) = start_node_with_lease(guard.path()).await;
    let metric = async || {
        let url = format!("{url}/metrics");
        let accept = ["accept: application/openmetrics-text"];
        let text = send("GET", &url, "", &accept).await.text;
        let name = "highwater_last_backup_timestamp_seconds ";
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        value.unwrap().parse::<u64>().unwrap()
    };
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert_eq!(metric().await, 0);

    let before = now();
    take_backup(&url, &guard.path().join("photos.backup"));

    let taken = metric().await;
    assert!((before..=now()).contains(&taken), "{taken}");
}

/// Starts a stub server that sends `answer` in response to one request, and returns its URL.
fn start_one_shot_stub(answer: Vec<u8>) -> String {
    start_stub_with(move || answer)
}

/// Starts a server that calls `answer` once it has received a request.
fn start_stub_with(answer: impl FnOnce() -> Vec<u8> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            head.extend(byte);
        }
        stream.write_all(&answer()).unwrap();
    });
    format!("http://{address}")
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_download_leaves_existing_file_untouched() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let whole = guard.path().join("whole.backup");
    let from_dir = ["--from-dir", data_dir.to_str().unwrap()];
    let path = whole.to_str().unwrap();
    assert_eq!(
        highwater(&[&["backup", path], &from_dir[..]].concat()).exit,
        0
    );
    let bytes = fs::read(&whole).unwrap();
    let files = guard.path().join("files");
    fs::create_dir(&files).unwrap();
    let file = files.join("photos.backup");
    fs::write(&file, "mine").unwrap();
    let path = file.to_str().unwrap();
    let answer = |announced: usize, sent: usize| {
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {announced}\r\n\r\n");
        [head.as_bytes(), &bytes[..sent]].concat()
    };

    for (answer, exit, line) in [
        (answer(bytes.len(), 100), 8, "dropped the connection"),
        (answer(100, 100), 1, "corrupt or truncated"),
    ] {
        let url = start_one_shot_stub(answer.clone());
        let piped = highwater(&["backup", "-", "--url", &url, "--timeout", "1s"]);
        assert_eq!(
            (piped.exit, piped.out.as_str()),
            (exit, ""),
            "{}",
            piped.err
        );

        let url = start_one_shot_stub(answer);
        let output = highwater(&["backup", path, "--force", "--url", &url, "--timeout", "1s"]);

        assert_eq!(output.exit, exit, "{}", output.err);
        assert!(output.err.contains(line), "{}", output.err);
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
        assert_eq!(names(&files), ["photos.backup"]);
    }
}

/// Runs a node on `data_dir` for some leases and new sequences, and returns a backup.
async fn backup_after(data_dir: &Path, leases: usize, created: &[&str]) -> Vec<u8> {
    let node = Node::start(&data_dir.with_extension("log"), serve_args(data_dir));
    let url = wait_until_ready(data_dir).await;
    for _ in 0..leases {
        lease_photos(std::slice::from_ref(&url)).await;
    }
    for name in created {
        let sequence = format!("{url}/v1/sequences/{name}");
        assert_eq!(send("PUT", &sequence, "", &[]).await.status, 201);
    }
    let files = tempfile::tempdir().unwrap();
    take_backup(&url, &files.path().join("backup"));
    assert!(node.terminate().await.success());
    fs::read(files.path().join("backup")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_jobs_keep_the_later_backup_and_report_only_a_real_rollback() {
    let guard = tempfile::tempdir().unwrap();
    let path = |name: &str| guard.path().join(name);
    let first = backup_after(&path("data"), 1, &[]).await;
    copy_tree(&path("data"), &path("copy"));
    let second = backup_after(&path("data"), 1, &[]).await;
    let third = backup_after(&path("data"), 1, &[]).await;
    // This backup has more log entries than the second one, but a lower mark.
    let rolled_back = backup_after(&path("copy"), 0, &["a", "b", "c", "d", "e", "f"]).await;
    let foreign = backup_after(&path("other"), 1, &[]).await;

    // Columns: the file at the start, the backup that another job writes during the download, the
    // downloaded backup, the exit code, and the file at the end.
    let cases = [
        (Some(&first), &second, &third, 0, &third),
        (Some(&first), &second, &second, 0, &second),
        (Some(&first), &third, &second, 0, &third),
        (None, &third, &second, 0, &third),
        (Some(&second), &third, &first, 4, &third),
        (Some(&first), &second, &rolled_back, 4, &second),
        (None, &foreign, &second, 4, &foreign),
    ];
    for (case, (before, during, downloaded, exit, after)) in cases.into_iter().enumerate() {
        let files = tempfile::tempdir().unwrap();
        let file = files.path().join("latest.backup");
        if let Some(before) = before {
            fs::write(&file, before).unwrap();
        }
        let draft = path("draft");
        fs::write(&draft, during).unwrap();
        let length = downloaded.len();
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
        let answer = [head.as_bytes(), downloaded].concat();
        let target = file.clone();
        let url = start_stub_with(move || {
            fs::rename(draft, target).unwrap();
            answer
        });

        let output = highwater(&["backup", file.to_str().unwrap(), "--force", "--url", &url]);

        assert_eq!(output.exit, exit, "case {case}: {}", output.err);
        assert!(fs::read(&file).unwrap() == *after, "case {case}");
        assert_eq!(names(files.path()), ["latest.backup"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn force_replaces_the_backup_of_the_same_cluster_or_its_predecessor_but_no_other() {
    let guard = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let (node, url) = start_node_with_lease(guard.path()).await;
    let (_other_node, other_url) = start_node_with_lease(other.path()).await;
    let files = tempfile::tempdir().unwrap();
    let file = files.path().join("latest.backup");
    let force = |source: [&str; 2], exit| {
        let before = fs::read(&file).ok();
        let words = ["backup", file.to_str().unwrap(), "--force"];
        let output = highwater(&[&words[..], &source].concat());
        assert_eq!(output.exit, exit, "{source:?}: {}", output.err);
        assert_eq!(fs::read(&file).ok() == before, exit != 0, "{source:?}");
        assert_eq!(names(files.path()), ["latest.backup"]);
        output.err
    };

    force(["--url", &url], 0);
    lease_photos(std::slice::from_ref(&url)).await;
    force(["--url", &url], 0);
    let error = force(["--url", &other_url], 4);
    assert!(error.contains("move the file away"), "{error}");

    assert!(node.terminate().await.success());
    let restored = guard.path().join("restored");
    assert_eq!(run_restore(&file, &restored, &["--no-advance"]).exit, 0);
    force(["--from-dir", restored.to_str().unwrap()], 0);
    force(
        ["--from-dir", guard.path().join("data").to_str().unwrap()],
        4,
    );

    fs::rename(&file, guard.path().join("moved.backup")).unwrap();
    force(["--url", &other_url], 0);
    let corrupt = fs::read(guard.path().join("moved.backup")).unwrap();
    fs::write(&file, &corrupt[..100]).unwrap();
    force(["--url", &other_url], 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace: run scripts/test-system"]
async fn output_files_are_created_but_not_replaced_without_hard_links() {
    let guard = tempfile::tempdir().unwrap();
    let (_node, url) = start_node_with_lease(guard.path()).await;

    for errno in ["EPERM", "ENOSYS", "EOPNOTSUPP", "EIO"] {
        let files = tempfile::tempdir().unwrap();
        // A mounted bucket has neither hard links nor RENAME_NOREPLACE.
        let strace = format!(
            "-f -qq -o /dev/null -e inject=linkat:error={errno} -e inject=renameat2:error=EINVAL"
        );
        for (command, file) in [
            (format!("backup --url {url} --timeout 60s"), "new.backup"),
            ("token generate --out".to_owned(), "new.token"),
        ] {
            let run = || {
                let mut traced = isolated_command("strace");
                traced.args(strace.split(' ')).arg(PROGRAM);
                output_of(
                    traced
                        .args(command.split(' '))
                        .arg(file)
                        .current_dir(&files),
                )
            };

            let created = run();
            assert!(created.status.success(), "{errno}: {created:?}");
            let content = fs::read(files.path().join(file)).unwrap();
            assert!(!run().status.success(), "{errno}: {command}");
            assert_eq!(fs::read(files.path().join(file)).unwrap(), content);
        }
        assert_eq!(names(files.path()), ["new.backup", "new.token"]);
        assert_eq!(marks(&files.path().join("new.backup")).len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_rejects_corrupt_or_newer_backup() {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = populated_data_dir(guard.path(), "data").await;
    let file = guard.path().join("photos.backup");
    let path = file.to_str().unwrap();
    let arguments = ["backup", path, "--from-dir", data_dir.to_str().unwrap()];
    assert_eq!(highwater(&arguments).exit, 0);
    let bytes = fs::read(&file).unwrap();
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 8;
    let mut later = bytes[..bytes.len() - 32].to_vec();
    later[7] = u8::MAX;
    later.extend(blake3::hash(&later).as_bytes());
    let damaged = "the backup is corrupt or truncated (checksum mismatch); use another backup";
    let restored = guard.path().join("restored");

    for (content, line) in [
        (flipped, damaged),
        (bytes[..bytes.len() - 1].to_vec(), damaged),
        (
            Vec::new(),
            "the input is empty; check that the command that wrote it succeeded and had data",
        ),
        (
            later,
            "the backup was written by a newer version of highwater; use that version",
        ),
        (
            b"CREATE SEQUENCE photos START 1 INCREMENT 1;".to_vec(),
            "not a Highwater backup, or its header is corrupt",
        ),
    ] {
        fs::write(&file, content).unwrap();
        let command = |more: &[&str]| {
            let target = restored.to_str().unwrap();
            let arguments = os_args(&["restore", path, "--data-dir", target, "--no-advance"]);
            highwater_command(
                arguments
                    .into_iter()
                    .chain(os_args(&["--old-cluster-is-stopped"]))
                    .chain(os_args(more)),
            )
        };

        assert_fails_with(
            command,
            &runtime_failure("invalid_backup", format!("{path}: {line}")),
        )
        .await;

        assert!(!restored.exists(), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_does_not_grow_with_idempotency_keys() {
    let guard = tempfile::tempdir().unwrap();
    let (_node, url) = start_node_with_lease(guard.path()).await;
    let bytes = |name: &str| {
        take_backup(&url, &guard.path().join(name))["bytes"]
            .as_u64()
            .unwrap()
    };
    let before = bytes("before");
    for number in 0..20 {
        let leases = format!("{url}/v1/sequences/photos/leases");
        let key = format!("Idempotency-Key: {number}");
        assert_eq!(send("POST", &leases, "", &[&key]).await.status, 201);
    }

    let after = bytes("after");

    // A backup excludes idempotency keys and session replies. It may grow by the usage rate of the
    // one sequence that was leased from.
    assert!(after - before < 64, "{before} {after}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_suggests_advance_from_usage_rate_in_backup() {
    let guard = tempfile::tempdir().unwrap();
    let (_node, url) = start_node_with_lease(guard.path()).await;
    let file = guard.path().join("photos.backup");
    let largest = format!("{url}/v1/sequences/photos/leases?count=1000000");
    let photos = format!("{url}/v1/sequences/photos");

    // A node has no usage rate during its first second.
    wait_until("the backup has usage rates", async || {
        assert_eq!(send("POST", &largest, "", &[]).await.status, 201);
        let path = file.to_str().unwrap();
        let output = highwater(&["backup", path, "--force", "--url", &url]);
        assert_eq!(output.exit, 0, "{}", output.err);
        !restore_preview(&file)["window_seconds"].is_null()
    })
    .await;

    // With one id left, only the rate can lead to a larger suggestion.
    let high = send("GET", &photos, "", &[]).await.json()["high"].as_u64();
    let narrow = format!("{{\"max_value\":{}}}", high.unwrap() + 1);
    assert_eq!(send("PATCH", &photos, &narrow, &[]).await.status, 200);
    fs::remove_file(&file).unwrap();
    take_backup(&url, &file);
    wait_until(
        "the suggested advance grows with the backup's age",
        async || {
            restore_preview(&file)["sequences"][0]["suggested_advance"]
                .as_u64()
                .unwrap()
                > 1_000_000
        },
    )
    .await;
}
