//! Tests of the image and the Compose file. Podman builds the image, and Docker runs it.

use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use serde_json::Value;

use super::docker::Docker;
use crate::support::command::{BINARY, ROOT, run};
use crate::support::namespaces::enter_private_network;

const IMAGE: &str = concat!("highwater:", env!("CARGO_PKG_VERSION"));
/// The published ports.
const URLS: &str = "https://127.0.0.1:7101,https://127.0.0.1:7102,https://127.0.0.1:7103";
/// The options of a client outside the containers.
const CA: &str = "--ca-cert /run/keys/ca.crt";
const TOKEN: &str = "--token-file /run/keys/admin.token";
const UP: &str = "docker-compose up --wait";

/// Builds the image archive on the base that `scripts/test-release` installs, and loads it.
fn load_image(docker: &Docker) {
    let loaded = docker.sh(&format!(
        "podman import --quiet target/tools/base-image.tar localhost/base
        scripts/package --fast --binary '{BINARY}' --out /run/out --image --base localhost/base
        podman load --quiet --input /run/out/*.oci.tar
        docker load --input /run/out/*.oci.tar
        docker tag {IMAGE} highwater"
    ));
    assert!(loaded.contains(&format!("/{IMAGE}\n")), "{loaded}");
    let labels = docker.sh("docker inspect --format '{{json .Config.Labels}}' highwater");
    let labels: Value = serde_json::from_str(&labels).unwrap();
    let label = |name| &labels[format!("org.opencontainers.image.{name}")];
    assert_eq!(label("version"), env!("CARGO_PKG_VERSION"));
    assert_eq!(label("licenses"), env!("CARGO_PKG_LICENSE"));
}

/// Runs the image with its own command and variables.
fn check_single_container(docker: &Docker) {
    let container = "--pull never --network none --volume single:/data highwater";
    let serve = format!("timeout 60 docker run --rm {container}");
    docker.assert_fails(&serve, 1, "contains no cluster data");
    docker.sh(&format!(
        "docker run --rm {container} init --data-dir /data
        docker run --detach --name single {container}
        docker exec single highwater wait --ready --timeout 60s
        docker exec single test -r /usr/local/share/doc/highwater/docs/guide/clients.md
        docker stop --time 60 single"
    ));
    assert_eq!(docker.sh("docker wait single"), "0");
}

fn check_security(docker: &Docker) {
    let state = docker.sh("docker-compose exec node1 cat /proc/1/status /proc/1/mounts");
    let no_capabilities = "CapBnd:\t0000000000000000";
    for expected in [
        "Uid:\t7101",
        no_capabilities,
        "NoNewPrivs:\t1",
        " / overlay ro,",
    ] {
        assert!(state.contains(expected), "{expected}: {state}");
    }
    let modes = docker.sh("docker-compose exec --workdir /keys node1 \
        stat --printf '%a ' /data . ca.key nodes.key cluster.secret admin.token");
    assert_eq!(modes, "700 700 600 600 600 600");
    let published = docker.sh("for n in 1 2 3; do docker-compose port node$n 7101; done");
    assert_eq!(published, "127.0.0.1:7101\n127.0.0.1:7102\n127.0.0.1:7103");
    let anonymous = format!("'{BINARY}' next photos --url {URLS} {CA} --timeout 60s");
    docker.assert_fails(&anonymous, 6, "token");
    let logs = docker.sh("docker-compose logs");
    assert!(!logs.contains("insecure"), "{logs}");
}

/// Returns a script that runs a subcommand through the published ports.
fn client(subcommand: &str) -> String {
    format!("'{BINARY}' {subcommand} --url {URLS} {CA} {TOKEN} --timeout 60s")
}

fn take_id(docker: &Docker) -> u64 {
    docker.sh(&client("next photos")).parse().unwrap()
}

/// Kills and recreates containers, and returns an id from before and after each step.
async fn inject_faults(docker: &Docker) -> Vec<u64> {
    let mut ids = vec![take_id(docker)];
    let status = client("status --json");

    // The leader dies, and a new container takes over its volume.
    let find_leader = format!("{status} | jq --exit-status .leader >/run/leader");
    docker
        .wait_until(&format!("set -o pipefail; {find_leader}"))
        .await;
    docker.sh("docker rm --force highwater-node$(cat /run/leader)-1");
    ids.push(take_id(docker));
    docker.sh(UP);

    // A container without its volume refuses to start until the node is reset.
    docker.sh("docker rm --force highwater-node3-1; docker volume rm highwater_data3");
    let serve = "timeout 60 docker-compose run --rm node3";
    docker.assert_fails(serve, 1, "contains no cluster data");
    ids.push(take_id(docker));
    docker.sh("docker-compose run --rm node3 reset");
    docker.sh(UP);
    let replaced = "[.members[].id] == [1, 2, 4] and .tolerates_loss_of == 1";
    docker
        .wait_until(&format!("{status} | jq '{replaced}' | grep true"))
        .await;
    ids.push(take_id(docker));

    // All nodes crash, and Docker restarts them.
    docker.sh("kill -KILL $(docker inspect --format '{{.State.Pid}}' highwater-node{1,2,3}-1)");
    ids.push(take_id(docker));
    let healthy = "test $(docker ps --quiet --filter health=healthy | wc -l) = 3";
    docker.wait_until(healthy).await;
    ids
}

/// Runs `highwater chaos` against the cluster, which also compares the nodes' states.
fn check_with_chaos(docker: &Docker) {
    let chaos = format!("'{BINARY}' chaos --duration 1s --target {URLS} {CA}");
    let summary = docker.sh(&format!("{chaos} {TOKEN} --json"));
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!(summary["verdict"], "holds", "{summary}");
    let repeat = summary["repeat"].as_str().unwrap();
    assert!(repeat.ends_with(&format!("{TOKEN} {CA}")), "{repeat}");
    docker.assert_fails(&chaos, 1, "token");
}

#[tokio::test]
#[ignore = "needs Docker: run scripts/test-release"]
async fn containers_grant_unique_ids_through_kills_and_a_lost_volume() {
    // `scripts/package` reads the licenses of all crates, and cannot download them in the namespace.
    let mut metadata = std::process::Command::new(env!("CARGO"));
    metadata.args(["metadata", "--locked", "--filter-platform", "host-tuple"]);
    run(metadata.current_dir(ROOT));
    if !enter_private_network() {
        return;
    }
    let docker = Docker::start().await;
    load_image(&docker);
    check_single_container(&docker);
    docker.sh("for node in node1 node2 node3; do docker-compose run --rm $node init; done");
    docker.sh(UP);
    docker.sh("docker-compose exec node1 highwater sequence create photos --timeout 60s");
    docker.sh("docker-compose cp node1:/keys /run/keys");
    check_security(&docker);

    let (running, stopped) = mpsc::channel::<()>();
    let mut next = docker.shell(&client("next photos"));
    let worker = thread::spawn(move || {
        let mut ids = Vec::<u64>::new();
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            ids.push(run(&mut next).trim().parse().unwrap());
        }
        ids
    });
    let between_faults = inject_faults(&docker).await;
    drop(running);
    let during_faults = worker.join().unwrap();

    for ids in [&between_faults, &during_faults] {
        assert!(ids.is_sorted_by(|a, b| a < b), "{ids:?}");
    }
    let repeated = between_faults.iter().find(|id| during_faults.contains(id));
    assert_eq!(repeated, None);
    check_with_chaos(&docker);
    let codes = docker.sh("docker-compose stop; docker wait highwater-node{1,2,3}-1");
    assert_eq!(codes, "0\n0\n0");
}
