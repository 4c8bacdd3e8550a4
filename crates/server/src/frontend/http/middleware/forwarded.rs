//! Finds the address of a client behind trusted reverse proxies.
//!
//! The result is only for logs. No access decision may depend on it.

use std::net::{IpAddr, SocketAddr};

use axum::http::{HeaderMap, HeaderName};

use crate::config::TrustedProxy;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Returns the address of the client whose request arrived from `peer`.
///
/// Each proxy appends its own peer to `X-Forwarded-For`, so the client is the rightmost address
/// that is not a trusted proxy. The client may have forged every entry to the left of it. An
/// invalid entry ends the search at the proxy that wrote it.
pub(super) fn client_address(
    peer: SocketAddr,
    headers: &HeaderMap,
    proxies: &[TrustedProxy],
) -> SocketAddr {
    let is_trusted = |hop: SocketAddr| proxies.iter().any(|proxy| proxy.contains(hop.ip()));
    if !is_trusted(peer) {
        return peer;
    }
    // Split bytes, so that a forged non-ASCII entry cannot invalidate the proxy's own.
    let entries = headers
        .get_all(FORWARDED_FOR)
        .into_iter()
        .rev()
        .flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|entry| !entry.is_empty());
    let mut client = peer;
    for hop in entries.map_while(parse_entry) {
        client = hop;
        if !is_trusted(hop) {
            break;
        }
    }
    client
}

/// Parses an address with an optional port. A missing port becomes 0.
fn parse_entry(entry: &[u8]) -> Option<SocketAddr> {
    let text = str::from_utf8(entry).ok()?;
    let address = text.trim_matches(['[', ']']).parse::<IpAddr>();
    let address = address.map(|address| SocketAddr::new(address, 0));
    address.or_else(|_has_port| text.parse()).ok()
}
