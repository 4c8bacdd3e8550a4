//! The smallest and the largest requests that a Highwater node's listeners accept.

use std::net::SocketAddr;

use mysql_async::prelude::Queryable as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::postgres::PostgresSource;
use super::{Highwater, Offer, SEQUENCE, mariadb, redis};
use crate::leases::{HttpSource, RequestKind, spread_name};
use crate::load::{Connection, Fault, Grant, LoadFuture, Source, push_id};
use crate::report::data::Subject;
use crate::report::fairness::Background;
use crate::report::sizing::Listener;

const SUBJECT: Subject = Subject::Highwater;
const READ_BUFFER_BYTES: usize = 64 << 10;

impl Highwater {
    /// Returns the operation that leases one id of the sequence `name` at a node's listener.
    pub(crate) fn listener_offer(
        &self,
        node: usize,
        listener: Listener,
        name: &'static str,
    ) -> Offer {
        let node = self.node(node);
        let http = |address, kind| Offer::new(SUBJECT, name, HttpSource::new(vec![address], kind));
        match listener {
            Listener::Http => http(node.api, RequestKind::One(name)),
            Listener::Redis => redis::offer(SUBJECT, node.redis, name, 1),
            Listener::Mysql => Offer::new(
                SUBJECT,
                name,
                MysqlSource {
                    address: node.mysql,
                    sequence: name,
                },
            ),
            Listener::Postgres => {
                Offer::new(SUBJECT, name, PostgresSource::nextval(node.postgres, name))
            }
            Listener::Leaf => http(node.leaf, RequestKind::Leaf(name)),
            Listener::TinyId => http(node.tinyid, RequestKind::TinyId(name, 1)),
        }
    }

    /// Returns the operation of a background load at a node.
    pub(crate) fn background_offer(&self, node: usize, background: Background) -> Offer {
        let node = self.node(node);
        let name = SEQUENCE;
        let ids = background.ids();
        let http = |address, kind| Offer::new(SUBJECT, name, HttpSource::new(vec![address], kind));
        match background {
            Background::Ordinary => http(node.api, RequestKind::One(name)),
            Background::MultiLease => http(node.api, RequestKind::Several(name, ids)),
            Background::TinyId => http(node.tinyid, RequestKind::TinyId(name, ids)),
            Background::Pipeline => {
                let source = redis::RedisSource::spread(node.redis, (0..ids).map(spread_name));
                Offer::new(SUBJECT, "spread", source)
            }
            Background::Series => Offer::new(
                SUBJECT,
                name,
                SeriesSource {
                    address: node.postgres,
                    rows: ids,
                },
            ),
        }
    }
}

/// A MySQL listener, and the sequence to lease from.
struct MysqlSource {
    address: SocketAddr,
    sequence: &'static str,
}

struct MysqlSession {
    connection: mysql_async::Conn,
    query: String,
}

impl Source for MysqlSource {
    fn connect(&self, _worker: usize, _attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async {
            let connection = mariadb::connect(self.address, None).await?;
            let query = format!("SELECT NEXTVAL({})", self.sequence);
            Ok(Box::new(MysqlSession { connection, query }) as Box<dyn Connection>)
        })
    }
}

impl Connection for MysqlSession {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            let id = self.connection.query_first(self.query.as_str()).await;
            let id: Option<u64> = id.map_err(mariadb::fault)?;
            granted.push(Grant::one(id.ok_or_else(|| Fault::lost("no row"))?));
            Ok(())
        })
    }
}

/// A PostgreSQL listener, and the number of rows to select from `generate_series`.
struct SeriesSource {
    address: SocketAddr,
    rows: u32,
}

/// A minimal PostgreSQL client. It does not allocate for each row, unlike `tokio_postgres`, so the
/// workers can keep up with the node.
struct SeriesSession {
    stream: BufReader<TcpStream>,
    rows: u32,
}

impl Source for SeriesSource {
    fn connect(&self, _worker: usize, _attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async {
            let stream = TcpStream::connect(self.address).await?;
            let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
            let mut session = SeriesSession {
                stream,
                rows: self.rows,
            };
            let startup = "\0\x03\0\0user\0bench\0\0";
            session.exchange(b"", startup, &mut Vec::new()).await?;
            Ok(Box::new(session) as Box<dyn Connection>)
        })
    }
}

impl SeriesSession {
    /// Sends a message, and appends the id of each row until the node is ready for a query.
    async fn exchange(
        &mut self,
        tag: &[u8],
        body: &str,
        granted: &mut Vec<Grant>,
    ) -> Result<(), Fault> {
        let invalid = || Fault::lost("invalid message");
        let length = u32::try_from(body.len() + 4).ok().ok_or_else(invalid)?;
        let mut message = [tag, &length.to_be_bytes(), body.as_bytes()].concat();
        self.stream.write_all(&message).await?;
        loop {
            let mut head = [0; 5];
            self.stream.read_exact(&mut head).await?;
            let [tag, 0, 0, high, low] = head else {
                return Err(invalid());
            };
            let length = u16::from_be_bytes([high, low]).saturating_sub(4);
            message.resize(length.into(), 0);
            self.stream.read_exact(&mut message).await?;
            match tag {
                b'D' => {
                    // The number of columns and the value's length precede the value.
                    let text = message.get(6..).and_then(|text| str::from_utf8(text).ok());
                    let id = text.and_then(|text| text.parse().ok());
                    push_id(granted, id.ok_or_else(invalid)?);
                }
                b'E' => return Err(Fault::lost(String::from_utf8_lossy(&message))),
                b'Z' => return Ok(()),
                _ => {}
            }
        }
    }
}

impl Connection for SeriesSession {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            let rows = self.rows;
            let query = format!("SELECT nextval('{SEQUENCE}') FROM generate_series(1, {rows})\0");
            self.exchange(b"Q", &query, granted).await
        })
    }
}
