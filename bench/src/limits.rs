//! Measures the machine's limits: fdatasync latency, a loopback round trip, and an HTTP handler
//! that persists nothing.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::routing::post;
use serde_json::json;

use crate::error::BenchError;
use crate::measurement::Latencies;
use crate::report::data::{Limit, LimitKind};

/// The size of each append.
const WRITE_BYTES: usize = 4096;

/// Measures one limit for `time`, using a file in `directory`.
pub(crate) fn measure(
    limit: LimitKind,
    directory: &Path,
    time: Duration,
    round: u32,
) -> Result<Limit, BenchError> {
    let path = directory.join("synced");
    let measured = match limit {
        LimitKind::SyncAppend => sync(&path, time),
        LimitKind::Loopback => loopback(time),
    };
    let latencies = measured.map_err(BenchError::file(path, "write and fsync"))?;
    Ok(Limit {
        round,
        limit,
        per_second: latencies.per_second(time),
        p50_us: latencies.percentile_us(50),
        p99_us: latencies.percentile_us(99),
    })
}

fn sync(path: &Path, time: Duration) -> std::io::Result<Latencies> {
    let mut file = File::create(path)?;
    repeat(time, || {
        file.write_all(&[7; WRITE_BYTES])?;
        file.sync_data()
    })
}

fn loopback(time: Duration) -> std::io::Result<Latencies> {
    let listener = TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    let address = listener.local_addr()?;
    std::thread::scope(|scope| {
        let echo = scope.spawn(move || -> std::io::Result<()> {
            let (mut stream, _) = listener.accept()?;
            stream.set_nodelay(true)?;
            let mut byte = [0];
            while stream.read(&mut byte)? == 1 {
                stream.write_all(&byte)?;
            }
            Ok(())
        });
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let mut byte = [0];
        let latencies = repeat(time, || {
            stream.write_all(&byte)?;
            stream.read_exact(&mut byte)
        })?;
        // Closing the stream stops the echo thread.
        drop(stream);
        match echo.join() {
            Ok(ended) => ended.map(|()| latencies),
            Err(_panic) => Err(std::io::ErrorKind::BrokenPipe.into()),
        }
    })
}

fn repeat(
    time: Duration,
    mut one: impl FnMut() -> std::io::Result<()>,
) -> std::io::Result<Latencies> {
    let mut latencies = Latencies::default();
    let begun = Instant::now();
    while begun.elapsed() < time {
        let sent = Instant::now();
        one()?;
        latencies.add(sent.elapsed());
    }
    Ok(latencies)
}

/// Serves the baseline handler, which returns the next number of an in-memory counter. The counter
/// starts above every value of an earlier process, so the same checker applies to it.
pub(crate) async fn serve_counter(listen: SocketAddr) -> std::io::Result<()> {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let begin = u64::try_from(since_epoch.as_nanos()).unwrap_or_default();
    let counter = Arc::new(AtomicU64::new(begin));
    let count = move || {
        let value = counter.fetch_add(1, Ordering::Relaxed) + 1;
        async move { Json(json!({"first": value, "last": value})) }
    };
    let app = axum::Router::new().route("/", post(count));
    let listener = tokio::net::TcpListener::bind(listen).await?;
    let listener = axum::serve::ListenerExt::tap_io(listener, |stream| {
        // A failure to set `TCP_NODELAY` only delays the response.
        let _set = stream.set_nodelay(true);
    });
    axum::serve(listener, app).await
}
