//! Tests of the CLI in scripts and on terminals: `next`, `wait`, completions, colors and progress
//! output.

use std::thread;

use highwater::chaos::{ClaimedPort, ClusterSize, LocalCluster};
use highwater_common::isolation::isolated_command;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::cli::highwater;
use crate::support::cluster::{WAIT_TIMEOUT, program, wait_for_log};
use crate::support::command::output_of;
use crate::support::node::{Node, highwater_command, serve_args, wait_until_ready};
use crate::support::terminal_output::capture_terminal_output;

#[tokio::test]
async fn next_prints_one_id_per_line_from_one_lease() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let run = |words: &str| {
        let words: Vec<&str> = words.split(' ').chain(["--url", &url]).collect();
        highwater(&words)
    };
    run("sequence create photos --start 2 --increment 2 --max-value 20");
    run("sequence create wide --start 9007199254740993 --max-value 18446744073709551615");

    assert_eq!(run("next photos").out, "2\n");
    assert_eq!(run("next photos 3").out, "4\n6\n8\n");
    assert_eq!(run("next photos --key order-17").out, "10\n");
    assert_eq!(run("next photos --key order-17").out, "10\n");
    assert_eq!(
        run("next photos 2 --json").out,
        "{\"sequence\":\"photos\",\"id\":12}\n{\"sequence\":\"photos\",\"id\":14}\n"
    );
    assert_eq!(
        run("next wide --json").out,
        "{\"sequence\":\"wide\",\"id\":\"9007199254740993\"}\n"
    );
    let too_many = run("next photos 4");
    assert_eq!((too_many.exit, too_many.out.as_str()), (5, ""));
    assert_eq!(run("next photos 3").out, "16\n18\n20\n");
    assert_eq!(run("next photos").exit, 5);
    assert_eq!(run("next none").exit, 3);

    // A closed pipe is not an error.
    run("sequence create many --max-lease 1000000");
    let script = "highwater next many 1000000 --url $URL | head -n 2; echo ${PIPESTATUS[0]}";
    assert_eq!(bash(script, &url), "1\n2\n0\n");
}

/// Runs a bash script in which `highwater` is the binary under test, and returns its standard
/// output.
fn bash(script: &str, url: &str) -> String {
    let binary = env!("CARGO_BIN_EXE_highwater");
    let output = output_of(
        isolated_command("bash")
            .args([
                "-c",
                &format!("highwater() {{ '{binary}' \"$@\"; }}; {script}"),
            ])
            .env("URL", url),
    );
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn wait_succeeds_when_ready_or_reports_what_is_missing() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        LocalCluster::create(directory.path(), ClusterSize::Three, program()).unwrap();
    let urls = cluster.urls().join(",");
    let wait = |more: &[&str]| highwater(&[&["wait", "--ready", "--url", &urls], more].concat());

    let nobody = wait(&["--timeout", "1s"]);
    cluster.start(&[1]).unwrap();
    let alone = ["wait", "--ready", "--url", &cluster.urls()[0]];
    wait_for_log(&cluster, 1, "waiting for a member to form the cluster").await;
    let alone = highwater(&[&alone[..], &["--timeout", "3s"]].concat());
    let mut waiting = highwater_command(["wait", "--ready", "--members", "3", "--url", &urls]);
    let waiting = waiting.spawn().unwrap();
    cluster.start(&[2, 3]).unwrap();
    let waited = timeout(WAIT_TIMEOUT, waiting.wait_with_output()).await;
    let waited = waited.expect("the wait command exits").unwrap();
    let json = wait(&["--members", "3", "--json"]);
    cluster.kill(&[3]).await.unwrap();
    cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let majority = wait(&[]);
    let (three, three_json) = thread::scope(|scope| {
        let json = scope.spawn(|| wait(&["--members", "3", "--timeout", "3s", "--json"]));
        (
            wait(&["--members", "3", "--timeout", "3s"]),
            json.join().unwrap(),
        )
    });

    assert_eq!((nobody.exit, nobody.out.as_str()), (8, ""));
    let (what, why) = nobody.err.split_once('\n').unwrap();
    assert_eq!(what, "highwater: no node responded within 1s");
    assert!(why.contains(" is unreachable: "), "{why}");
    assert_eq!(alone.exit, 7, "{}", alone.err);
    assert!(alone.err.contains(" returned starting: "), "{}", alone.err);
    let output = String::from_utf8(waited.stdout).unwrap();
    assert_eq!(waited.status.code(), Some(0), "{output}");
    assert!(
        output.ends_with(" is the leader; 3 of 3 voters reachable\n"),
        "{output}"
    );
    let reached: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(
        (&reached["voters"], &reached["reachable"]),
        (&json!(3), &json!(3))
    );
    assert!(reached["leader"].is_u64(), "{reached}");
    assert_eq!(majority.exit, 0, "{}", majority.err);
    assert_eq!((three.exit, three.out.as_str()), (7, ""));
    assert_eq!(
        three.err,
        "highwater: the cluster is not ready after 3s\n  cause: 2 of 3 voters reachable, 3 required; node 3 is unreachable\n  \
         hint: check the nodes with `highwater cluster status`, or raise --timeout\n"
    );
    let error: Value = serde_json::from_str(&three_json.err).unwrap();
    assert_eq!(
        error["error"],
        json!({
            "code": "not_ready", "exit": 7, "outcome": null,
            "text": "the cluster is not ready after 3s: 2 of 3 voters reachable, 3 required; \
             node 3 is unreachable",
            "what": "the cluster is not ready after 3s",
            "why": "2 of 3 voters reachable, 3 required; node 3 is unreachable",
            "hint": "check the nodes with `highwater cluster status`, or raise --timeout",
        })
    );
}

/// Returns bash's completions for the last of these words.
fn completions(words: &str) -> Vec<String> {
    let count = words.split(' ').count() - 1;
    let last = words.rsplit(' ').next().unwrap();
    let before = words.rsplit(' ').nth(1).unwrap();
    let script = format!(
        "source <(highwater completions bash); COMP_WORDS=({words}); COMP_CWORD={count}; \
         _highwater highwater '{last}' '{before}'; printf '%s\\n' \"${{COMPREPLY[@]}}\""
    );
    let offered = bash(&script, "");
    offered.lines().map(str::to_owned).collect()
}

#[test]
fn bash_completes_subcommands_and_flags() {
    assert_eq!(completions("highwater le"), ["lease"]);
    assert_eq!(completions("highwater sequence ad"), ["advance"]);
    assert_eq!(completions("highwater wait --re"), ["--ready"]);
    assert_eq!(completions("highwater completions zs"), ["zsh"]);
}

#[test]
fn completions_are_printed_as_script_or_json() {
    for (shell, begins) in [
        ("bash", "_highwater() {"),
        ("zsh", "#compdef highwater"),
        ("fish", "# Print an optspec"),
    ] {
        let output = highwater(&["completions", shell]);
        let json = highwater(&["completions", shell, "--json"]);

        assert_eq!((output.exit, output.err.as_str()), (0, ""), "{shell}");
        assert!(output.out.starts_with(begins), "{}", output.out);
        let value: Value = serde_json::from_str(&json.out).unwrap();
        assert_eq!(value["shell"], shell);
        assert_eq!(
            value["script"].as_str().unwrap().trim_end(),
            output.out.trim_end()
        );
    }
}

/// Runs these commands in turn on a pseudoterminal, and returns the terminal's output.
pub(crate) async fn run_on_terminal(commands: &[&str], environment: &[(&str, &str)]) -> String {
    let binary = env!("CARGO_BIN_EXE_highwater");
    let commands = commands.iter().map(|words| format!("'{binary}' {words}"));
    let mut shell = isolated_command("sh");
    shell
        .args(["-c", &commands.collect::<Vec<_>>().join("; ")])
        .env("TERM", "xterm")
        .envs(environment.iter().copied());
    let (output, _) = capture_terminal_output(shell).await;
    output
}

#[tokio::test]
async fn color_is_used_only_on_terminal_unless_disabled() {
    let port = ClaimedPort::claim(1).unwrap().remove(0);
    let url = format!("http://{}", port.address());

    let lease = format!("lease photos --timeout 50ms --url {url}");
    let commands = [&lease, "lease --help"];
    let coloured = run_on_terminal(&commands, &[]).await;
    let no_color = run_on_terminal(&commands, &[("NO_COLOR", "1")]).await;
    let dumb = run_on_terminal(&commands, &[("TERM", "dumb"), ("CI", "true")]).await;
    let piped = highwater(&["lease", "photos", "--timeout", "50ms", "--url", &url]);

    assert!(
        coloured.contains("\x1b[1;31mhighwater:\x1b[0m photos: "),
        "{coloured:?}"
    );
    assert!(
        coloured.contains("\x1b[1;31mcause:\x1b[0m "),
        "{coloured:?}"
    );
    assert!(coloured.contains("Usage:\x1b[0m"), "{coloured:?}");
    for plain in [no_color, dumb] {
        assert!(plain.contains("highwater: photos: "), "{plain:?}");
        assert!(!plain.contains('\x1b'), "{plain:?}");
    }
    assert!(!piped.err.contains('\x1b'), "{:?}", piped.err);
}

#[tokio::test]
async fn wait_updates_status_line_on_terminal() {
    let port = ClaimedPort::claim(1).unwrap().remove(0);
    let wait = format!("wait --ready --timeout 1s --url http://{}", port.address());

    let watched = run_on_terminal(&[&wait], &[]).await;
    let dumb = run_on_terminal(&[&wait], &[("TERM", "dumb")]).await;
    let piped = highwater(&wait.split(' ').collect::<Vec<_>>());

    let line = format!("\rwaiting: http://{} is unreachable: ", port.address());
    assert!(watched.starts_with(&line), "{watched:?}");
    assert!(
        watched.contains("\r\x1b[K\x1b[1;31mhighwater:\x1b[0m no node"),
        "{watched:?}"
    );
    assert!(dumb.starts_with("highwater: no node"), "{dumb:?}");
    assert!(
        piped.err.starts_with("highwater: no node"),
        "{:?}",
        piped.err
    );
}

#[tokio::test]
async fn verify_shows_progress_on_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("history.ndjson");
    let line = |number: u64| {
        format!(
            "{{\"v\":1,\"worker\":\"w\",\"node\":1,\"sequence\":\"p\",\"count\":1,\"key\":null,\"sent_ns\":{},\
             \"received_ns\":{},\"outcome\":\"granted\",\"first\":{number},\"last\":{number},\"increment\":1}}\n",
            2 * number,
            2 * number + 1
        )
    };
    std::fs::write(&file, (1..=20_500).map(line).collect::<String>()).unwrap();

    let watched = run_on_terminal(&[&format!("verify {}", file.display())], &[]).await;

    let begins = "\r10000 lines\x1b[K\r20000 lines\x1b[K\r\x1b[Kholds\r\n";
    assert!(watched.starts_with(begins), "{watched:?}");
}
