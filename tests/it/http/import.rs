//! Tests of importing high-water marks from other counters in bulk: `POST /v1/sequences`,
//! `highwater sequence import` and `highwater sequence check`.

use std::fmt::Write as _;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

use highwater::chaos::{FlowFault, LocalCluster, Proxy};
use highwater::client::ClientError;
use highwater::wire::{ImportBody, ImportResult};
use highwater::{IMPORT_PARTS_MAX, NAME_LENGTH_MAX, RangeCount, SequenceName};
use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::cli::{CliOutput, highwater, highwater_with_stdin};
use crate::support::client::client_builder;
use crate::support::cluster::{
    WAIT_TIMEOUT, client, follower_url, send, three_nodes, wait_for_convergence,
    wait_for_leader_change,
};
use crate::support::node::{highwater_command, wait_until};
use crate::support::terminal_output::capture_terminal_output;

/// Number of sequences in a large migration.
const LARGE_IMPORT: usize = 10_000;

/// Number of sequences in an import during which a node is killed.
const INTERRUPTED_IMPORT: usize = 4_000;

/// A three-node cluster and a directory for import files.
struct Fixture {
    cluster: LocalCluster,
    directory: tempfile::TempDir,
    url: String,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = three_nodes(directory.path()).await;
        let url = follower_url(&mut cluster).await;
        Self {
            cluster,
            directory,
            url,
        }
    }

    fn list(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Runs a `highwater sequence` subcommand on an import file, with further arguments.
    fn run(&self, verb: &str, list: &Path, more: &[&str]) -> CliOutput {
        let list = list.to_str().unwrap();
        let words = ["sequence", verb, list, "--url", &self.url];
        highwater(&[&words[..], more].concat())
    }

    /// Runs a `highwater sequence` subcommand with `--json`, and returns its exit code and output.
    fn json(&self, verb: &str, list: &Path) -> (i32, Value) {
        let output = self.run(verb, list, &["--json"]);
        let json = serde_json::from_str(&output.out);
        (
            output.exit,
            json.unwrap_or_else(|_| panic!("{}", output.err)),
        )
    }

    async fn high(&self, name: &str) -> Value {
        let shown = send("GET", &format!("{}/v1/sequences/{name}", self.url), "", &[]).await;
        shown.json()["high"].clone()
    }

    async fn import(&self, body: &Value) -> crate::support::cluster::HttpResponse {
        let path = format!("{}/v1/sequences", self.url);
        send("POST", &path, &body.to_string(), &[]).await
    }
}

/// Returns a CSV file of `count` sequences, each with a different mark.
fn generate_csv(count: usize) -> String {
    let mut text = "sequence,at_least\n".to_owned();
    for number in 0..count {
        writeln!(text, "{},{}", sequence_name(number), mark(number)).unwrap();
    }
    text
}

fn sequence_name(number: usize) -> String {
    format!("import.{number:05}")
}

fn mark(number: usize) -> u64 {
    1_000 + u64::try_from(number).unwrap()
}

/// Returns an import report's totals: created, advanced, unchanged and refused.
fn counts(report: &Value) -> [u64; 4] {
    ["created", "advanced", "unchanged", "refused"].map(|field| report[field].as_u64().unwrap())
}

#[tokio::test]
#[ignore = "tests load: run scripts/test-release"]
async fn large_import_succeeds_and_is_idempotent() {
    let fixture = Fixture::start().await;
    let list = fixture.list("many.csv", &generate_csv(LARGE_IMPORT));

    let dry = fixture.run("import", &list, &["--dry-run"]);
    let first = fixture.run("import", &list, &[]);
    let before = wait_for_convergence(&fixture.url).await;
    let (exit, again) = fixture.json("import", &list);
    let (checked, report) = fixture.json("check", &list);

    assert_eq!((dry.exit, first.exit, exit, checked), (0, 0, 0, 0));
    let output = "10000 created, 0 advanced, 0 unchanged\n";
    assert_eq!((dry.out.as_str(), first.out.as_str()), (output, output));
    let mut preview = "dry run: nothing was changed\n".to_owned();
    for number in 0..LARGE_IMPORT {
        let name = sequence_name(number);
        writeln!(preview, "would create {name} with mark {}", mark(number)).unwrap();
    }
    assert_eq!(dry.err, preview);
    assert_eq!(first.err, "");
    assert_eq!(counts(&again), [0, 0, 10_000, 0]);
    assert_eq!(again["changed"], json!(false));
    let line = &again["sequences"][9_999];
    assert_eq!(
        *line,
        json!({
            "file": list.to_str(), "line": 10_001, "sequence": sequence_name(9_999), "result": "unchanged",
            "changed": false, "previous": 10_999, "high": 10_999
        })
    );
    assert_eq!(report, json!({"checked": 10_000, "findings": []}));
    assert_ne!(
        wait_for_convergence(&fixture.url).await,
        before,
        "the repeated import must change the state hash"
    );
    let granted = client(&fixture.cluster)
        .lease(&sequence_name(77).parse().unwrap(), RangeCount::ONE)
        .await
        .unwrap();
    assert_eq!(granted.first(), mark(77) + 1);
}

#[tokio::test]
async fn marks_only_advance_and_rejections_name_their_line() {
    let fixture = Fixture::start().await;
    let first = fixture.list(
        "first.csv",
        "sequence,at_least,start,increment,max_value\np,50,,,\nodd,501,1,2,\nwide,18446744073709551614,1,1,18446744073709551615\ngone,5,,,\nsmall,5,,,10\n",
    );
    let second = fixture.list(
        "second.csv",
        "sequence,at_least,start,increment\np,40,,\nodd,601,2,2\nwide,18446744073709551615,,\ngone,6,,\nsmall,11,,\nnew,9,,\np,60,,\n",
    );

    let created = fixture.run("import", &first, &[]);
    let retired = highwater(&["sequence", "retire", "gone", "--url", &fixture.url]);
    let partly = fixture.run("import", &second, &[]);
    let (exit, again) = fixture.json("import", &second);

    assert_eq!((created.exit, retired.exit), (0, 0), "{}", created.err);
    assert_eq!(partly.exit, 4);
    let at = |line: u8| format!("{}:{line}", second.display());
    let stop = "stop its clients until this line is imported";
    let refused = [
        format!(
            "{}: warning: p also appears on line 2; both lines set the same sequence, and the \
             higher mark (60) is kept",
            at(8)
        ),
        format!(
            "{}: odd: the sequence already exists with different settings: start is 1 in the \
             cluster, not 2 (sequence_exists)",
            at(3)
        ),
        format!("{}: gone: the sequence is retired (retired)", at(5)),
        format!(
            "{}: small: cannot advance to 11: max_value is 10 (above_max_value)",
            at(6)
        ),
        format!("{}: warning: gone is still below 6; {stop}", at(5)),
        format!("{}: warning: small is still below 11; {stop}", at(6)),
    ];
    let (hints, errors): (Vec<_>, Vec<_>) = partly
        .err
        .lines()
        .partition(|line| line.starts_with("  hint: "));
    assert_eq!(errors, refused);
    assert!(hints[1].contains("`highwater errors retired`"), "{hints:?}");
    assert_eq!(
        partly.out,
        "1 created, 2 advanced, 1 unchanged, 3 refused: correct the rejected lines and repeat the \
         import\n"
    );
    // Accepted lines stay imported, and a second run changes nothing.
    assert_eq!((exit, counts(&again)), (4, [0, 0, 4, 3]));
    let results = again["sequences"].as_array().unwrap().iter();
    let codes: Vec<&Value> = results.map(|line| &line["problem"]["code"]).collect();
    let code = |text: &str| json!(text);
    assert_eq!(
        codes,
        [
            &Value::Null,
            &code("sequence_exists"),
            &Value::Null,
            &code("retired"),
            &code("above_max_value"),
            &Value::Null,
            &Value::Null,
        ]
    );
    assert_eq!(fixture.high("p").await, json!(60));
    assert_eq!(fixture.high("odd").await, json!(601));
    assert_eq!(fixture.high("wide").await, json!("18446744073709551615"));
    assert_eq!(fixture.high("gone").await, json!(5));
    assert_eq!(fixture.high("small").await, json!(5));
}

#[tokio::test]
async fn file_with_invalid_line_imports_nothing() {
    let fixture = Fixture::start().await;
    let bad = fixture.list("bad.csv", "sequence,at_least\np,1\nq,x\nr/s,1\n");
    let printed = fixture.run("import", &bad, &[]);
    let json = fixture.run("import", &bad, &["--json"]);
    let missing = fixture.run("import", Path::new("/nonexistent/list"), &[]);
    let folder = fixture.run("check", fixture.directory.path(), &[]);

    let place = format!("{}:3", bad.display());
    let what = format!("{place}: invalid list of marks (2 invalid lines)");
    let why = "at_least of q is \"x\", which is not an integer";
    let hint = "write an integer from 0 to 18446744073709551615";
    assert_eq!((printed.exit, printed.out.as_str()), (2, ""));
    let output = format!("highwater: {what}\n  cause: {why}\n  hint: {hint}\n");
    assert_eq!(printed.err, output);
    let error: Value = serde_json::from_str(&json.err).unwrap();
    let text = format!("{what}: {why}; {hint}");
    assert_eq!(
        error,
        json!({"error": {
            "code": "invalid_list", "exit": 2, "outcome": null, "text": text, "what": what, "why": why, "hint": hint,
        }})
    );
    assert_eq!(missing.exit, 2);
    assert_eq!(
        missing.err,
        "highwater: cannot open /nonexistent/list\n  cause: No such file or directory (os error \
         2)\n"
    );
    assert_eq!(folder.exit, 2);
    let directory = fixture.directory.path().display();
    let unreadable = format!("cannot read {directory}\n  cause: Is a directory");
    assert!(folder.err.contains(&unreadable), "{}", folder.err);
    assert_eq!(fixture.high("p").await, Value::Null);
}

// An error that only the server detects is also reported with its line. Earlier requests stay
// applied.
#[tokio::test]
async fn server_side_rejection_names_its_line() {
    let fixture = Fixture::start().await;
    let mut text = generate_csv(300)
        .replace('\n', ",\n")
        .replace("at_least,", "at_least,cache");
    text.push_str("cached,5,4294967296\n");
    let list = fixture.list("list.csv", &text);

    let output = fixture.run("import", &list, &[]);

    assert_eq!((output.exit, output.out.as_str()), (2, ""));
    let line = format!(
        "highwater: {}:302: cached: the request was rejected and not applied\n  cause: at position 44: \
         cache is out of range: expected 0 to 2^32 - 1\n  hint: \
         correct this line and rerun the import (256 already imported)\n",
        list.display()
    );
    assert_eq!(output.err, line);
    assert_eq!(fixture.high(&sequence_name(255)).await, json!(mark(255)));
    // The rejected request changed nothing (I5).
    assert_eq!(fixture.high(&sequence_name(256)).await, Value::Null);
}

#[tokio::test]
async fn accepts_all_formats_multiple_files_and_stdin() {
    let fixture = Fixture::start().await;
    // Both servers of an odd/even pair map to one sequence, and the higher mark wins.
    let odd = fixture.list("odd.tsv", "sequence\tat_least\nphotos\t72157623227190423\n");
    let even = fixture.list(
        "even.json",
        "[{\"sequence\":\"photos\",\"at_least\":\"72157623227190426\"}]",
    );
    let lines = "{\"sequence\":\"albums\",\"at_least\":7,\"max_lease\":10}\n{\"sequence\":\"albums\",\"at_least\":6}\n";
    let url = &fixture.url;
    let wide = "sequence,at_least,max_value\nphotos,0,18446744073709551615\n";

    let made = highwater_with_stdin(&["sequence", "import", "-", "--url", url], wide);
    let pair = highwater(&[
        "sequence",
        "import",
        odd.to_str().unwrap(),
        even.to_str().unwrap(),
        "--url",
        url,
    ]);
    let read = highwater_with_stdin(&["sequence", "import", "-", "--url", url], lines);

    assert_eq!((made.exit, pair.exit, read.exit), (0, 0, 0), "{}", pair.err);
    assert_eq!(pair.err, "");
    assert_eq!(pair.out, "0 created, 2 advanced, 0 unchanged\n");
    assert_eq!(read.out, "1 created, 0 advanced, 1 unchanged\n");
    assert_eq!(fixture.high("photos").await, json!("72157623227190426"));
    assert_eq!(fixture.high("albums").await, json!(7));
}

#[tokio::test]
async fn check_lists_values_above_marks_and_exits_10() {
    let fixture = Fixture::start().await;
    let marks = fixture.list(
        "marks.csv",
        "sequence,at_least\na,50\nb,60\nwide,9007199254740993\nold,5\n",
    );
    let values = fixture.list(
        "values.csv",
        "sequence,at_least\na,50\nb,61\nnone,5\nwide,9007199254740994\nfresh,0\nfresh,1\nold,5\nnone,4\n",
    );
    highwater(&[
        "sequence",
        "create",
        "wide",
        "--max-value",
        "18446744073709551615",
        "--url",
        &fixture.url,
    ]);
    highwater(&["sequence", "create", "fresh", "--url", &fixture.url]);
    assert_eq!(fixture.run("import", &marks, &[]).exit, 0);

    // A retired sequence keeps its mark, which covers its past grants.
    highwater(&["sequence", "retire", "old", "--url", &fixture.url]);

    let well = fixture.run("check", &marks, &[]);
    let text = fixture.run("check", &values, &[]);
    let (exit, json) = fixture.json("check", &values);

    assert_eq!(
        (well.exit, well.out.as_str()),
        (0, "4 checked: no value is above its sequence's mark\n")
    );
    assert_eq!((text.exit, exit), (10, 10));
    let at = |line: u8| format!("{}:{line}", values.display());
    let rows: Vec<Vec<&str>> = text
        .out
        .lines()
        .map(|row| {
            row.split("  ")
                .filter(|cell| !cell.is_empty())
                .map(str::trim)
                .collect()
        })
        .collect();
    assert_eq!(
        rows,
        [
            ["LINE", "SEQUENCE", "VALUE", "HIGH", "FINDING"],
            [&at(3), "b", "61", "60", "above the mark"],
            [&at(4), "none", "5", "-", "no such sequence"],
            [
                &at(5),
                "wide",
                "9007199254740994",
                "9007199254740993",
                "above the mark"
            ],
            [&at(7), "fresh", "1", "-", "above the mark"],
            [&at(9), "none", "4", "-", "no such sequence"],
        ]
    );
    assert_eq!(json["checked"], json!(8));
    assert_eq!(
        json["findings"][2],
        json!({
            "file": values.to_str(), "line": 5, "sequence": "wide", "at_least": "9007199254740994",
            "high": "9007199254740993", "finding": "above_high"
        })
    );
    assert_eq!(json["findings"][1]["finding"], json!("unknown_sequence"));
    assert_eq!(fixture.high("none").await, Value::Null);
}

/// Runs a large import through a proxy to the leader, and kills the leader partway through. `more`
/// lists further node URLs for the CLI.
async fn import_and_kill(fixture: &mut Fixture, more: &[String]) -> (PathBuf, Output) {
    let list = fixture.list("many.csv", &generate_csv(INTERRUPTED_IMPORT));
    let leader = fixture.cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let at = usize::try_from(leader - 1).unwrap();
    let api = fixture.cluster.urls()[at].clone();
    let proxy = Proxy::start(api.trim_start_matches("http://").parse().unwrap())
        .await
        .unwrap();
    // Throttle so that the import is still running when the leader is killed. Each response is
    // about 16 KB.
    let bytes_per_second = NonZeroU64::new(64 * 1024).unwrap();
    let throttle = FlowFault::Throttle { bytes_per_second };
    proxy.link().answers.set(throttle);
    let urls = [&[proxy.url()], more].concat().join(",");
    let words = ["sequence", "import", list.to_str().unwrap(), "--url", &urls];
    let import = highwater_command(words).spawn().unwrap();
    let some = format!("{}/v1/sequences/{}", fixture.url, sequence_name(300));
    wait_until("the import has started", async || {
        send("GET", &some, "", &[]).await.status == 200
    })
    .await;

    proxy.link().set(FlowFault::Hold);
    fixture.cluster.kill(&[leader]).await.unwrap();
    proxy.link().set(FlowFault::Cut);
    wait_for_leader_change(&mut fixture.cluster, leader).await;

    let ended = tokio::time::timeout(WAIT_TIMEOUT, import.wait_with_output());
    (list, ended.await.unwrap().unwrap())
}

#[tokio::test]
#[ignore = "slow: run scripts/test-faults"]
async fn interrupted_import_reports_progress_and_completes_on_rerun() {
    let mut fixture = Fixture::start().await;

    let (list, cut_off) = import_and_kill(&mut fixture, &[]).await;
    let (exit, again) = fixture.json("import", &list);

    let stderr = String::from_utf8(cut_off.stderr).unwrap();
    assert_eq!(cut_off.status.code(), Some(7), "{stderr}");
    let (place, rest) = stderr.split_once(": import.").unwrap();
    let line: usize = place.rsplit_once(':').unwrap().1.parse().unwrap();
    let done = line - 2;
    assert_eq!(done % IMPORT_PARTS_MAX, 0, "{stderr}");
    assert!((256..INTERRUPTED_IMPORT).contains(&done), "{stderr}");
    assert!(rest.contains(": the outcome is unknown"), "{stderr}");
    let stays = format!("rerun the import ({done} already imported)");
    assert!(rest.contains(&stays), "{stderr}");
    let [created, advanced, unchanged, refused] = counts(&again);
    assert_eq!((exit, advanced, refused), (0, 0, 0));
    assert_eq!(created + unchanged, 4_000);
    assert!(
        u64::try_from(done).unwrap() <= unchanged,
        "every line reported as imported must be stored"
    );
    assert_eq!(fixture.run("check", &list, &[]).exit, 0);
}

#[tokio::test]
async fn import_fails_over_to_another_node() {
    let mut fixture = Fixture::start().await;
    let others = fixture.cluster.urls();

    let (list, ended) = import_and_kill(&mut fixture, &others).await;

    let stderr = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(0), "{stderr}");
    assert_eq!(fixture.run("check", &list, &[]).exit, 0);
    let (_, again) = fixture.json("import", &list);
    assert_eq!(counts(&again), [0, 0, 4_000, 0]);
}

#[tokio::test]
async fn progress_is_shown_only_on_terminal() {
    let fixture = Fixture::start().await;
    let list = fixture.list("list.csv", &generate_csv(1_000));
    let node = fixture.url.trim_start_matches("http://").parse().unwrap();
    let proxy = Proxy::start(node).await.unwrap();
    // Make the import take several seconds, because progress is printed once per second.
    let bytes_per_second = NonZeroU64::new(32 * 1024).unwrap();
    proxy
        .link()
        .answers
        .set(FlowFault::Throttle { bytes_per_second });
    let binary = env!("CARGO_BIN_EXE_highwater");
    let mut command = isolated_command(binary);
    command.args(["sequence", "import", "--url", &proxy.url()]);
    command.arg(&list).env("TERM", "xterm");

    let (output, status) = capture_terminal_output(command).await;
    let unwatched = fixture.run("import", &list, &[]);

    assert!(status.success(), "{output}");
    assert!(output.contains(" of 1000\r\n"), "{output}");
    assert!(
        output.ends_with("1000 created, 0 advanced, 0 unchanged\r\n"),
        "{output}"
    );
    assert_eq!((unwatched.exit, unwatched.err.as_str()), (0, ""));
}

// If creation and advance were separate commands, a worker could lease between them.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_leases_start_above_imported_mark() {
    let fixture = Fixture::start().await;
    let names: Vec<SequenceName> = (0..40)
        .map(|at| sequence_name(at).parse().unwrap())
        .collect();
    let mut workers = JoinSet::new();
    for (name, url) in names
        .iter()
        .cloned()
        .zip(fixture.cluster.urls().iter().cycle())
    {
        // A client with several nodes abandons a slow attempt, whose outcome is then unknown.
        let client = client_builder([url]).build().unwrap();
        workers.spawn(async move {
            let deadline = Instant::now() + WAIT_TIMEOUT;
            loop {
                assert!(Instant::now() < deadline, "{name} was not imported");
                match client.lease(&name, RangeCount::ONE).await {
                    Ok(grant) => return grant.first(),
                    Err(ClientError::Refused { problem }) => {
                        assert_eq!(problem.code, "unknown_sequence");
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        });
    }

    let bodies: Vec<ImportBody> = names
        .iter()
        .map(|name| ImportBody::new(name.as_str(), 500))
        .collect();
    let answers = client(&fixture.cluster).import(&bodies).await.unwrap();

    assert!(
        answers
            .iter()
            .all(|answer| answer.result == ImportResult::Created)
    );
    let granted = workers.join_all().await;
    assert_eq!(granted, vec![501; names.len()]);
}

#[tokio::test]
async fn request_size_limits_are_enforced() {
    let fixture = Fixture::start().await;
    let longest = |number: usize| format!("{number:0>NAME_LENGTH_MAX$}");
    let all = u64::MAX.to_string();
    let part = |number| {
        json!({
            "sequence": longest(number), "at_least": all, "start": all, "increment": all, "max_value": all,
            "cache": "00000000000000000000", "max_lease": "00000000004294967295"
        })
    };
    let parts = |count| Value::Array((0..count).map(part).collect());

    let most = fixture.import(&parts(IMPORT_PARTS_MAX)).await;
    let more = fixture.import(&parts(IMPORT_PARTS_MAX + 1)).await;
    let none = fixture.import(&parts(0)).await;

    assert_eq!(most.status, 200, "{}", most.text);
    let sequences = most.json()["sequences"].as_array().unwrap().clone();
    assert_eq!(sequences.len(), IMPORT_PARTS_MAX);
    assert!(sequences.iter().all(|part| part["result"] == "created"));
    for (refused, found) in [(more, 129), (none, 0)] {
        assert_eq!(
            (refused.status, refused.field("code").as_str()),
            (400, "invalid_body")
        );
        assert_eq!(
            refused.field("detail"),
            format!("an import must list 1 to 128 sequences, got {found}")
        );
    }
    let url = &fixture.url;
    let dry = send(
        "POST",
        &format!("{url}/v1/sequences?dry_run=true"),
        "[{\"sequence\":\"p\",\"at_least\":1}]",
        &[],
    )
    .await;
    assert_eq!(dry.headers["highwater-dry-run"], "true");
    assert_eq!(fixture.high("p").await, Value::Null);
}

#[tokio::test]
async fn invalid_import_is_rejected_atomically_with_position() {
    let fixture = Fixture::start().await;
    for (body, code, position, detail) in [
        (
            json!([{"sequence": "p", "at_least": 1}, {"sequence": "q"}]),
            "invalid_body",
            json!(1),
            "at position 1: invalid request body: missing field `at_least`",
        ),
        (
            json!([{"sequence": "p", "at_least": 1, "cycle": true}]),
            "unknown_field",
            json!(0),
            "at position 0: invalid request body: unknown field `cycle`",
        ),
        (
            json!([{"sequence": "p", "at_least": 1}, {"sequence": "a/b", "at_least": 1}]),
            "invalid_name",
            json!(1),
            "at position 1: invalid character '/' at byte 1 of the sequence name",
        ),
        (
            json!([{"sequence": "p", "at_least": "18446744073709551616"}]),
            "invalid_body",
            json!(0),
            "at position 0: at_least is out of range: expected 0 to 2^64 - 1",
        ),
        (
            json!([{"sequence": "p", "at_least": 1, "cache": 4294967296_u64}]),
            "invalid_body",
            json!(0),
            "at position 0: cache is out of range: expected 0 to 2^32 - 1",
        ),
        (
            json!({"sequence": "p", "at_least": 1}),
            "invalid_body",
            Value::Null,
            "invalid request body: expected a list, got an object",
        ),
    ] {
        let refused = fixture.import(&body).await;

        assert_eq!(refused.status, 400, "{}", refused.text);
        assert_eq!(refused.field("code"), code, "{}", refused.text);
        assert_eq!(refused.json()["position"], position, "{}", refused.text);
        assert!(
            refused.field("detail").starts_with(detail),
            "{}",
            refused.text
        );
        assert_eq!(refused.field("outcome"), "not_applied");
        assert_eq!(fixture.high("p").await, Value::Null);
    }
    let url = &fixture.url;
    let keyed = send(
        "POST",
        &format!("{url}/v1/sequences"),
        "[]",
        &["Idempotency-Key: k"],
    )
    .await;
    assert_eq!(keyed.field("code"), "invalid_key");
}

// When the whole request is rejected, the error gives the position of the invalid sequence.
#[tokio::test]
async fn rust_client_imports_and_reports_errors() {
    let fixture = Fixture::start().await;
    let client = client_builder([&fixture.url]).build().unwrap();
    let mut bodies = vec![ImportBody::new("p", 5), ImportBody::new("q", u64::MAX)];

    let answers = client.import(&bodies).await.unwrap();
    bodies.push(ImportBody::new("-", 1));
    let error = client.import(&bodies).await.unwrap_err();

    assert_eq!(answers[0].result, ImportResult::Created);
    assert_eq!(answers[1].result, ImportResult::Refused);
    let problem = answers[1].problem.as_ref().unwrap();
    assert_eq!(
        (problem.code.as_str(), problem.position),
        ("above_max_value", None)
    );
    assert_eq!(error.position(), Some(2));
}
