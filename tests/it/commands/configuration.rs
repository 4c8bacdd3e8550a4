//! Tests of settings: their sources and precedence, the accepted spellings, config and cluster
//! files, and `highwater config`.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::cli::{CliOutput, highwater};
use crate::support::cluster::send;
use crate::support::node::{
    Node, highwater_command, os_args, run_to_exit, serve_args, wait_until_ready, wrapped_command,
};

/// The value of one boolean option in each configuration source.
#[derive(Debug, Clone, Copy, Default)]
struct OptionSources {
    flag: Option<&'static str>,
    environment: Option<(&'static str, &'static str)>,
    file: Option<&'static str>,
}

impl OptionSources {
    /// Builds a node command with this configuration.
    fn command(self, scratch: &Path, arguments: Vec<OsString>) -> Command {
        let mut command = highwater_command(arguments);
        command.args(self.flag).envs(self.environment);
        if let Some(text) = self.file {
            let file = scratch.join("settings.toml");
            fs::write(&file, text).unwrap();
            command.arg("--config").arg(file);
        }
        command
    }
}

/// Returns combinations of sources for a boolean option, each with the value that must take effect.
fn precedence_cases(
    [flag, on, off]: [&'static str; 3],
    variable: &'static str,
    [file_on, file_off]: [&'static str; 2],
) -> [(OptionSources, bool); 10] {
    let sources = |flag, environment: Option<&'static str>, file| OptionSources {
        flag,
        environment: environment.map(|value| (variable, value)),
        file,
    };
    [
        (sources(None, None, None), false),
        (sources(Some(flag), None, None), true),
        (sources(None, Some("true"), None), true),
        (sources(None, Some("false"), None), false),
        (sources(None, None, Some(file_on)), true),
        (sources(None, None, Some(file_off)), false),
        (sources(None, Some("false"), Some(file_on)), false),
        (sources(None, Some("true"), Some(file_off)), true),
        (sources(Some(on), Some("false"), Some(file_off)), true),
        (sources(Some(off), Some("true"), Some(file_on)), false),
    ]
}

#[tokio::test]
async fn auto_create_follows_config_precedence() {
    for (sources, creates) in precedence_cases(
        ["--auto-create", "--auto-create=true", "--auto-create=false"],
        "HIGHWATER_AUTO_CREATE",
        ["auto_create = true", "auto_create = false"],
    ) {
        let guard = tempfile::tempdir().unwrap();
        let data_dir = guard.path().join("data");
        let stderr = guard.path().join("log");
        let mut command = sources.command(guard.path(), serve_args(&data_dir));
        let node = Node::spawn(&mut command, &stderr);
        let url = wait_until_ready(&data_dir).await;

        let one = send("POST", &format!("{url}/v1/sequences/one/leases"), "", &[]).await;
        let list = r#"[{"sequence":"several"}]"#;
        let several = send("POST", &format!("{url}/v1/leases"), list, &[]).await;

        let status = if creates { 201 } else { 404 };
        for answer in [one, several] {
            assert_eq!(answer.status, status, "{sources:?}: {}", answer.text);
        }
        node.kill().await;
    }
}

#[tokio::test]
async fn insecure_follows_config_precedence() {
    for (sources, insecure) in precedence_cases(
        ["--insecure", "--insecure=true", "--insecure=false"],
        "HIGHWATER_INSECURE",
        ["insecure = true", "insecure = false"],
    ) {
        let guard = tempfile::tempdir().unwrap();
        let arguments = os_args(&["config", "--listen", "0.0.0.0:7101"]);

        let output = run_to_exit(sources.command(guard.path(), arguments)).await;

        let stderr = String::from_utf8(output.stderr).unwrap();
        let exit = if insecure { 0 } else { 2 };
        assert_eq!(output.status.code(), Some(exit), "{sources:?}: {stderr}");
        assert_eq!(stderr.contains("--insecure"), !insecure, "{stderr}");
    }
}

const CLUSTER: &str = "[cluster]\nname = \"local\"\n\n\
    [[node]]\nid = 1\napi = \"127.0.0.1:7111\"\npeer = \"127.0.0.1:7211\"\n";

type Variables<'a> = &'a [(&'a str, &'a str)];

/// An empty working directory for commands.
struct Scratch(tempfile::TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(name), content).unwrap();
    }

    /// Runs `highwater` with these arguments, which are separated by single spaces.
    async fn run(&self, words: &str, variables: Variables<'_>) -> CliOutput {
        let mut command = highwater_command(words.split(' '));
        command.current_dir(&self.0).envs(variables.iter().copied());
        let output = run_to_exit(command).await;
        CliOutput {
            exit: output.status.code().unwrap(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// Returns the settings that `highwater config` prints for these options.
    async fn settings(&self, options: &str, variables: Variables<'_>) -> Value {
        let words = format!("config --json {options}");
        let output = self.run(words.trim_end(), variables).await;
        assert_eq!(output.exit, 0, "{options} {variables:?}: {}", output.err);
        serde_json::from_str::<Value>(&output.out).unwrap()["settings"].take()
    }

    /// Asserts that `highwater config` exits with 2, this error code and a text that has `part`.
    async fn assert_rejected(
        &self,
        options: &str,
        variables: Variables<'_>,
        code: &str,
        part: &str,
    ) {
        let output = self
            .run(&format!("config --json {options}"), variables)
            .await;
        assert_eq!(output.exit, 2, "{options}: {part}: {}", output.err);
        let error = &serde_json::from_str::<Value>(&output.err).unwrap()["error"];
        assert_eq!(error["code"], code, "{error}");
        assert!(error["text"].as_str().unwrap().contains(part), "{error}");
    }
}

#[tokio::test]
async fn config_prints_each_value_with_its_source_and_creates_nothing() {
    let scratch = Scratch::new();
    scratch.write("cluster.toml", CLUSTER);
    scratch.write(
        "node.toml",
        "threads = 2\nheartbeat_ms = 50\nlog_format = \"json\"\n",
    );
    let options = "--config node.toml --cluster cluster.toml --node 1 --admin-token-file token";
    let variables = [("HIGHWATER_THREADS", "3"), ("HIGHWATER_NODE", "2")];

    let settings = scratch.settings(options, &variables).await;
    let text = scratch
        .run(&format!("config show {options}"), &variables)
        .await;

    for (name, value, source, origin) in [
        ("node", json!(1), "flag", Some("--node")),
        ("threads", json!(3), "variable", Some("HIGHWATER_THREADS")),
        ("heartbeat_ms", json!(50), "file", Some("node.toml:2")),
        ("log_format", json!("json"), "file", Some("node.toml:3")),
        (
            "listen",
            json!("127.0.0.1:7111"),
            "cluster_file",
            Some("cluster.toml"),
        ),
        ("data_dir", json!("./highwater-data/1"), "default", None),
        ("snapshot_entries", json!(10_000), "default", None),
        ("insecure", json!(false), "default", None),
        ("quota", json!([]), "default", None),
        ("tls_cert", Value::Null, "default", None),
    ] {
        let expected = json!({"value": value, "source": source, "origin": origin});
        assert_eq!(settings[name], expected, "{name}");
    }
    let words = text.out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        words.contains("threads 3 variable HIGHWATER_THREADS"),
        "{words}"
    );
    assert_eq!(fs::read_dir(&scratch.0).unwrap().count(), 2);
}

#[tokio::test]
async fn every_setting_is_a_flag_a_variable_and_a_key() {
    let scratch = Scratch::new();
    let settings = scratch.settings("", &[]).await;
    let unset = scratch.run("config", &[]).await;
    let keys = settings.as_object().unwrap().keys();
    for key in keys.filter(|key| *key != "config") {
        let flag = format!("--{}", key.replace('_', "-"));
        let variable = format!("HIGHWATER_{}", key.to_uppercase());
        scratch.write("node.toml", format!("{key} = \"?\""));

        // Each source must either reject the value or show it.
        for output in [
            scratch.run(&format!("config {flag} ?"), &[]).await,
            scratch.run("config", &[(&variable, "?")]).await,
            scratch.run("config --config node.toml", &[]).await,
        ] {
            assert!(!output.err.contains("unknown"), "{key}: {}", output.err);
            assert!(
                output.exit == 2 || output.out != unset.out,
                "{key} is ignored"
            );
        }
    }
}

#[tokio::test]
async fn variables_are_accepted_as_scripts_write_them() {
    let scratch = Scratch::new();
    for (key, text, value) in [
        ("heartbeat_ms", "", json!(40)),
        ("heartbeat_ms", " \t", json!(40)),
        ("heartbeat_ms", "\"\"", json!(40)),
        ("heartbeat_ms", " 50\r", json!(50)),
        (
            "data_dir",
            "\"/var/lib/my data\"\r",
            json!("/var/lib/my data"),
        ),
        ("listen", "'127.0.0.1:7'", json!("127.0.0.1:7")),
        ("require_init", "Yes", json!(true)),
        ("require_init", "\"ON\"", json!(true)),
        ("require_init", "1\r", json!(true)),
        ("require_init", "oFF", json!(false)),
        ("log_format", "JSON", json!("json")),
        ("log_level", "WARNING", json!("warn")),
        (
            "quota",
            "'a lease_max=1', 'b lease_max=2',",
            json!(["a lease_max=1", "b lease_max=2"]),
        ),
    ] {
        let variable = format!("HIGHWATER_{}", key.to_uppercase());

        let settings = scratch.settings("", &[(&variable, text)]).await;

        assert_eq!(settings[key]["value"], value, "{variable}={text:?}");
    }
    let settings = scratch
        .settings("--insecure TRUE --auto-create no --require-init", &[])
        .await;
    let values = ["insecure", "auto_create", "require_init"].map(|key| &settings[key]["value"]);
    assert_eq!(values, [true, false, true]);
}

// Release 0.1.0 took the value literally, so the node's data is in the oddly named directory.
#[tokio::test]
async fn existing_path_is_not_cleaned() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.0.path().join("data\r")).unwrap();

    let settings = scratch
        .settings("", &[("HIGHWATER_DATA_DIR", "data\r")])
        .await;

    assert_eq!(settings["data_dir"]["value"], "data\r");
}

#[tokio::test]
async fn safety_setting_is_never_turned_off_silently() {
    let scratch = Scratch::new();
    for key in [
        "cluster_id",
        "feature_level_max",
        "admin_token_file",
        "tls_cert",
        "peer_tls_ca",
    ] {
        let flag = format!("--{}", key.replace('_', "-"));
        let variable = format!("HIGHWATER_{}", key.to_uppercase());
        scratch.write("node.toml", format!("{key} = \" \""));

        for options in [
            format!("{flag}="),
            format!("{flag} \t"),
            "--config node.toml".to_owned(),
        ] {
            scratch
                .assert_rejected(&options, &[], "usage", "is blank")
                .await;
        }
        let output = scratch.run("config", &[(&variable, "")]).await;
        let warning = format!("highwater: warning: {variable} is blank, so {flag} is not set\n");
        assert_eq!((output.exit, output.err), (0, warning));
    }
    let blank = scratch
        .settings("", &[("HIGHWATER_REQUIRE_INIT", "")])
        .await;
    assert_eq!(blank["require_init"]["value"], true);
    let variables = [("HIGHWATER_REQUIRE_INIT", "ture")];
    let part = "\"ture\" for HIGHWATER_REQUIRE_INIT: use true or false";
    scratch
        .assert_rejected("--threads 1", &variables, "usage", part)
        .await;
}

#[tokio::test]
async fn misspelled_variable_gets_a_warning_and_foreign_ones_do_not() {
    let variables = [
        ("HIGHWATER_DATADIR", "data"),
        ("HIGHWATER_PORT", "tcp://127.0.0.1:7101"),
        ("HIGHWATER_PORT_7101_TCP_ADDR", "127.0.0.1"),
        ("HIGHWATER_PEER_SERVICE_HOST", "127.0.0.1"),
        ("HIGHWATER_SERVICE_PORT_API", "7101"),
        ("HIGHWATER_TEST_SEED", "1"),
        ("HIGHWATER_URL", "http://127.0.0.1:7101"),
    ];

    let output = Scratch::new().run("config", &variables).await;

    let warning = "highwater: warning: unknown variable HIGHWATER_DATADIR is ignored; \
        did you mean HIGHWATER_DATA_DIR?\n";
    assert_eq!((output.exit, output.err.as_str()), (0, warning));
}

#[tokio::test]
async fn toml_files_are_read_as_editors_save_them() {
    let scratch = Scratch::new();
    let config = "data-dir = \"données\"\nthreads = \"2\"\nInsecure = \"yes\"\naudit_log = \"\"\n\
        quota = \"a lease_max=1, b lease_max=2,\"\nallowed_origin = [\"http://localhost\",]\n";
    let encodings: [fn(&str) -> Vec<u8>; 4] = [
        |text| text.into(),
        |text| text.replace('\n', "\r").into(),
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
    ];
    for encode in encodings {
        scratch.write("node.toml", encode(config));
        scratch.write(
            "cluster.toml",
            encode(&CLUSTER.replace("id = 1", "id = \"1\"")),
        );

        let options = "--config node.toml --cluster cluster.toml --node 1";
        let settings = scratch.settings(options, &[]).await;

        for (key, value) in [
            ("data_dir", json!("données")),
            ("threads", json!(2)),
            ("insecure", json!(true)),
            ("audit_log", Value::Null),
            ("quota", json!(["a lease_max=1", "b lease_max=2"])),
            ("allowed_origin", json!(["http://localhost"])),
            ("peer_listen", json!("127.0.0.1:7211")),
        ] {
            assert_eq!(settings[key]["value"], value, "{key}");
        }
    }
}

#[tokio::test]
async fn config_file_error_names_the_line_and_the_fix() {
    let scratch = Scratch::new();
    for (line, part) in [
        (
            "datadir = \"d\"",
            "unknown key \"datadir\"; did you mean data_dir?",
        ),
        (
            "HIGHWATER_INSECURE=true",
            "unknown key \"HIGHWATER_INSECURE\"; did you mean insecure?",
        ),
        (
            "listen = 127.0.0.1:7101",
            "the value of listen needs quotes; write listen = \"127.0.0.1:7101\"",
        ),
        ("data_dir = “d”", "the line has typographic quotes"),
        (
            "data_dir\u{a0}= \"d\"",
            "the line has the invisible character U+00A0",
        ),
        (
            "data_dir = \"d",
            "the value of data_dir has no closing quote",
        ),
        (
            r#"data_dir = "C:\Users\d""#,
            "a backslash in the value of data_dir",
        ),
        (
            r#"data_dir = "C:\new""#,
            "a backslash in the value of data_dir",
        ),
        ("data_dir: d", "this is YAML"),
        (
            "export HIGHWATER_DATA_DIR=d",
            "this is an environment variable",
        ),
        ("data_dir =", "data_dir has no value"),
        ("heartbeat_ms = 60", "heartbeat_ms is set twice"),
        ("heartbeat-ms = 60", "heartbeat-ms is already set on line 1"),
        (
            "threads = \"x\"",
            "invalid value \"x\" for threads: use a whole number",
        ),
        ("threads = [1]", "threads takes one value"),
        (
            "admin_token_file = false",
            "admin_token_file must be a path in quotes",
        ),
        ("[server]", "a config file has no sections"),
        (
            CLUSTER,
            "[cluster] belongs in a cluster file; pass that file with --cluster",
        ),
    ] {
        scratch.write("node.toml", format!("heartbeat_ms = 50\n{line}\n"));

        let part = format!("node.toml: line 2: {part}");
        scratch
            .assert_rejected("--config node.toml", &[], "usage", &part)
            .await;
    }
}

#[tokio::test]
async fn cluster_file_error_names_the_line_and_the_fix() {
    let scratch = Scratch::new();
    let single = CLUSTER.replace("[[node]]", "[node]");
    for (text, part) in [
        (
            single.clone(),
            "line 4: each node needs its own [[node]] header",
        ),
        (
            single + "[node]\n",
            "line 8: each node needs its own [[node]] header",
        ),
        (
            CLUSTER.replace("[[node]]", "[[nodes]]"),
            "line 4: unknown section \"nodes\"",
        ),
        (
            CLUSTER.replace("api", "apl"),
            "line 6: unknown key \"apl\"; this section takes id, api",
        ),
        (
            CLUSTER.replace("id = 1\n", ""),
            "[[node]] section 1 has no id",
        ),
        (
            CLUSTER.replace("\"local\"", "local"),
            "line 2: the value of name needs quotes",
        ),
        (
            CLUSTER.replace("api = \"", "api = \"http://"),
            "drop http:// and write 127.0.0.1:7111",
        ),
        (
            "threads = 2".to_owned(),
            "pass it with --config, not --cluster",
        ),
    ] {
        scratch.write("cluster.toml", text);

        let options = "--cluster cluster.toml --node 1";
        scratch
            .assert_rejected(options, &[], "invalid_config", part)
            .await;
    }
}

#[tokio::test]
async fn url_in_place_of_an_address_is_explained() {
    let scratch = Scratch::new();
    scratch.write("node.toml", "admin_listen = \"http://127.0.0.1:7\"");
    for (words, variables) in [
        ("config --listen http://127.0.0.1:7", &[][..]),
        (
            "config",
            &[("HIGHWATER_PEER_LISTEN", "http://127.0.0.1:7/")],
        ),
        ("config --config node.toml", &[]),
        ("agent --listen http://127.0.0.1:7", &[]),
        (
            "restore backup --data-dir d --listen http://127.0.0.1:7",
            &[],
        ),
    ] {
        let output = scratch.run(words, variables).await;

        assert_eq!(output.exit, 2, "{words}");
        let advice = "drop http:// and write 127.0.0.1:7";
        assert!(output.err.contains(advice), "{words}: {}", output.err);
    }
}

// Release 0.1.0 runs with this file, because --listen replaces the address.
#[tokio::test]
async fn url_in_cluster_file_is_a_warning_if_the_node_listens_elsewhere() {
    let scratch = Scratch::new();
    let text = CLUSTER.replace("api = \"", "api = \"http://");
    scratch.write("cluster.toml", text);

    let words = "config --cluster cluster.toml --node 1 --listen 127.0.0.1:7111";
    let output = scratch.run(words, &[]).await;

    assert_eq!(output.exit, 0, "{}", output.err);
    assert!(output.err.contains("drop http://"), "{}", output.err);
}

#[tokio::test]
async fn blank_key_is_ignored_if_a_flag_overrides_it() {
    let scratch = Scratch::new();
    scratch.write("node.toml", "data_dir = \"\"");

    let options = "--config node.toml --data-dir data";
    let settings = scratch.settings(options, &[]).await;

    assert_eq!(settings["data_dir"]["value"], "data");
}

#[test]
fn json_flag_may_be_given_before_and_after_the_subcommand() {
    let once = highwater(&["--json", "errors"]);
    let twice = highwater(&["--json", "errors", "--json"]);

    serde_json::from_str::<Value>(&once.out).unwrap();
    assert_eq!((twice.exit, twice.out), (0, once.out));
}

#[tokio::test]
async fn blank_variable_does_not_select_the_default_data_directory() {
    let scratch = Scratch::new();
    for variable in ["HIGHWATER_DATA_DIR", "HIGHWATER_CONFIG"] {
        let variables = [(variable, "")];

        scratch
            .assert_rejected("--threads 1", &variables, "usage", "is blank")
            .await;
        let settings = scratch.settings("--data-dir data", &variables).await;

        assert_eq!(settings["data_dir"]["value"], "data");
    }
}

#[tokio::test]
async fn endless_toml_file_is_rejected_under_a_memory_cap() {
    let cap = ["sh", "-c", "ulimit -v 2000000 && exec \"$@\"", "sh"].map(str::to_owned);
    for words in [
        "serve --config /dev/zero",
        "serve --node 1 --cluster /dev/zero",
    ] {
        let output = run_to_exit(wrapped_command(&cap, words.split(' '))).await;

        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{stderr}");
        assert!(stderr.contains("the limit of 1 MiB"), "{stderr}");
    }
}

#[tokio::test]
async fn log_level_and_log_filter_select_the_lines() {
    for (level, filter, logs_start, warns) in [
        (None, "", true, false),
        (Some("--log-level=WARN"), "", false, false),
        (Some("--log-level=warn"), "info", false, false),
        (
            Some("--log-level=warn"),
            "highwater_server::consensus=info",
            true,
            false,
        ),
        (None, "debgu", true, true),
        (None, "highwater_server=loud", true, true),
    ] {
        let guard = tempfile::tempdir().unwrap();
        let data_dir = guard.path().join("data");
        let log = guard.path().join("log");
        let mut command = highwater_command(serve_args(&data_dir));
        let node = Node::spawn(command.args(level).env("HIGHWATER_LOG", filter), &log);
        wait_until_ready(&data_dir).await;
        assert!(node.terminate().await.success());

        let log = fs::read_to_string(&log).unwrap();
        let found = (
            log.contains(" INFO "),
            log.contains("HIGHWATER_LOG is ignored"),
        );
        assert_eq!(found, (logs_start, warns), "{level:?} {filter:?}: {log}");
    }
}

#[tokio::test]
async fn status_takes_connection_options_before_and_after_the_subcommand() {
    let scratch = Scratch::new();
    let data_dir = scratch.0.path().join("data");
    let node = Node::start(&scratch.0.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;
    let quoted = format!("\"{url},\"\r");
    let blank = [
        ("HIGHWATER_URL", ""),
        ("HIGHWATER_TOKEN_FILE", " "),
        ("HIGHWATER_CA_CERT", ""),
    ];

    for (words, variables) in [
        (format!("status --json --url {url}"), &blank[..]),
        (
            format!("--url {url} --json status"),
            &[("HIGHWATER_URL", "ftp://invalid")],
        ),
        (format!("cluster --url={url} status --json"), &[]),
        (
            format!("--url ftp://invalid status --json --url {url}"),
            &[],
        ),
        (
            "status --json".to_owned(),
            &[("HIGHWATER_URL", quoted.as_str())],
        ),
    ] {
        let output = scratch.run(&words, variables).await;

        assert_eq!((output.exit, output.err.as_str()), (0, ""), "{words}");
        assert_eq!(
            serde_json::from_str::<Value>(&output.out).unwrap()["leader"],
            1
        );
    }
    let output = scratch
        .run(&format!("--token-file absent status --url {url}"), &[])
        .await;
    assert!(
        output.exit == 2 && output.err.contains("--token-file"),
        "{}",
        output.err
    );
    let output = scratch.run(&format!("--url {url} config"), &[]).await;
    assert!(
        output
            .err
            .contains("--url does not apply to highwater config"),
        "{}",
        output.err
    );
    node.kill().await;
}

#[test]
fn version_and_help_are_subcommands() {
    for (subcommand, flag) in [("version", "--version"), ("help", "--help")] {
        let output = highwater(&[subcommand]);

        assert_eq!((output.exit, output.out), (0, highwater(&[flag]).out));
    }
}
