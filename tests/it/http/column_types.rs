//! Tests of SQL type names in `--column`, in the `column` field of requests and in import files.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::cli::{CliOutput, highwater_with_stdin};
use crate::support::cluster::{HttpResponse, send};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_until_ready};

const PAGE: &str = "docs/guide/sequences.md";

struct Fixture {
    url: String,
    _node: Node,
    _directory: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let node = Node::start(&directory.path().join("log"), serve_args(&data));
        Self {
            url: wait_until_ready(&data).await,
            _node: node,
            _directory: directory,
        }
    }

    /// Runs `highwater sequence` with these arguments and this standard input.
    fn run(&self, arguments: &[&str], input: &str) -> CliOutput {
        highwater_with_stdin(
            &[&["sequence"], arguments, &["--url", &self.url]].concat(),
            input,
        )
    }

    async fn request(&self, method: &str, name: &str, body: &Value) -> HttpResponse {
        let url = format!("{}/v1/sequences/{name}", self.url);
        send(method, &url, &body.to_string(), &[]).await
    }

    async fn max_value(&self, name: &str) -> String {
        let url = format!("{}/v1/sequences/{name}", self.url);
        send("GET", &url, "", &[]).await.field("max_value")
    }
}

/// Returns every type name in the page's table, with its documented maximum.
fn documented_types() -> Vec<(String, &'static str)> {
    let (_, table) = read_page(PAGE)
        .split_once("| Type | `max_value` |")
        .unwrap();
    let mut types = Vec::new();
    for row in table.lines().skip(2).take_while(|row| !row.is_empty()) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for name in cells[1].split('`').skip(1).step_by(2) {
            types.push((name.to_owned(), cells[2]));
            if !cells[3].is_empty() {
                types.push((format!("{name} unsigned"), cells[3]));
            }
        }
    }
    types
}

#[tokio::test]
async fn every_documented_type_sets_its_maximum() {
    let fixture = Fixture::start().await;
    let types = documented_types();
    assert_eq!(types.len(), 35);

    for (number, (column, max_value)) in types.into_iter().enumerate() {
        let body = json!({"column": column});
        let created = fixture.request("PUT", &format!("s{number}"), &body).await;

        assert_eq!(created.field("max_value"), max_value, "{column}");
    }
}

#[tokio::test]
async fn flags_requests_and_import_files_accept_sql_spellings() {
    let fixture = Fixture::start().await;

    for (column, max_value) in [
        ("INTEGER", "2147483647"),
        ("SmallInt", "32767"),
        ("int(11) signed", "2147483647"),
        ("INT(10)  UNSIGNED ZEROFILL", "4294967295"),
        ("tinyint(3) zerofill", "255"),
    ] {
        let name = |via: &str| format!("{via}{max_value}");
        fixture.request("PUT", &name("alter"), &json!({})).await;
        fixture.request("PUT", &name("patch"), &json!({})).await;
        let csv = format!("sequence,at_least,column\n{},5,{column}\n", name("csv"));
        let object = json!({"sequence": name("json"), "column": column, "at_least": 5});

        let patched = fixture
            .request("PATCH", &name("patch"), &json!({"column": column}))
            .await;
        let commands = [
            fixture.run(&["create", &name("create"), "--column", column], ""),
            fixture.run(&["alter", &name("alter"), "--column", column], ""),
            fixture.run(&["import", "-"], &csv),
            fixture.run(&["import", "-"], &object.to_string()),
            fixture.run(&["check", "-"], &csv),
        ];

        assert_eq!(patched.status, 200, "{}", patched.text);
        for command in commands {
            assert_eq!(command.exit, 0, "{column}: {}", command.err);
        }
        for via in ["patch", "create", "alter", "csv", "json"] {
            assert_eq!(
                fixture.max_value(&name(via)).await,
                max_value,
                "{via} {column}"
            );
        }
    }
}

#[tokio::test]
async fn unknown_type_is_rejected_without_suggesting_a_wider_one() {
    let fixture = Fixture::start().await;

    for column in [
        "intger",
        "int32",
        "numeric(9)",
        "int(x)",
        "int(",
        "unsigned",
        "js unsigned",
        "int signed unsigned",
    ] {
        let flag = fixture.run(&["create", "s", "--column", column], "");
        let file = fixture.run(
            &["import", "-"],
            &format!("sequence,at_least,column\ns,5,{column}\n"),
        );
        let request = fixture
            .request("PUT", "s", &json!({"column": column}))
            .await;

        assert_eq!(
            (flag.exit, file.exit, request.status),
            (2, 2, 400),
            "{column}"
        );
        for message in [flag.err, file.err, request.text] {
            assert!(
                message.contains("use the column's own SQL type"),
                "{message}"
            );
            assert!(!message.contains("int8"), "{message}");
        }
    }
}

#[tokio::test]
async fn max_value_must_fit_the_column() {
    let fixture = Fixture::start().await;
    let create = |max_value| {
        fixture.run(
            &[
                "create",
                "flag",
                "--column",
                "smallint",
                "--max-value",
                max_value,
            ],
            "",
        )
    };
    let import = |max_value: u32| {
        let csv = format!("sequence,at_least,max_value,column\nfile,5,{max_value},smallint\n");
        fixture.run(&["import", "-"], &csv)
    };
    let put = async |max_value: u32| {
        let body = json!({"column": "smallint", "max_value": max_value});
        fixture.request("PUT", "request", &body).await
    };

    let flag = create("32768");
    let file = import(32768);
    let request = put(32768).await;
    create("100");
    import(100);
    put(100).await;

    assert_eq!((flag.exit, file.exit, request.status), (2, 2, 400));
    for message in [flag.err, file.err, request.text] {
        assert!(message.contains("max_value is above 32767"), "{message}");
    }
    for name in ["flag", "file", "request"] {
        assert_eq!(fixture.max_value(name).await, "100");
    }
}
