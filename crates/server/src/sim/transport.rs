//! Sends HTTP requests over the simulated network.

use std::time::Duration;

use highwater_client::SendError;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use reqwest::{Request, Response};
use tokio::time::timeout;
use turmoil::net::TcpStream;

const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// Sends a request on its own connection, so that a network fault on one request does not
/// affect others.
pub(super) async fn send(request: Request) -> Result<Response, SendError> {
    let not_connected = |cause: &dyn ToString| SendError::NotConnected {
        cause: cause.to_string(),
    };
    let lost = |error: hyper::Error| SendError::Lost {
        cause: error.to_string(),
    };
    let connecting = timeout(CONNECT_LIMIT, TcpStream::connect(host(&request)));
    let stream = match connecting.await {
        Ok(connected) => connected.map_err(|error| not_connected(&error))?,
        Err(elapsed) => return Err(not_connected(&elapsed)),
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(lost)?;
    let exchange = async move {
        let response = sender.send_request(hyper_request(request)).await?;
        let (head, body) = response.into_parts();
        Ok(http::Response::from_parts(
            head,
            body.collect().await?.to_bytes(),
        ))
    };
    // The exchange drops the sender when it completes, which closes the connection.
    let (response, _) = tokio::join!(exchange, connection);
    Ok(response.map_err(lost)?.into())
}

fn hyper_request(request: Request) -> http::Request<Full<Bytes>> {
    let url = request.url();
    let target = match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    };
    let body = request.body().and_then(|body| body.as_bytes());
    let body = Full::new(Bytes::copy_from_slice(body.unwrap_or_default()));
    let mut sent = http::Request::new(body);
    *sent.method_mut() = request.method().clone();
    *sent.uri_mut() = target.parse().unwrap();
    *sent.headers_mut() = request.headers().clone();
    let host = host(&request).parse().unwrap();
    sent.headers_mut().insert("host", host);
    sent
}

fn host(request: &Request) -> String {
    let url = request.url();
    format!("{}:{}", url.host_str().unwrap(), url.port().unwrap())
}
