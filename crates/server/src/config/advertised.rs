//! Decides which addresses may enter the membership, and finds substitutes for the others.
//!
//! [`Address`] itself accepts any `host:port`, because a node may listen on a wildcard, and because
//! addresses that release 0.1.0 stored must still decode.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rustls::pki_types::ServerName;
use tokio::net::UdpSocket;

use super::{Config, ConfigError};
use crate::types::{Address, Member};

/// The reason why other machines cannot use an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddressFault {
    /// The address has a scheme.
    #[error("it is a URL; write host:port")]
    Url,
    /// The host cannot exist, or is a multicast or broadcast address.
    #[error("the host is not a valid name or unicast IP address")]
    Host,
    /// The port is 0.
    #[error("other nodes cannot connect to port 0")]
    NoPort,
    /// The host is `0.0.0.0` or `[::]`, in any spelling.
    #[error(
        "a wildcard identifies no machine; use a host name or IP address that others can reach"
    )]
    Wildcard,
    /// The host is an IPv6 address without brackets, which is not valid in a URL.
    #[error("an IPv6 address needs brackets, as in [::1]:7101")]
    NoBrackets,
}

impl Address {
    /// Returns the reason why this address must not enter the membership, if there is one.
    #[must_use]
    pub(crate) fn fault(&self) -> Option<AddressFault> {
        let host = self.host();
        if host.contains("://") {
            Some(AddressFault::Url)
        } else if !self.is_wildcard() && !self.has_valid_host() {
            Some(AddressFault::Host)
        } else if self.port() == 0 {
            Some(AddressFault::NoPort)
        } else if self.is_wildcard() {
            Some(AddressFault::Wildcard)
        } else if host.contains(':') && !host.starts_with('[') {
            Some(AddressFault::NoBrackets)
        } else {
            None
        }
    }

    /// Returns this address in a form that may enter the membership: without a scheme, and with
    /// brackets around an IPv6 address. Returns `None` if it identifies no listener.
    pub(crate) fn usable(&self) -> Option<Self> {
        let text = match self.fault() {
            None => return Some(self.clone()),
            Some(AddressFault::Url) => self.as_str().split_once("://")?.1.to_owned(),
            Some(AddressFault::NoBrackets) => format!("[{}]:{}", self.host(), self.port()),
            Some(_) => return None,
        };
        text.parse::<Self>().ok()?.usable()
    }

    /// Returns whether only this machine can reach the address.
    pub(crate) fn is_loopback(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_loopback()) || self.host() == "localhost"
    }

    /// Returns the loopback address of this wildcard listener, which is where the system sends a
    /// connection to the wildcard.
    pub(crate) fn on_loopback(&self) -> Self {
        match self.ip() {
            Some(IpAddr::V6(_)) => self.with_ip(Ipv6Addr::LOCALHOST.into()),
            _ => self.with_ip(Ipv4Addr::LOCALHOST.into()),
        }
    }

    /// Returns the address with this port and another host.
    pub(crate) fn with_ip(&self, ip: IpAddr) -> Self {
        SocketAddr::new(ip.to_canonical(), self.port()).into()
    }

    /// Returns this address, with the host of `other` in place of a wildcard.
    pub(crate) fn or_host_of(&self, other: &Self) -> Self {
        let host = if self.is_wildcard() { other } else { self }.host();
        let address = format!("{host}:{}", self.port()).parse();
        address.unwrap_or_else(|_too_long| self.clone())
    }

    /// Returns the address of this wildcard listener on the route to one of `targets`, or `None` if
    /// there is no route.
    pub(crate) async fn on_route_to(&self, targets: &[SocketAddr]) -> Option<Self> {
        let accepts_ipv6 = matches!(self.ip(), Some(IpAddr::V6(_)));
        for &target in targets {
            if (accepts_ipv6 || target.is_ipv4())
                && let Some(ip) = source_ip(target).await
                && let Some(address) = self.with_ip(ip).usable()
            {
                return Some(address);
            }
        }
        None
    }

    /// Returns the host as an IP address, ignoring brackets and an IPv6 zone.
    fn ip(&self) -> Option<IpAddr> {
        let host = self.host().trim_matches(['[', ']']).split('%').next()?;
        host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
    }

    fn is_wildcard(&self) -> bool {
        // Resolvers also read `0`, `0.0`, `000.0.0.0` and `0x0` as 0.0.0.0.
        let host = self.host().to_ascii_lowercase();
        let is_zero = |part: &str| {
            part.trim_start_matches("0x")
                .bytes()
                .all(|byte| byte == b'0')
        };
        host == "*"
            || host.split('.').all(is_zero)
            || self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    fn has_valid_host(&self) -> bool {
        let host = self.host();
        if host.contains(['[', ']']) && self.as_str().parse::<SocketAddr>().is_err() {
            return false;
        }
        if let Some(ip) = self.ip() {
            return !ip.is_multicast() && ip != IpAddr::from(Ipv4Addr::BROADCAST);
        }
        // `10.0.0.256` is a mistyped IP address, not a name.
        let is_mistyped_ip = host.split('.').count() == 4
            && host.bytes().all(|byte| b"0123456789.".contains(&byte))
            && host.split('.').any(|part| part.parse::<u8>().is_err());
        let is_allowed = |character: char| character.is_alphanumeric() || "-._".contains(character);
        !is_mistyped_ip && host.chars().all(is_allowed)
    }
}

/// Returns the local IP address that a connection to `target` would have. Connecting a UDP socket
/// selects the route and sends nothing.
async fn source_ip(target: SocketAddr) -> Option<IpAddr> {
    let any = match target {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await.ok()?;
    socket.connect(target).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}

impl Member {
    /// Returns the entry for a new member. A wildcard peer address becomes loopback, and a wildcard
    /// API address takes the host of the peer address. The member can announce better ones later.
    pub(crate) fn with_usable_addresses(&self) -> Self {
        let peer = self.peer.usable();
        let peer = peer.unwrap_or_else(|| self.peer.on_loopback());
        let on_peer_host = || format!("{}:{}", peer.host(), self.api.port()).parse().ok();
        let api = self.api.usable().or_else(on_peer_host);
        Self {
            api: api.unwrap_or_else(|| self.api.on_loopback()),
            peer,
            incarnation: self.incarnation,
        }
    }

    /// Returns the entry for a member that announced these addresses. It keeps the recorded address
    /// in place of one that is not usable.
    pub(crate) fn or_recorded(&self, recorded: &Self) -> Self {
        Self {
            api: self.api.usable().unwrap_or_else(|| recorded.api.clone()),
            peer: self.peer.usable().unwrap_or_else(|| recorded.peer.clone()),
            incarnation: self.incarnation,
        }
    }
}

impl Config {
    /// Returns the name that the API's certificate must list for clients that use the advertised
    /// address. Returns `None` for a wildcard listener without an advertised address.
    pub(crate) fn advertised_api_host(&self) -> Option<ServerName<'static>> {
        let address = self.api_advertise.as_ref().unwrap_or(&self.api_listen);
        if address.is_wildcard() {
            return None;
        }
        match address.ip() {
            Some(ip) => Some(ip.into()),
            None => address.host().to_owned().try_into().ok(),
        }
    }

    /// Returns true if the node has to derive its peer address from its current IP address.
    #[must_use]
    pub fn derives_peer_address(&self) -> bool {
        self.peer_advertise.is_none() && self.peer_listen.fault() == Some(AddressFault::Wildcard)
    }

    /// Applies `--advertise` and `--peer-advertise`. Fails if others could not connect to them.
    pub fn set_advertised(
        &mut self,
        api: Option<Address>,
        peer: Option<Address>,
    ) -> Result<(), ConfigError> {
        for (flag, given, setting) in [
            ("--advertise", api, &mut self.api_advertise),
            ("--peer-advertise", peer, &mut self.peer_advertise),
        ] {
            let Some(address) = given else { continue };
            if let Some(fault) = address.fault() {
                return Err(ConfigError::InvalidAddress {
                    flag,
                    address,
                    fault,
                });
            }
            *setting = Some(address);
        }
        match &self.api_advertise {
            Some(address) if self.peer_advertise.as_ref() == Some(address) => {
                let address = address.clone();
                Err(ConfigError::DuplicateAddress { address })
            }
            _ => Ok(()),
        }
    }
}
