//! The reverse proxies whose `X-Forwarded-For` header a node trusts.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

/// An address or a network, such as `10.0.0.0/8`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrustedProxy(IpNet);

/// The error for a string that is neither an IP address nor a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address or a network, for example 10.0.0.5 or 10.0.0.0/8")]
pub struct TrustedProxyError;

impl TrustedProxy {
    /// Returns whether `address` is this proxy's. A dual-stack socket reports an IPv4 peer as
    /// `::ffff:a.b.c.d`, which matches in either form.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address) || self.0.contains(&address.to_canonical())
    }
}

impl FromStr for TrustedProxy {
    type Err = TrustedProxyError;

    fn from_str(text: &str) -> Result<Self, TrustedProxyError> {
        let text = text.trim();
        let address = text.parse::<IpAddr>().map(IpNet::from);
        let network = address.or_else(|_not_an_address| text.parse::<IpNet>());
        network.map(Self).map_err(|_invalid| TrustedProxyError)
    }
}
