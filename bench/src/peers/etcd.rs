//! A three-member etcd cluster. The revision of a put serves as the id.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use etcd_client::Client;

use super::{ClientPool, Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};
use crate::process::{self, Server, User};
use crate::report::data::Subject;

const NODES: usize = 3;

/// The heartbeat interval and the election timeout of the members.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Timeouts {
    Default,
    /// Highwater's default heartbeat, and its time from the last heartbeat to an election.
    Highwater,
}

pub(crate) struct Etcd {
    timeouts: Timeouts,
    directory: PathBuf,
    /// The client address and the peer address of each member.
    members: Vec<(SocketAddr, SocketAddr)>,
}

impl Etcd {
    pub(super) fn new(directory: PathBuf, timeouts: Timeouts) -> Result<Self, BenchError> {
        let members = (0..NODES).map(|_| Ok((process::free_address()?, process::free_address()?)));
        Ok(Self {
            timeouts,
            directory,
            members: members.collect::<Result<_, BenchError>>()?,
        })
    }

    fn addresses_from(&self, node: usize) -> Vec<SocketAddr> {
        let mut clients: Vec<_> = self.members.iter().map(|(client, _)| *client).collect();
        clients.rotate_left(node % NODES);
        clients
    }
}

async fn client_of(address: SocketAddr) -> Result<Client, Fault> {
    Client::connect([format!("http://{address}")], None)
        .await
        .map_err(fault)
}

fn fault(error: etcd_client::Error) -> Fault {
    match error {
        etcd_client::Error::GRpcStatus(status) => Fault::lost(status.code().to_string()),
        error => Fault::lost(error.to_string()),
    }
}

impl Peer for Etcd {
    fn nodes(&self) -> usize {
        NODES
    }

    fn start(&self, node: usize) -> Result<Server, BenchError> {
        let name = |node: usize| format!("m{node}");
        let initial = self.members.iter().enumerate();
        let initial = initial.map(|(node, (_, peer))| format!("{}=http://{peer}", name(node)));
        let initial: Vec<String> = initial.collect();
        let mut command = process::command("etcd", User::Own);
        if let Some((client, peer)) = self.members.get(node) {
            let client = format!("http://{client}");
            let peer = format!("http://{peer}");
            command.args(["--name", &name(node)]);
            command
                .arg("--data-dir")
                .arg(self.directory.join(name(node)));
            command.args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ]);
            command.args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ]);
            command.args([
                "--initial-cluster",
                &initial.join(","),
                "--initial-cluster-state",
                "new",
            ]);
            command.args(["--log-level", "warn"]);
        }
        if let Timeouts::Highwater = self.timeouts {
            command.args(["--heartbeat-interval=40", "--election-timeout=240"]);
        }
        Server::start(&name(node), &self.directory, command)
    }

    fn ready<'a>(&'a mut self, servers: &'a mut [Server]) -> PeerFuture<'a, ()> {
        Box::pin(async {
            for (server, (client, _)) in servers.iter_mut().zip(&self.members) {
                let puts = async || match client_of(*client).await {
                    Ok(mut client) => client.put("ready", "", None).await.is_ok(),
                    Err(_not_yet) => false,
                };
                server.wait_until_ready(puts).await?;
            }
            Ok(())
        })
    }

    fn leader_now(&self) -> Pin<Box<dyn Future<Output = Option<usize>> + '_>> {
        Box::pin(async {
            for (node, (client, _)) in self.members.iter().enumerate() {
                let Ok(mut client) = client_of(*client).await else {
                    continue;
                };
                let Ok(status) = client.status().await else {
                    continue;
                };
                let own = status.header().map(etcd_client::ResponseHeader::member_id);
                if own == Some(status.leader()) {
                    return Some(node);
                }
            }
            None
        })
    }

    fn main_offer(&self, leader: usize) -> Offer {
        let source = EtcdSource::new(self.addresses_from(leader));
        match self.timeouts {
            Timeouts::Default => Offer::new(Subject::EtcdPut, "etcd revision", source),
            Timeouts::Highwater => Offer::new(Subject::EtcdTuned, "tuned etcd revision", source),
        }
    }

    fn source_without(&self, node: usize) -> Option<Arc<dyn Source>> {
        let mut clients = self.addresses_from(0);
        clients.remove(node);
        Some(Arc::new(EtcdSource::new(clients)))
    }
}

struct EtcdSource {
    members: Vec<SocketAddr>,
    clients: ClientPool<Client>,
}

impl EtcdSource {
    fn new(members: Vec<SocketAddr>) -> Self {
        let clients = ClientPool::new();
        Self { members, clients }
    }
}

impl Source for EtcdSource {
    fn connect(&self, worker: usize, _attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async move {
            let client = self.clients.get(worker, async |number| {
                let turn = number.checked_rem(self.members.len());
                let member = turn.and_then(|turn| self.members.get(turn));
                client_of(*member.ok_or_else(|| Fault::lost("no node is available"))?).await
            });
            Ok(Box::new(Put(client.await?)) as Box<dyn Connection>)
        })
    }
}

fn positive(value: i64) -> Result<u64, Fault> {
    u64::try_from(value).map_err(|_negative| Fault::lost("negative revision"))
}

struct Put(Client);

impl Connection for Put {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            let put = self.0.put("ticket", "", None).await.map_err(fault)?;
            let header = put
                .header()
                .ok_or_else(|| Fault::lost("put response has no header"))?;
            granted.push(Grant::one(positive(header.revision())?));
            Ok(())
        })
    }
}
