//! Follows the links in messages to the manual's recovery procedures.

use std::path::Path;

use highwater::RangeCount;
use highwater::chaos::ClaimedPort;
use highwater::client::{ClientBuilder, NextError};

use crate::support::client::client_builder;
use crate::support::examples::{Example, examples, run};
use crate::support::manual::read_page;
use crate::support::node::{populated_data_dir, start_on_ports, wait_until_ready};

const INCREMENT: u64 = 50;

/// Returns the section of the manual that a message links to, without its subsections.
fn linked_section(message: &str) -> &'static str {
    let mut words = message.split_whitespace();
    let link = words.find(|word| word.starts_with("docs/"));
    let link = link.unwrap_or_else(|| panic!("no link in: {message}"));
    let (path, anchor) = link.split_once('#').unwrap();
    let section = read_page(path).split("\n#").find(|section| {
        let heading = section.lines().next().unwrap();
        let heading = heading.trim_start_matches(['#', ' ']);
        heading.to_lowercase().replace(' ', "-") == anchor
    });
    section.unwrap_or_else(|| panic!("{link} does not exist"))
}

/// Runs a shell command that must print no error, and returns its output.
fn shell(directory: &Path, url: &str, command: &str) -> String {
    let (output, error) = run(directory, url, command);
    assert_eq!(error, "", "{command}");
    output
}

/// Returns the cluster id in the output of `highwater cluster status`.
fn cluster_id(status: &str) -> &str {
    status.split([' ', ',']).nth(1).unwrap()
}

fn client(url: &str) -> ClientBuilder {
    client_builder([url])
}

#[tokio::test(flavor = "multi_thread")]
async fn pinned_client_gets_new_ids_after_the_recovery_that_its_error_links_to() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let ports = ClaimedPort::claim(2).unwrap();
    let old = start_on_ports(&ports, &path.join("old.log"), &path.join("old"));
    let url = wait_until_ready(&path.join("old")).await;
    let sh = |command: &str| shell(path, &url, command);
    sh("highwater sequence create orders --increment 50 --column integer --cache 100");
    sh("highwater backup saved 2>&1");
    let status = sh("highwater cluster status");
    let pinned = client(&url).cluster_id(cluster_id(&status));
    let worker = pinned.build().unwrap().sequence("orders").unwrap();
    worker.next_id().await.unwrap();
    let other_worker = sh("highwater next orders 1000");
    let highest: u64 = other_worker.lines().last().unwrap().parse().unwrap();
    old.kill().await;
    sh("highwater restore saved --data-dir new --no-advance --old-cluster-is-stopped");
    let _new = start_on_ports(&ports, &path.join("new.log"), &path.join("new"));
    wait_until_ready(&path.join("new")).await;
    worker.discard();
    let error = worker.next_id().await.unwrap_err();
    let message = match &error {
        NextError::Client(error) => error.way_out(),
        other => panic!("{other}"),
    };

    let section = linked_section(message);
    let [compare, advance] = &examples(section)[..] else {
        panic!("the procedure must have 2 commands");
    };
    let follow = |step: &Example, variables: &str| sh(&format!("{variables}\n{}", step.command));
    worker.close().await;
    let status = follow(compare, &format!("URL={url}"));
    // This is more than half of the sequence's ids, and the shell has no terminal.
    let floor = highest + 1_500_000_000;
    follow(advance, &format!("URL={url} NAME=orders FLOOR={floor}"));
    let pinned = client(&url).cluster_id(cluster_id(&status));
    let worker = pinned.build().unwrap().sequence("orders").unwrap();

    let first = worker.next_id().await.unwrap();
    assert!(floor < first, "{first} is not above {floor}");
    assert_eq!(worker.next_id().await.unwrap(), first + INCREMENT);
}

#[tokio::test]
async fn restore_links_to_its_runbook_and_does_not_suggest_finishing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    populated_data_dir(path, "old").await;
    run(path, "", "highwater reset --data-dir old --backup >saved");

    for (data_dir, heading) in [("old", "# Restore"), ("new", "# Restore on other machines")] {
        let options = "--advance-suggested --old-cluster-is-stopped";
        let command = format!("highwater restore saved --data-dir {data_dir} {options}");
        let printed = shell(path, "", &command);

        assert_eq!(linked_section(&printed).lines().next(), Some(heading));
        assert!(!printed.contains("finish-restore"), "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_rejects_an_imported_clone_and_returns_to_production() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let ports = ClaimedPort::claim(2).unwrap();
    let start = |name| start_on_ports(&ports, &path.join(format!("{name}.log")), &path.join(name));
    let production = start("production");
    let url = wait_until_ready(&path.join("production")).await;
    let sh = |command: &str| shell(path, &url, command);
    sh("highwater sequence create photos && highwater sequence export >production.json 2>warning");
    let worker = client(&url).build().unwrap();
    let photos = "photos".parse().unwrap();
    let first = worker.lease(&photos, RangeCount::ONE).await.unwrap();

    production.kill().await;
    let staging = start("staging");
    wait_until_ready(&path.join("staging")).await;
    sh("highwater sequence import production.json && highwater next photos 100");
    worker.lease(&photos, RangeCount::ONE).await.unwrap_err();

    staging.kill().await;
    let _production = start("production");
    sh("highwater wait --ready --timeout 60s 2>&1");
    let next = worker.lease(&photos, RangeCount::ONE).await.unwrap();
    assert_eq!(next.cluster(), first.cluster());
    assert_eq!(next.last(), first.last() + 1);
}
