//! Opens the TCP connections of a pool.

use std::convert::Infallible;
use std::error::Error;
use std::future::{Ready, ready};
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;
use std::vec;

use futures_core::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower_service::Service;

use crate::net::resolver::Resolver;
use crate::types::limits::refresh_wait;

/// The longest wait for a TCP connection, which excludes the DNS lookup and is divided among the
/// host's addresses. After it the attempt fails, even if its budget allows more time.
/// Not reached: the HTTP library enforces it.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(1);

type Connected = Result<TokioIo<TcpStream>, Box<dyn Error + Send + Sync>>;

/// The source of the addresses for a host name.
#[derive(Debug, Clone)]
pub(crate) enum Addresses {
    Resolved(Resolver),
    /// Every name stands for this address.
    Fixed(SocketAddr),
}

/// A connector for calls with this deadline.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    pub(crate) addresses: Addresses,
    pub(crate) deadline: Duration,
}

impl Connector {
    async fn connect(self, uri: Uri) -> Connected {
        let resolver = match &self.addresses {
            Addresses::Resolved(resolver) => resolver,
            Addresses::Fixed(address) => return self.connect_to(vec![*address], &uri).await,
        };
        let host = uri.host().unwrap_or_default();
        let resolved = resolver.resolve(host, refresh_wait(self.deadline)).await?;
        // A last address may drop packets, so the connection does not wait for it any longer.
        let later = tokio::select! {
            biased;
            later = resolved.replacement() => later,
            connected = self.connect_to(resolved.addresses.clone(), &uri) => return connected,
        };
        self.connect_to(later, &uri).await
    }

    async fn connect_to(&self, addresses: Vec<SocketAddr>, uri: &Uri) -> Connected {
        let mut tcp = HttpConnector::new_with_resolver(Chosen(addresses));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT_MAX.min(self.deadline / 4)));
        Ok(tcp.call(uri.clone()).await?)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Connected>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// The addresses for one connection, in the form of a resolver for hyper.
#[derive(Debug, Clone)]
struct Chosen(Vec<SocketAddr>);

impl Service<Name> for Chosen {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _name: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}
