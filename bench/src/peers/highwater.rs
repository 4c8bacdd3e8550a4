//! A three-node Highwater cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use super::postgres::PostgresSource;
use super::{Offer, Peer, PeerFuture, production, redis};
use crate::delay;
use crate::disk::Disk;
use crate::error::BenchError;
use crate::http::{Credentials, HttpConnection, authorization, request};
use crate::leases::{HttpSource, RequestKind};
use crate::load::{Fault, Source, Staggered};
use crate::process::{self, Server, User};
use crate::report::data::{BATCH_LEASES, PIPELINE, Subject, WORKERS};

const NODES: usize = 3;
/// The timeout of a setup or status request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The sequence that all workers lease from.
pub(crate) const SEQUENCE: &str = "photos";
pub(crate) const CACHED_SEQUENCE: &str = "cached";
const CACHED_SETTINGS: &str = r#"{"cache":10000}"#;

/// The way a cluster is deployed, which determines the operations that are measured.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setup {
    /// The default configuration.
    Http,
    /// The default configuration of the previous release.
    Previous,
    /// The configuration that `cluster prepare` writes, with the grant log.
    Production,
    /// The configuration that `cluster prepare` writes, with the PostgreSQL listener.
    Shards,
    /// With the listeners of all protocols.
    Protocols,
    /// With this round trip between the nodes.
    Delayed(Duration),
}

/// A cluster with its own directory.
pub(crate) struct Highwater {
    program: PathBuf,
    setup: Setup,
    disk: Disk,
    directory: PathBuf,
    file: PathBuf,
    nodes: [Node; NODES],
    /// The credentials for setup requests and for leases, if the cluster is secured.
    admin: Option<Credentials>,
    worker: Option<Credentials>,
    /// Extra command-line options for the nodes' next start.
    pub(crate) options: &'static [&'static str],
}

/// The listen addresses of a node.
#[derive(Clone, Copy)]
pub(super) struct Node {
    peer: SocketAddr,
    pub(super) api: SocketAddr,
    pub(super) redis: SocketAddr,
    pub(super) postgres: SocketAddr,
    pub(super) mysql: SocketAddr,
    pub(super) leaf: SocketAddr,
    pub(super) tinyid: SocketAddr,
}

impl Node {
    fn new() -> Result<Self, BenchError> {
        Ok(Self {
            api: process::free_address()?,
            peer: process::free_address()?,
            redis: process::free_address()?,
            postgres: process::free_address()?,
            mysql: process::free_address()?,
            leaf: process::free_address()?,
            tinyid: process::free_address()?,
        })
    }
}

/// The leader according to one node.
#[derive(Deserialize)]
struct ClusterBody {
    leader: Option<u64>,
}

impl Highwater {
    /// Writes the configuration. Starts no node.
    pub(super) fn new(
        program: PathBuf,
        setup: Setup,
        disk: Disk,
        directory: PathBuf,
    ) -> Result<Self, BenchError> {
        let nodes = [Node::new()?, Node::new()?, Node::new()?];
        let mut text = "[cluster]\nname = \"local\"\n".to_owned();
        for (node, id) in nodes.iter().zip(1..) {
            let peer = match setup {
                Setup::Delayed(round_trip) => delay::proxy(node.peer, round_trip)?,
                _ => node.peer,
            };
            let api = node.api;
            text.push_str(&format!(
                "\n[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n"
            ));
        }
        let file = directory.join("cluster.toml");
        std::fs::write(&file, text).map_err(BenchError::file(&file, "write"))?;
        let mut cluster = Self {
            program,
            setup,
            disk,
            directory,
            file,
            nodes,
            admin: None,
            worker: None,
            options: &[],
        };
        if let Setup::Production | Setup::Shards = setup {
            let data = Vec::from_iter((0..NODES).map(|node| cluster.data(node)));
            let admin = production::prepare(&cluster.program, &cluster.directory, &data)?;
            cluster.admin = Some(admin);
        }
        Ok(cluster)
    }

    /// Returns the node with this index, modulo the number of nodes.
    pub(super) fn node(&self, index: usize) -> Node {
        let mut nodes = self.nodes;
        nodes.rotate_left(index % NODES);
        let [node, ..] = nodes;
        node
    }

    /// Waits until every node reports that it is ready.
    pub(crate) async fn wait_until_ready(&self, servers: &mut [Server]) -> Result<(), BenchError> {
        for (server, node) in servers.iter_mut().zip(&self.nodes) {
            server
                .wait_until_ready(async || is_ready(node.api, self.admin.as_ref()).await)
                .await?;
        }
        Ok(())
    }

    pub(crate) fn api(&self, node: usize) -> SocketAddr {
        self.node(node).api
    }

    /// Returns the API addresses of all nodes, starting with `node`.
    pub(crate) fn addresses_from(&self, node: usize) -> Vec<SocketAddr> {
        (node..node + NODES).map(|node| self.api(node)).collect()
    }

    /// Returns the API URLs of all nodes, starting with `node`.
    pub(crate) fn urls_from(&self, node: usize) -> Vec<String> {
        let addresses = self.addresses_from(node).into_iter();
        addresses.map(|api| format!("http://{api}")).collect()
    }

    /// Makes a table of the database at the URL `shard` take its ids from this secured cluster.
    pub(crate) fn convert(&self, shard: &str, options: &[&str]) -> Result<(), BenchError> {
        let listeners = self.nodes.map(|node| node.postgres.to_string()).join(",");
        let mut convert = process::command(&self.program, User::Own);
        convert
            .args(["postgres", "convert", shard, "--yes"])
            .args(options);
        convert.args(["--listener", &listeners, "--listener-ca"]);
        convert.arg(production::publish_ca(&self.directory)?);
        production::connect_as_admin(&mut convert, &self.directory, self.api(0));
        process::run("postgres convert", &mut convert).map(drop)
    }

    /// Starts an agent for the nodes at `urls`, and waits until it is ready.
    pub(crate) async fn start_agent(
        &self,
        listen: SocketAddr,
        urls: &[String],
    ) -> Result<Server, BenchError> {
        let mut command = process::command(&self.program, User::Own);
        command.args(["agent", "--listen", &listen.to_string()]);
        command.args(["--url", &urls.join(",")]);
        let mut agent = Server::start("agent", &self.directory, command)?;
        agent
            .wait_until_ready(async || is_ready(listen, None).await)
            .await?;
        Ok(agent)
    }

    fn data(&self, node: usize) -> PathBuf {
        self.directory.join(format!("node-{}", node + 1))
    }

    /// Returns each node's snapshot files, including unfinished ones.
    pub(crate) fn snapshots(&self) -> [BTreeSet<PathBuf>; NODES] {
        std::array::from_fn(|node| {
            let files = self.data(node).join("snapshots").read_dir();
            files
                .into_iter()
                .flatten()
                .flatten()
                .map(|file| file.path())
                .collect()
        })
    }

    /// Returns each node's value of an integer metric that has no labels.
    pub(crate) async fn metric(&self, name: &str) -> Result<Vec<u64>, BenchError> {
        let mut values = Vec::new();
        for node in &self.nodes {
            let response = request_once(node.api, self.admin.as_ref(), "GET", "/metrics", "").await;
            let (_, text) = response.map_err(request_error)?;
            let value = text.lines().find_map(|line| {
                // Gauges are written with a decimal point.
                let value = line.strip_prefix(name)?.trim().trim_end_matches(".0");
                value.parse::<u64>().ok()
            });
            values.push(value.ok_or_else(|| BenchError::NoMetric {
                metric: name.to_owned(),
            })?);
        }
        Ok(values)
    }

    /// Creates a sequence unless it exists.
    pub(crate) async fn create(&self, name: &str, settings: &str) -> Result<(), BenchError> {
        let path = format!("/v1/sequences/{name}");
        let response = request_once(self.api(0), self.admin.as_ref(), "PUT", &path, settings).await;
        match response.map_err(request_error)? {
            (200 | 201, _) => Ok(()),
            (_, body) => Err(request_error(Fault::lost(body))),
        }
    }

    /// Returns the operation that leases from `sequence` over HTTP.
    fn http_offer(&self, sequence: &'static str, addresses: Vec<SocketAddr>) -> Offer {
        // Clusters that are measured in the same part need different counters.
        let (subject, counter) = match (self.setup, sequence) {
            (Setup::Previous, _) => (Subject::Previous, "previous"),
            (Setup::Production, SEQUENCE) => (Subject::Production, "production"),
            (Setup::Production, _) => (Subject::ProductionCached, "production, cached"),
            (_, SEQUENCE) => (Subject::Highwater, "plain"),
            _ => (Subject::HighwaterCached, "plain, cached"),
        };
        let source = self.http_source(addresses, RequestKind::One(sequence));
        Offer::new(subject, counter, source)
    }

    fn http_source(&self, addresses: Vec<SocketAddr>, kind: RequestKind) -> HttpSource {
        let mut source = HttpSource::new(addresses, kind);
        source.credentials = self.worker.clone();
        source
    }

    /// Returns the HTTP operations whose workers are spread over all nodes.
    fn spread_offers(&self, leader: usize) -> Vec<Offer> {
        let several = RequestKind::Several(SEQUENCE, BATCH_LEASES);
        let batch = Offer {
            leases: BATCH_LEASES,
            workers: WORKERS..=WORKERS,
            source: Arc::new(self.http_source(self.addresses_from(leader), several)),
            ..self.main_offer(leader)
        };
        let cached = self.http_offer(CACHED_SEQUENCE, self.addresses_from(leader));
        vec![self.main_offer(leader), cached, batch]
    }

    /// Returns the main operation with all workers at the leader, as those of Redis are at its
    /// primary.
    fn leader_offer(&self, leader: usize) -> Offer {
        Offer {
            subject: Subject::HighwaterLeader,
            ..self.http_offer(SEQUENCE, vec![self.api(leader)])
        }
    }

    /// Returns the HTTP operations whose workers all connect to the leader, or all to a follower.
    fn single_node_offers(&self, leader: usize) -> Vec<Offer> {
        let offers = |sequence| {
            [leader, leader + 1].map(|node| Offer {
                follower: node != leader,
                ..self.http_offer(sequence, vec![self.api(node)])
            })
        };
        let sequences = [SEQUENCE, CACHED_SEQUENCE].into_iter();
        sequences.flat_map(offers).collect()
    }

    /// Returns the operations of the leader's Redis and PostgreSQL listeners.
    fn protocol_offers(&self, leader: usize) -> Vec<Offer> {
        use Subject::{PostgresListener, PostgresListenerCached};
        use Subject::{RedisListener, RedisListenerCached};

        let node = self.node(leader);
        let nextval = |subject, sequence| Offer {
            workers: WORKERS..=WORKERS,
            ..Offer::new(
                subject,
                sequence,
                PostgresSource::nextval(node.postgres, sequence),
            )
        };
        vec![
            redis::offer(RedisListener, node.redis, SEQUENCE, 1),
            redis::offer(RedisListener, node.redis, SEQUENCE, PIPELINE),
            redis::offer(RedisListenerCached, node.redis, CACHED_SEQUENCE, 1),
            redis::offer(RedisListenerCached, node.redis, CACHED_SEQUENCE, PIPELINE),
            nextval(PostgresListener, SEQUENCE),
            nextval(PostgresListenerCached, CACHED_SEQUENCE),
        ]
    }
}

fn request_error(fault: Fault) -> BenchError {
    let subject = Subject::Highwater;
    BenchError::Worker { subject, fault }
}

async fn is_ready(api: SocketAddr, credentials: Option<&Credentials>) -> bool {
    let response = request_once(api, credentials, "GET", "/readyz", "").await;
    matches!(response, Ok((200, _)))
}

/// Sends one request to a node over a new connection.
pub(crate) async fn request_once(
    api: SocketAddr,
    credentials: Option<&Credentials>,
    method: &str,
    path: &str,
    body: &str,
) -> Result<(u16, String), Fault> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, async {
        let mut http = HttpConnection::open(api, credentials).await?;
        let request = request(method, path, authorization(credentials), body);
        let (status, body) = http.exchange(&request).await?;
        Ok((status, String::from_utf8_lossy(body).into_owned()))
    });
    response
        .await
        .unwrap_or_else(|_elapsed| Err(Fault::lost("request timed out")))
}

impl Peer for Highwater {
    fn nodes(&self) -> usize {
        NODES
    }

    fn start(&self, node: usize) -> Result<Server, BenchError> {
        let id = node + 1;
        let mut command = process::command(&self.program, User::Own);
        self.disk.attach(&mut command);
        command.arg("serve").arg("--cluster").arg(&self.file);
        command.arg("--require-init=false");
        command.args(["--node", &id.to_string(), "--data-dir"]);
        command.arg(self.data(node)).args(self.options);
        let own = self.node(node);
        command.args(["--peer-listen", &own.peer.to_string()]);
        if self.admin.is_some() {
            let config = self.directory.join(production::CONFIG);
            command.arg("--config").arg(config);
        }
        if let Setup::Production = self.setup {
            let log = self.directory.join(format!("grants-{id}"));
            command.arg("--grant-log").arg(log);
        }
        if let Setup::Protocols | Setup::Shards = self.setup {
            command.args(["--postgres-listen", &own.postgres.to_string()]);
        }
        if let Setup::Protocols = self.setup {
            command.args(["--redis-listen", &own.redis.to_string()]);
            command.args(["--mysql-listen", &own.mysql.to_string()]);
            command.args(["--leaf-listen", &own.leaf.to_string()]);
            command.args(["--tinyid-listen", &own.tinyid.to_string()]);
        }
        Server::start(&format!("node-{id}"), &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            self.wait_until_ready(servers).await?;
            if self.admin.is_some() && self.worker.is_none() {
                let worker = production::create_token(&self.program, &self.directory, self.api(0))?;
                self.worker = Some(worker);
            }
            self.create(SEQUENCE, "").await?;
            self.create(CACHED_SEQUENCE, CACHED_SETTINGS).await
        })
    }

    fn leader_now(&self) -> Pin<Box<dyn Future<Output = Option<usize>> + '_>> {
        Box::pin(async {
            for (node, Node { api, .. }) in self.nodes.iter().enumerate() {
                let response = request_once(*api, self.admin.as_ref(), "GET", "/v1/cluster", "");
                let Ok((200, body)) = response.await else {
                    continue;
                };
                let cluster: Option<ClusterBody> = serde_json::from_str(&body).ok();
                // Node ids start at 1. Trust only the leader's own claim, because other nodes may
                // have stale information.
                let leader = cluster.and_then(|cluster| usize::try_from(cluster.leader?).ok());
                if leader == Some(node + 1) {
                    return Some(node);
                }
            }
            None
        })
    }

    fn main_offer(&self, leader: usize) -> Offer {
        self.http_offer(SEQUENCE, self.addresses_from(leader))
    }

    fn offers(&self, leader: usize) -> Vec<Offer> {
        match self.setup {
            Setup::Http => {
                let mut offers = self.spread_offers(leader);
                offers.push(self.leader_offer(leader));
                offers
            }
            Setup::Production => self.spread_offers(leader),
            Setup::Previous | Setup::Shards => vec![self.main_offer(leader)],
            Setup::Protocols => self.protocol_offers(leader),
            Setup::Delayed(round_trip) => {
                let mut offers = self.single_node_offers(leader);
                for offer in &mut offers {
                    offer.source = Arc::new(Staggered(Arc::clone(&offer.source), round_trip));
                }
                offers
            }
        }
    }

    fn source_without(&self, node: usize) -> Option<Arc<dyn Source>> {
        let others = vec![self.api(node + 1), self.api(node + 2)];
        Some(self.http_offer(SEQUENCE, others).source)
    }
}
