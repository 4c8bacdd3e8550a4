//! Runs real clients, with the failover settings of the manual, against a cluster that loses the
//! first node of their list.
//!
//! A program gets the name of its library and the manual's text as arguments. It prints one id per
//! line of input, and retries after an error. The line `connect` makes it start with a new client.

use std::collections::BTreeSet;
use std::process::Stdio;

use futures::future::join_all;
use highwater::chaos::{ClusterSize, LocalCluster};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::protocols::{client_program, compile_go_program};
use crate::support::cluster::{bootstrap, create_sequence, program};
use crate::support::manual::read_page;
use crate::support::protocols::{LISTEN, address};
use crate::support::timeouts::WAIT_TIMEOUT;

/// A page of the manual, the listener that it describes, and the port in its examples.
#[derive(Clone, Copy)]
struct Page {
    path: &'static str,
    listener: &'static str,
    port: &'static str,
}

const POSTGRES: Page = Page {
    path: "docs/reference/postgres.md",
    listener: "postgres",
    port: "5432",
};
const MYSQL: Page = Page {
    path: "docs/reference/mysql.md",
    listener: "mysql",
    port: "3307",
};
const REDIS: Page = Page {
    path: "docs/reference/redis.md",
    listener: "sentinel",
    port: "26379",
};

/// Each library, its program, its page, and the text that precedes its settings there.
const LIBRARIES: [(&str, &str, Page, &str); 9] = [
    ("psycopg", "failover.py", POSTGRES, "| libpq"),
    ("asyncpg", "failover.py", POSTGRES, "| asyncpg |"),
    ("pgjdbc", "failover.java", POSTGRES, "| pgjdbc |"),
    ("pgx", "failover.go", POSTGRES, "| pgx |"),
    ("mariadb", "failover.java", MYSQL, "list every node"),
    ("redis-py", "failover.py", REDIS, "# redis-py\n"),
    ("ioredis", "failover.cjs", REDIS, "// ioredis\n"),
    ("node-redis", "failover.cjs", REDIS, "// node-redis\n"),
    ("predis", "failover.php", REDIS, "// Predis\n"),
];

/// Returns the first code after `label` that lists three nodes. It gets the addresses of `nodes`,
/// and no TLS.
fn settings(cluster: &LocalCluster, nodes: &[u64], page: Page, label: &str) -> String {
    let (_, text) = read_page(page.path).split_once(label).expect(label);
    let code = text.split('`').find(|code| code.contains("ids3")).unwrap();
    let mut code = code
        .replace("sslmode=verify-full&sslrootcert=ca.crt", "sslmode=disable")
        .replace("useSsl=true&serverSslCert=ca.crt", "useSsl=false")
        .replace(page.port, "PORT");
    for (number, id) in (1..).zip(nodes) {
        let address = address(cluster.data_dir(*id).unwrap(), page.listener);
        code = code
            .replace(&format!("ids{number}"), &address.ip().to_string())
            .replacen("PORT", &address.port().to_string(), 1);
    }
    code
}

struct Application {
    library: &'static str,
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Application {
    fn start(library: &'static str, file: &str, settings: &str) -> Self {
        let mut command = client_program(file);
        command.args([library, settings]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Self {
            library,
            process,
            output,
        }
    }

    /// Takes one id for each line.
    async fn lease(&mut self, lines: &[&str]) -> Vec<u64> {
        let mut ids = Vec::new();
        for line in lines {
            let input = self.process.stdin.as_mut().unwrap();
            let line = format!("{line}\n");
            input.write_all(line.as_bytes()).await.unwrap();
            let id = timeout(WAIT_TIMEOUT, self.output.next_line()).await;
            let id = id.expect(self.library).unwrap().expect(self.library);
            ids.push(id.parse().expect(self.library));
        }
        assert!(ids.is_sorted(), "{}: {ids:?}", self.library);
        ids
    }
}

/// Runs all applications concurrently, and returns their ids, which must be distinct.
async fn lease_from_each(applications: &mut [Application], lines: &[&str]) -> BTreeSet<u64> {
    let leases = applications.iter_mut().map(|each| each.lease(lines));
    let ids = join_all(leases).await.concat();
    let distinct: BTreeSet<u64> = ids.iter().copied().collect();
    assert_eq!(distinct.len(), ids.len(), "{ids:?}");
    distinct
}

/// Checks that open and new clients get higher ids after `fault` has hit their first node.
async fn assert_clients_survive(fault: impl AsyncFnOnce(&mut LocalCluster, u64)) {
    compile_go_program("failover.go").await;
    let directory = tempfile::tempdir().unwrap();
    let cluster =
        LocalCluster::create_with_network(directory.path(), ClusterSize::Three, program());
    let mut cluster = cluster.await.unwrap();
    cluster.serve_with(&LISTEN);
    bootstrap(&mut cluster).await;
    create_sequence(&cluster, "ids").await;
    // SQL clients use the first node and Redis clients the leader, so all lose their node.
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let mut nodes = cluster.ids();
    nodes.sort_by_key(|id| *id != leader);
    let mut applications = LIBRARIES.map(|(library, file, page, label)| {
        Application::start(library, file, &settings(&cluster, &nodes, page, label))
    });
    let before = lease_from_each(&mut applications, &["connect"]).await;

    fault(&mut cluster, leader).await;

    let after = lease_from_each(&mut applications, &["lease", "connect"]).await;
    assert!(!before.contains(&0), "{before:?}");
    assert!(before.last() < after.first(), "{before:?} {after:?}");
}

#[tokio::test]
#[ignore = "tests availability: run scripts/test-release"]
async fn clients_leave_a_killed_node() {
    assert_clients_survive(async |cluster, node| cluster.kill(&[node]).await.unwrap()).await;
}

#[tokio::test]
#[ignore = "tests availability: run scripts/test-release"]
async fn clients_leave_a_frozen_node() {
    assert_clients_survive(async |cluster, node| {
        cluster.freeze(node, WAIT_TIMEOUT).await.unwrap();
    })
    .await;
}

#[tokio::test]
#[ignore = "tests availability: run scripts/test-release"]
async fn clients_leave_a_partitioned_node() {
    assert_clients_survive(async |cluster, node| {
        let mut others = cluster.ids();
        others.retain(|id| *id != node);
        cluster.network().unwrap().split(&[&others]);
    })
    .await;
}
