//! Checks docs/guide/sequences.md. The tests of daily counters, column types and the client pages
//! check the remaining sections.

use tempfile::TempDir;

use crate::support::cluster::send;
use crate::support::examples::{assert_prints, console_examples};
use crate::support::manual::read_page;
use crate::support::node::{Node, serve_args, wait_until_ready};

const PAGE: &str = "docs/guide/sequences.md";

async fn start() -> (Node, String, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let node = Node::start(&directory.path().join("log"), serve_args(&data));
    (node, wait_until_ready(&data).await, directory)
}

#[tokio::test]
async fn examples_print_documented_output() {
    let (_node, url, directory) = start().await;
    let (page, _) = read_page(PAGE)
        .split_once("\n## Formatted and public ids")
        .unwrap();
    let examples = console_examples(page);

    assert!(examples.len() >= 10, "the page has its examples");
    for (command, output) in examples {
        assert_prints(directory.path(), &url, &command, &output);
    }
}

#[tokio::test]
async fn every_layout_has_its_documented_values() {
    let (_node, url, directory) = start().await;
    let reference = read_page("docs/reference/sequences.md");
    let (_, table) = reference.split_once("| Layout |").unwrap();
    let rows = table.lines().skip(2).take_while(|row| !row.is_empty());
    let rows: Vec<Vec<&str>> = rows.map(|row| row.split(" | ").collect()).collect();
    assert_eq!(rows.len(), 3);

    for row in rows {
        let [name, since_ms, shift, rate, max_value, ends] = row[..] else {
            panic!("{row:?}");
        };
        let name = name.split('`').nth(1).unwrap();
        let bits: u32 = max_value[2..4].parse().unwrap();
        let max_value = 2_u64.pow(bits) - 1;
        let year = &ends[..4];

        assert_prints(
            directory.path(),
            &url,
            &format!(
                "highwater sequence create {name} --time {name} && highwater sequence show {name}"
            ),
            &format!("…max_value  {max_value}\n…ends       {year}-…"),
        );

        let shown = send("GET", &format!("{url}/v1/sequences/{name}"), "", &[]).await;
        let layout = &shown.json()["time"];
        assert_eq!(layout["since_ms"].to_string(), since_ms);
        assert_eq!(layout["shift"].to_string(), shift);
        let per_second = 1_000_u64 << layout["shift"].as_u64().unwrap();
        assert_eq!(rate.replace(',', ""), per_second.to_string());
    }
}
