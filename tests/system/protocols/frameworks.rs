//! Frameworks with default settings, judged by the ids that the application receives.
//!
//! Each program `clients/frameworks.*` takes a library and a port, and prints the ids that its 4
//! concurrent workers take from `orders`.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::thread;

use highwater::chaos::LocalCluster;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::protocols::{client_program, compile_go_program};
use crate::support::protocols::{Server, address, run, three_nodes};
use crate::support::socket::Socket;
use crate::support::timeouts::WAIT_TIMEOUT;

const WORKERS: usize = 4;
const IDS_PER_WORKER: usize = 50;
/// The highest id that the application used before it switched to Highwater.
const LAST_OLD_ID: u64 = 1000;

/// Checks that every worker received its ids, and that each id is new.
fn assert_new_ids(library: &str, output: &str) {
    let mut ids = BTreeSet::new();
    for line in output.lines() {
        let id: u64 = line.parse().unwrap_or_else(|_| panic!("{library}: {line}"));
        assert!(id > LAST_OLD_ID, "{library} reused the old id {id}");
        assert!(ids.insert(id), "{library} returned {id} twice");
    }
    assert_eq!(ids.len(), WORKERS * IDS_PER_WORKER, "{library}");
}

async fn assert_takes_new_ids(server: &Server, file: &str, library: &str, listener: &str) {
    let port = server.address(listener).port().to_string();
    let output = run(client_program(file).args([library, &port])).await;
    assert_new_ids(library, &output);
}

async fn server_with_orders() -> Server {
    let server = Server::start(&[]).await;
    let create = format!("sequence create orders --start {}", LAST_OLD_ID + 1);
    server.cli(&create).await;
    server
}

/// Runs a program once for each library and its listener.
async fn assert_libraries_take_new_ids(file: &str, libraries: &[(&str, &str)]) {
    let server = server_with_orders().await;
    for (library, listener) in libraries {
        assert_takes_new_ids(&server, file, library, listener).await;
    }
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn django_cache_backends_create_a_counter_and_take_distinct_ids() {
    for library in ["django-redis", "django"] {
        let server = Server::start(&[]).await;
        assert_takes_new_ids(&server, "frameworks.py", library, "redis").await;
    }
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn sequelize_and_typeorm_take_distinct_ids() {
    let libraries = [
        ("sequelize-postgres", "postgres"),
        ("sequelize-mysql", "mysql"),
        ("typeorm-postgres", "postgres"),
        ("typeorm-mysql", "mysql"),
    ];
    assert_libraries_take_new_ids("frameworks.cjs", &libraries).await;
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn active_record_takes_distinct_ids() {
    let libraries = [("postgresql", "postgres"), ("mysql2", "mysql")];
    assert_libraries_take_new_ids("frameworks.rb", &libraries).await;
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn spring_incrementers_take_distinct_ids() {
    let libraries = [
        ("spring-postgresql", "postgres"),
        ("spring-mariadb", "mysql"),
    ];
    assert_libraries_take_new_ids("frameworks.java", &libraries).await;
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn pgx_and_go_redis_take_distinct_ids() {
    compile_go_program("frameworks.go").await;
    let libraries = [("pgx", "postgres"), ("go-redis", "redis")];
    assert_libraries_take_new_ids("frameworks.go", &libraries).await;
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn phpredis_takes_distinct_ids() {
    assert_libraries_take_new_ids("frameworks.php", &[("phpredis", "redis")]).await;
}

/// The pooled optimizer uses the ids below each value of the sequence, so the first value after
/// `setval` must be a full step higher.
#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn hibernate_pooled_optimizer_stays_above_setval() {
    let psql = "psql --no-psqlrc --set=ON_ERROR_STOP=1 --username=app --command";
    let mariadb = "mariadb --no-defaults --execute";
    for (library, listener, console, name) in [
        ("hibernate-postgresql", "postgres", psql, "'orders'"),
        ("hibernate-mariadb", "mysql", mariadb, "orders"),
    ] {
        let server = Server::start(&[]).await;
        let (program, options) = console.split_once(' ').unwrap();
        let mut command = Command::new(program);
        command.args(options.split(' ')).arg(format!(
            "CREATE SEQUENCE orders START WITH 1 INCREMENT BY 50; SELECT setval({name}, {LAST_OLD_ID})"
        ));
        let port = format!("--port={}", server.address(listener).port());
        run(command.args(["--host=127.0.0.1", &port])).await;

        assert_takes_new_ids(&server, "frameworks.java", library, listener).await;
    }
}

/// Returns the result of phpredis's `incr` at `survivor`, after `outage` has hit the other nodes.
async fn phpredis_result_without_quorum(
    cluster: &mut LocalCluster,
    survivor: u64,
    outage: impl AsyncFnOnce(&mut LocalCluster, &[u64]),
) -> String {
    let redis = address(cluster.data_dir(survivor).unwrap(), "redis");
    assert_eq!(Socket::plain(redis).command("SET orders 0"), "+OK");
    let mut command = client_program("frameworks.php");
    command.args(["stepwise", &redis.port().to_string()]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut incr = async || {
        input.write_all(b"\n").await.unwrap();
        let line = timeout(WAIT_TIMEOUT, lines.next_line()).await;
        line.expect("incr must return").unwrap().unwrap()
    };
    incr().await.parse::<u64>().expect("an id with a quorum");

    let mut others = cluster.ids();
    others.retain(|id| *id != survivor);
    outage(cluster, &others).await;

    incr().await
}

/// phpredis returns `false` for some errors, which an application would store as the id 0.
#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn phpredis_throws_when_the_followers_are_frozen() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();

    let result = phpredis_result_without_quorum(&mut cluster, leader, async |cluster, others| {
        for id in others {
            cluster.freeze(*id, WAIT_TIMEOUT).await.unwrap();
        }
    })
    .await;

    assert!(result.starts_with("RedisException"), "{result}");
}

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn phpredis_throws_when_the_leader_and_a_follower_are_killed() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let follower = cluster.ids().into_iter().find(|id| *id != leader).unwrap();

    let result = phpredis_result_without_quorum(&mut cluster, follower, async |cluster, others| {
        cluster.kill(others).await.unwrap();
    })
    .await;

    assert!(result.starts_with("RedisException"), "{result}");
}

/// The commands that clients without a Debian package send when they connect, and their command
/// for an id, as recorded from these versions.
const RECORDINGS: [(&str, &[&str], &str); 3] = [
    (
        "Jedis 7.5",
        &[
            "CLIENT SETINFO LIB-NAME jedis",
            "CLIENT SETINFO LIB-VER 7.5.3",
        ],
        "INCR orders",
    ),
    (
        "Jedis 8.0",
        &[
            "HELLO 3",
            "CLIENT SETINFO LIB-NAME jedis",
            "CLIENT SETINFO LIB-VER 8.0.0",
        ],
        "INCR orders",
    ),
    (
        "go-redis 9.22",
        &[
            "hello 3",
            "client maint_notifications on moving-endpoint-type internal-ip",
            "client setinfo LIB-NAME go-redis(,go1.26.3)",
            "client setinfo LIB-VER 9.22.0",
        ],
        "incr orders",
    ),
];

#[tokio::test]
#[ignore = "needs frameworks: run scripts/test-release"]
async fn replayed_commands_of_jedis_and_go_redis_9_take_distinct_ids() {
    let server = server_with_orders().await;
    let redis = server.address("redis");
    for (library, handshake, incr) in RECORDINGS {
        let work = || {
            let mut socket = Socket::plain(redis);
            // `PING` marks the end of the replies, some of which have several lines.
            let mut line = socket.command(&[handshake, &["PING"]].concat().join("\r\n"));
            while line != "+PONG" {
                assert!(!line.starts_with('-'), "{library}: {line}");
                line = socket.line();
            }
            [(); IDS_PER_WORKER].map(|()| socket.command(incr).replacen(':', "", 1))
        };

        let ids = thread::scope(|scope| {
            let workers = [(); WORKERS].map(|()| scope.spawn(work));
            workers.map(|worker| worker.join().unwrap())
        });

        assert_new_ids(library, &ids.concat().join("\n"));
    }
}
