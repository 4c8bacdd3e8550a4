//! Tests of the CLI that need no cluster: standard output, standard error and exit codes.

use std::io::Read as _;

use crate::support::cli::{highwater, highwater_with_stdin};

const GRANT: &str = r#"{"v":1,"worker":"w1","node":2,"sequence":"photos","count":3,"key":null,"sent_ns":1,"received_ns":2,"outcome":"granted","first":1,"last":3,"increment":1}"#;

/// Returns an address on which nothing listens. It stays claimed, so that no other test can take it.
fn unused_address() -> String {
    let claimed = highwater_harness::ClaimedPort::claim(1).unwrap().leak();
    claimed[0].address().to_string()
}

#[test]
fn usage_error_exits_2_with_hint_on_stderr() {
    let help = "see --help";
    for (arguments, what, hint) in [
        (
            &["lease"][..],
            "the following required arguments were not provided: <NAME>",
            "usage: highwater lease <NAME> [COUNT]; see --help",
        ),
        (
            &["leese", "photos"],
            "unrecognized subcommand 'leese'",
            "did you mean lease? Otherwise see --help",
        ),
        (
            &["lease", "photos", "--urk", "127.0.0.1:7101"],
            "unexpected argument '--urk' found",
            "did you mean --url? Otherwise see --help",
        ),
        (
            &["completions", "bsh"],
            "invalid value 'bsh' for '<SHELL>' [possible values: bash, elvish, fish, powershell, \
             zsh]",
            "did you mean bash? Otherwise see --help",
        ),
        (
            &["lease", "photos", "0"],
            "invalid value '0' for '[COUNT]': invalid count 0: expected an integer from 1 to \
             4294967295",
            help,
        ),
        (
            &["lease", "photos", "--timeout", "5"],
            "invalid value '5' for '--timeout <TIME>': \"5\" is not a duration; use a whole \
             number and a unit (ms, s, m, h or d), such as 20s",
            help,
        ),
        (
            &["demo", "--nodes", "4"],
            "invalid value '4' for '--nodes <N>': the number of nodes must be 3 or 5",
            help,
        ),
        (
            &["demo", "--duration", "1s"],
            "invalid value '1s' for '--duration <TIME>': 1s is too short to kill a leader: the \
             minimum is 2s",
            help,
        ),
    ] {
        let text = highwater(arguments);

        assert_eq!(text.exit, 2, "{arguments:?}");
        let output = format!("highwater: {what}\n  hint: {hint}\n");
        assert_eq!((text.out.as_str(), text.err), ("", output));
    }
}

#[test]
fn invalid_url_or_timeout_is_usage_error() {
    for (arguments, line) in [
        (
            &["lease", "photos", "--timeout", "2m"][..],
            "highwater: timeout 120s is out of range: use 50ms to 60s\n",
        ),
        (
            &["lease", "photos", "--url", "ftp://127.0.0.1:7101"],
            "highwater: invalid node address \"ftp://127.0.0.1:7101\": the scheme must be http:// \
             or https://\n",
        ),
    ] {
        let output = highwater(arguments);

        assert_eq!(output.exit, 2, "{arguments:?}");
        assert_eq!((output.out.as_str(), output.err.as_str()), ("", line));
    }
}

#[test]
fn invalid_connection_option_has_its_own_code() {
    for (option, code) in [
        ("--url=ftp://127.0.0.1:7101", "invalid_url"),
        ("--timeout=10ms", "usage"),
        ("--token-file=missing", "invalid_token_file"),
        ("--ca-cert=missing", "invalid_ca_file"),
    ] {
        let output = highwater(&["lease", "photos", "--json", option]);

        assert_eq!(output.exit, 2, "{option}");
        let field = format!(r#""code":"{code}""#);
        assert!(output.err.contains(&field), "{option}: {}", output.err);
    }
}

#[test]
fn invalid_sequence_name_is_usage_error() {
    let output = highwater(&["sequence", "show", "../photos"]);

    assert_eq!(output.exit, 2);
    assert!(
        output.err.starts_with(
            "highwater: invalid value '../photos' for '<NAME>': invalid character '.' at byte 0"
        ),
        "{}",
        output.err
    );
    assert!(
        output.err.ends_with("\n  hint: see --help\n"),
        "{}",
        output.err
    );
}

#[test]
fn unreachable_cluster_exits_8_as_not_applied() {
    let address = unused_address();

    let text = highwater(&["lease", "photos", "--url", &address, "--timeout", "1s"]);
    let json = highwater(&[
        "lease",
        "photos",
        "--url",
        &address,
        "--timeout",
        "1s",
        "--json",
    ]);

    assert_eq!((text.exit, text.out.as_str()), (8, ""));
    let [what, why, hint] = text.err.lines().collect::<Vec<_>>()[..] else {
        panic!("{}", text.err)
    };
    let begins = "highwater: photos: the request failed after ";
    assert!(what.starts_with(begins), "{what}");
    assert!(
        what.ends_with(" attempts in 1s and was not applied"),
        "{what}"
    );
    let connected = format!("  cause: http://{address} is unreachable: ");
    assert!(why.starts_with(&connected), "{why}");
    assert!(
        hint.starts_with("  hint: no node is running at this address"),
        "{hint}"
    );
    assert_eq!(json.exit, 8);
    let error: serde_json::Value = serde_json::from_str(&json.err).unwrap();
    assert_eq!(error["error"]["code"], "unavailable");
    assert_eq!(error["error"]["exit"], 8);
    assert_eq!(error["error"]["outcome"], "not_applied");
}

/// Starts a server that reads each request and closes the connection without responding. Returns
/// its address.
fn start_unresponsive_server() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            assert_ne!(stream.unwrap().read(&mut [0; 4096]).unwrap(), 0);
        }
    });
    address
}

#[test]
fn lost_response_exits_7_as_unknown_outcome() {
    let address = start_unresponsive_server();
    let lease = |more: &[&str]| {
        let lease = ["lease", "photos", "--timeout", "2s", "--url", &address];
        highwater(&[&lease, more].concat())
    };

    let (text, json) = std::thread::scope(|scope| {
        let json = scope.spawn(|| lease(&["--json"]));
        (lease(&[]), json.join().unwrap())
    });

    assert_eq!((text.exit, text.out.as_str()), (7, ""), "{}", text.err);
    let line = format!(
        "highwater: photos: the outcome is unknown: the request may have been applied\n  cause: \
         http://{address} dropped the connection: "
    );
    assert!(text.err.starts_with(&line), "{}", text.err);
    let fix = "; then retry the lease; if the first one was applied, its ids become a gap\n";
    assert!(text.err.ends_with(fix), "{}", text.err);
    assert_eq!(json.exit, 7, "{}", json.err);
    let error: serde_json::Value = serde_json::from_str(&json.err).unwrap();
    assert_eq!(error["error"]["code"], "unknown_outcome");
    assert_eq!(error["error"]["exit"], 7);
    assert_eq!(error["error"]["outcome"], "unknown");
}

#[test]
fn verify_exits_0_for_valid_history() {
    let output = highwater_with_stdin(&["verify", "-"], GRANT);

    assert_eq!((output.exit, output.err.as_str()), (0, ""));
    let rows: Vec<(&str, &str)> = output
        .out
        .lines()
        .skip(1)
        .map(|row| row.split_once("  ").unwrap())
        .map(|(what, count)| (what, count.trim()))
        .collect();
    assert_eq!(output.out.lines().next(), Some("holds"));
    assert_eq!(
        rows,
        [
            ("grants", "1"),
            ("idempotent replays", "0"),
            ("reads", "0"),
            ("advances", "0"),
            ("not applied", "0"),
            ("unknown outcome", "0"),
            ("duplicates (I1)", "0"),
            ("out of order (I2)", "0"),
            ("lost (I3)", "0"),
            ("idempotency key conflicts (I4)", "0"),
            ("stale reads (I6)", "0"),
            ("malformed grants", "0"),
            ("gaps", "0"),
            ("unexplained gaps", "0"),
            ("undecided gaps", "0"),
            ("sequences", "1"),
        ]
    );
}

#[test]
fn verify_exits_10_and_prints_conflicting_lines() {
    let twice = format!("{GRANT}\n{GRANT}\n");

    let text = highwater_with_stdin(&["verify", "-"], &twice);
    let json = highwater_with_stdin(&["verify", "-", "--json"], &twice);

    assert_eq!((text.exit, json.exit), (10, 10));
    assert!(text.out.starts_with("violated\n"));
    assert!(text.out.ends_with(&format!(
        "I1: two grants of photos overlap (1 in total)\n  standard input:1 {GRANT}\n  standard \
         input:2 {GRANT}\n"
    )));
    let report: serde_json::Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(report["verdict"], "violated");
    assert_eq!(report["overlaps"], 1);
    assert_eq!(report["violations"][0]["kind"], "overlap");
    assert_eq!(report["violations"][0]["lines"][1]["number"], 2);
}

#[test]
fn verify_checks_multiple_files_together() {
    let directory = tempfile::tempdir().unwrap();
    let files = ["a", "b"].map(|name| directory.path().join(name));
    for file in &files {
        std::fs::write(file, GRANT).unwrap();
    }
    let [a, b] = files.map(|file| file.display().to_string());

    assert_eq!(highwater(&["verify", &a]).exit, 0);
    let both = highwater(&["verify", &a, &b]);

    assert_eq!(both.exit, 10);
    assert!(both.out.contains(&format!("\n  {b}:1 ")), "{}", both.out);
}

#[test]
fn witness_file_reproduces_violation() {
    let directory = tempfile::tempdir().unwrap();
    let few = directory.path().join("few.ndjson").display().to_string();
    let later = GRANT.replace("\"first\":1,\"last\":3", "\"first\":4,\"last\":6");
    let lines = format!("{GRANT}\n{later}\n{GRANT}\n");

    // Standard input can be read only once.
    let output = highwater_with_stdin(&["verify", "-", "--witness", &few], &lines);
    let again = highwater(&["verify", &few]);

    assert_eq!((output.exit, again.exit), (10, 10), "{}", output.err);
    let written = std::fs::read_to_string(&few).unwrap();
    assert_eq!(written, format!("{GRANT}\n{GRANT}\n"));
    assert!(again.out.contains("I1: two grants of photos overlap"));
    let replaced = highwater_with_stdin(&["verify", "-", "--witness", &few], &lines);
    assert_eq!(replaced.exit, 1);
    assert!(
        replaced
            .err
            .contains(&format!("cannot write {few}\n  cause: File exists")),
        "{}",
        replaced.err
    );
}

#[test]
fn verify_detects_lost_grant_from_final_read() {
    let last = "{\"v\":2,\"op\":\"final_read\",\"worker\":\"w\",\"node\":1,\"sequence\":\"photos\",\"sent_ns\":30,\"received_ns\":31,\"high\":2}";

    let output = highwater_with_stdin(&["verify", "-"], &format!("{GRANT}\n{last}\n"));

    assert_eq!(output.exit, 10);
    assert!(
        output
            .out
            .contains("I3: the final read of photos is below an acknowledged grant (1 in total)"),
        "{}",
        output.out
    );
}

#[test]
fn gaps_can_be_allowed() {
    let gap = format!(
        "{GRANT}\n{}\n",
        GRANT.replace("\"first\":1,\"last\":3", "\"first\":7,\"last\":9")
    );

    assert_eq!(highwater_with_stdin(&["verify", "-"], &gap).exit, 10);
    assert_eq!(
        highwater_with_stdin(&["verify", "-", "--allow-gaps"], &gap).exit,
        0
    );
}

#[test]
fn verify_exits_2_for_unreadable_history() {
    let damaged = highwater_with_stdin(&["verify", "-"], &GRANT.replace("\"v\":1", "\"v\":3"));
    let missing = highwater(&["verify", "/nonexistent/history"]);

    assert_eq!((damaged.exit, missing.exit), (2, 2));
    assert_eq!(
        damaged.err,
        "highwater: standard input is not a valid history\n  cause: line 1: history version 3 is \
         not supported: this binary reads leases of version 1 and other operations of version 2\n"
    );
    assert_eq!(
        missing.err,
        "highwater: cannot open /nonexistent/history\n  cause: No such file or directory (os \
         error 2)\n"
    );
}

#[test]
fn the_version_is_on_standard_output() {
    let output = highwater(&["--version"]);

    assert_eq!(output.exit, 0);
    assert_eq!(
        output.out,
        concat!("highwater ", env!("CARGO_PKG_VERSION"), "\n")
    );
}

#[test]
fn unsecured_non_loopback_address_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");

    let output = highwater(&[
        "serve",
        "--listen",
        "192.0.2.1:0",
        "--peer-listen",
        "127.0.0.1:0",
        "--data-dir",
        data.to_str().unwrap(),
    ]);

    assert_eq!(output.exit, 2);
    assert_eq!(
        output.err,
        "highwater: address 192.0.2.1:0 is not loopback and requires TLS and authentication; set \
         --tls-cert, --tls-key and --admin-token-file, or accept the risk with --insecure\n"
    );
    assert!(!data.exists());
}
