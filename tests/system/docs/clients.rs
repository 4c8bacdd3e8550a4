//! Runs the programs and commands of the client pages as printed there, and checks their documented
//! output.

use std::path::Path;

use highwater::chaos::LocalCluster;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::time::timeout;

use crate::clients::python::TESTS;
use crate::support::cluster::{WAIT_TIMEOUT, create_sequence, program, three_nodes_with};
use crate::support::examples::{assert_prints, console_examples, read_section};
use crate::support::manual::read_page;
use crate::support::node::{highwater_command, run_to_exit};
use crate::support::python::{CLIENT, TOOLS, python};

/// Returns the file name and source of each program on a page. A program is a code block that
/// follows a line with its file name.
fn programs(page: &str) -> Vec<(&str, &str)> {
    let mut parts = page.split("\n```");
    let mut found = Vec::new();
    while let Some(text) = parts.next() {
        let name = text.trim_end().lines().next_back().unwrap_or_default();
        let name = name
            .strip_prefix('`')
            .and_then(|name| name.strip_suffix("`:"));
        let block = parts.next();
        if let Some(name) = name
            && let Some(block) = block
            && let Some((_language, program)) = block.split_once('\n')
        {
            found.push((name, program));
        }
    }
    found
}

/// A reader's working directory and new cluster.
struct Reader {
    cluster: LocalCluster,
    agents: Vec<Child>,
    /// Each pair maps an address on the page to the test's address.
    addresses: Vec<(String, String)>,
    directory: TempDir,
}

impl Reader {
    async fn new() -> Self {
        Self::with_flags(&[]).await
    }

    async fn with_flags(flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = three_nodes_with(directory.path(), program(), flags).await;
        let documented = (7101..).map(|port| format!("http://127.0.0.1:{port}"));
        Self {
            addresses: documented.zip(cluster.urls()).collect(),
            agents: Vec::new(),
            cluster,
            directory,
        }
    }

    /// Also creates the sequence `photos`, and starts one agent on a port and one on a socket.
    async fn with_agents() -> Self {
        let mut reader = Self::new().await;
        create_sequence(&reader.cluster, "photos").await;
        let path = reader.directory.path();
        let urls = reader.cluster.urls().join(",");
        let (on_port, address) = start_agent(path, &urls, ["--listen", "127.0.0.1:0"]).await;
        let (on_socket, _) = start_agent(path, &urls, ["--socket", "agent.sock"]).await;
        reader.agents = vec![on_port, on_socket];
        let documented = "http://127.0.0.1:7300".to_owned();
        reader.addresses.push((documented, address));
        reader
    }

    /// Replaces each documented address with the test's address.
    fn readdress(&self, text: &str) -> String {
        let replaced = |text: String, (page, here): &(String, String)| text.replace(page, here);
        self.addresses.iter().fold(text.to_owned(), replaced)
    }

    /// Copies a file of the repository to the same path in the working directory.
    fn copy(&self, file: &str) {
        let path = self.directory.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, self.readdress(read_page(file))).unwrap();
    }

    /// Writes the page's programs, runs its commands and returns their number.
    fn follow(&self, page: &str) -> usize {
        let path = self.directory.path();
        let urls = self.cluster.urls().join(",");
        for (name, program) in programs(page) {
            std::fs::write(path.join(name), self.readdress(program)).unwrap();
        }
        let environment =
            format!("export PATH='{TOOLS}':$PATH PYTHONPATH='{CLIENT}' PYTHONDONTWRITEBYTECODE=1");
        let commands = console_examples(page);
        for (command, output) in &commands {
            let script = format!("{environment}; {}", self.readdress(command));
            assert_prints(path, &urls, &script, output);
        }
        commands.len()
    }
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
async fn python_page_prints_documented_output() {
    let page = read_page("docs/guide/python.md");

    assert_eq!(Reader::new().await.follow(page), 7);
}

#[tokio::test]
async fn formatted_and_public_ids_print_documented_output() {
    let section = read_section("docs/guide/sequences.md", "Formatted and public ids");
    let (_, rest) = section.split_once("`--auto-create-prefix '").unwrap();
    let (rule, _) = rest.split_once('\'').unwrap();
    let reader = Reader::with_flags(&["--auto-create-prefix", rule]).await;

    assert_eq!(reader.follow(section), 3);
}

#[tokio::test]
async fn node_page_prints_documented_output() {
    let reader = Reader::new().await;
    let install = ["-c", "import node_package; node_package.build('.')"];
    let mut install = python(reader.directory.path(), "", &install);
    install.env("PYTHONPATH", TESTS);
    let installed = run_to_exit(install).await;
    assert!(installed.status.success(), "{installed:?}");

    assert_eq!(reader.follow(read_page("docs/guide/node.md")), 4);
}

#[tokio::test]
async fn agent_page_prints_documented_output() {
    let reader = Reader::with_agents().await;
    reader.copy("examples/agent/ids.php");
    reader.copy("examples/agent/next_id.sh");

    assert_eq!(reader.follow(read_page("docs/guide/agent.md")), 11);
}
