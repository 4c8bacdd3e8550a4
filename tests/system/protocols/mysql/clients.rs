//! Unmodified clients, without security and with TLS and a token.

use std::fs;
use std::process::Stdio;

use tokio::process::Command;

use super::{CREATE_TICKETS, Console, arguments};
use crate::protocols::client_program;
use crate::support::node::run_to_exit;
use crate::support::protocols::{Server, TAKE_TICKET, run};

/// Runs a program that does the following twice, in different ways: it takes a ticket, reads
/// `LAST_INSERT_ID()`, takes a block of 10, calls `NEXTVAL`, and uses a table that does not exist.
async fn assert_takes_ids(file: &str) {
    let (plain, secure) = tokio::join!(Server::start(&[]), Server::start_secure(&[]));
    let token = secure.create_token("app", "--scope lease:*").await;
    for (server, token) in [(&plain, None), (&secure, Some(token.as_str()))] {
        server.cli("sequence create Tickets64").await;

        let output = run(client_program(file).args(arguments(server, token))).await;

        assert_eq!(output, "1 1 11 12 1146\n13 13 23 24 1146");
    }
}

#[tokio::test]
async fn pymysql_and_sqlalchemy_take_ids() {
    assert_takes_ids("mysql_pymysql.py").await;
}

#[tokio::test]
async fn mysql2_takes_ids_resets_and_changes_user() {
    assert_takes_ids("mysql_mysql2.cjs").await;
}

#[tokio::test]
async fn pdo_takes_ids() {
    assert_takes_ids("mysql_pdo.php").await;
}

#[tokio::test]
async fn jdbc_pool_gets_one_generated_key_per_ticket() {
    assert_takes_ids("mysql_jdbc.java").await;
}

/// Returns the `mariadb` command that runs `sql`, with TLS if there is a token.
fn mariadb(server: &Server, token: Option<&str>, sql: &str) -> Command {
    let mut command = Command::new("mariadb");
    command.args([
        "--no-defaults",
        "--protocol=tcp",
        "--skip-column-names",
        "--execute",
        sql,
    ]);
    let flags = ["--host", "--port", "--ssl-ca", "--password"].into_iter();
    let values = flags.zip(arguments(server, token));
    command.args(values.map(|(flag, value)| format!("{flag}={value}")));
    command
}

async fn error_of(mut command: Command) -> String {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let output = run_to_exit(command).await;
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn row_needs_its_own_scope_and_its_error_has_only_a_mark_that_the_token_may_read() {
    let server = Server::start_secure(&[]).await;
    server.cli("sequence create t --start 42").await;
    let update = "UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE k = 1; SELECT LAST_INSERT_ID()";

    for (name, scope, expected) in [
        ("both", "lease:t*", "may have used t up to 41;"),
        ("rows", "lease:t:*", "may have used t;"),
        ("table", "lease:t", "required scope lease:t:1"),
    ] {
        let token = server.create_token(name, &format!("--scope {scope}")).await;

        let error = error_of(mariadb(&server, Some(&token), update)).await;

        assert!(error.contains(expected), "{error}");
    }

    fs::write(server.path("row.csv"), "sequence,at_least\nt:1,41").unwrap();
    server.cli("sequence import row.csv").await;
    let token = server.token("rows");
    assert_eq!(run(&mut mariadb(&server, Some(&token), update)).await, "42");
}

#[tokio::test]
async fn command_line_runs_flickrs_statements_on_a_shared_sequence() {
    let (plain, secure) = tokio::join!(Server::start(&[]), Server::start_secure(&[]));
    let token = secure.token("admin");
    for (server, token) in [(&plain, None), (&secure, Some(token.as_str()))] {
        run(&mut mariadb(server, token, CREATE_TICKETS)).await;

        assert_eq!(run(&mut mariadb(server, token, TAKE_TICKET)).await, "1");
        assert_eq!(server.cli("lease Tickets64").await, "2 2");
        assert_eq!(run(&mut mariadb(server, token, TAKE_TICKET)).await, "3");
    }
}

#[tokio::test]
async fn login_needs_tls_and_a_valid_token() {
    let server = Server::start_secure(&[]).await;

    for token in ["wrong", ""] {
        let error = error_of(mariadb(&server, Some(token), "SELECT 1")).await;
        assert!(error.contains("ERROR 1045 (28000)"), "{error}");
    }
    let mut plain = mariadb(&server, None, "SELECT 1");
    plain.args(["--skip-ssl", "--password=secret"]);
    let error = error_of(plain).await;
    assert!(
        error.contains("ERROR 3159 (HY000): this port requires TLS"),
        "{error}"
    );
}

#[tokio::test]
async fn lease_scope_skips_cached_ids_but_cannot_raise_the_mark() {
    let server = Server::start_secure(&[]).await;
    server.cli("sequence create s --cache 1000").await;
    server.cli("next s").await;
    let token = server.create_token("app", "--scope lease:s").await;
    let reader = server.create_token("reader", "--scope read").await;
    let quota = "--scope lease:s --ids-per-second 1";
    let limited = server.create_token("limited", quota).await;
    let mut limited = Console::open(&arguments(&server, Some(&limited)));
    let mut console = Console::open(&arguments(&server, Some(&token)));
    let mut read_only = Console::open(&arguments(&server, Some(&reader)));

    assert_eq!(read_only.run("DO SETVAL(s, 500)").await, "error 1142");
    assert_eq!(limited.run("DO SETVAL(s, 500)").await, "error 1226");
    assert_eq!(console.run("DO SETVAL(s, 1001)").await, "error 1142");
    assert_eq!(console.run("DO SETVAL(s, 1)").await, "0 rows, id 0");
    assert_eq!(limited.run("DO SETVAL(s, 1)").await, "0 rows, id 0");
    assert_eq!(server.cli("next s").await, "2");
    assert_eq!(console.run("DO SETVAL(s, 500)").await, "0 rows, id 0");
    assert_eq!(server.cli("next s").await, "1001");
    // The highest id of an application can be the last of a window.
    assert_eq!(server.cli("lease s 999").await, "1002 2000");
    assert_eq!(limited.run("DO SETVAL(s, 2000)").await, "0 rows, id 0");
}

#[tokio::test]
async fn scopes_and_revocation_apply_to_an_open_connection() {
    let server = Server::start_secure(&[]).await;
    server.cli("sequence create Tickets64").await;
    server.cli("sequence create other").await;
    let token = server.create_token("app", "--scope lease:Tickets64").await;
    let mut console = Console::open(&arguments(&server, Some(&token)));
    let create = CREATE_TICKETS.replace("TABLE", "TABLE IF NOT EXISTS");

    assert_eq!(console.run(&create).await, "0 rows, id 0");
    for denied in [
        "SELECT NEXTVAL(other)",
        "SELECT SETVAL(Tickets64, 9)",
        "DROP SEQUENCE Tickets64",
    ] {
        assert_eq!(console.run(denied).await, "error 1142", "{denied}");
    }
    assert_eq!(
        console.run("INSERT INTO Tickets64 VALUES ()").await,
        "1 rows, id 1"
    );

    server.cli("token revoke app").await;

    for query in [
        TAKE_TICKET,
        "SELECT NEXTVAL(Tickets64)",
        "SELECT 1",
        "COMMIT",
    ] {
        assert_eq!(console.run(query).await, "error 1045", "{query}");
    }
}
