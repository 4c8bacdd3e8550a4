//! A node's listening sockets. They are bound before the data directory is created or opened.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;

use serde::Serialize;

use super::ServerError;
use crate::config::{Config, Exposure, ListenerKind, Protocol};
use crate::consensus::MemberAddresses;
use crate::host;
use crate::store::{READY_NAME, create_file};
use crate::types::{Address, NodeId};

/// The bound sockets of a node.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) api: BoundSocket,
    /// The admin socket, if operators have a separate address.
    pub(super) admin: Option<BoundSocket>,
    pub(super) peers: BoundSocket,
    /// The sockets of the optional protocols.
    pub(super) protocols: BTreeMap<Protocol, BoundSocket>,
    /// The addresses from `--advertise` and `--peer-advertise`, or from the cluster file.
    advertised: (Option<Address>, Option<Address>),
    /// The listeners that are reachable from other machines without being secured.
    exposed: Vec<(ListenerKind, SocketAddr)>,
}

/// One bound socket.
#[derive(Debug)]
pub(super) struct BoundSocket {
    kind: ListenerKind,
    configured: Address,
    listener: TcpListener,
}

impl Sockets {
    /// Runs `work`, and closes all peer connections meanwhile. A node without an id cannot complete
    /// a handshake, and the peers of its predecessor wait for the result before they first vote.
    pub(super) async fn reject_peers_during<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, ServerError> {
        let listener = self.peers.listener()?;
        let reject = async {
            while listener.accept().await.is_ok() {}
            std::future::pending().await
        };
        tokio::select! {
            result = work => Ok(result),
            never = reject => never,
        }
    }

    /// Binds the configured addresses.
    pub(super) fn bind(config: &Config) -> Result<Self, ServerError> {
        let mut resolved = BTreeMap::new();
        let mut bind_address = |kind| config.bind_address_with(kind, &mut resolved);
        // Validate all addresses before binding any.
        let peers_at = bind_address(ListenerKind::Peers)?;
        let api_at = bind_address(ListenerKind::Api)?;
        let admin_at = match &config.admin_listen {
            Some(configured) => Some((configured, bind_address(ListenerKind::Admin)?)),
            None => None,
        };
        let all = [(ListenerKind::Peers, peers_at), (ListenerKind::Api, api_at)].into_iter();
        let all = all.chain(admin_at.map(|(_, at)| (ListenerKind::Admin, at)));
        let mut protocols_at = Vec::new();
        for (&protocol, configured) in &config.protocols.listen {
            protocols_at.push((
                protocol,
                configured,
                bind_address(ListenerKind::Protocol(protocol))?,
            ));
        }
        let all = all.chain(
            protocols_at
                .iter()
                .map(|&(protocol, _, at)| (ListenerKind::Protocol(protocol), at)),
        );
        let protocols = protocols_at.iter().map(|&(protocol, configured, at)| {
            let socket = BoundSocket::bind(ListenerKind::Protocol(protocol), configured, at);
            socket.map(|socket| (protocol, socket))
        });
        Ok(Self {
            protocols: protocols.collect::<Result<_, _>>()?,
            advertised: (config.api_advertise.clone(), config.peer_advertise.clone()),
            exposed: all
                .filter(|(port, at)| config.is_exposed(*port, *at))
                .collect(),
            admin: admin_at
                .map(|(configured, at)| BoundSocket::bind(ListenerKind::Admin, configured, at))
                .transpose()?,
            peers: BoundSocket::bind(ListenerKind::Peers, &config.peer_listen, peers_at)?,
            api: BoundSocket::bind(ListenerKind::Api, &config.api_listen, api_at)?,
        })
    }

    /// Returns whether any listener is exposed.
    pub(super) fn exposure(&self) -> Exposure {
        if self.exposed.is_empty() {
            Exposure::Secure
        } else {
            Exposure::Insecure
        }
    }

    /// Logs a warning for each exposed listener.
    pub(super) fn warn_of_exposure(&self) {
        for (kind, at) in &self.exposed {
            let error = format!(
                "anyone who can reach the {kind} address {at} has full access; enable TLS and \
                 authentication, and remove --insecure"
            );
            tracing::warn!(error, "insecure listener");
        }
    }

    /// Returns the addresses at which others reach this node: the configured ones, or else those of
    /// the listeners. The result can have wildcards, which must be replaced before it is recorded.
    pub(super) fn advertised_addresses(&self) -> MemberAddresses {
        let (api, peer) = self.advertised.clone();
        MemberAddresses {
            api: api.unwrap_or_else(|| self.api.address()),
            peer: peer.unwrap_or_else(|| self.peers.address()),
        }
    }

    /// Logs a warning for each wildcard listener that has no advertised address.
    pub(super) fn warn_of_wildcards(&self) {
        let MemberAddresses { api, peer } = self.advertised_addresses();
        for (address, flag) in [(api, "--advertise"), (peer, "--peer-advertise")] {
            if address.usable().is_none() {
                let error = format!(
                    "others cannot connect to {address}, so this node keeps its recorded address \
                     or derives one from its route to the cluster; set {flag} to choose it"
                );
                tracing::warn!(error, "no advertised address");
            }
        }
    }

    /// Writes `ready.json`, from which scripts and tests learn the addresses of a node configured
    /// with port 0.
    pub(super) fn write_ready_file(&self, dir: &Path, node: NodeId) -> Result<(), ServerError> {
        let path = dir.join(READY_NAME);
        let failed = |cause| ServerError::Ready {
            path: path.clone(),
            cause,
        };
        let address = |socket: &BoundSocket| {
            let bound = socket.listener.local_addr();
            bound.map(|at| at.to_string())
        };
        let admin = self.admin.as_ref().map(address);
        let protocols = self.protocols.iter();
        let protocols = protocols.map(|(protocol, socket)| Ok((protocol.name(), address(socket)?)));
        let ready = ReadyFile {
            node: node.get(),
            api: address(&self.api).map_err(failed)?,
            admin: admin.transpose().map_err(failed)?,
            peer: address(&self.peers).map_err(failed)?,
            pid: std::process::id(),
            protocols: protocols.collect::<io::Result<_>>().map_err(failed)?,
        };
        let temporary = path.with_extension("json.new");
        create_file(&temporary)
            .and_then(|mut file| {
                serde_json::to_writer(&file, &ready)?;
                writeln!(file)
            })
            .and_then(|()| std::fs::rename(&temporary, &path))
            .map_err(failed)
    }
}

/// The contents of `ready.json`.
#[derive(Serialize)]
struct ReadyFile {
    node: u64,
    api: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<String>,
    peer: String,
    pid: u32,
    #[serde(flatten)]
    protocols: BTreeMap<&'static str, String>,
}

impl BoundSocket {
    fn bind(kind: ListenerKind, configured: &Address, at: SocketAddr) -> Result<Self, ServerError> {
        let configured = configured.clone();
        let bound = if kind == ListenerKind::Peers {
            host::bind_without_jumbo_frames(at)
        } else {
            TcpListener::bind(at)
        };
        match bound {
            Ok(listener) => Ok(Self {
                kind,
                configured,
                listener,
            }),
            Err(cause) => Err(ServerError::Bind {
                kind,
                address: configured,
                cause,
            }),
        }
    }

    /// Returns a non-blocking clone of the socket, for the task that serves it.
    pub(super) fn listener(&self) -> Result<tokio::net::TcpListener, ServerError> {
        let listener = self.listener.try_clone();
        let set = listener.and_then(|listener| {
            listener.set_nonblocking(true)?;
            tokio::net::TcpListener::from_std(listener)
        });
        set.map_err(|cause| self.bind_error(cause))
    }

    /// Returns the IP address that the socket is bound to.
    pub(super) fn ip(&self) -> Result<IpAddr, ServerError> {
        let address = self.listener.local_addr();
        address
            .map(|address| address.ip())
            .map_err(|cause| self.bind_error(cause))
    }

    /// Wraps an error from a socket that is bound but cannot be used.
    pub(super) fn bind_error(&self, cause: io::Error) -> ServerError {
        ServerError::Bind {
            kind: self.kind,
            address: self.configured.clone(),
            cause,
        }
    }

    /// Returns the configured address if others can use it as written, and else the bound one. A
    /// host name can resolve to a wildcard too.
    pub(super) fn address(&self) -> Address {
        match self.listener.local_addr() {
            Ok(bound) if self.configured.fault().is_some() || bound.ip().is_unspecified() => {
                Address::from(bound)
            }
            _ => self.configured.clone(),
        }
    }
}
