//! A three-node Highwater cluster with the default configuration.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use super::{Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::http::{HttpConnection, request};
use crate::leases::{HttpSource, RequestKind};
use crate::load::{Fault, Source};
use crate::process::{self, Server, User};
use crate::report::data::Subject;

const NODES: usize = 3;
/// The timeout of a setup or status request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The sequence that all workers lease from.
const SEQUENCE: &str = "photos";
const CACHED_SEQUENCE: &str = "cached";
const CACHED_SETTINGS: &str = r#"{"cache":10000}"#;
/// The leases per batched request, and the worker counts at which batching is measured.
const BATCH_LEASES: u32 = 100;
const BATCH_WORKERS: RangeInclusive<usize> = 16..=64;

/// A cluster with its own directory.
pub(crate) struct Highwater {
    program: PathBuf,
    directory: PathBuf,
    file: PathBuf,
    apis: Vec<SocketAddr>,
    /// Whether the cached sequence has been created.
    cached: CreateStatus,
    /// Extra command-line options for the nodes' next start.
    pub(crate) options: &'static [&'static str],
}

enum CreateStatus {
    NotYet,
    Yes,
    /// The node rejected the settings with this message.
    Unsupported(String),
}

/// The fields of an error response that the benchmark reads.
#[derive(Deserialize)]
struct Problem {
    code: String,
    detail: String,
}

/// The leader according to one node.
#[derive(Deserialize)]
struct ClusterBody {
    leader: Option<u64>,
}

impl Highwater {
    /// Writes the cluster file. Starts no node.
    pub(crate) fn new(program: PathBuf, directory: PathBuf) -> Result<Self, BenchError> {
        let mut text = "[cluster]\nname = \"local\"\n".to_owned();
        let mut apis = Vec::new();
        for id in 1..=NODES {
            let (api, peer) = (process::free_address()?, process::free_address()?);
            text.push_str(&format!(
                "\n[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n"
            ));
            apis.push(api);
        }
        let file = directory.join("cluster.toml");
        std::fs::write(&file, text).map_err(BenchError::file(&file, "write"))?;
        Ok(Self {
            program,
            directory,
            file,
            apis,
            cached: CreateStatus::NotYet,
            options: &[],
        })
    }

    /// Waits until every node reports that it is ready.
    pub(crate) async fn wait_until_ready(&self, servers: &mut [Server]) -> Result<(), BenchError> {
        for (server, api) in servers.iter_mut().zip(&self.apis) {
            server
                .wait_until_ready(async || {
                    matches!(request_once(*api, "GET", "/readyz", "").await, Ok((200, _)))
                })
                .await?;
        }
        Ok(())
    }

    /// Returns the API addresses of all nodes, starting with `node`.
    pub(crate) fn addresses_from(&self, node: usize) -> Vec<SocketAddr> {
        let mut addresses = self.apis.clone();
        addresses.rotate_left(node % NODES);
        addresses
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

    /// Creates a sequence unless it exists.
    async fn create(&self, name: &str, settings: &str) -> Result<CreateStatus, BenchError> {
        let failed = |fault| BenchError::Worker {
            subject: Subject::Highwater,
            fault,
        };
        let path = format!("/v1/sequences/{name}");
        let api = self.addresses_from(0).swap_remove(0);
        let (status, body) = request_once(api, "PUT", &path, settings)
            .await
            .map_err(failed)?;
        if let 200 | 201 = status {
            return Ok(CreateStatus::Yes);
        }
        match serde_json::from_str::<Problem>(&body) {
            Ok(problem) if problem.code == "unsupported_setting" => {
                Ok(CreateStatus::Unsupported(problem.detail))
            }
            _ => Err(failed(Fault::lost(body))),
        }
    }
}

/// Sends one request to a node over a new connection.
pub(crate) async fn request_once(
    api: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> Result<(u16, String), Fault> {
    let asked = tokio::time::timeout(REQUEST_TIMEOUT, async {
        let mut http = HttpConnection::open(api).await?;
        let (status, body) = http.exchange(&request(method, path, body)).await?;
        Ok((status, String::from_utf8_lossy(body).into_owned()))
    });
    asked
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
        command.arg("serve").arg("--cluster").arg(&self.file);
        command.args(["--node", &id.to_string(), "--data-dir"]);
        command.arg(self.data(node)).args(self.options);
        Server::start(&format!("node-{id}"), &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            self.wait_until_ready(servers).await?;
            self.create(SEQUENCE, "").await?;
            self.cached = self.create(CACHED_SEQUENCE, CACHED_SETTINGS).await?;
            Ok(())
        })
    }

    fn leader_now(&self) -> Pin<Box<dyn Future<Output = Option<usize>> + '_>> {
        Box::pin(async {
            for (node, api) in self.apis.iter().enumerate() {
                let Ok((200, body)) = request_once(*api, "GET", "/v1/cluster", "").await else {
                    continue;
                };
                let says: Option<ClusterBody> = serde_json::from_str(&body).ok();
                // Node ids start at 1. Trust only the leader's own claim, because other nodes may
                // have stale information.
                let leader = says.and_then(|says| usize::try_from(says.leader?).ok());
                if leader == Some(node + 1) {
                    return Some(node);
                }
            }
            None
        })
    }

    fn offers(&self, leader: usize) -> Vec<Offer> {
        let from = |node, form| HttpSource::new(self.addresses_from(node), form);
        let one = RequestKind::One(SEQUENCE);
        let mut offers = vec![
            Offer::new(Subject::Highwater, SEQUENCE, from(leader, one)),
            Offer {
                workers: 1..=1,
                ..Offer::new(Subject::HighwaterFollower, SEQUENCE, from(leader + 1, one))
            },
            Offer {
                leases: BATCH_LEASES,
                workers: BATCH_WORKERS,
                ..Offer::new(
                    Subject::Highwater,
                    SEQUENCE,
                    from(leader, RequestKind::Several(SEQUENCE, BATCH_LEASES)),
                )
            },
        ];
        if let CreateStatus::Yes = self.cached {
            let source = from(leader, RequestKind::One(CACHED_SEQUENCE));
            offers.push(Offer::new(
                Subject::HighwaterCached,
                CACHED_SEQUENCE,
                source,
            ));
        }
        offers
    }

    fn source_without(&self, node: usize) -> Option<Arc<dyn Source>> {
        let mut addresses = self.apis.clone();
        addresses.remove(node);
        Some(Arc::new(HttpSource::new(
            addresses,
            RequestKind::One(SEQUENCE),
        )))
    }

    fn skipped(&self) -> Option<(Subject, String)> {
        match &self.cached {
            CreateStatus::Unsupported(why) => Some((Subject::HighwaterCached, why.clone())),
            CreateStatus::NotYet | CreateStatus::Yes => None,
        }
    }
}
