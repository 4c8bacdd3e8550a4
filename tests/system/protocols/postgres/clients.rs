//! Unmodified PostgreSQL clients with their default settings.

use std::fs;

use tokio::process::Command;

use crate::protocols::client_program;
use crate::support::protocols::{Server, address, run, three_nodes};
use crate::support::timeouts::WAIT_TIMEOUT;

/// A node with the sequence `photos`, and the credentials that may lease from it.
struct Target {
    server: Server,
    /// The token and the path of the CA certificate, if the node requires them.
    credentials: Vec<String>,
}

impl Target {
    async fn plain() -> Self {
        let server = Server::start(&[]).await;
        server.cli("sequence create photos").await;
        Self {
            server,
            credentials: Vec::new(),
        }
    }

    async fn secure() -> Self {
        let server = Server::start_secure(&[]).await;
        server.cli("sequence create photos").await;
        let token = server.create_token("app", "--scope lease:photos").await;
        let credentials = vec![token, server.path("ca.crt").display().to_string()];
        Self {
            server,
            credentials,
        }
    }

    async fn both() -> [Self; 2] {
        tokio::join!(Self::plain(), Self::secure()).into()
    }

    fn url(&self) -> String {
        let address = self.server.address("postgres");
        match self.credentials.as_slice() {
            [token, ca] => format!(
                "postgresql://app:{token}@{address}/ids?sslmode=verify-full&sslrootcert={ca}"
            ),
            _ => format!("postgresql://app@{address}/ids"),
        }
    }
}

async fn psql(url: &str, sql: &str) -> String {
    run(Command::new("psql").args(["-XAt", url, "-c", sql])).await
}

/// Runs a client program, which checks its own results, with and without TLS and a token.
async fn assert_client_passes(file: &str) {
    for target in Target::both().await {
        assert_eq!(run(client_program(file).arg(target.url())).await, "ok");
    }
}

#[tokio::test]
async fn psycopg_3_and_2_lease_ids() {
    assert_client_passes("postgres_psycopg.py").await;
}

#[tokio::test]
async fn asyncpg_leases_ids_through_its_pool() {
    assert_client_passes("postgres_asyncpg.py").await;
}

#[tokio::test]
async fn sqlalchemy_leases_ids_with_three_drivers() {
    assert_client_passes("postgres_sqlalchemy.py").await;
}

#[tokio::test]
async fn node_pg_leases_ids() {
    assert_client_passes("postgres_pg.cjs").await;
}

#[tokio::test]
async fn pgjdbc_leases_ids_through_hikaricp() {
    assert_client_passes("postgres_jdbc.java").await;
}

#[tokio::test]
async fn psql_and_pgbench_in_every_mode_lease_ids() {
    for target in Target::both().await {
        let url = target.url();
        let script = target.server.path("nextval.sql");
        let series = "SELECT nextval('photos') FROM generate_series(1, :n);";
        fs::write(&script, format!("SELECT nextval('photos');\n{series}\n")).unwrap();

        for mode in ["simple", "extended", "prepared"] {
            let mut pgbench = Command::new("pgbench");
            pgbench.args(["-n", "-c2", "-t10", "-Dn=2", "-M", mode, "-f"]);
            run(pgbench.arg(&script).arg(&url)).await;
        }

        assert_eq!(psql(&url, "SELECT nextval('photos')").await, "181");
    }
}

#[tokio::test]
async fn token_is_checked_at_login_and_for_every_statement() {
    let target = Target::secure().await;
    let server = &target.server;
    server.cli("sequence create other").await;
    let limited = server
        .create_token("limited", "--scope read --requests-per-second 5")
        .await;
    let mut program = client_program("postgres_tokens.py");
    program
        .args([&target.url(), &server.token("admin"), &limited])
        .args([env!("CARGO_BIN_EXE_highwater"), "token", "revoke", "app"])
        .env(
            "HIGHWATER_URL",
            format!("https://{}", server.address("api")),
        )
        .env("HIGHWATER_CA_CERT", server.path("ca.crt"))
        .env("HIGHWATER_TOKEN_FILE", server.path("admin.token"));

    assert_eq!(run(&mut program).await, "ok");
}

#[tokio::test]
async fn psql_with_several_hosts_continues_after_the_leader_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let mut ids = cluster.ids();
    ids.sort_by_key(|&id| id != leader);
    let host = |&id: &u64| address(cluster.data_dir(id).unwrap(), "postgres").to_string();
    let hosts = ids.iter().map(host).collect::<Vec<_>>().join(",");
    let url = format!("postgresql://app@{hosts}/ids?target_session_attrs=read-write");
    psql(&url, "CREATE SEQUENCE photos").await;
    assert_eq!(psql(&url, "SELECT nextval('photos')").await, "1");

    cluster.kill(&[leader]).await.unwrap();
    cluster.leader(WAIT_TIMEOUT).await.unwrap();

    assert_eq!(psql(&url, "SELECT nextval('photos')").await, "2");
}
