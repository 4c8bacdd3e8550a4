//! A three-node tsoracle cluster with its Raft driver. Workers request dense numbers for one key
//! (`GetSeq`).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use tsoracle_client::{Client, ClientError};

use super::{ClientPool, Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};
use crate::process::{self, Server, User};
use crate::report::data::Subject;

const NODES: usize = 3;
/// The first format version that supports dense numbers. An admin command must activate it.
const FORMAT: &str = "5";
const KEY: &str = "photos";

#[derive(Debug, Clone, Copy)]
struct Node {
    service: SocketAddr,
    raft: SocketAddr,
    admin: SocketAddr,
}

pub(super) struct Tsoracle {
    program: PathBuf,
    directory: PathBuf,
    nodes: Vec<Node>,
}

impl Tsoracle {
    pub(super) fn new(program: PathBuf, directory: PathBuf) -> Result<Self, BenchError> {
        let nodes = (0..NODES).map(|_| {
            Ok(Node {
                service: process::free_address()?,
                raft: process::free_address()?,
                admin: process::free_address()?,
            })
        });
        Ok(Self {
            program,
            directory,
            nodes: nodes.collect::<Result<_, BenchError>>()?,
        })
    }

    fn data(&self, id: usize) -> PathBuf {
        self.directory.join(format!("node-{id}"))
    }

    /// Tries to activate the format on each node and returns whether one accepted. Only the leader
    /// accepts the command.
    fn activate_format(&self) -> bool {
        self.nodes.iter().any(|node| {
            let mut command = process::command(&self.program, User::Own);
            command.args(["admin", "activate-format", "--target", FORMAT, "--endpoint"]);
            command.arg(format!("http://{}", node.admin));
            process::run("tsoracle", &mut command).is_ok()
        })
    }

    fn source(&self) -> TsoracleSource {
        TsoracleSource {
            endpoints: self
                .nodes
                .iter()
                .map(|node| format!("http://{}", node.service))
                .collect(),
            clients: ClientPool::new(),
        }
    }
}

impl Peer for Tsoracle {
    fn nodes(&self) -> usize {
        NODES
    }

    fn start(&self, node: usize) -> Result<Server, BenchError> {
        let id = node + 1;
        let name = format!("tsoracle-{id}");
        let mut command = process::command(&self.program, User::Own);
        if let Some(own) = self.nodes.get(node) {
            command.args(["serve", "openraft", "--no-metrics", "--id", &id.to_string()]);
            command.args(["--listen", &own.service.to_string()]);
            command.args(["--raft-addr", &own.raft.to_string()]);
            command.args(["--admin-listen", &own.admin.to_string()]);
            command.args(["--log", "warn"]);
            command.arg("--raft-dir").arg(self.data(id));
        }
        if node == 0 && !self.data(id).exists() {
            let members = self.nodes.iter().zip(1..);
            let members = members
                .map(|(node, id)| format!("{id}={}/{}/{}", node.raft, node.service, node.admin));
            let members: Vec<String> = members.collect();
            command.args(["--bootstrap", "--members", &members.join(",")]);
        }
        Server::start(&name, &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            let Some(first) = servers.first_mut() else {
                return Ok(());
            };
            first
                .wait_until_ready(async || {
                    self.leader_now().await.is_some() || self.activate_format()
                })
                .await?;
            first
                .wait_until_ready(async || self.leader_now().await.is_some())
                .await
        })
    }

    fn leader_now(&self) -> Pin<Box<dyn Future<Output = Option<usize>> + '_>> {
        Box::pin(async {
            let source = self.source();
            let client = Client::connect(source.endpoints).await.ok()?;
            client.get_seq(KEY, 1).await.ok()?;
            let leader = client.cached_leader()?;
            self.nodes
                .iter()
                .position(|node| leader.contains(&node.service.to_string()))
        })
    }

    fn main_offer(&self, _leader: usize) -> Offer {
        Offer::new(Subject::Tsoracle, "tsoracle", self.source())
    }

    /// Returns all endpoints, because the client finds the leader itself and needs the full list.
    fn source_without(&self, _node: usize) -> Option<Arc<dyn Source>> {
        Some(Arc::new(self.source()))
    }
}

struct TsoracleSource {
    endpoints: Vec<String>,
    clients: ClientPool<Arc<Client>>,
}

impl Source for TsoracleSource {
    fn connect(&self, worker: usize, attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async move {
            let new_client = async |_number: usize| {
                let client = Client::connect(self.endpoints.clone()).await;
                client.map(Arc::new).map_err(fault)
            };
            // A worker that joins during a failover gets its own client, because a shared one can
            // remember the old leader for 30 s.
            let client = match attempt {
                0 => self.clients.get(worker, new_client).await?,
                _ => new_client(worker).await?,
            };
            Ok(Box::new(Dense(client)) as Box<dyn Connection>)
        })
    }
}

fn fault(error: ClientError) -> Fault {
    match error {
        ClientError::Rpc(status) => Fault::kept(status.code().to_string()),
        error => Fault::kept(error.to_string()),
    }
}

struct Dense(Arc<Client>);

impl Connection for Dense {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            let range = self.0.get_seq(KEY, 1).await.map_err(fault)?;
            granted.push(Grant {
                sequence: 0,
                first: range.start,
                last: range.start + u64::from(range.count) - 1,
            });
            Ok(())
        })
    }
}
