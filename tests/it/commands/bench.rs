//! Tests of `highwater bench` against a real node, and against stubs that are slow or violate
//! guarantees.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highwater::chaos::ClaimedPort;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::shell::run_on_terminal;
use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::{WAIT_TIMEOUT, send};
use crate::support::node::{Node, highwater_command, serve_args, wait_until, wait_until_ready};
use crate::support::process::TESTS_PER_CORE;
use crate::support::turns::wait_for_turn;

/// Starts a single node and returns it with its URL once it is ready.
async fn node(directory: &Path) -> (Node, String) {
    let data_dir = directory.join("data");
    let node = Node::start(&directory.join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    (node, url)
}

/// Runs a short benchmark against `url`.
fn bench(url: &str, more: &[&str]) -> CliOutput {
    let short = ["--duration", "300ms", "--warmup", "50ms", "--url", url];
    highwater(&[&["bench", "load"], &short[..], more].concat())
}

#[track_caller]
fn parse_results(output: &CliOutput) -> Value {
    serde_json::from_str(&output.out).unwrap_or_else(|error| panic!("{error}: {}", output.err))
}

#[tokio::test]
async fn closed_and_open_loop_runs_report_verified_results() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = node(directory.path()).await;

    let missing = bench(&url, &[]);
    let closed = bench(&url, &["--create", "--count", "3", "--json"]);
    let open = bench(&url, &["--rate", "100", "--arrivals", "poisson", "--json"]);
    let text = bench(&url, &["--rate", "100"]);
    let shown = highwater(&["sequence", "show", "load", "--json", "--url", &url]);

    assert_eq!((missing.exit, missing.out.as_str()), (3, ""));
    assert!(
        missing.err.contains("highwater errors unknown_sequence"),
        "{}",
        missing.err
    );
    for output in [&closed, &open] {
        assert_eq!(
            (output.exit, output.err.as_str()),
            (0, ""),
            "{}",
            output.out
        );
        let run = parse_results(output);
        assert_eq!(run["sequence"], "load");
        assert_eq!(
            (&run["verdict"], &run["errors"]),
            (&json!("holds"), &json!({}))
        );
        let wrong = ["duplicates", "order_violations", "fenced", "unsent"];
        assert!(wrong.iter().all(|count| run[count] == 0), "{run}");
        assert!(run["grants"].as_u64().unwrap() > 0, "{run}");
        let latency = &run["latency_us"];
        let rising = ["p50", "p90", "p99", "p99_9", "max"].map(|name| latency[name].as_u64());
        assert!(rising.is_sorted() && rising[0] > Some(0), "{run}");
    }
    let closed = parse_results(&closed);
    let open = parse_results(&open);
    assert_eq!(closed["ids"], 3 * closed["grants"].as_u64().unwrap());
    assert_eq!(
        (&closed["clients"], &closed["rate"]),
        (&json!(8), &Value::Null)
    );
    assert_eq!((&open["clients"], &open["rate"]), (&json!(64), &json!(100)));
    assert_eq!(open["arrivals"], "poisson");
    // The mark also covers the warm-up, which the results exclude.
    let high = parse_results(&shown)["high"].as_u64().unwrap();
    assert!(closed["ids"].as_u64().unwrap() + open["ids"].as_u64().unwrap() < high);
    assert_eq!(text.exit, 0, "{}", text.err);
    let words = |row: &str| row.split("  ").next().unwrap().to_owned();
    let rows: Vec<String> = text.out.lines().map(words).collect();
    assert_eq!(
        rows,
        [
            "holds",
            "grants",
            "grants/s",
            "ids/s",
            "p50",
            "p90",
            "p99",
            "p99.9",
            "max",
            "late",
            "never sent",
            "duplicates (I1)",
            "out of order (I2)",
            "seconds"
        ]
    );
}

#[tokio::test]
async fn buffered_runs_report_verified_results() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = node(directory.path()).await;
    let create = [
        "sequence",
        "create",
        "load",
        "--increment",
        "3",
        "--url",
        &url,
    ];
    assert_eq!(highwater(&create).exit, 0);

    let closed = bench(&url, &["--buffered", "--json"]);
    let open = bench(
        &url,
        &["--buffered", "--rate", "1000", "--clients", "4", "--json"],
    );
    let both = bench(&url, &["--buffered", "--count", "3"]);
    let shown = highwater(&["sequence", "show", "load", "--json", "--url", &url]);

    let mut taken = 0;
    for output in [&closed, &open] {
        assert_eq!(
            (output.exit, output.err.as_str()),
            (0, ""),
            "{}",
            output.out
        );
        let run = parse_results(output);
        assert_eq!(
            (&run["verdict"], &run["buffered"]),
            (&json!("holds"), &json!(true))
        );
        assert_eq!(run["grants"], run["ids"]);
        taken += run["ids"].as_u64().unwrap() + run["unused"].as_u64().unwrap();
    }
    assert!(taken > 0 && taken * 3 <= parse_results(&shown)["high"].as_u64().unwrap() + 2);
    assert_eq!(both.exit, 2, "{}", both.err);
}

#[tokio::test]
async fn compare_reports_ratios_and_fails_below_threshold() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = node(directory.path()).await;
    let first = bench(&url, &["--create", "--json"]);
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let earlier = file("earlier.json", &first.out);
    // Fake the results of a much slower machine, then of one with a much lower p99.
    let mut changed = parse_results(&first);
    changed["grants_per_second"] = json!(0.001);
    changed["ids_per_second"] = json!(0.001);
    for name in ["p50", "p90", "p99", "p99_9"] {
        changed["latency_us"][name] = json!(60_000_000);
    }
    let slow = file("slow.json", &changed.to_string());
    changed["latency_us"]["p99"] = json!(1);
    changed["clients"] = json!(1);
    let fast = file("fast.json", &changed.to_string());
    let none = file("none.json", "{}");
    let beside = |file: &str, more: &[&str]| bench(&url, &[&["--compare", file], more].concat());

    let shown = beside(&earlier, &[]);
    let json = beside(&slow, &["--json", "--fail-below", "0.9"]);
    let worse = beside(&fast, &["--fail-below", "0.9"]);
    let reported_only = beside(&fast, &[]);
    let unread = beside(&none, &[]);

    assert_eq!(shown.exit, 0, "{}", shown.err);
    let heading = format!("\ncompared with {earlier} (above 1 is better)\ngrants_per_second");
    assert!(shown.out.contains(&heading), "{}", shown.out);
    let compared = parse_results(&json)["compared"].clone();
    assert_eq!(json.exit, 0, "{compared}");
    let ratios = compared["ratios"].as_object().unwrap();
    assert!(
        ratios.values().all(|ratio| ratio.as_f64().unwrap() > 1.0),
        "{compared}"
    );
    assert_eq!(ratios.len(), 6);
    assert_eq!(compared["differs"], json!([]));
    assert_eq!((worse.exit, reported_only.exit), (10, 0), "{}", worse.out);
    assert!(
        worse.out.contains("; load settings differ: clients\n"),
        "{}",
        worse.out
    );
    assert_eq!(unread.exit, 2);
    assert!(
        unread.err.contains(&format!(
            "cannot read {none}\n  cause: it is not the output of highwater bench --json: missing \
             field"
        )),
        "{}",
        unread.err
    );
}

/// A stub's behavior: maps the index of a lease, from 0, to the first value that it grants.
type GrantFn = Box<dyn FnMut(u64) -> u64 + Send>;

/// Starts a stub node and returns its URL.
fn stub(grants: GrantFn) -> String {
    wait_for_turn(TESTS_PER_CORE);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let leases = Arc::new(Mutex::new((0, grants)));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let leases = Arc::clone(&leases);
            std::thread::spawn(move || serve_connection(stream.unwrap(), &leases));
        }
    });
    url
}

/// Serves requests on one connection until it closes.
fn serve_connection(mut stream: TcpStream, leases: &Mutex<(u64, GrantFn)>) {
    let mut requests = BufReader::new(stream.try_clone().unwrap());
    while let Some(head) = head(&mut requests) {
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
            .map_or(0, |digits| digits.parse().unwrap());
        requests.read_exact(&mut vec![0; length]).unwrap();
        let (status, body) = if head.starts_with("POST") {
            let mut leases = leases.lock().unwrap();
            let (number, grants) = &mut *leases;
            let first = grants(*number);
            *number += 1;
            (201, grant(first))
        } else {
            (200, sequence())
        };
        let body = body.to_string();
        let length = body.len();
        let answer = format!("HTTP/1.1 {status} OK\r\ncontent-length: {length}\r\n\r\n{body}");
        if stream.write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}

/// Reads the next request head, and lowercases everything after the request line.
fn head(requests: &mut BufReader<TcpStream>) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if requests.read_line(&mut head).ok()? == 0 {
            return None;
        }
    }
    let (line, rest) = head.split_once("\r\n").unwrap();
    Some(format!(
        "{line}\n{}",
        rest.to_lowercase().replace("\r\n", "\n")
    ))
}

fn grant(first: u64) -> Value {
    json!({
        "sequence": "load", "first": first, "last": first, "count": 1, "increment": 1,
        "epoch": 1, "cluster": "c",
        "term": 1, "index": 1
    })
}

fn sequence() -> Value {
    json!({
        "sequence": "load", "start": 1, "increment": 1, "max_value": 9_007_199_254_740_991_u64,
        "cache": 0,
        "max_lease": 1_000_000, "high": null, "next": 1, "remaining": 9_007_199_254_740_991_u64,
        "used_ratio": 0.0,
        "retired": false, "index": null
    })
}

// Uniqueness (I1): two clients receive the same value, which neither can detect alone.
#[test]
fn detects_duplicate_grant() {
    let twice = |number| if number == 7 { 7 } else { number + 1 };
    let alone = bench(&stub(Box::new(|number| number + 1)), &["--json"]);
    let output = bench(&stub(Box::new(twice)), &["--json"]);
    let text = bench(&stub(Box::new(twice)), &[]);

    assert_eq!(
        (alone.exit, &parse_results(&alone)["verdict"]),
        (0, &json!("holds"))
    );
    assert_eq!(output.exit, 10, "{}", output.out);
    let run = parse_results(&output);
    assert_eq!(
        (&run["verdict"], &run["duplicates"]),
        (&json!("violated"), &json!(1))
    );
    let violation = run["violation"].as_str().unwrap();
    assert!(violation.starts_with("I"), "{violation}");
    assert_eq!(text.exit, 10);
    assert!(text.out.starts_with("violated\n"), "{}", text.out);
    assert!(
        text.out.contains(" overlaps the earlier grant ")
            || text.out.contains("before this request was sent\n"),
        "{}",
        text.out
    );
}

// Ordering (I2): smaller values are granted after larger ones were acknowledged.
#[test]
fn detects_out_of_order_grant() {
    let falls = |number| 1_000_000_000 - number;

    let output = bench(&stub(Box::new(falls)), &["--json"]);

    assert_eq!(output.exit, 10, "{}", output.out);
    let run = parse_results(&output);
    assert_eq!(run["duplicates"], 0);
    assert!(run["order_violations"].as_u64().unwrap() > 0, "{run}");
}

const STALL: Duration = Duration::from_millis(500);

/// Returns a stub behavior that grants immediately, except that the first lease takes `STALL`. The
/// caller must keep the sender alive.
fn stalling_grants() -> (std::sync::mpsc::Sender<()>, GrantFn) {
    let (never, stall): (_, Receiver<()>) = channel();
    let grants = move |number| {
        if number == 0 {
            stall.recv_timeout(STALL).unwrap_err();
        }
        number + 1
    };
    (never, Box::new(grants))
}

// Coordinated omission: a closed loop sees the stall in one request. An open loop sees it in every
// request that was due during the stall.
#[test]
fn open_loop_avoids_coordinated_omission() {
    // Half of the run's 200 requests are due during the stall.
    let run = [
        "bench",
        "load",
        "--warmup",
        "0ms",
        "--clients",
        "1",
        "--json",
    ];
    let open = ["--rate", "200", "--duration", "1s"];
    let (_never, grants) = stalling_grants();
    let open = highwater(&[&run[..], &open, &["--url", &stub(grants)]].concat());
    let (_never, grants) = stalling_grants();
    let closed = ["--duration", "1s", "--url", &stub(grants)];
    let closed = highwater(&[&run[..], &closed].concat());

    assert_eq!(
        (open.exit, closed.exit),
        (0, 0),
        "{}{}",
        open.err,
        closed.err
    );
    let open = parse_results(&open);
    let closed = parse_results(&closed);
    let micros = |run: &Value, name: &str| run["latency_us"][name].as_u64().unwrap();
    for run in [&open, &closed] {
        assert!(STALL.as_micros() <= micros(run, "max").into(), "{run}");
    }
    // On a busy machine the run ends before every request is sent.
    let counted = open["grants"].as_u64().unwrap() + open["unsent"].as_u64().unwrap();
    assert_eq!(counted, 200, "no request is omitted: {open}");
    assert!(open["late"].as_u64().unwrap() >= 97, "{open}");
    // 10% of the requests were due in the first 100 ms of the stall.
    assert!(micros(&open, "p90") >= 390_000, "{open}");
    assert_eq!(closed["late"], 0, "{closed}");
}

#[test]
fn unsent_requests_count_as_late() {
    let (never, stall): (_, Receiver<()>) = channel();
    let stands_still = move |number| {
        if number == 5 {
            stall.recv_timeout(Duration::from_secs(60)).unwrap_err();
        }
        number + 1
    };
    let url = stub(Box::new(stands_still));
    let run = [
        "bench",
        "load",
        "--warmup",
        "0ms",
        "--duration",
        "500ms",
        "--json",
    ];
    let load = [
        "--rate",
        "100",
        "--clients",
        "1",
        // The timeout also applies to the setup, which must succeed on a busy machine.
        "--timeout",
        "2s",
        "--url",
        &url,
    ];

    let output = highwater(&[&run[..], &load].concat());
    drop(never);

    assert_eq!(output.exit, 0, "{}", output.err);
    let run = parse_results(&output);
    let count = |name: &str| run[name].as_u64().unwrap();
    let errors: u64 = run["errors"]
        .as_object()
        .unwrap()
        .values()
        .map(|count| count.as_u64().unwrap())
        .sum();
    assert_eq!(count("grants") + count("unsent") + errors, 50, "{run}");
    assert!(
        0 < count("unsent") && count("unsent") <= count("late"),
        "{run}"
    );
}

#[test]
fn grants_are_counted_despite_warmup_backlog() {
    let url = stub(Box::new(|number| number + 1));
    let run = [
        "bench",
        "load",
        "--warmup",
        "100ms",
        "--duration",
        "200ms",
        "--json",
    ];
    // 10,000 requests are due in the warm-up alone.
    let load = [
        "--rate",
        "100000",
        "--clients",
        "1",
        "--timeout",
        "500ms",
        "--url",
        &url,
    ];

    let output = highwater(&[&run[..], &load].concat());

    let run = parse_results(&output);
    let count = |name: &str| run[name].as_u64().unwrap();
    assert_eq!((count("unsent"), count("late")), (20_000, 20_000), "{run}");
    assert!(count("grants") > 0, "{run}");
}

#[tokio::test]
async fn shows_progress_on_terminal() {
    let url = stub(Box::new(|number| number + 1));
    let bench = format!("bench load --duration 300ms --warmup 50ms --url {url}");

    let watched = run_on_terminal(&[&bench], &[]).await;

    let first = watched
        .strip_prefix('\r')
        .and_then(|rest| rest.split('\r').next());
    assert!(
        first.is_some_and(|line| line.contains(" grants, p50 ")),
        "{watched:?}"
    );
    assert!(watched.contains("\r\x1b[Kholds\r\n"), "{watched:?}");
}

#[tokio::test]
async fn interrupted_run_reports_partial_results() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = node(directory.path()).await;
    let mut running = highwater_command([
        "bench",
        "load",
        "--create",
        "--duration",
        "1h",
        "--warmup",
        "0ms",
        "--json",
        "--url",
        &url,
    ]);
    let running = running.spawn().unwrap();
    wait_until("the benchmark has leased ids", async || {
        let shown = send("GET", &format!("{url}/v1/sequences/load"), "", &[]).await;
        shown.status == 200 && shown.json()["high"].is_u64()
    })
    .await;

    let pid = Pid::from_raw(running.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    let ended = timeout(WAIT_TIMEOUT, running.wait_with_output()).await;

    let ended = ended.expect("the benchmark exits").unwrap();
    assert_eq!(ended.status.code(), Some(0));
    let run: Value = serde_json::from_slice(&ended.stdout).unwrap();
    assert_eq!(run["verdict"], "holds");
    assert!(run["grants"].as_u64().unwrap() > 0, "{run}");
}

#[test]
fn unreachable_cluster_fails_before_load_starts() {
    let closed = ClaimedPort::claim(1).unwrap();
    let url = format!("http://{}", closed[0].address());

    let output = bench(&url, &["--timeout", "100ms"]);

    assert_eq!((output.exit, output.out.as_str()), (8, ""));
}
