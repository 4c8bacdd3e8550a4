//! Limits and invalid input, in packets that no real client would send.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::node::{Node, highwater_command, serve_args, wait_until_ready, with_args};
use crate::support::protocols::{Server, TAKE_TICKET, address, run};
use crate::support::timeouts::WAIT_TIMEOUT;

const QUERY: u8 = 0x03;
const PING: u8 = 0x0e;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
const SEND_LONG_DATA: u8 = 0x18;
const CLOSE: u8 = 0x19;
const SET_OPTION: u8 = 0x1b;
const RESET_CONNECTION: u8 = 0x1f;
/// The body that executes statement 1 without parameters.
const FIRST_STATEMENT: [u8; 9] = [1, 0, 0, 0, 0, 1, 0, 0, 0];

pub(crate) struct Client(TcpStream);

impl Client {
    async fn connect(server: &Server) -> Self {
        Self::connect_to(server.address("mysql")).await
    }

    /// Connects and reads the greeting.
    async fn connect_to(address: SocketAddr) -> Self {
        let mut client = Self(TcpStream::connect(address).await.unwrap());
        client.0.set_nodelay(true).unwrap();
        assert_eq!(client.receive().await[0], 10);
        client
    }

    pub(super) async fn login(server: &Server) -> Self {
        Self::login_at(server.address("mysql")).await
    }

    pub(crate) async fn login_at(address: SocketAddr) -> Self {
        let mut client = Self::connect_to(address).await;
        client.send_handshake().await;
        assert_eq!(client.receive().await[0], 0);
        client
    }

    async fn send_handshake(&mut self) {
        self.send(1, &[&[0, 0x82][..], &[0; 30], b"app\0\0"].concat())
            .await;
    }

    async fn send(&mut self, sequence: u8, payload: &[u8]) {
        let packet = [&payload.len().to_le_bytes()[..3], &[sequence], payload].concat();
        self.0.write_all(&packet).await.unwrap();
    }

    async fn command(&mut self, command: u8, body: impl AsRef<[u8]>) -> &mut Self {
        self.send(0, &[&[command], body.as_ref()].concat()).await;
        self
    }

    async fn receive(&mut self) -> Vec<u8> {
        let header = timeout(WAIT_TIMEOUT, self.0.read_u32_le())
            .await
            .unwrap()
            .unwrap();
        let mut payload = vec![0; usize::try_from(header & 0xff_ffff).unwrap()];
        self.0.read_exact(&mut payload).await.unwrap();
        payload
    }

    async fn expect_ok(&mut self) {
        let reply = self.receive().await;
        assert_eq!(reply[0], 0, "{}", String::from_utf8_lossy(&reply));
    }

    /// Reads an error with this number, and returns its message.
    async fn expect_error(&mut self, number: u16) -> String {
        let reply = self.receive().await;
        let [low, high] = number.to_le_bytes();
        assert_eq!(
            reply[..3],
            [0xff, low, high],
            "{}",
            String::from_utf8_lossy(&reply)
        );
        String::from_utf8(reply[9..].to_vec()).unwrap()
    }

    async fn expect_closed(&mut self) {
        let read = timeout(WAIT_TIMEOUT, self.0.read(&mut [0])).await;
        assert_eq!(read.unwrap().unwrap(), 0);
    }

    /// Increments the row of table `t` with this key. Returns an id below 251, or the error's message.
    pub(super) async fn increment(&mut self, key: &str) -> Result<u8, String> {
        let update = format!("UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE k = {key}");
        self.insert_id(&update).await
    }

    /// Increments a row like [`Self::increment`], with the key as a parameter of the type `code`.
    /// It must be the connection's first prepared statement.
    pub(super) async fn increment_prepared(&mut self, code: u8, key: &[u8]) -> Result<u8, String> {
        let update = "UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE k = ?";
        self.command(PREPARE, update).await.expect_ok().await;
        // The parameter's definition and the end of the list follow.
        self.receive().await;
        self.receive().await;
        let body = [&FIRST_STATEMENT[..], &[0, 1, code, 0], key].concat();
        self.command(EXECUTE, body).await.receive_insert_id().await
    }

    /// Runs a statement that must succeed without a result.
    pub(super) async fn execute(&mut self, statement: &str) {
        self.command(QUERY, statement).await.expect_ok().await;
    }

    /// Runs a statement. Returns an insert id below 251, or the error's message.
    pub(super) async fn insert_id(&mut self, statement: &str) -> Result<u8, String> {
        self.command(QUERY, statement).await;
        self.receive_insert_id().await
    }

    async fn receive_insert_id(&mut self) -> Result<u8, String> {
        match &self.receive().await[..] {
            [0, 1 | 2, id, ..] => Ok(*id),
            [0, ..] => panic!("the statement succeeded without changing a row"),
            error => Err(String::from_utf8_lossy(&error[9..]).into_owned()),
        }
    }

    /// Sends a `SELECT` of one column, and returns its row.
    pub(crate) async fn row(&mut self, query: &str) -> Vec<u8> {
        assert_eq!(self.command(QUERY, query).await.receive().await, [1]);
        let _column_and_eof = (self.receive().await, self.receive().await);
        let row = self.receive().await;
        assert_eq!(self.receive().await[0], 0xfe);
        row
    }
}

#[tokio::test]
async fn client_that_could_not_load_the_plugin_is_switched_to_it_again() {
    let server = Server::start(&[]).await;
    let mut client = Client::connect(&server).await;

    let response = [&[0, 0x82][..], &[0; 30], b"app\0\0dummy_fallback_auth\0"];
    client.send(1, &response.concat()).await;

    assert!(
        client
            .receive()
            .await
            .starts_with(b"\xfecaching_sha2_password")
    );
    client.send(3, &[]).await;
    client.expect_ok().await;
}

#[tokio::test]
async fn oversized_packet_is_rejected_by_its_header() {
    let server = Server::start(&[]).await;
    let mut largest = Client::login(&server).await;
    largest
        .command(QUERY, " ".repeat(16 * 1024 - 5))
        .await
        .expect_ok()
        .await;

    for mut client in [Client::connect(&server).await, largest] {
        client.0.write_all(&[0xff, 0xff, 0xff, 0]).await.unwrap();

        client.expect_error(1153).await;
        client.expect_closed().await;
    }
}

#[tokio::test]
async fn query_before_the_login_closes_the_connection() {
    let server = Server::start(&[]).await;
    let mut client = Client::connect(&server).await;

    client
        .command(QUERY, "SELECT 1")
        .await
        .expect_error(1835)
        .await;

    client.expect_closed().await;
}

#[tokio::test]
async fn tls_listener_rejects_plain_text_before_and_after_the_request_for_tls() {
    let server = Server::start_secure(&[]).await;
    let mut without_request = Client::connect(&server).await;
    let mut with_request = Client::connect(&server).await;
    with_request
        .send(1, &[&[0, 0x8a][..], &[0; 30]].concat())
        .await;

    for client in [&mut without_request, &mut with_request] {
        client.send_handshake().await;

        assert!(
            client
                .expect_error(3159)
                .await
                .contains("enable TLS in the client")
        );
    }
}

#[tokio::test]
async fn node_with_tokens_but_without_tls_does_not_ask_for_the_token() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("admin.token");
    let mut generate = highwater_command(["token", "generate", "--out"]);
    run(generate.arg(&file)).await;
    let data_dir = directory.path().join("data");
    let admin = format!("--admin-token-file={}", file.display());
    let arguments = with_args(
        serve_args(&data_dir),
        &[&admin, "--mysql-listen=127.0.0.1:0"],
    );
    let _node = Node::start(&directory.path().join("log"), arguments);
    wait_until_ready(&data_dir).await;
    let mut client = Client::connect_to(address(&data_dir, "mysql")).await;

    client.send_handshake().await;

    assert!(
        client
            .expect_error(3159)
            .await
            .contains("--tls-cert and --tls-key")
    );
    client.expect_closed().await;
}

#[tokio::test]
async fn invalid_commands_lease_nothing_and_leave_the_connection_usable() {
    let server = Server::start(&[]).await;
    server.cli("sequence create Tickets64").await;
    let mut client = Client::login(&server).await;

    client.command(0x7f, "").await.expect_error(1047).await;
    client
        .command(QUERY, TAKE_TICKET)
        .await
        .expect_error(1064)
        .await;
    client
        .command(PREPARE, TAKE_TICKET)
        .await
        .expect_error(1064)
        .await;
    client
        .command(EXECUTE, FIRST_STATEMENT)
        .await
        .expect_error(1243)
        .await;
    let echo = client
        .command(QUERY, b"x\r\n\0\xff")
        .await
        .expect_error(1064)
        .await;
    assert!(
        echo.starts_with("\"x   \u{fffd}\" is not supported"),
        "{echo}"
    );
    let nested = format!("SET sql_mode = {}", "concat(".repeat(2_000));
    client.command(QUERY, nested).await.expect_error(1235).await;
    client
        .command(PREPARE, "INSERT Tickets64 (stub) VALUES (?)")
        .await
        .expect_ok()
        .await;
    let _parameter_and_eof = (client.receive().await, client.receive().await);
    let claimed = [&FIRST_STATEMENT[..], &[0, 1, 0xfd, 0, 0xfe], &[0x7f; 8]].concat();
    client
        .command(EXECUTE, claimed)
        .await
        .expect_error(1835)
        .await;
    client
        .command(SEND_LONG_DATA, [1, 0, 0, 0, 0, 0, b'a'])
        .await;
    let streamed = [&FIRST_STATEMENT[..], &[0, 1, 0xfd, 0]].concat();
    client
        .command(EXECUTE, streamed)
        .await
        .expect_error(1235)
        .await;

    assert_eq!(client.row("SELECT NEXTVAL(Tickets64)").await, b"\x011");
    assert_eq!(
        client.command(SET_OPTION, [0, 0]).await.receive().await[0],
        0xfe
    );
    client.command(QUERY, TAKE_TICKET).await.expect_ok().await;
}

#[tokio::test]
async fn prepared_statements_are_limited_in_number_and_size() {
    let server = Server::start(&[]).await;
    let mut client = Client::login(&server).await;

    for (text, limit) in [
        ("COMMIT".to_owned(), 512),
        (format!("{:8192}", "COMMIT"), 8),
    ] {
        for _ in 0..limit {
            client.command(PREPARE, &text).await.expect_ok().await;
        }
        client
            .command(PREPARE, "COMMIT")
            .await
            .expect_error(1461)
            .await;
        client.command(RESET_CONNECTION, "").await.expect_ok().await;
    }
    client
        .command(EXECUTE, FIRST_STATEMENT)
        .await
        .expect_error(1243)
        .await;
}

#[tokio::test]
async fn closed_statement_cannot_be_executed() {
    let server = Server::start(&[]).await;
    let mut client = Client::login(&server).await;
    client.command(PREPARE, "COMMIT").await.expect_ok().await;
    client
        .command(EXECUTE, FIRST_STATEMENT)
        .await
        .expect_ok()
        .await;

    client.command(CLOSE, &FIRST_STATEMENT[..4]).await;

    client
        .command(EXECUTE, FIRST_STATEMENT)
        .await
        .expect_error(1243)
        .await;
    client.command(PING, "").await.expect_ok().await;
}

#[tokio::test]
async fn unknown_name_is_an_error_despite_auto_create() {
    let server = Server::start(&["--auto-create"]).await;
    let mut client = Client::login(&server).await;

    for (query, number) in [
        ("INSERT s VALUES ()", 1146),
        ("SELECT NEXTVAL(s)", 4091),
        ("SELECT NEXTVAL(s), NEXTVAL(t)", 4091),
    ] {
        client
            .command(QUERY, query)
            .await
            .expect_error(number)
            .await;
    }
}

#[tokio::test]
async fn lastval_remembers_the_256_most_recent_sequences() {
    let server = Server::start(&[]).await;
    let mut client = Client::login(&server).await;

    for number in 0..=256 {
        client
            .command(QUERY, format!("CREATE SEQUENCE s{number}"))
            .await
            .expect_ok()
            .await;
        client.row(&format!("SELECT NEXTVAL(s{number})")).await;
    }

    assert_eq!(client.row("SELECT LASTVAL(s0)").await, [0xfb]);
    assert_eq!(client.row("SELECT LASTVAL(s1)").await, b"\x011");
}

#[tokio::test]
async fn prepared_date_selects_the_same_row_as_its_literal() {
    let server = Server::start(&["--auto-create-prefix", "t:*"]).await;
    let mut client = Client::login(&server).await;
    let update = "UPDATE t SET n = LAST_INSERT_ID(n + 1) WHERE day = ?";
    client.command(PREPARE, update).await.expect_ok().await;
    let _parameter_and_eof = (client.receive().await, client.receive().await);
    let bound = |kind, time: &[u8]| {
        let length = u8::try_from(4 + time.len()).unwrap();
        [
            &FIRST_STATEMENT[..],
            &[0, 1, kind, 0, length, 0xea, 7, 3, 9],
            time,
        ]
        .concat()
    };

    for body in [bound(0x0a, &[]), bound(0x07, &[0; 3]), bound(0x0c, &[0; 7])] {
        client.command(EXECUTE, body).await.expect_ok().await;
    }
    for (time, error) in [(&[13, 0, 0][..], 1103), (&[0; 8], 1835)] {
        client.command(EXECUTE, bound(0x0c, time)).await;
        client.expect_error(error).await;
    }

    assert_eq!(client.increment("'2026-03-09'").await, Ok(4));
}
