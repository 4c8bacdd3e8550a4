//! Runs the programs and commands of the clients page as printed there, and checks their documented
//! output.

use std::path::Path;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

use super::pages::{assert_prints, console_examples};
use crate::support::cluster::{WAIT_TIMEOUT, create_sequence, three_nodes};
use crate::support::node::highwater_command;

const PAGE: &str = include_str!("../../../docs/clients.md");

/// Returns the section of the page under `heading`.
fn section(heading: &str) -> &'static str {
    let mut sections = PAGE.split("\n## ");
    let found = sections.find(|section| section.lines().next() == Some(heading));
    found.expect("the page should have this section")
}

/// Returns the file name and source of each program in a section. A program is a code block that
/// follows a line with its file name.
fn programs(section: &str) -> Vec<(&str, &str)> {
    let mut parts = section.split("\n```");
    let mut found = Vec::new();
    while let Some(text) = parts.next() {
        let name = text.trim_end().lines().next_back().unwrap_or_default();
        let name = name
            .strip_prefix('`')
            .and_then(|name| name.strip_suffix("`:"));
        let block = parts.next();
        if let (Some(name), Some((_language, program))) =
            (name, block.and_then(|block| block.split_once('\n')))
        {
            found.push((name, program));
        }
    }
    found
}

/// Writes a section's programs to `directory`, runs its commands and returns their number. Each
/// pair in `replacements` maps an address on the page to the test's address.
fn run_section(
    section: &str,
    directory: &Path,
    urls: &str,
    replacements: &[(String, String)],
) -> usize {
    let here = |text: &str| {
        let replaced = |text: String, (page, here): &(String, String)| text.replace(page, here);
        replacements.iter().fold(text.to_owned(), replaced)
    };
    for (name, program) in programs(section) {
        std::fs::write(directory.join(name), here(program)).unwrap();
    }
    let commands = console_examples(section);
    for (command, output) in &commands {
        assert_prints(directory, urls, &here(command), output);
    }
    commands.len()
}

/// Pairs each node URL on the page with the corresponding URL in `urls`.
fn url_replacements(urls: &[String]) -> Vec<(String, String)> {
    let pages = (7101..).map(|port| format!("http://127.0.0.1:{port}"));
    pages.zip(urls.iter().cloned()).collect()
}

#[tokio::test]
async fn python_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let cluster = three_nodes(path).await;
    let clients = concat!(env!("CARGO_MANIFEST_DIR"), "/clients");
    std::os::unix::fs::symlink(clients, path.join("clients")).unwrap();
    let urls = cluster.urls();

    let run = run_section(
        section("Python"),
        path,
        &urls.join(","),
        &url_replacements(&urls),
    );

    assert_eq!(run, 4, "number of commands in the Python section");
}

/// Starts an agent and returns it with its listen address.
async fn start_agent(directory: &Path, urls: &str, listens: [&str; 2]) -> (Child, String) {
    let mut command = highwater_command(["agent", "--url", urls].iter().chain(&listens));
    let mut child = command.current_dir(directory).spawn().unwrap();
    let mut address = String::new();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let read = timeout(WAIT_TIMEOUT, out.read_line(&mut address)).await;
    read.expect("the agent should print its address").unwrap();
    (child, address.trim().to_owned())
}

#[tokio::test]
async fn curl_shell_and_node_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let cluster = three_nodes(path).await;
    create_sequence(&cluster, "photos").await;
    let (urls, mut replacements) = (cluster.urls(), url_replacements(&cluster.urls()));
    let urls = urls.join(",");
    let (_one, address) = start_agent(path, &urls, ["--listen", "127.0.0.1:0"]).await;
    replacements.push(("http://127.0.0.1:7300".to_owned(), address));
    let (_other, _) = start_agent(path, &urls, ["--socket", "agent.sock"]).await;

    for (heading, commands) in [
        ("curl", 4),
        ("Shell", 1),
        ("Node", 3),
        ("Without an agent", 1),
    ] {
        let run = run_section(section(heading), path, &urls, &replacements);

        assert_eq!(run, commands, "number of commands in the {heading} section");
    }
}
