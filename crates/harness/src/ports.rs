//! Port allocation for nodes, which must know each other's ports before any of them listens.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use rand::Rng;
use socket2::{Domain, Socket, Type};

use crate::HarnessError;

/// The range lies below the ephemeral ports (32768 and up on Linux), so an outgoing connection
/// cannot take a claimed port before its node listens.
const PORT_MIN: u16 = 20_000;
const PORT_MAX: u16 = 32_000;
/// Random attempts per port. Most ports are free, so this is ample.
const TRIES_PER_PORT: usize = 100;

/// A loopback TCP port that no other harness on this machine will choose while this value exists.
///
/// A node gets its ports before it listens on them and releases them while it is down, so the TCP
/// port cannot act as the lock. The claim holds the UDP port with the same number instead.
#[derive(Debug)]
pub struct ClaimedPort {
    address: SocketAddr,
    _claim: UdpSocket,
}

impl ClaimedPort {
    /// Claims `wanted` distinct unused ports.
    ///
    /// # Errors
    /// Returns [`HarnessError::Ports`] if too few ports are free.
    pub fn claim(wanted: usize) -> Result<Vec<Self>, HarnessError> {
        let mut claimed = Vec::with_capacity(wanted);
        let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..wanted.saturating_mul(TRIES_PER_PORT) {
            if claimed.len() == wanted {
                break;
            }
            match Self::try_claim(rand::rng().random_range(PORT_MIN..=PORT_MAX)) {
                Ok(port) => claimed.push(port),
                Err(error) => last_error = error,
            }
        }
        if claimed.len() < wanted {
            return Err(HarnessError::Ports {
                wanted,
                from: PORT_MIN,
                to: PORT_MAX,
                source: last_error,
            });
        }
        Ok(claimed)
    }

    /// Claims two ports: a node's API port and peer port.
    pub(crate) fn claim_two() -> Result<(Self, Self), HarnessError> {
        let mut claimed = Self::claim(2)?.into_iter();
        #[expect(
            clippy::expect_used,
            reason = "the search returns every requested port or fails"
        )]
        let mut next = || claimed.next().expect("two ports were requested");
        Ok((next(), next()))
    }

    fn try_claim(port: u16) -> io::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let claim = UdpSocket::bind(address)?;
        // A process unrelated to any harness may be listening on the TCP port.
        probe(address)?;
        Ok(Self {
            address,
            _claim: claim,
        })
    }

    /// Returns the loopback address with this port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Fails if a process listens on the address. The socket itself does not listen, because a child that
/// another thread forks would hold it until its exec, and would block the port meanwhile.
fn probe(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use highwater_common::isolation::enter_own_process;

    use super::*;

    #[test]
    fn claimed_ports_are_distinct_and_bindable() {
        let claimed = ClaimedPort::claim(10).unwrap();

        let addresses: BTreeSet<_> = claimed.iter().map(ClaimedPort::address).collect();
        assert_eq!(addresses.len(), 10);
        for address in addresses {
            assert!((PORT_MIN..=PORT_MAX).contains(&address.port()));
            TcpListener::bind(address).unwrap();
        }
    }

    #[test]
    fn probe_that_a_child_still_holds_does_not_block_a_listener() {
        let [claimed] = <[_; 1]>::try_from(ClaimedPort::claim(1).unwrap()).unwrap();

        let _inherited = probe(claimed.address()).unwrap();

        TcpListener::bind(claimed.address()).unwrap();
    }

    #[test]
    fn idle_claimed_port_cannot_be_claimed_again() {
        // The child of another test would hold the dropped claim until its exec.
        if !enter_own_process() {
            return;
        }
        let [claimed] = <[_; 1]>::try_from(ClaimedPort::claim(1).unwrap()).unwrap();
        let port = claimed.address().port();

        let error = ClaimedPort::try_claim(port).unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(claimed);
        ClaimedPort::try_claim(port).unwrap();
    }

    #[test]
    fn port_with_listener_cannot_be_claimed() {
        let [claimed] = <[_; 1]>::try_from(ClaimedPort::claim(1).unwrap()).unwrap();
        let address = claimed.address();
        drop(claimed);
        let _listener = TcpListener::bind(address).unwrap();

        let error = ClaimedPort::try_claim(address.port()).unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
