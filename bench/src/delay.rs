//! A TCP proxy that delays all data by a fixed time, like a long network link.
//!
//! Each chunk is due a fixed time after it arrived, so many can be in transit. The proxy uses
//! threads, because Tokio's timers would add up to 1 ms in each direction.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::error::BenchError;
use crate::process;

const CHUNK_BYTES: usize = 64 * 1024;

/// Starts a proxy for `target` and returns its address. It runs until the process exits.
pub(crate) fn proxy(target: SocketAddr, round_trip: Duration) -> Result<SocketAddr, BenchError> {
    let address = process::free_address()?;
    let listener = TcpListener::bind(address);
    let listener = listener.map_err(BenchError::file(address.to_string(), "listen on"))?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the target is not listening yet, the client sees a closed connection and retries.
            let _connected = connect(client, target, round_trip / 2);
        }
    });
    Ok(address)
}

fn connect(client: TcpStream, target: SocketAddr, delay: Duration) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    forward(client.try_clone()?, server.try_clone()?, delay);
    forward(server, client, delay);
    Ok(())
}

/// Copies one direction of a connection in the background, until either side closes it.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let chunk = buffer.get(..length).unwrap_or_default().to_vec();
            if sender.send((Instant::now() + delay, chunk)).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        // This fails only if the connection is already closed.
        let _closed = to.shutdown(Shutdown::Both);
    });
}
