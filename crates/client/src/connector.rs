//! Opens the TCP connections of a pool.

use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;
use std::vec;

use futures_core::future::BoxFuture;
use highwater_common::dns::LookupError;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use tower_service::Service;

use crate::resolver::Resolver;

/// The longest wait for a TCP connection, which excludes the DNS lookup and is divided among the
/// host's addresses. After it the attempt fails, even if its budget allows more time.
/// Not reached: the HTTP library enforces it.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The source of the addresses for a host name.
#[derive(Debug, Clone)]
pub(crate) enum Addresses {
    Resolved {
        resolver: Resolver,
        /// How long a lookup may take if the host has last addresses.
        refresh_wait: Duration,
    },
    /// Every name stands for this address.
    Fixed(SocketAddr),
}

/// A connector for calls with this deadline.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    pub(crate) addresses: Addresses,
    pub(crate) deadline: Duration,
}

/// The source of addresses for one connection. hyper passes only the host name to a resolver.
#[derive(Debug, Clone)]
pub(crate) struct AddressesOfPort {
    addresses: Addresses,
    port: u16,
}

type Tcp = HttpConnector<AddressesOfPort>;

impl Service<Uri> for Connector {
    type Response = <Tcp as Service<Uri>>::Response;
    type Error = <Tcp as Service<Uri>>::Error;
    type Future = <Tcp as Service<Uri>>::Future;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let is_secure = uri.scheme_str() == Some("https");
        let mut tcp = Tcp::new_with_resolver(AddressesOfPort {
            addresses: self.addresses.clone(),
            port: uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 }),
        });
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT_MAX.min(self.deadline / 4)));
        tcp.call(uri)
    }
}

impl Service<Name> for AddressesOfPort {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = LookupError;
    type Future = BoxFuture<'static, Result<Self::Response, LookupError>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), LookupError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let Self { addresses, port } = self.clone();
        Box::pin(async move {
            let addresses = match addresses {
                Addresses::Fixed(address) => vec![address],
                Addresses::Resolved {
                    resolver,
                    refresh_wait,
                } => resolver.resolve(name.as_str(), port, refresh_wait).await?,
            };
            Ok(addresses.into_iter())
        })
    }
}
