//! Holds idle connections, as an application's connection pool does.

use std::sync::Arc;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::bench::Bench;
use crate::checker::Received;
use crate::error::BenchError;
use crate::load::{CONCURRENT_CONNECTS, Connection, Fault, nanoseconds_since};
use crate::peers::Offer;

/// Open connections that have each made one request, oldest first.
pub(crate) struct Pool {
    offer: Offer,
    connections: Vec<Box<dyn Connection>>,
}

impl Pool {
    pub(crate) fn new(offer: Offer) -> Self {
        let connections = Vec::new();
        Self { offer, connections }
    }

    /// Opens `count` more connections, and checks their grants.
    pub(crate) async fn grow(
        &mut self,
        bench: &mut Bench<'_>,
        count: u16,
    ) -> Result<(), BenchError> {
        let begun = Instant::now();
        for group in Vec::from_iter(0..count).chunks(CONCURRENT_CONNECTS) {
            let mut opening = JoinSet::new();
            for _ in group {
                let source = Arc::clone(&self.offer.source);
                opening.spawn(async move {
                    let mut connection = source.connect(0, 0).await?;
                    Ok((lease(&mut *connection, begun).await?, connection))
                });
            }
            let mut received = Vec::new();
            for opened in opening.join_all().await {
                let (grants, connection) =
                    opened.map_err(BenchError::worker(self.offer.subject))?;
                received.extend(grants);
                self.connections.push(connection);
            }
            bench.check(&self.offer, &mut received)?;
        }
        Ok(())
    }

    /// Closes the connections. Fails if the node has closed the oldest one, which is the first to
    /// time out or be evicted.
    pub(crate) async fn close(mut self, bench: &mut Bench<'_>) -> Result<(), BenchError> {
        if let Some(oldest) = self.connections.first_mut() {
            let received = lease(&mut **oldest, Instant::now()).await;
            let mut received = received.map_err(|fault| BenchError::IdleConnection { fault })?;
            bench.check(&self.offer, &mut received)?;
        }
        Ok(())
    }
}

async fn lease(connection: &mut dyn Connection, begun: Instant) -> Result<Vec<Received>, Fault> {
    let mut granted = Vec::new();
    let sent_ns = nanoseconds_since(begun);
    connection.send_request(&mut granted).await?;
    let received_ns = nanoseconds_since(begun);
    let received = granted
        .iter()
        .map(|grant| grant.timed(sent_ns, received_ns));
    Ok(received.collect())
}

/// Raises the open file limit of this process and its future children to the hard limit.
pub(crate) fn raise_file_limit() -> Result<(), BenchError> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let raised = setrlimit(Resource::Nofile, limit).map_err(std::io::Error::from);
    raised.map_err(BenchError::file("the open file limit", "raise"))
}
