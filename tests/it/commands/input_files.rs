//! Reads histories and other input files as users save them, and past their size limits.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::support::examples::run;

/// Two grants that overlap.
const LINES: [&str; 2] = [
    r#"{"v":1,"worker":"wé","node":1,"sequence":"s","count":3,"key":null,"sent_ns":1,"received_ns":4,"outcome":"granted","first":1,"last":3,"increment":1}"#,
    r#"{"v":1,"worker":"w2","node":1,"sequence":"s","count":1,"key":null,"sent_ns":2,"received_ns":3,"outcome":"granted","first":3,"last":3,"increment":1}"#,
];

/// Runs a shell command, and returns its combined output followed by its exit code.
fn transcript(directory: &Path, command: &str) -> String {
    // No command reaches a node. Nothing listens on port 1.
    let script = format!("{command} 2>&1; echo \"exit $?\"");
    let (stdout, _) = run(directory, "http://127.0.0.1:1", &script);
    stdout
}

/// Saves `content` as the file `h` and runs `command`.
fn with_file(content: impl AsRef<[u8]>, command: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("h"), content).unwrap();
    transcript(directory.path(), command)
}

#[test]
fn history_gives_the_same_report_in_every_encoding_and_line_ending() {
    for command in ["highwater verify h", "highwater verify - < h"] {
        let expected = with_file(LINES.join("\n"), command);
        assert!(expected.starts_with("violated\n"), "{expected}");

        let windows = format!("\u{feff}{}\r\n\r\n", LINES.join(" \r\n"));
        let units = || windows.encode_utf16();
        for content in [
            windows.clone().into_bytes(),
            units().flat_map(u16::to_le_bytes).collect(),
            units().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(with_file(content, command), expected);
        }
    }
}

#[test]
fn witness_line_numbers_count_blank_lines() {
    let [first, second] = LINES;

    let output = with_file(format!("\n{first}\n\n\n{second}\n"), "highwater verify h");

    assert!(
        output.contains(&format!("h:2 {first}\n  h:5 {second}\n")),
        "{output}"
    );
}

#[test]
fn invalid_history_is_rejected_with_its_cause() {
    let [first, second] = LINES;
    for (content, cause) in [
        (Vec::new(), "nothing to check: h is empty"),
        (b"\r\n\r\n".to_vec(), "nothing to check: h is empty"),
        (format!("[{first},\n{second}]").into(), "jq -c '.[]' h"),
        (
            format!("{first},\n{second}").into(),
            "line 1: more text follows",
        ),
        (format!("{first}\r{second}").into(), "LF or CRLF"),
        (first.replace(',', ",\n").into(), "span several lines"),
        (
            format!("{first}\n{}", &second[..40]).into(),
            "line 2: the JSON object is incomplete",
        ),
        (
            first.replace(":4,", ":4.5,").into(),
            "expected a non-negative integer",
        ),
        (
            first.replace('"', "'").into(),
            "line 1: invalid JSON at column 2",
        ),
        (
            b"{\"worker\":\"w\xe9\"}".to_vec(),
            "line 1 is not valid UTF-8",
        ),
        (b"\x1f\x8b\x08\x00".to_vec(), "gzip"),
    ] {
        let output = with_file(content, "highwater verify h");

        assert!(output.contains(cause), "{cause}: {output}");
        assert!(output.ends_with("exit 2\n"), "{output}");
    }
}

#[test]
fn config_with_a_stray_byte_is_rejected_until_it_is_saved_as_utf8() {
    let setting = "data_dir = \"données\"\n".as_bytes();
    let command = "highwater config --config h";

    let rejected = with_file([setting, b"# r\xe9vis\xe9\n"].concat(), command);
    let accepted = with_file([setting, "# révisé\n".as_bytes()].concat(), command);

    let cause = "line 2 is not valid UTF-8; save the file as UTF-8";
    assert!(rejected.contains(cause), "{rejected}");
    assert!(!rejected.ends_with("exit 0\n"), "{rejected}");
    assert!(accepted.contains("données"), "{accepted}");
}

#[test]
fn oversized_input_files_are_rejected_under_a_memory_cap() {
    let directory = tempfile::tempdir().unwrap();
    let huge = fs::File::create(directory.path().join("huge")).unwrap();
    // The file is sparse, so it takes no disk space.
    huge.set_len(8 << 30).unwrap();
    huge.set_permissions(fs::Permissions::from_mode(0o600))
        .unwrap();
    let serve = "serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";

    for (arguments, limit) in [
        ("verify huge".to_owned(), "65536 bytes"),
        ("verify - < /dev/zero".to_owned(), "65536 bytes"),
        ("restore huge --data-dir restored".to_owned(), "not a"),
        ("bench photos --compare huge".to_owned(), "limit"),
        ("lease photos --token-file huge".to_owned(), "65536 bytes"),
        (
            "lease photos --url https://127.0.0.1:1 --ca-cert huge".to_owned(),
            "1048576 bytes",
        ),
        (format!("{serve} --admin-token-file huge"), "65536 bytes"),
        (
            format!("{serve} --cluster-secret-file huge"),
            "1048576 bytes",
        ),
        (
            format!("{serve} --tls-cert huge --tls-key huge"),
            "1048576 bytes",
        ),
    ] {
        let command = format!("ulimit -d 1048576; highwater {arguments}");

        let output = transcript(directory.path(), &command);

        assert!(output.contains(limit), "{arguments}: {output}");
        let failed = output.ends_with("exit 1\n") || output.ends_with("exit 2\n");
        assert!(failed, "{arguments}: {output}");
    }
}

#[test]
#[ignore = "slow: run scripts/test-release"]
fn history_with_too_many_sequences_is_rejected_under_a_memory_cap() {
    let directory = tempfile::tempdir().unwrap();
    let line = r#"{"v":1,"worker":"","sequence":"%.0f","count":1,"sent_ns":1,"received_ns":1,"outcome":"not_applied"}"#;
    let command = format!("ulimit -d 2097152; seq -f '{line}' 20000000 | highwater verify -");

    let output = transcript(directory.path(), &command);

    assert!(
        output.contains("line 1000001: a history can name at most 1000000 sequences"),
        "{output}"
    );
    assert!(output.ends_with("exit 2\n"), "{output}");
}
