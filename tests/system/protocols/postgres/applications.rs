//! Replays the dump of a real PostgreSQL server.

use tokio::process::Command;

use crate::support::databases::postgres;
use crate::support::protocols::{Server, run};

#[tokio::test]
async fn replayed_dump_sets_the_position_of_each_kind_of_sequence() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server) = tokio::join!(postgres(directory.path(), "real"), Server::start(&[]));
    let schema = "CREATE TABLE a (id serial); CREATE TABLE b (id int GENERATED ALWAYS AS IDENTITY);
        CREATE UNLOGGED SEQUENCE c INCREMENT 50; CREATE SEQUENCE d START 7;
        INSERT INTO a SELECT nextval('a_id_seq') FROM generate_series(1, 50000);
        INSERT INTO b DEFAULT VALUES; SELECT setval('c', 1001)";
    database.recreate("app", schema).await;
    let dump = server.path("dump.sql");
    let mut pg_dump = Command::new("pg_dump");
    pg_dump
        .args(["-U", "postgres", "app", "-h"])
        .arg(&database.socket);
    run(pg_dump.arg("-f").arg(&dump)).await;
    let url = format!("postgresql://app@{}/ids", server.address("postgres"));

    run(Command::new("psql").args(["-X", &url, "-f"]).arg(&dump)).await;

    let next = "SELECT nextval('a_id_seq'), nextval('b_id_seq'), nextval('c'), nextval('d')";
    let ours = run(Command::new("psql").args(["-XAt", &url, "-c", next])).await;
    assert_eq!(
        [ours, database.run("app", next).await],
        ["50001|2|1051|7"; 2]
    );
    database.stop_postgres().await;
}
