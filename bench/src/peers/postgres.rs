//! PostgreSQL with default durability settings. The workloads are a sequence's `nextval` and a
//! counter in a row.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;

use rustix::process::Signal;
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, NoTls, Socket, Statement};

use super::{Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};
use crate::process::{self, Server, User};
use crate::report::data::Subject;

/// Above the highest worker count.
const CONNECTIONS: &str = "max_connections=1100";
const SCHEMA: &str = "CREATE SEQUENCE IF NOT EXISTS tickets; \
    CREATE TABLE IF NOT EXISTS counter (id int PRIMARY KEY, high bigint NOT NULL); \
    INSERT INTO counter VALUES (1, 0) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE counter SET high = high + 1 WHERE id = 1 RETURNING high";

/// Returns Debian's binary directory for the newest installed version.
pub(crate) fn programs() -> PathBuf {
    let versions = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let newest = versions.map(|version| version.path()).max();
    newest.map_or_else(PathBuf::new, |newest| newest.join("bin"))
}

pub(crate) struct Postgres {
    /// The directory for the server's log.
    directory: PathBuf,
    data: PathBuf,
    address: SocketAddr,
}

impl Postgres {
    pub(super) fn new(directory: PathBuf) -> Result<Self, BenchError> {
        let data = directory.join("data");
        process::unprivileged_directory(&data)?;
        let mut command = process::command(programs().join("initdb"), User::Unprivileged);
        command
            .args(["--username=bench", "--auth=trust", "--no-instructions"])
            .arg("-D")
            .arg(&data);
        process::run("initdb", &mut command)?;
        Ok(Self {
            address: process::free_address()?,
            directory,
            data,
        })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Peer for Postgres {
    fn nodes(&self) -> usize {
        1
    }

    fn start(&self, _node: usize) -> Result<Server, BenchError> {
        let mut command = process::command(programs().join("postgres"), User::Unprivileged);
        command
            .arg("-D")
            .arg(&self.data)
            .args(["-p", &self.address.port().to_string()]);
        command.args([
            "-c",
            CONNECTIONS,
            "-c",
            "listen_addresses=127.0.0.1",
            "-c",
            "unix_socket_directories=",
        ]);
        // dblink looks for client certificates in the home directory, so it must be accessible.
        command.env("HOME", &self.data);
        Server::start("postgres", &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            for server in servers {
                let made = async || match Session::open(self.address, None).await {
                    Ok(mut session) => session.create_schema().await.is_ok(),
                    Err(_not_yet) => false,
                };
                server.wait_until_ready(made).await?;
            }
            Ok(())
        })
    }

    fn main_offer(&self, _leader: usize) -> Offer {
        let source = PostgresSource::nextval(self.address, "tickets");
        Offer::new(Subject::PostgresNextval, "postgres sequence", source)
    }

    fn offers(&self, leader: usize) -> Vec<Offer> {
        let update = PostgresSource {
            address: self.address,
            statement: UPDATE.to_owned(),
        };
        vec![
            self.main_offer(leader),
            Offer::new(Subject::PostgresUpdate, "postgres row", update),
        ]
    }

    /// Requests a fast shutdown. With other signals the server waits for its clients, or needs WAL
    /// recovery at the next start.
    fn shutdown_signal(&self) -> Signal {
        Signal::INT
    }
}

/// A server that speaks the PostgreSQL protocol, and the prepared statement that workers run.
pub(super) struct PostgresSource {
    address: SocketAddr,
    statement: String,
}

impl PostgresSource {
    pub(super) fn nextval(address: SocketAddr, sequence: &str) -> Self {
        let statement = format!("SELECT nextval('{sequence}')");
        Self { address, statement }
    }
}

impl Source for PostgresSource {
    fn connect(&self, _worker: usize, _attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async {
            let session = Session::open(self.address, Some(&self.statement)).await?;
            Ok(Box::new(session) as Box<dyn Connection>)
        })
    }
}

type Wire = tokio_postgres::Connection<Socket, NoTlsStream>;

/// A client and its connection. The connection is polled only while a request is in flight.
struct Session {
    client: Client,
    wire: Pin<Box<Wire>>,
    statement: Option<Statement>,
}

fn fault(error: tokio_postgres::Error) -> Fault {
    match error.code() {
        Some(code) => Fault::kept(format!("SQLSTATE {}", code.code())),
        None => Fault::lost(error.to_string()),
    }
}

/// Polls the connection until `answer` completes.
async fn drive<T>(
    wire: &mut Pin<Box<Wire>>,
    answer: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Fault> {
    tokio::select! {
        biased;
        answer = answer => answer.map_err(fault),
        ended = wire => Err(ended.map_or_else(fault, |()| Fault::lost("connection closed"))),
    }
}

impl Session {
    async fn open(address: SocketAddr, statement: Option<&str>) -> Result<Self, Fault> {
        let place = format!(
            "host={} port={} user=bench dbname=postgres",
            address.ip(),
            address.port()
        );
        let (client, wire) = tokio_postgres::connect(&place, NoTls)
            .await
            .map_err(fault)?;
        let mut wire = Box::pin(wire);
        let statement = match statement {
            Some(statement) => Some(drive(&mut wire, client.prepare(statement)).await?),
            None => None,
        };
        Ok(Self {
            client,
            wire,
            statement,
        })
    }

    async fn create_schema(&mut self) -> Result<(), Fault> {
        drive(&mut self.wire, self.client.batch_execute(SCHEMA)).await
    }
}

impl Connection for Session {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            let statement = self
                .statement
                .as_ref()
                .ok_or_else(|| Fault::lost("statement is not prepared"))?;
            let row = drive(&mut self.wire, self.client.query_one(statement, &[])).await?;
            let value: i64 = row.try_get(0).map_err(fault)?;
            let value = u64::try_from(value).map_err(|_negative| Fault::lost("negative value"))?;
            granted.push(Grant::one(value));
            Ok(())
        })
    }
}
