//! The addresses of a node that joins, until it receives the membership. From then on, the
//! consensus layer keeps them current.

use std::net::{SocketAddr, UdpSocket};

use highwater_client::{Client, NodeUrl};
use highwater_common::wire::MemberBody;
use tokio::time::{Instant, sleep};

use super::join::{Joiner, REQUEST_TIMEOUT, RETRY_INTERVAL, client};
use crate::config::{Config, ConfigError};
use crate::consensus::{Call, Consensus, MemberAddresses, Reply, left_ms};
use crate::host;
use crate::tasks::Tasks;
use crate::telemetry::log_throttle::LogThrottle;
use crate::types::{Address, ClusterId, Member, NodeId};

/// Returns the addresses to join with. Waits if a wildcard listener has no route to the cluster.
pub(super) async fn wait_for_addresses(own: &MemberAddresses, urls: &[String]) -> MemberAddresses {
    let mut throttle = LogThrottle::default();
    loop {
        if let Some(addresses) = reachable_addresses(own, urls).await {
            return addresses;
        }
        let error = "no --join host resolves to an address that this node's listeners have a route \
             to; check DNS and the network, or set --advertise and --peer-advertise";
        if throttle.is_due(error, Instant::now()) {
            tracing::warn!(error, "waiting for a route to the cluster");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Rejects a loopback peer address if all `--join` nodes are on other machines. One that the operator
/// advertises explicitly is accepted, because it may be a tunnel.
pub(super) async fn check_peer_address(
    config: &Config,
    peer: &Address,
    urls: &[String],
) -> Result<(), ConfigError> {
    if !peer.is_loopback() || config.peer_advertise.is_some() {
        return Ok(());
    }
    for url in urls {
        match url_address(url) {
            Some(target) if is_remote(&target).await => {}
            _ => return Ok(()),
        }
    }
    Err(ConfigError::LoopbackJoin { peer: peer.clone() })
}

/// Returns whether the address resolves, and only to other machines.
async fn is_remote(address: &Address) -> bool {
    let targets = host::resolver().look_up(address.host(), address.port());
    let Ok(targets) = targets.await else {
        return false;
    };
    // A socket can be bound only to an address of this machine.
    let is_local = |at: &SocketAddr| UdpSocket::bind((at.ip(), 0)).is_ok();
    !targets.iter().any(is_local)
}

/// Replaces each wildcard with this machine's address on the route to the `--join` nodes.
async fn reachable_addresses(own: &MemberAddresses, urls: &[String]) -> Option<MemberAddresses> {
    let targets: Vec<Address> = urls.iter().filter_map(|url| url_address(url)).collect();
    Some(MemberAddresses {
        api: reachable_address(&own.api, &targets).await?,
        peer: reachable_address(&own.peer, &targets).await?,
    })
}

async fn reachable_address(own: &Address, targets: &[Address]) -> Option<Address> {
    let mut found = own.usable();
    for target in targets {
        if found.is_none()
            && let Ok(addresses) = host::current_addresses(target).await
        {
            found = own.on_route_to(&addresses).await;
        }
    }
    found
}

pub(super) fn url_address(url: &str) -> Option<Address> {
    let uri: http::Uri = url.parse::<NodeUrl>().ok()?.to_string().parse().ok()?;
    let default_port = match uri.scheme_str() {
        Some("https") => 443,
        _ => 80,
    };
    let port = uri.port_u16().unwrap_or(default_port);
    format!("{}:{port}", uri.host()?).parse().ok()
}

impl Joiner {
    /// Announces this node's addresses until it has a membership.
    ///
    /// A node that joined with a wrong address never received the log, so it knows neither its own
    /// entry nor where the other members are now. It reads both from the `--join` nodes.
    pub(super) fn announce_until_reached(&self, tasks: &Tasks) {
        // The URLs and the CA certificates were validated with the configuration.
        let Ok(client) = client(&self.config, self.token.as_ref()) else {
            return;
        };
        let announcer = JoinAnnouncer {
            client,
            urls: self.config.urls.clone(),
            cluster: self.record.cluster,
            own: self.addresses.clone(),
            consensus: self.consensus.clone(),
        };
        tasks.spawn(async move {
            tokio::select! {
                () = crate::consensus::wait_for_membership(&announcer.consensus) => {}
                () = announcer.run() => {}
            }
        });
    }
}

struct JoinAnnouncer {
    client: Client,
    urls: Vec<String>,
    cluster: ClusterId,
    own: MemberAddresses,
    consensus: Consensus,
}

impl JoinAnnouncer {
    async fn run(&self) {
        loop {
            sleep(RETRY_INTERVAL).await;
            if let Some(Member { api, peer, .. }) = self.announce().await {
                let node = self.consensus.node();
                tracing::info!(%node, %api, %peer, "announced this node's addresses to the cluster");
            }
        }
    }

    /// Corrects this node's entry in the membership. Returns the new entry if the leader changed it.
    async fn announce(&self) -> Option<Member> {
        let status = self.client.cluster().await.ok()?;
        if status.cluster != self.cluster.to_string() {
            return None;
        }
        let node = self.consensus.node();
        let members: Vec<_> = status.members.iter().filter_map(parse_member).collect();
        let (_, recorded) = members.iter().find(|(id, _)| *id == node)?;
        let choose = |own: &Address, recorded: &Address| {
            let usable = own.usable().or_else(|| recorded.usable());
            usable.unwrap_or_else(|| own.clone())
        };
        let own = MemberAddresses {
            api: choose(&self.own.api, &recorded.api),
            peer: choose(&self.own.peer, &recorded.peer),
        };
        let MemberAddresses { api, peer } = reachable_addresses(&own, &self.urls).await?;
        let wanted = Member {
            api,
            peer,
            incarnation: recorded.incarnation,
        };
        if wanted == *recorded {
            return None;
        }
        for (id, member) in self.contacts(&members) {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let call = Call::Announce {
                node,
                member: wanted.clone(),
                left_ms: left_ms(deadline),
            };
            let reply = self.consensus.call(id, &member, call, deadline).await;
            if matches!(reply, Ok(Reply::Announce { done: true })) {
                return Some(wanted);
            }
        }
        None
    }

    /// Returns the other members. One that is recorded under a wildcard or loopback may be on
    /// another machine, so it is also listed with each `--join` host. The handshake checks its
    /// identity.
    fn contacts(&self, members: &[(NodeId, Member)]) -> Vec<(NodeId, Member)> {
        let mut contacts = Vec::new();
        for (id, member) in members {
            if *id == self.consensus.node() {
                continue;
            }
            if member.peer.usable().is_none_or(|peer| peer.is_loopback()) {
                let targets = self.urls.iter().filter_map(|url| url_address(url));
                let peers = targets.map(|at| format!("{}:{}", at.host(), member.peer.port()));
                for peer in peers.filter_map(|text| text.parse::<Address>().ok()) {
                    let mut contact = member.clone();
                    contact.peer = peer;
                    contacts.push((*id, contact));
                }
            }
            contacts.push((*id, member.clone()));
        }
        contacts
    }
}

fn parse_member(body: &MemberBody) -> Option<(NodeId, Member)> {
    let member = Member {
        api: body.api.parse().ok()?,
        peer: body.peer.parse().ok()?,
        incarnation: body.incarnation.parse().ok()?,
    };
    Some((body.id.into(), member))
}
