//! Delivers a request over a real connection, to a `FakeCluster`, or over the simulated network in
//! tests.

use futures_core::future::BoxFuture;
use hyper_util::client::legacy::connect::CaptureConnection;
use reqwest::{Request, RequestBuilder, Response};

use crate::net::connections::Connections;
use crate::net::fake::FakeCluster;
use crate::net::send_error::SendError;

/// A function that sends a request in place of the network.
pub(crate) type SendFn = fn(Request) -> BoxFuture<'static, Result<Response, SendError>>;

/// The route that a client's requests take.
#[derive(Debug, Clone, Default)]
pub(crate) enum Transport {
    #[default]
    Network,
    Fake(FakeCluster),
    Custom(SendFn),
}

impl Transport {
    /// Sends a request and waits for the response headers. Only the network sets `connection`.
    pub(crate) async fn send(
        &self,
        request: RequestBuilder,
        connections: &Connections,
        connection: &mut Option<CaptureConnection>,
    ) -> Result<Response, SendError> {
        let request = request.build()?;
        match self {
            Self::Network => connections.send_tracked(request, connection).await,
            Self::Fake(cluster) => cluster.handle(&request).await,
            Self::Custom(send) => send(request).await,
        }
    }
}
