//! Tests a cluster of host names against slow and failing name servers, in a private network.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;

use super::addresses::run;
use crate::support::cluster::FAST_ELECTIONS;
use crate::support::namespaces::enter;
use crate::support::node::{
    Node, highwater_command, lease_photos, member_args, run_to_exit, wait_until, with_args,
};

/// The name servers, in the order of `resolv.conf`.
const SERVERS: [&str; 2] = ["127.0.53.1", "127.0.53.2"];

/// What the name servers respond.
#[derive(Clone, Copy)]
struct Zone {
    /// Whether the first server ignores queries, so that each lookup takes 2 seconds.
    is_slow: bool,
    /// The last byte of the loopback address of `n1.test` to `n3.test`, if the name exists.
    hosts: [Option<u8>; 3],
}

impl Zone {
    fn respond(&self, query: &[u8]) -> Vec<u8> {
        let name_length = query[12..].iter().position(|byte| *byte == 0).unwrap();
        let question = &query[12..12 + name_length + 5];
        let host = self.hosts[usize::from(question[2] - b'1')];
        let is_ipv4_query = question.ends_with(&[0, 1, 0, 1]);
        let record = host.filter(|_| is_ipv4_query);
        // Response code 3 means that the name does not exist.
        let flags = [0x81, if host.is_some() { 0x80 } else { 0x83 }];
        let counts = [0, 1, 0, u8::from(record.is_some()), 0, 0, 0, 0];
        let mut response = [&query[..2], &flags, &counts, question].concat();
        if let Some(host) = record {
            // The name in the question, type A, class IN, a TTL of 0, and 4 bytes of data.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
            response.extend([127, 0, 0, host]);
        }
        response
    }
}

/// Starts the name servers, which run until the test's process exits, and makes the system use them.
fn serve_names(root: &Path, zone: &Arc<Mutex<Zone>>) {
    let [first, second] = SERVERS;
    let resolver =
        format!("nameserver {first}\nnameserver {second}\nsearch .\noptions timeout:2\n");
    for (name, text) in [
        ("resolv.conf", &*resolver),
        ("nsswitch.conf", "hosts: dns\n"),
    ] {
        fs::write(root.join(name), text).unwrap();
        run(&format!(
            "mount --bind {}/{name} /etc/{name}",
            root.display()
        ));
    }
    for server in SERVERS {
        let socket = UdpSocket::bind((server, 53)).unwrap();
        let zone = Arc::clone(zone);
        thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut query) {
                let zone = *zone.lock().unwrap();
                if server == second || !zone.is_slow {
                    let response = zone.respond(&query[..length]);
                    socket.send_to(&response, client).unwrap();
                }
            }
        });
    }
}

/// Starts node `id`, which listens on its host name.
fn start(root: &Path, id: u64) -> Node {
    let arguments = member_args(&root.join("cluster.toml"), id, &root.join(id.to_string()));
    let priority = format!("--leader-priority={}", u8::from(id == 1));
    let arguments = with_args(arguments, &[FAST_ELECTIONS, &priority]);
    Node::start(&root.join(format!("{id}.log")), arguments)
}

fn url(id: u64) -> String {
    format!("http://127.0.0.{id}:7101")
}

/// Waits until the output of `status --check` at node 2 satisfies the condition.
async fn wait_for_status(what: &str, condition: impl Fn(&str) -> bool) {
    wait_until(what, async || {
        let status = highwater_command(["status", "--check", "--url", &url(2)]);
        condition(&String::from_utf8(run_to_exit(status).await.stdout).unwrap())
    })
    .await;
}

#[tokio::test]
#[ignore = "tests availability: run scripts/test-release"]
async fn cluster_forms_and_fails_over_while_dns_is_slow_or_down() {
    // Private mounts and a private network.
    if !enter("-mn") {
        return;
    }
    run("ip link set lo up");
    let guard = tempfile::tempdir().unwrap();
    let root = guard.path();
    let zone = Arc::new(Mutex::new(Zone {
        is_slow: true,
        hosts: [Some(1), Some(2), Some(3)],
    }));
    serve_names(root, &zone);
    let entry = |id| {
        format!("[[node]]\nid = {id}\napi = \"n{id}.test:7101\"\npeer = \"n{id}.test:7201\"\n")
    };
    let file = format!(
        "[cluster]\nname = \"ids\"\n{}",
        [1, 2, 3].map(entry).concat()
    );
    fs::write(root.join("cluster.toml"), file).unwrap();

    let [first, second, _third] = [1, 2, 3].map(|id| start(root, id));
    lease_photos(&[url(1)]).await;
    let warning = "node 3: the DNS lookup of n1.test is slow, so this node uses the last known";
    wait_for_status(warning, |it| it.contains(warning)).await;
    zone.lock().unwrap().is_slow = false;
    wait_for_status("the cluster is healthy", |it| it.starts_with("healthy")).await;

    // No node needs a new connection now, and the warning still appears.
    zone.lock().unwrap().is_slow = true;
    wait_for_status(warning, |it| it.contains(warning)).await;
    zone.lock().unwrap().is_slow = false;
    wait_for_status("the cluster is healthy", |it| it.starts_with("healthy")).await;

    // Every name disappears, and the node that is most likely the leader crashes.
    zone.lock().unwrap().hosts = [None; 3];
    first.kill().await;
    lease_photos(&[url(2), url(3)]).await;
    let failure = "the DNS lookup of n1.test finds no address, and its last known address fails";
    wait_until(failure, async || second.log().contains(failure)).await;

    // The missing name of a stopped node is no fault of DNS.
    zone.lock().unwrap().hosts = [None, Some(2), Some(3)];
    let stopped = "degraded: node 1 is unreachable\n";
    wait_for_status(stopped, |it| it == stopped).await;

    // Node 1 returns at another address.
    zone.lock().unwrap().hosts[0] = Some(4);
    let _first = start(root, 1);
    lease_photos(&[url(4)]).await;
    wait_for_status("the cluster is healthy", |it| it.starts_with("healthy")).await;
}
