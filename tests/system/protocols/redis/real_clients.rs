//! Unmodified Redis clients.

use tokio::process::Command;

use crate::protocols::client_program;
use crate::support::protocols::{Server, run};
use crate::support::redis::Wire;

/// Each program, and the library that it uses.
const LIBRARIES: [(&str, &str); 4] = [
    ("redis_client.py", "resp2"),
    ("redis_client.py", "resp3"),
    ("redis_client.cjs", "ioredis"),
    ("redis_client.cjs", "node-redis"),
];

/// Returns a command for redis-cli or redis-benchmark.
fn tool(name: &str, server: &Server, arguments: &str) -> Command {
    let mut command = Command::new(name);
    let port = server.address("redis").port().to_string();
    command.args(["-h", "127.0.0.1", "-p", &port]);
    command
        .args(arguments.split(' '))
        .current_dir(server.path(""));
    command
}

/// Runs each library directly and through Sentinel. With a token, they also use TLS.
async fn run_libraries(server: &Server, token: Option<&str>) {
    for (program, library) in LIBRARIES {
        let mut command = client_program(program);
        let ports = ["redis", "sentinel"].map(|name| server.address(name).port().to_string());
        command.arg(library).args(ports);
        if let Some(token) = token {
            command.env("TOKEN", token).env("CA", server.path("ca.crt"));
        }
        assert_eq!(run(&mut command).await, "ok", "{library}");
    }
}

#[tokio::test]
async fn libraries_lease_in_plain_text() {
    run_libraries(&Server::start(&["--auto-create"]).await, None).await;
}

#[tokio::test]
async fn libraries_and_redis_cli_lease_with_tls_and_a_token() {
    let server = Server::start_secure(&["--auto-create"]).await;
    let token = server.create_token("app", "--scope lease:*").await;

    run_libraries(&server, Some(&token)).await;

    let mut cli = tool("redis-cli", &server, "--tls --cacert ca.crt INCR a");
    assert_eq!(run(cli.env("REDISCLI_AUTH", &token)).await, "1");
    let mut plain = Wire::connect(server.address("redis")).await;
    plain
        .expect(&[("PING", "-ERR this port requires TLS")])
        .await;
}

#[tokio::test]
async fn redis_cli_and_redis_benchmark_lease() {
    let server = Server::start(&["--auto-create"]).await;
    let cli = async |arguments| run(&mut tool("redis-cli", &server, arguments)).await;

    assert_eq!(cli("INCR a").await, "1");
    assert_eq!(cli("-3 INCRBY a 10").await, "11");
    for arguments in ["-t incr -n 800", "-t incr -n 3200 -P 16"] {
        run(&mut tool("redis-benchmark", &server, arguments)).await;
    }

    // The benchmark may send a few more commands than it counts.
    let leased: u64 = cli("GET counter:__rand_int__").await.parse().unwrap();
    assert!(leased >= 4_000, "{leased}");
}
