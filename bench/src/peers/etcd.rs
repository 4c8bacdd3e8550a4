//! A three-member etcd cluster with two workloads: the unique revision of a put, and a
//! compare-and-swap counter.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp, TxnOpResponse};

use super::{ClientPool, Offer, Peer, PeerFuture};
use crate::error::BenchError;
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};
use crate::process::{self, Server, User};
use crate::report::data::Subject;

const NODES: usize = 3;
/// With more workers, almost every compare-and-swap fails.
const SWAP_WORKERS_MAX: usize = 64;

pub(super) struct Etcd {
    directory: PathBuf,
    /// The client address and the peer address of each member.
    members: Vec<(SocketAddr, SocketAddr)>,
}

impl Etcd {
    pub(super) fn new(directory: PathBuf) -> Result<Self, BenchError> {
        let members = (0..NODES).map(|_| Ok((process::free_address()?, process::free_address()?)));
        Ok(Self {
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
            let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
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
        let source = EtcdSource::new(self.addresses_from(leader), RequestKind::Put);
        Offer::new(Subject::EtcdPut, "etcd revision", source)
    }

    fn offers(&self, leader: usize) -> Vec<Offer> {
        let source = EtcdSource::new(self.addresses_from(leader), RequestKind::Swap);
        let swap = Offer {
            workers: 1..=SWAP_WORKERS_MAX,
            ..Offer::new(Subject::EtcdSwap, "etcd counter", source)
        };
        vec![self.main_offer(leader), swap]
    }

    fn source_without(&self, node: usize) -> Option<Arc<dyn Source>> {
        let mut clients = self.addresses_from(0);
        clients.remove(node);
        Some(Arc::new(EtcdSource::new(clients, RequestKind::Put)))
    }
}

#[derive(Clone, Copy)]
enum RequestKind {
    Put,
    Swap,
}

struct EtcdSource {
    members: Vec<SocketAddr>,
    form: RequestKind,
    clients: ClientPool<Client>,
}

impl EtcdSource {
    fn new(members: Vec<SocketAddr>, form: RequestKind) -> Self {
        let clients = ClientPool::new();
        Self {
            members,
            form,
            clients,
        }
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
            let client = client.await?;
            let connection: Box<dyn Connection> = match self.form {
                RequestKind::Put => Box::new(Put(client)),
                RequestKind::Swap => Box::new(Swap {
                    client,
                    value: 0,
                    revision: 0,
                }),
            };
            Ok(connection)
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

/// A connection that retries compare-and-swap until it succeeds.
struct Swap {
    client: Client,
    /// The counter value that this worker last saw.
    value: u64,
    revision: i64,
}

impl Connection for Swap {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        const KEY: &str = "counter";
        Box::pin(async {
            loop {
                let next = self.value + 1;
                let swap = Txn::new()
                    .when([Compare::mod_revision(KEY, CompareOp::Equal, self.revision)])
                    .and_then([TxnOp::put(KEY, next.to_string(), None)])
                    .or_else([TxnOp::get(KEY, None::<GetOptions>)]);
                let answer = self.client.txn(swap).await.map_err(fault)?;
                if answer.succeeded() {
                    let header = answer
                        .header()
                        .ok_or_else(|| Fault::lost("response has no header"))?;
                    (self.value, self.revision) = (next, header.revision());
                    granted.push(Grant::one(next));
                    return Ok(());
                }
                for response in answer.op_responses() {
                    let TxnOpResponse::Get(found) = response else {
                        continue;
                    };
                    if let Some(pair) = found.kvs().first() {
                        let value = pair.value_str().ok().and_then(|text| text.parse().ok());
                        self.value = value.ok_or_else(|| Fault::lost("counter is not a number"))?;
                        self.revision = pair.mod_revision();
                    }
                }
            }
        })
    }
}
