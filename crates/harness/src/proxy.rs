//! A TCP proxy that injects network faults into the connections to a node.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::HarnessError;
use crate::flow::{Flow, FlowFault};

/// The two flows between one caller and one node.
#[derive(Debug, Clone)]
pub struct Link {
    /// From the caller to the node.
    pub requests: Flow,
    /// From the node to the caller.
    pub answers: Flow,
}

impl Link {
    fn new() -> Self {
        Self {
            requests: Flow::new(),
            answers: Flow::new(),
        }
    }

    /// Sets the fault in both directions.
    pub fn set(&self, fault: FlowFault) {
        self.requests.set(fault);
        self.answers.set(fault);
    }

    fn is_cut(&self) -> bool {
        self.requests.is(FlowFault::Cut) || self.answers.is(FlowFault::Cut)
    }

    /// Forwards the connection to `to` until it ends. Closes it if the link is cut.
    pub(crate) async fn serve(self, caller: TcpStream, to: SocketAddr) {
        if !self.is_cut() {
            // Ignore the error: both ends see the connection close.
            drop(self.forward(caller, to).await);
        }
    }

    async fn forward(&self, caller: TcpStream, to: SocketAddr) -> io::Result<()> {
        let node = TcpStream::connect(to).await?;
        node.set_nodelay(true)?;
        caller.set_nodelay(true)?;
        let (from_caller, to_caller) = caller.into_split();
        let (from_node, to_node) = node.into_split();
        let forwarded = async {
            tokio::try_join!(
                self.requests.forward(from_caller, to_node),
                self.answers.forward(from_node, to_caller),
            )
        };
        tokio::select! {
            forwarded = forwarded => return forwarded.map(drop),
            () = self.requests.wait_for_fault(FlowFault::Cut) => self.requests.hit(),
            () = self.answers.wait_for_fault(FlowFault::Cut) => self.answers.hit(),
        }
        Ok(())
    }
}

/// A fault-injecting TCP proxy. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    link: Link,
    _task: JoinSet<()>,
}

impl Proxy {
    /// Starts a proxy to `to` on a free loopback port. All callers share one link.
    ///
    /// # Errors
    /// Returns [`HarnessError::Proxy`] if the proxy cannot listen.
    pub async fn start(to: SocketAddr) -> Result<Self, HarnessError> {
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = listen(at).await?;
        let link = Link::new();
        let address = listener
            .local_addr()
            .map_err(|source| HarnessError::Proxy { source })?;
        let mut task = JoinSet::new();
        let same = link.clone();
        task.spawn(async move {
            let serve = |caller, _from| same.clone().serve(caller, to);
            accept(listener, &mut JoinSet::new(), serve).await;
        });
        Ok(Self {
            address,
            link,
            _task: task,
        })
    }

    /// Returns the proxy's URL, `http://host:port`.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the link that controls the proxy's faults.
    pub fn link(&self) -> &Link {
        &self.link
    }
}

pub(crate) async fn listen(at: SocketAddr) -> Result<TcpListener, HarnessError> {
    let listener = TcpListener::bind(at).await;
    listener.map_err(|source| HarnessError::Proxy { source })
}

/// Accepts connections, and runs `serve` in `connections` with each one and its source address.
/// Never returns. Cancelling it closes the listener, but not the connections.
pub(crate) async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    connections: &mut JoinSet<()>,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) {
    loop {
        // Reap finished connection tasks.
        while connections.try_join_next().is_some() {}
        let Ok((caller, from)) = listener.accept().await else {
            // Accept errors, such as too many open files, are transient.
            tokio::task::yield_now().await;
            continue;
        };
        connections.spawn(serve(caller, from));
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;
    use crate::Connection;

    /// Starts a fake node that responds to each request with a running count. Also returns the
    /// counter.
    async fn node() -> (SocketAddr, Arc<AtomicU64>, JoinSet<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let request_count = Arc::new(AtomicU64::new(0));
        let mut task = JoinSet::new();
        let counted = Arc::clone(&request_count);
        task.spawn(async move {
            let mut links = JoinSet::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let request_count = Arc::clone(&counted);
                links.spawn(async move {
                    let mut chunk = [0; 1024];
                    while stream.read(&mut chunk).await.unwrap_or(0) > 0 {
                        let number = request_count.fetch_add(1, Ordering::Relaxed) + 1;
                        let text = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}");
                        drop(stream.write_all(text.as_bytes()).await);
                    }
                });
            }
        });
        (address, request_count, task)
    }

    /// A proxy in front of a fake node, and a connection that has completed one request.
    struct Fixture {
        proxy: Proxy,
        connection: Connection,
        request_count: Arc<AtomicU64>,
        _node: JoinSet<()>,
    }

    impl Fixture {
        async fn new() -> Self {
            let (address, request_count, node) = node().await;
            let proxy = Proxy::start(address).await.unwrap();
            let mut connection = Connection::open(&proxy.url()).await.unwrap();
            assert_eq!(connection.ask("GET", "/", "").await.unwrap().body, b"1");
            Self {
                proxy,
                connection,
                request_count,
                _node: node,
            }
        }

        async fn wait_for_requests(&self, times: u64) {
            let request_count = async {
                while self.request_count.load(Ordering::Relaxed) < times {
                    tokio::task::yield_now().await;
                }
            };
            timeout(Duration::from_secs(20), request_count)
                .await
                .unwrap();
        }

        async fn receive(&mut self) -> Vec<u8> {
            let received = timeout(Duration::from_secs(20), self.connection.receive()).await;
            received.unwrap().unwrap().body
        }
    }

    #[tokio::test]
    async fn lost_response_closes_connection_after_request_is_executed() {
        let mut fixture = Fixture::new().await;
        let every = NonZeroU64::new(2).unwrap();
        fixture
            .proxy
            .link()
            .answers
            .set(FlowFault::LoseEvery(every));

        // Only chunks sent while the fault is active are counted.
        let second = fixture.connection.ask("GET", "/", "").await.unwrap();
        fixture.connection.ask("GET", "/", "").await.unwrap_err();
        let mut again = Connection::open(&fixture.proxy.url()).await.unwrap();
        let fourth = again.ask("GET", "/", "").await.unwrap();

        assert_eq!((second.body, fourth.body), (b"2".to_vec(), b"4".to_vec()));
        assert_eq!(fixture.proxy.link().answers.lost(), 1);
        assert_eq!(fixture.proxy.link().answers.hits(), 1);
        assert_eq!(fixture.proxy.link().requests.lost(), 0);
    }

    #[tokio::test]
    async fn cut_closes_existing_and_new_connections() {
        let mut fixture = Fixture::new().await;

        fixture.proxy.link().set(FlowFault::Cut);

        fixture.connection.receive().await.unwrap_err();
        let link = fixture.proxy.link();
        // The direction that notices the cut first records the hit.
        assert_eq!(link.requests.hits() + link.answers.hits(), 1);
        let mut other = Connection::open(&fixture.proxy.url()).await.unwrap();
        other.ask("GET", "/", "").await.unwrap_err();
        fixture.proxy.link().set(FlowFault::None);
        let mut healed = Connection::open(&fixture.proxy.url()).await.unwrap();
        assert_eq!(healed.ask("GET", "/", "").await.unwrap().status, 200);
    }

    #[tokio::test]
    async fn held_or_delayed_data_arrives_when_fault_is_lifted() {
        let never = Duration::from_secs(100_000);
        for fault in [FlowFault::Hold, FlowFault::Delay(never)] {
            let mut fixture = Fixture::new().await;
            fixture.proxy.link().requests.set(fault);
            fixture.connection.send("GET", "/", "").await.unwrap();
            // A complete round trip on another connection shows that the held request had time to
            // arrive.
            let (address, _, _other_node) = node().await;
            let mut other = Connection::open(&format!("http://{address}"))
                .await
                .unwrap();
            other.ask("GET", "/", "").await.unwrap();

            assert_eq!(
                fixture.request_count.load(Ordering::Relaxed),
                1,
                "{fault:?}"
            );
            assert!(fixture.connection.receive().now_or_never().is_none());
            assert_eq!(fixture.proxy.link().requests.hits(), 1, "{fault:?}");
            assert_eq!(fixture.proxy.link().answers.hits(), 0, "{fault:?}");
            fixture.proxy.link().set(FlowFault::None);
            assert_eq!(fixture.receive().await, b"2");
        }
    }

    #[tokio::test]
    async fn hold_affects_only_one_direction() {
        let mut fixture = Fixture::new().await;
        fixture.proxy.link().answers.set(FlowFault::Hold);

        fixture.connection.send("GET", "/", "").await.unwrap();
        fixture.wait_for_requests(2).await;

        assert!(fixture.connection.receive().now_or_never().is_none());
        fixture.proxy.link().set(FlowFault::None);
        assert_eq!(fixture.receive().await, b"2");
    }

    #[tokio::test]
    async fn throttle_delays_data_above_the_rate() {
        let mut fixture = Fixture::new().await;
        let bytes_per_second = NonZeroU64::MIN;
        fixture
            .proxy
            .link()
            .requests
            .set(FlowFault::Throttle { bytes_per_second });

        // The first chunk passes immediately. Its cost delays the next one.
        fixture.connection.send("GET", "/", "").await.unwrap();
        assert_eq!(fixture.receive().await, b"2");
        fixture.connection.send("GET", "/", "").await.unwrap();
        assert!(fixture.connection.receive().now_or_never().is_none());
        assert_eq!(fixture.request_count.load(Ordering::Relaxed), 2);

        fixture.proxy.link().set(FlowFault::None);
        assert_eq!(fixture.receive().await, b"3");
    }

    #[tokio::test]
    async fn half_close_keeps_other_direction_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy::start(listener.local_addr().unwrap()).await.unwrap();
        let address = proxy.url().replace("http://", "");
        let mut caller = TcpStream::connect(address).await.unwrap();
        let (mut node, _) = listener.accept().await.unwrap();

        proxy.link().requests.set(FlowFault::HalfClose);

        assert_eq!(node.read(&mut [0; 8]).await.unwrap(), 0, "the end");
        assert_eq!(proxy.link().requests.hits(), 1);
        node.write_all(b"heard").await.unwrap();
        let mut buffer = [0; 5];
        caller.read_exact(&mut buffer).await.unwrap();
        assert_eq!(&buffer, b"heard");
        // The connection closes once the other direction ends too.
        drop(node);
        assert_eq!(caller.read(&mut buffer).await.unwrap(), 0);
    }
}
