//! A raw PostgreSQL client that summarizes replies as text, such as `D(1) C(SELECT 1) Z(I)`.

use std::net::SocketAddr;
use std::path::Path;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::support::protocols::Server;
use crate::support::timeouts::WAIT_TIMEOUT;

pub(crate) const VERSION_3: u32 = 3 << 16;

pub(crate) struct Wire<S>(BufReader<S>);

impl Wire<TcpStream> {
    /// Connects without sending anything.
    pub(crate) async fn open(server: &Server) -> Self {
        Self::open_at(server.address("postgres")).await
    }

    pub(crate) async fn open_at(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.unwrap()))
    }

    pub(crate) async fn highwater(server: &Server) -> Self {
        Self::open(server).await.log_in().await
    }
}

impl Wire<UnixStream> {
    pub(crate) async fn postgres(directory: &Path) -> Self {
        let stream = UnixStream::connect(directory.join(".s.PGSQL.5432")).await;
        Self(BufReader::new(stream.unwrap())).log_in().await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    pub(crate) async fn log_in(mut self) -> Self {
        assert_eq!(self.ask(&startup(VERSION_3, "")).await, "R(0) K Z(I)");
        self
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// Sends a request for encryption, and returns the byte that answers it.
    pub(crate) async fn negotiate(&mut self, code: u32) -> char {
        self.send(&sized(&code.to_be_bytes())).await;
        self.0.read_u8().await.unwrap().into()
    }

    /// Sends `bytes`, and summarizes the replies up to ReadyForQuery or the end of the stream.
    pub(crate) async fn ask(&mut self, bytes: &[u8]) -> String {
        self.send(bytes).await;
        self.read_until('Z').await
    }

    /// Summarizes the replies up to the first of type `last`. It omits ParameterStatus.
    pub(crate) async fn read_until(&mut self, last: char) -> String {
        let mut replies = Vec::new();
        loop {
            let Ok(tag) = timeout(WAIT_TIMEOUT, self.0.read_u8()).await.unwrap() else {
                replies.push("closed".to_owned());
                break;
            };
            let length = usize::try_from(self.0.read_u32().await.unwrap()).unwrap();
            let mut body = vec![0; length - 4];
            self.0.read_exact(&mut body).await.unwrap();
            // PostgreSQL finds some errors before it describes the rows, and others afterwards.
            replies.pop_if(|previous| tag == b'E' && previous.starts_with('T'));
            if tag != b'S' {
                replies.push(summary(tag.into(), &body));
            }
            if char::from(tag) == last {
                break;
            }
        }
        replies.join(" ")
    }
}

fn summary(tag: char, mut body: &[u8]) -> String {
    let rest = &mut body;
    let items: Vec<String> = match tag {
        'R' => vec![number(rest, 4).to_string()],
        'Z' => vec![rest.escape_ascii().to_string()],
        'C' => vec![string(rest)],
        'v' => {
            let version = number(rest, 4);
            let options = (0..number(rest, 4)).map(|_| string(rest));
            let version = format!("{}.{}", version >> 16, version & 0xffff);
            [version].into_iter().chain(options).collect()
        }
        'E' | 'N' => {
            let fields = std::iter::repeat_with(|| string(rest));
            let fields = fields.take_while(|field| !field.is_empty());
            let fields = fields.filter(|field| field.starts_with('C') || field == "VFATAL");
            fields.map(|field| field[1..].to_owned()).collect()
        }
        't' => (0..number(rest, 2))
            .map(|_| number(rest, 4).to_string())
            .collect(),
        'T' => (0..number(rest, 2))
            .map(|_| {
                let name = string(rest);
                let [_, _, oid, size, _, format] = [4, 2, 4, 2, 4, 2].map(|n| number(rest, n));
                format!("{name}:{oid}:{size}:{format}")
            })
            .collect(),
        'D' => (0..number(rest, 2))
            .map(|_| match number(rest, 4) {
                0xffff_ffff => "null".to_owned(),
                length => rest.split_off(..length).unwrap().escape_ascii().to_string(),
            })
            .collect(),
        _ => return tag.to_string(),
    };
    format!("{tag}({})", items.join(","))
}

fn number(rest: &mut &[u8], size: usize) -> usize {
    let bytes = rest.split_off(..size).unwrap().iter();
    bytes.fold(0, |number, &byte| (number << 8) | usize::from(byte))
}

fn string(rest: &mut &[u8]) -> String {
    let end = rest.iter().position(|&byte| byte == 0).unwrap();
    String::from_utf8_lossy(&rest.split_off(..=end).unwrap()[..end]).into_owned()
}

pub(crate) fn sized(body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).unwrap();
    [length.to_be_bytes().as_slice(), body].concat()
}

pub(crate) fn message(tag: u8, body: impl AsRef<[u8]>) -> Vec<u8> {
    [vec![tag], sized(body.as_ref())].concat()
}

/// Builds a startup message. Each name and value in `parameters` ends with a zero byte.
pub(crate) fn startup(version: u32, parameters: &str) -> Vec<u8> {
    let parameters = format!("user\0postgres\0{parameters}\0");
    sized(&[version.to_be_bytes().as_slice(), parameters.as_bytes()].concat())
}

pub(crate) fn query(sql: &str) -> Vec<u8> {
    message(b'Q', format!("{sql}\0"))
}

fn list(items: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let items: Vec<_> = items.collect();
    let count = u16::try_from(items.len()).unwrap();
    [count.to_be_bytes().to_vec(), items.concat()].concat()
}

pub(crate) fn parse(name: &str, sql: &str, types: &[u32]) -> Vec<u8> {
    let types = list(types.iter().map(|oid| oid.to_be_bytes().to_vec()));
    message(b'P', [format!("{name}\0{sql}\0").into(), types].concat())
}

/// Builds a Bind message with one `format` for all parameters and results.
pub(crate) fn bind(portal: &str, statement: &str, format: u8, values: &[&[u8]]) -> Vec<u8> {
    let value = |bytes: &&[u8]| {
        let length = u32::try_from(bytes.len()).unwrap();
        [length.to_be_bytes().as_slice(), bytes].concat()
    };
    let names = format!("{portal}\0{statement}\0");
    let formats = vec![0, 1, 0, format];
    let values = list(values.iter().map(value));
    let parts = [names.into(), formats.clone(), values, formats];
    message(b'B', parts.concat())
}

pub(crate) fn execute(portal: &str, limit: u8) -> Vec<u8> {
    message(b'E', [portal.as_bytes(), &[0, 0, 0, 0, limit]].concat())
}

/// Joins messages, and appends Sync.
pub(crate) fn synced(messages: &[Vec<u8>]) -> Vec<u8> {
    [messages.concat(), message(b'S', "")].concat()
}
