//! Runs the strictly ordered column default of docs/reference/postgres.md on two PostgreSQL servers.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::support::databases::postgres;
use crate::support::manual::{code_blocks, read_page};
use crate::support::protocols::Server;

/// Forwards connections to `target`. Aborting the tasks in `links` cuts them.
async fn relay(socket: TcpListener, target: SocketAddr, links: &Mutex<JoinSet<()>>) -> Infallible {
    loop {
        let (mut client, _) = socket.accept().await.unwrap();
        let mut server = TcpStream::connect(target).await.unwrap();
        links.lock().await.spawn(async move {
            drop(copy_bidirectional(&mut client, &mut server).await);
        });
    }
}

/// Returns the SQL that links a database to the listener at `port`, and sets the reference's default.
fn recipe(port: u16, ca: &Path, token: &str) -> String {
    let script = read_page("clients/postgres/highwater.sql");
    let page = read_page("docs/reference/postgres.md");
    let (_, section) = page.split_once("### Strict order").unwrap();
    let default = code_blocks(section, "sql")[0];
    let ca = ca.display();
    format!(
        "{script}
        CREATE SERVER highwater FOREIGN DATA WRAPPER dblink_fdw OPTIONS (
            host '127.0.0.1', port '{port}', dbname 'ids', sslmode 'verify-full', sslrootcert '{ca}');
        CREATE USER MAPPING FOR PUBLIC SERVER highwater OPTIONS (user 'shards', password '{token}');
        GRANT USAGE ON FOREIGN SERVER highwater TO app;
        CALL highwater.test_connection();
        {default}"
    )
}

#[tokio::test]
async fn column_defaults_of_two_shards_share_a_sequence_across_a_cut_connection() {
    let directory = tempfile::tempdir().unwrap();
    let (one, two, server) = tokio::join!(
        postgres(directory.path(), "one"),
        postgres(directory.path(), "two"),
        Server::start_secure(&[])
    );
    // The reference's default names this sequence.
    server.cli("sequence create photos_id_seq").await;
    let token = server.create_token("shard", "--scope lease:*").await;
    let ca = directory.path().join("ca.crt");
    fs::copy(server.path("ca.crt"), &ca).unwrap();
    fs::set_permissions(&ca, Permissions::from_mode(0o644)).unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sql = recipe(socket.local_addr().unwrap().port(), &ca, token.trim());
    let schema = "CREATE ROLE app; CREATE TABLE photos (id bigint PRIMARY KEY, title text);
        GRANT ALL ON photos TO app;";
    let links = Mutex::new(JoinSet::new());

    let inserts = async {
        one.run("postgres", &format!("{schema}{sql}")).await;
        two.run("postgres", &format!("{schema}{sql}")).await;
        // Forget the recipe's test connections.
        links.lock().await.shutdown().await;
        let insert = "SET ROLE app; INSERT INTO photos (title) VALUES ('a') RETURNING id";
        let mut first = one.session("postgres");
        let mut second = two.session("postgres");
        assert_eq!(first.id(insert).await, 1);
        assert_eq!(second.id(insert).await, 2);
        assert_eq!(first.id(&format!("BEGIN; {insert}")).await, 3);
        assert_eq!(
            links.lock().await.len(),
            2,
            "a session reuses its connection"
        );

        links.lock().await.shutdown().await;

        assert_eq!(second.id(insert).await, 4);
        assert_eq!(first.id(insert).await, 5);
        let rest = "INSERT INTO photos (title) SELECT 'b' FROM generate_series(1, 3); COMMIT;
            SELECT string_agg(id::text, ' ' ORDER BY id) FROM photos";
        assert_eq!(first.finish(rest).await.unwrap(), "1 3 5 6 7 8");
    };
    tokio::select! {
        () = inserts => {}
        never = relay(socket, server.address("postgres"), &links) => match never {},
    }

    tokio::join!(one.stop_postgres(), two.stop_postgres());
}
