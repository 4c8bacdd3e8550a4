//! Framing on the peer port: a 4-byte big-endian length, followed by that many bytes.
//!
//! This module does not interpret messages. It defines the size limits and timeouts of a peer
//! connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::{SinkExt, StreamExt};
use serde::Serialize;
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::pings::requested_pause;
use crate::codec;
use crate::config::Timing;
use crate::host::{ReadStream, Socket, WriteStream};

/// Maximum frame size: twice the bytes that the log returns for one append. A larger frame is not
/// sent, and closes the connection if it is received.
/// Tests: `call_above_the_frame_limit_is_not_sent`, `oversized_frame_closes_only_its_connection`.
pub(crate) const FRAME_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of frames awaiting a reply per connection. It is far above the 64 of an append
/// stream and the calls of a batcher. A further call is not sent.
/// Test: `calls_in_flight_are_bounded`.
pub(crate) const IN_FLIGHT_MAX: usize = 256;

/// The id of a ping frame, which only shows that its sender is alive.
pub(crate) const PING: u64 = 0;
/// Maximum size of a padded ping, which fills a jumbo frame. A larger one gets a reply without
/// padding.
/// Test: `padded_ping_is_echoed_up_to_the_limit`.
pub(crate) const PING_BYTES_MAX: usize = 9_216;

/// The reading half of a connection.
pub(crate) type FrameReader = FramedRead<Box<dyn ReadStream>, LengthDelimitedCodec>;
/// The writing half of a connection.
pub(super) type FrameWriter = FramedWrite<Box<dyn WriteStream>, LengthDelimitedCodec>;

/// The timeouts and retry delays of a peer connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Timeout for opening a TCP connection.
    pub(crate) connect: Duration,
    /// Timeout for authentication and the handshake, which take up to 4 round trips. With TLS, it
    /// grows from this value.
    pub(crate) handshake: Duration,
    /// Idle time after which the peer is pinged, unless it has accepted a pause (see `pings`).
    pub(crate) ping: Duration,
    /// Idle time after which the connection is closed. A pause does not count.
    pub(crate) silence: Duration,
    /// Age from which a lost connection is reopened without a delay.
    pub(crate) established: Duration,
    /// Delay after the first failed Raft request. It doubles after each further failure.
    pub(crate) retry_min: Duration,
    /// Maximum delay between connection attempts.
    pub(crate) retry_max: Duration,
}

impl Limits {
    /// Lower limits. With shorter timeouts, load on the machine alone would close healthy
    /// connections.
    const CONNECT_MIN: Duration = Duration::from_millis(500);
    const SILENCE_MIN: Duration = Duration::from_secs(1);
}

impl From<Timing> for Limits {
    fn from(timing: Timing) -> Self {
        let silence = Self::SILENCE_MIN.max(timing.stall_time() * 2);
        let connect = Self::CONNECT_MIN.max(timing.stall_time());
        Self {
            connect,
            handshake: connect * 2,
            ping: silence / 6,
            silence,
            established: timing.heartbeat(),
            retry_min: timing.heartbeat() / 2,
            retry_max: timing.heartbeat() * 5,
        }
    }
}

/// A connection that carries frames.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
    /// The remote address.
    pub(super) peer: SocketAddr,
}

impl Connection {
    /// Wraps a socket. Incoming frames are limited to `frame_max` bytes until [`Connection::admit`]
    /// is called.
    pub(crate) fn new(socket: Socket, frame_max: usize) -> Self {
        let Socket {
            reads,
            writes,
            peer,
            ..
        } = socket;
        Self {
            reader: FramedRead::new(reads, frame_codec(frame_max)),
            writer: FramedWrite::new(writes, frame_codec(FRAME_BYTES_MAX)),
            peer,
        }
    }

    /// Raises the limit on incoming frames to `FRAME_BYTES_MAX`. Call it once the handshake has
    /// identified the peer.
    pub(crate) fn admit(mut self) -> Self {
        self.reader
            .decoder_mut()
            .set_max_frame_length(FRAME_BYTES_MAX);
        self
    }

    /// Reads the next frame. Fails on a socket error or an oversized frame, and with
    /// `UnexpectedEof` if the peer has closed the connection.
    pub(crate) async fn receive(&mut self) -> io::Result<Bytes> {
        match self.reader.next().await {
            Some(frame) => frame.map(Into::into),
            None => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the peer closed the connection",
            )),
        }
    }

    /// Writes a frame and flushes it to the socket. Fails on a socket error or an oversized frame.
    pub(crate) async fn send(&mut self, frame: Bytes) -> io::Result<()> {
        self.writer.send(frame).await
    }
}

/// The data that has arrived on a connection during one wait.
#[derive(Debug)]
pub(super) enum Arrival {
    Frame(Bytes),
    /// A part of a frame. On a slow link, a large frame can take longer than the silence timeout.
    Part,
    Nothing,
    /// The peer has closed the connection.
    End,
}

/// Waits up to `within` for the next frame. This function is cancel safe.
pub(super) async fn next_arrival(
    reader: &mut FrameReader,
    within: Duration,
) -> io::Result<Arrival> {
    let buffered = reader.read_buffer().len();
    Ok(match timeout(within, reader.next()).await {
        Ok(Some(frame)) => Arrival::Frame(frame?.freeze()),
        Ok(None) => Arrival::End,
        Err(_elapsed) if reader.read_buffer().len() == buffered => Arrival::Nothing,
        Err(_elapsed) => Arrival::Part,
    })
}

/// The reading half of a connection that the peer has opened.
#[derive(Debug)]
pub(crate) struct RequestReader {
    frames: FrameReader,
    silence: Duration,
    /// The pause of pings that the peer has requested.
    pause: Duration,
}

impl RequestReader {
    pub(crate) fn new(frames: FrameReader, silence: Duration) -> Self {
        Self {
            frames,
            silence,
            pause: Duration::ZERO,
        }
    }

    /// Waits for the next frame. Fails if the connection closes, or stays idle for the peer's pause
    /// and the silence timeout. This function is cancel safe.
    ///
    /// A part of a frame is returned as a ping. The sender's own pings are queued behind that
    /// frame, so it needs the reply to know that the connection works.
    pub(crate) async fn next(&mut self) -> io::Result<Bytes> {
        let mut left = self.pause + self.silence;
        while !left.is_zero() {
            let wait = left.min(self.silence / 3);
            match next_arrival(&mut self.frames, wait).await? {
                Arrival::Frame(frame) => {
                    self.pause = requested_pause(&frame).unwrap_or(self.pause);
                    return Ok(frame);
                }
                Arrival::Part => return Ok(ping()),
                Arrival::Nothing => left -= wait,
                Arrival::End => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

fn frame_codec(bytes_max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .length_field_type::<u32>()
        .big_endian()
        .max_frame_length(bytes_max)
        .new_codec()
}

/// An error for a frame that exceeds the receiver's size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes")]
pub(crate) struct FrameTooLong {
    pub(super) length: usize,
}

/// Encodes a message as a frame, prefixed with the id that its reply will carry.
pub(crate) fn tagged<T: Serialize>(id: u64, message: &T) -> Result<Bytes, FrameTooLong> {
    let frame = codec::encode(&(id, message));
    if frame.len() > FRAME_BYTES_MAX {
        return Err(FrameTooLong {
            length: frame.len(),
        });
    }
    Ok(frame.into())
}

/// Returns a ping frame. The reply to a ping is an identical frame.
pub(crate) fn ping() -> Bytes {
    Bytes::copy_from_slice(&PING.to_le_bytes())
}

/// Returns a ping frame of about this size.
pub(crate) fn padded_ping(bytes: usize) -> Bytes {
    let mut frame = ping().to_vec();
    frame.resize(bytes.clamp(frame.len(), PING_BYTES_MAX), 0);
    frame.into()
}

/// Splits a frame into its id and its message.
pub(crate) fn untag(mut frame: Bytes) -> io::Result<(u64, Bytes)> {
    let id = frame.try_get_u64_le().map_err(|short| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("frame is too short to contain an id: {short}"),
        )
    })?;
    Ok((id, frame))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[test]
    fn frame_encoding_is_stable() {
        let frame = tagged(0x0102, &"ab").unwrap();

        const EXPECTED: [u8; 18] = [
            2, 1, 0, 0, 0, 0, 0, 0, // id
            2, 0, 0, 0, 0, 0, 0, 0, b'a', b'b', // message
        ];
        assert_eq!(frame, EXPECTED.as_slice());
        let (id, message) = untag(frame).unwrap();
        assert_eq!((id, message), (0x0102, Bytes::from_static(&EXPECTED[8..])));
        assert_eq!(ping(), [0; 8].as_slice());
    }

    #[test]
    fn truncated_and_oversized_frames_are_errors() {
        let error = untag(Bytes::from_static(&[1, 2, 3])).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("frame is too short to contain an id")
        );

        let error = tagged(1, &vec![0_u8; FRAME_BYTES_MAX]).unwrap_err();
        assert_eq!(
            error,
            FrameTooLong {
                length: FRAME_BYTES_MAX + 16
            }
        );
        assert_eq!(
            error.to_string(),
            "frame of 2097168 bytes exceeds the limit of 2097152 bytes"
        );
    }

    /// Returns both ends of one connection.
    async fn pair() -> (Connection, Connection) {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let (client, server) = tokio::join!(TcpStream::connect(address), socket.accept());
        let connection = |stream: TcpStream| Connection::new(stream.try_into().unwrap(), 100);
        let (server, _) = server.unwrap();
        (connection(client.unwrap()), connection(server))
    }

    #[tokio::test]
    async fn frame_above_the_receiver_limit_is_an_error() {
        let (mut client, mut server) = pair().await;
        client.send(Bytes::from(vec![1; 100])).await.unwrap();
        client.send(Bytes::from(vec![2; 101])).await.unwrap();

        assert_eq!(server.receive().await.unwrap(), vec![1; 100]);
        let error = server.receive().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);

        let (mut client, server) = pair().await;
        let mut server = server.admit();
        client
            .send(Bytes::from(vec![2; FRAME_BYTES_MAX / 100]))
            .await
            .unwrap();
        assert_eq!(server.receive().await.unwrap().len(), FRAME_BYTES_MAX / 100);
        let error = client.send(Bytes::from(vec![3; FRAME_BYTES_MAX + 1])).await;
        assert_eq!(error.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
