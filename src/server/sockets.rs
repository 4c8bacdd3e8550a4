//! The addresses that a node listens on, bound before anything is made.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;

use serde::Serialize;

use super::ServerError;
use super::config::{Config, Exposure, ListenerKind};
use super::consensus::MemberAddresses;
use super::types::{Address, NodeId};

/// What a node listens with.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) api: BoundSocket,
    /// Where those who look after the cluster have an address of their own.
    pub(super) admin: Option<BoundSocket>,
    pub(super) peers: BoundSocket,
    /// Those of them that strangers reach and nothing protects.
    exposed: Vec<(ListenerKind, SocketAddr)>,
}

/// One of them.
#[derive(Debug)]
pub(super) struct BoundSocket {
    kind: ListenerKind,
    configured: Address,
    listener: TcpListener,
}

impl Sockets {
    /// Binds where the node is told to.
    pub(super) fn bind(config: &Config) -> Result<Self, ServerError> {
        // All are looked at before one is bound.
        let peers_at = config.bind_address(ListenerKind::Peers)?;
        let api_at = config.bind_address(ListenerKind::Api)?;
        let admin_at = match &config.admin_listen {
            Some(configured) => Some((configured, config.bind_address(ListenerKind::Admin)?)),
            None => None,
        };
        let all = [(ListenerKind::Peers, peers_at), (ListenerKind::Api, api_at)].into_iter();
        let all = all.chain(admin_at.map(|(_, at)| (ListenerKind::Admin, at)));
        Ok(Self {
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

    /// Whether strangers reach one of them that nothing protects.
    pub(super) fn exposure(&self) -> Exposure {
        if self.exposed.is_empty() {
            Exposure::Secure
        } else {
            Exposure::Insecure
        }
    }

    /// Says so in the log.
    pub(super) fn warn_of_exposure(&self) {
        for (kind, at) in &self.exposed {
            let error = format!(
                "whoever reaches the {kind} address {at} may do anything: protect it, and leave --insecure out"
            );
            tracing::warn!(error, "this node is insecure");
        }
    }

    /// Where others reach this node: as it was told, or at the port that the system chose.
    pub(super) fn advertised_addresses(&self) -> MemberAddresses {
        MemberAddresses {
            api: self.api.advertised_address(),
            peer: self.peers.advertised_address(),
        }
    }

    /// `ready.json` tells scripts and tests where a node listens that was given port 0.
    pub(super) fn write_ready_file(&self, dir: &Path, node: NodeId) -> Result<(), ServerError> {
        let path = dir.join("ready.json");
        let failed = |source| ServerError::Ready {
            path: path.clone(),
            source,
        };
        let address = |socket: &BoundSocket| {
            let bound = socket.listener.local_addr();
            bound.map(|at| at.to_string())
        };
        let admin = self.admin.as_ref().map(address);
        let ready = ReadyFile {
            node: node.get(),
            api: address(&self.api).map_err(failed)?,
            admin: admin.transpose().map_err(failed)?,
            peer: address(&self.peers).map_err(failed)?,
            pid: std::process::id(),
        };
        let temporary = path.with_extension("json.new");
        std::fs::File::create(&temporary)
            .and_then(|mut file| {
                serde_json::to_writer(&file, &ready)?;
                writeln!(file)
            })
            .and_then(|()| std::fs::rename(&temporary, &path))
            .map_err(failed)
    }
}

/// What `ready.json` says.
#[derive(Serialize)]
struct ReadyFile {
    node: u64,
    api: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<String>,
    peer: String,
    pid: u32,
}

impl BoundSocket {
    fn bind(kind: ListenerKind, configured: &Address, at: SocketAddr) -> Result<Self, ServerError> {
        let configured = configured.clone();
        match TcpListener::bind(at) {
            Ok(listener) => Ok(Self {
                kind,
                configured,
                listener,
            }),
            Err(source) => Err(ServerError::Bind {
                kind,
                address: configured,
                source,
            }),
        }
    }

    /// The same socket, for whoever serves it.
    pub(super) fn listener(&self) -> Result<TcpListener, ServerError> {
        let listener = self.listener.try_clone();
        let set = listener.and_then(|listener| {
            listener.set_nonblocking(true)?;
            Ok(listener)
        });
        set.map_err(|source| self.bind_error(source))
    }

    /// The IP address that the socket is bound to.
    pub(super) fn ip(&self) -> Result<IpAddr, ServerError> {
        let address = self.listener.local_addr();
        address
            .map(|address| address.ip())
            .map_err(|source| self.bind_error(source))
    }

    /// It is bound, and cannot be listened on.
    pub(super) fn bind_error(&self, source: io::Error) -> ServerError {
        ServerError::Bind {
            kind: self.kind,
            address: self.configured.clone(),
            source,
        }
    }

    fn advertised_address(&self) -> Address {
        match self.listener.local_addr() {
            Ok(address) if self.configured.port() == 0 => Address::from(address),
            _ => self.configured.clone(),
        }
    }
}
