//! Runs the shell examples in the docs, and checks their documented output.

use std::fs;
use std::path::{Path, PathBuf};

use highwater::wire::{ClusterBody, MemberBody};
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::support::cluster::three_nodes;
use crate::support::examples::{
    Example, assert_prints, console_examples, examples, matches, read_section, run,
};
use crate::support::manual::{code_blocks, read_page};
use crate::support::node::{
    Node, highwater_command, lease_photos, serve_args, wait_for, wait_until, wait_until_ready,
};
use crate::support::process::{REQUIRE_INIT, http_client};

#[test]
fn documented_output_matches_only_with_its_literal_parts() {
    assert!(matches("id 17\nend\n", "id …\nend\n"));
    assert!(matches("a\nb\nc\n", "a\n…\nc\n"));
    assert!(!matches("id 17\n", "id …\nend\n"));
    assert!(!matches("a\nb\n", "a\n"));
    assert!(!matches("b a\n", "…a…b…"));
}

/// Waits until every running node reports all running nodes as reachable at their current addresses,
/// with the same applied index. The documented output assumes that state.
async fn wait_until_settled(nodes: &mut [(PathBuf, Node)]) {
    wait_for(async || {
        let mut running = Vec::new();
        for (data_dir, node) in nodes.iter_mut() {
            if node.child.try_wait().unwrap().is_none() {
                running.push(api_address(data_dir)?);
            }
        }
        for api in &running {
            let members = members_seen_by(api)
                .await
                .map_err(|error| error.to_string())?;
            let applied = |api: &String| {
                let member = members.iter().find(|member| member.api == *api)?;
                member
                    .applied_index
                    .filter(|_| member.reachable == Some(true))
            };
            let own = applied(api);
            if own.is_none() || running.iter().any(|other| applied(other) != own) {
                return Err(format!("{running:?} have not settled: {members:#?}"));
            }
        }
        Ok(())
    })
    .await;
}

/// Returns a node's API address. Fails if the node is exiting, as it does after its removal.
fn api_address(data_dir: &Path) -> Result<String, String> {
    let ready = fs::read(data_dir.join("ready.json")).map_err(|error| error.to_string())?;
    let ready: Value = serde_json::from_slice(&ready).unwrap();
    Ok(ready["api"].as_str().unwrap().to_owned())
}

async fn members_seen_by(api: &str) -> reqwest::Result<Vec<MemberBody>> {
    let request = http_client().get(format!("http://{api}/v1/cluster"));
    Ok(request.send().await?.json::<ClusterBody>().await?.members)
}

/// Runs the commands of a page in `directory` against `urls`. Adds each node that the page starts
/// to `nodes`, with its data directory.
pub(crate) async fn run_page(
    page: &str,
    directory: &Path,
    urls: &str,
    nodes: &mut Vec<(PathBuf, Node)>,
) {
    for (command, output) in console_examples(page) {
        let Some(arguments) = command.strip_suffix(" &") else {
            wait_until_settled(nodes).await;
            assert_prints_while_reaping(directory, urls, command, output, nodes).await;
            continue;
        };
        let arguments = arguments.strip_prefix("highwater ").unwrap();
        let data = directory.join("data");
        let arguments = arguments.replace("data/", &format!("{}/", data.display()));
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let at = arguments.iter().position(|word| *word == "--data-dir");
        let data_dir = PathBuf::from(arguments[at.unwrap() + 1]);
        let log = directory.join(format!("{}.log", nodes.len()));
        let mut serve = highwater_command(arguments);
        let node = Node::spawn(serve.env_remove(REQUIRE_INIT), &log);
        nodes.push((data_dir.clone(), node));
        wait_until_ready(&data_dir).await;
    }
}

/// Runs a command and checks its output. Meanwhile it reaps the nodes that exit, as the reader's
/// shell would, so that the command can wait for one.
async fn assert_prints_while_reaping(
    directory: &Path,
    urls: &str,
    command: String,
    output: String,
    nodes: &mut [(PathBuf, Node)],
) {
    let directory = directory.to_owned();
    let urls = urls.to_owned();
    let shell = spawn_blocking(move || assert_prints(&directory, &urls, &command, &output));
    wait_until("the command has finished", async || {
        for (_, node) in nodes.iter_mut() {
            node.child.try_wait().unwrap();
        }
        shell.is_finished()
    })
    .await;
    shell.await.unwrap();
}

#[test]
fn documented_rust_example_is_the_tested_one() {
    let page = read_page("docs/guide/rust.md");
    let readme = include_str!("../../../crates/client/README.md");
    let example = include_str!("../../../examples/worker.rs");
    let (_about, example) = example.split_once("\n\n").unwrap();

    assert_eq!(code_blocks(page, "rust")[0], example);
    assert_eq!(code_blocks(readme, "rust")[0], example);
}

#[tokio::test]
#[ignore = "follows a page: run scripts/test-release"]
async fn chaos_page_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = three_nodes(directory.path()).await;
    let urls = cluster.urls();

    let console_examples =
        console_examples(read_section("docs/operate/verify.md", "Chaos testing"));

    assert_eq!(console_examples.len(), 3, "the page has its commands");
    for (command, output) in console_examples {
        let command = command.replace("http://127.0.0.1:7101", &urls.join(","));
        assert_prints(directory.path(), &urls.join(","), &command, &output);
    }
}

#[tokio::test]
async fn restore_page_examples_print_documented_output_with_the_old_pin_exported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut cluster = three_nodes(path).await;
    let mut pin = lease_photos(&cluster.urls()).await.cluster().to_owned();
    let mut url = cluster.urls().remove(0);
    assert_prints(
        path,
        &url,
        "highwater backup photos.backup",
        "photos.backup: …",
    );
    cluster.kill(&[1, 2, 3]).await.unwrap();
    // The deployment test runs the earlier sections.
    let page = read_page("docs/operate/backup.md");
    let (_, page) = page.split_once("## Choose the advance").unwrap();
    let mut served = None;
    let mut restored = String::new();

    for Example { command, output } in &examples(page) {
        let script = format!("export HIGHWATER_CLUSTER_ID={pin}; RESTORED={restored}; {command}");
        if let Some(output) = output {
            let (printed, stderr) = run(path, &url, &script);
            assert!(matches(&printed, output), "{command}:\n{printed}{stderr}");
            if let Some((_, id)) = printed.split_once(" --cluster-id ") {
                restored = id.trim().to_owned();
            }
        } else if command.starts_with("highwater serve --data-dir ./restored") {
            let data_dir = path.join("restored");
            let mut serve = highwater_command(serve_args(&data_dir));
            serve
                .env_remove(REQUIRE_INIT)
                .env("HIGHWATER_CLUSTER_ID", &pin);
            served = Some(Node::spawn(&mut serve, &path.join("restored.log")));
            url = wait_until_ready(&data_dir).await;
        } else {
            assert!(command.starts_with("export "), "{command}");
            (pin, _) = run(
                path,
                &url,
                &format!("{script}; printf $HIGHWATER_CLUSTER_ID"),
            );
        }
    }

    assert!(served.is_some(), "the page serves what it restored");
}

#[tokio::test]
async fn load_page_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    let _node = Node::start(&directory.path().join("log"), serve_args(&data_dir));
    let url = wait_until_ready(&data_dir).await;

    let console_examples =
        console_examples(read_section("docs/operate/capacity.md", "Load testing"));

    assert_eq!(console_examples.len(), 2, "the page has its examples");
    for (command, output) in console_examples {
        assert_prints(directory.path(), &url, &command, &output);
    }
}

#[test]
fn verifying_page_examples_print_documented_output() {
    let directory = tempfile::tempdir().unwrap();

    let console_examples =
        console_examples(read_section("docs/operate/verify.md", "Verify a history"));

    assert!(console_examples.len() >= 6, "the page has its examples");
    for (command, output) in console_examples {
        assert_prints(directory.path(), "", &command, &output);
    }
}
