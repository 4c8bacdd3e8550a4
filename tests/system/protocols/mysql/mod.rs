//! The MySQL front end.

mod applications;
mod clients;
mod differential;

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::protocols::client_program;
use crate::support::protocols::Server;
use crate::support::timeouts::WAIT_TIMEOUT;

/// Flickr's ticket table.
const CREATE_TICKETS: &str = "CREATE TABLE `Tickets64` (`id` bigint(20) unsigned NOT NULL \
    auto_increment, `stub` char(1) NOT NULL default '', PRIMARY KEY (`id`), UNIQUE KEY `stub` \
    (`stub`)) ENGINE=InnoDB";

/// Returns the arguments of a client program: the host, the port, and with a token also the CA
/// certificate and the token.
fn arguments(server: &Server, token: Option<&str>) -> Vec<String> {
    let address = server.address("mysql");
    let mut arguments = vec![address.ip().to_string(), address.port().to_string()];
    if let Some(token) = token {
        arguments.extend([
            server.path("ca.crt").display().to_string(),
            token.to_owned(),
        ]);
    }
    arguments
}

/// An open PyMySQL connection.
struct Console {
    program: Child,
    results: Lines<BufReader<ChildStdout>>,
}

impl Console {
    fn open(arguments: &[String]) -> Self {
        let mut command = client_program("mysql_console.py");
        command.args(arguments).kill_on_drop(true);
        let mut program = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let results = BufReader::new(program.stdout.take().unwrap()).lines();
        Self { program, results }
    }

    /// Sends a query, and returns a description of its results.
    async fn run(&mut self, query: &str) -> String {
        let input = self.program.stdin.as_mut().unwrap();
        input
            .write_all(format!("{query}\n").as_bytes())
            .await
            .unwrap();
        let line = timeout(WAIT_TIMEOUT, self.results.next_line()).await;
        line.unwrap().unwrap().expect("the client is connected")
    }
}
