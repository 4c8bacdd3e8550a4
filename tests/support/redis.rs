//! A client that writes the Redis protocol by hand.

use std::net::SocketAddr;

use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::timeouts::WAIT_TIMEOUT;

/// A connection that shows replies as they are on the wire, with a space for each line ending.
pub(crate) struct Wire<S = TcpStream>(pub(crate) BufReader<S>);

impl Wire {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.unwrap()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Reads one reply. Returns an empty string if the connection is closed.
    pub(crate) async fn reply(&mut self) -> String {
        let mut parts = Vec::new();
        let mut missing = 1;
        while missing > 0 {
            let mut line = String::new();
            let read = timeout(WAIT_TIMEOUT, self.0.read_line(&mut line)).await;
            read.expect("a reply must arrive").unwrap();
            let line = line.trim_end();
            parts.push(line.to_owned());
            missing -= 1;
            let length = line.get(1..).and_then(|text| text.parse::<usize>().ok());
            match (line.chars().next(), length) {
                (Some('*' | '>'), Some(length)) => missing += length,
                (Some('%'), Some(length)) => missing += 2 * length,
                (Some('$'), Some(length)) => {
                    let mut bulk = vec![0; length + 2];
                    self.0.read_exact(&mut bulk).await.unwrap();
                    parts.push(String::from_utf8_lossy(&bulk[..length]).into_owned());
                }
                _ => {}
            }
        }
        parts.join(" ")
    }

    pub(crate) async fn call(&mut self, command: &str) -> String {
        self.send(encode(command)).await;
        self.reply().await
    }

    /// Sends commands in one write, and checks their replies. An expected error is a prefix.
    pub(crate) async fn expect(&mut self, exchanges: &[(&str, &str)]) {
        let commands = exchanges.iter().map(|(command, _)| encode(command));
        self.send(commands.collect::<String>()).await;
        for (command, expected) in exchanges {
            assert_reply(command, &self.reply().await, expected);
        }
    }
}

pub(crate) fn assert_reply(command: &str, reply: &str, expected: &str) {
    let is_expected = reply == expected || expected.starts_with('-') && reply.starts_with(expected);
    assert!(is_expected, "{command}: got {reply:?}, not {expected:?}");
}

/// Encodes words that are separated by spaces as an array of bulk strings. A script must separate
/// its own words with tabs.
pub(crate) fn encode(command: &str) -> String {
    let words = command.split(' ');
    let words = words.map(|word| format!("${}\r\n{word}\r\n", word.len()));
    let words: Vec<String> = words.collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}
