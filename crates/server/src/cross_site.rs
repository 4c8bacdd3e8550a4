//! Rejects requests that a web page of another site makes a browser send, at nodes and at the
//! agent.
//!
//! A page can send a `POST` to any address without the server's consent (cross-site request
//! forgery). It can also point its own host name at the server's address, after which the browser
//! treats the two as one origin (DNS rebinding). A page cannot forge the `Host`, `Origin` and
//! `Sec-Fetch-Site` headers, so the decision rests on these.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde::Deserialize;

/// Node.js sends `Sec-Fetch-Mode`, but only browsers send this header.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The hint included in a rejection.
pub const CROSS_SITE_HINT: &str =
    "if you trust the page, start the server with --allowed-origin set to the page's origin";

/// The origin of a web page, normalized as browsers send it: lower case and without the default
/// port.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct WebOrigin {
    text: String,
    host: String,
}

/// The error for a string that is not a valid origin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid origin {0:?}: expected http:// or https://, a host and an optional port, for example \
     https://ids.example.com"
)]
pub struct WebOriginError(String);

/// The reason for rejecting a browser request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CrossSite {
    /// A page of another origin sent it.
    #[error("cross-origin browser requests are not allowed")]
    Origin,
    /// Its `Host` header has a name that the server is not configured with.
    #[error("a browser sent this request to {0:?}, which is not a configured host name")]
    Host(String),
}

/// The rules that decide which browser requests a listener serves.
#[derive(Debug, Clone, Default)]
pub struct BrowserPolicy {
    /// Pages of these origins may send requests, and their hosts are names of this server.
    pub origins: Vec<WebOrigin>,
    /// Additional host names. IP addresses and `localhost` are always accepted.
    pub hosts: Vec<String>,
    /// Whether the listener uses TLS. The browser has then checked the host name against the
    /// certificate.
    pub has_tls: bool,
}

impl BrowserPolicy {
    /// Checks the host name and the origin of a request. A request that is not from a browser
    /// always passes.
    pub fn check(&self, method: &Method, headers: &HeaderMap) -> Result<(), CrossSite> {
        let origin = headers.get(ORIGIN).map(text);
        let is_allowed = |origin: &str| self.origins.iter().any(|allowed| allowed.text == origin);
        if !is_from_browser(headers) || origin.is_some_and(is_allowed) {
            return Ok(());
        }
        self.check_host(headers)?;
        let is_read = method == Method::GET || method == Method::HEAD;
        let has = |name: &str, value: &str| headers.get(name).map(text) == Some(value);
        if is_read && has("sec-fetch-mode", "navigate") && has("sec-fetch-dest", "document") {
            // The user followed a link, and the linking page cannot read the response.
            return Ok(());
        }
        let is_same_origin = match (headers.get(SEC_FETCH_SITE).map(text), origin) {
            // `none`: the user typed the address.
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => origin
                .split_once("://")
                .is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host(headers))),
            // Browsers omit `Origin` only from a GET or HEAD, and hide the response from other
            // origins.
            (None, None) => is_read,
        };
        if !is_same_origin {
            return Err(CrossSite::Origin);
        }
        Ok(())
    }

    /// Checks only the host name, for content that other sites may link to.
    pub(crate) fn check_host(&self, headers: &HeaderMap) -> Result<(), CrossSite> {
        if self.has_tls || !is_from_browser(headers) {
            return Ok(());
        }
        let authority = host(headers).parse::<Authority>();
        if authority.is_ok_and(|authority| self.is_own_name(authority.host())) {
            return Ok(());
        }
        Err(CrossSite::Host(host(headers).to_owned()))
    }

    fn is_own_name(&self, name: &str) -> bool {
        let name = name.strip_suffix('.').unwrap_or(name);
        let bracketed = name
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'));
        let is_address = name.parse::<Ipv4Addr>().is_ok()
            || bracketed.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        // No DNS server is authoritative for `localhost` and the names below it (RFC 6761).
        let top_label = name.rsplit('.').next().unwrap_or(name);
        let of_origins = self.origins.iter().map(|origin| &origin.host);
        let mut configured = self.hosts.iter().chain(of_origins);
        is_address
            || top_label.eq_ignore_ascii_case("localhost")
            || configured.any(|own| own.trim_end_matches('.').eq_ignore_ascii_case(name))
    }
}

fn is_from_browser(headers: &HeaderMap) -> bool {
    // A same-origin GET over plain HTTP has neither `Origin` nor `Sec-Fetch-Site`, except to a
    // loopback name. The product `Mozilla` alone is not enough: PowerShell and many monitoring
    // tools send it too.
    let has_browser_engine = |agent: &str| {
        agent.starts_with("Mozilla/")
            && (agent.contains("AppleWebKit/") || agent.contains("Gecko/"))
    };
    headers.contains_key(ORIGIN)
        || headers.contains_key(SEC_FETCH_SITE)
        || (headers.contains_key(ACCEPT_LANGUAGE)
            && headers
                .get(USER_AGENT)
                .map(text)
                .is_some_and(has_browser_engine))
}

fn host(headers: &HeaderMap) -> &str {
    headers.get(HOST).map_or("", text)
}

/// Returns the header value as a string. A non-ASCII value becomes the empty string.
fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}

impl FromStr for WebOrigin {
    type Err = WebOriginError;

    fn from_str(given: &str) -> Result<Self, WebOriginError> {
        let parse = |lower: &str| {
            let (scheme, rest) = lower.split_once("://")?;
            let default_port = match scheme {
                "http" => 80,
                "https" => 443,
                _ => return None,
            };
            let rest = rest.strip_suffix('/').unwrap_or(rest);
            let authority: Authority = rest.parse().ok()?;
            let host = authority.host().to_owned();
            let port = match rest.strip_prefix(&host)? {
                "" => default_port,
                port => port.strip_prefix(':')?.parse::<u16>().ok()?,
            };
            let text = if port == default_port {
                format!("{scheme}://{host}")
            } else {
                format!("{scheme}://{host}:{port}")
            };
            (!host.is_empty() && !host.contains('*')).then_some(Self { text, host })
        };
        parse(&given.trim().to_ascii_lowercase()).ok_or_else(|| WebOriginError(given.to_owned()))
    }
}

impl TryFrom<String> for WebOrigin {
    type Error = WebOriginError;

    fn try_from(text: String) -> Result<Self, WebOriginError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIREFOX: &str = "user-agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0|accept-language: en";

    fn policy() -> BrowserPolicy {
        BrowserPolicy {
            origins: vec!["https://console.example".parse().unwrap()],
            hosts: vec!["node1.example".to_owned()],
            has_tls: false,
        }
    }

    /// Checks a GET to this host with these headers, separated by `|`.
    fn check(policy: &BrowserPolicy, host: &str, others: &str) -> Result<(), CrossSite> {
        policy.check(&Method::GET, &headers(host, others))
    }

    fn headers(host: &str, others: &str) -> HeaderMap {
        let all = format!("host: {host}|{others}");
        let headers = all.split('|').map(|line| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())
        });
        headers.collect()
    }

    #[test]
    fn non_browser_clients_pass_under_any_host_name() {
        for headers in [
            "user-agent: curl/8.14.1",
            "user-agent: node|sec-fetch-mode: cors|accept-language: *",
            "user-agent: Mozilla/5.0 (Windows NT 10.0; en-US) PowerShell/7.5.0|accept-language: en",
            "user-agent: Mozilla/5.0 AppleWebKit/537.36 (compatible; monitor)",
        ] {
            assert_eq!(
                check(&policy(), "any.example", headers),
                Ok(()),
                "{headers}"
            );
        }
    }

    #[test]
    fn only_same_origin_and_allowed_pages_pass() {
        for (headers, passes) in [
            ("sec-fetch-site: none", true),
            ("origin: http://10.0.0.1:7101", true),
            // A proxy has replaced the host.
            (
                "origin: https://proxy.example|sec-fetch-site: same-origin",
                true,
            ),
            (
                "origin: https://console.example|sec-fetch-site: cross-site",
                true,
            ),
            ("origin: http://console.example", false),
            ("origin: https://console.example.org", false),
            ("origin: http://10.0.0.1:8080", false),
            ("origin: null", false),
            ("sec-fetch-site: same-site", false),
            ("sec-fetch-site: cross-site", false),
        ] {
            let expected = passes.then_some(()).ok_or(CrossSite::Origin);
            assert_eq!(
                check(&policy(), "10.0.0.1:7101", headers),
                expected,
                "{headers}"
            );
        }
    }

    #[test]
    fn link_from_another_site_and_request_without_origin_may_only_read() {
        let link = "sec-fetch-site: cross-site|sec-fetch-mode: navigate|sec-fetch-dest: document";
        for others in [link, FIREFOX] {
            let headers = headers("localhost", others);

            assert_eq!(policy().check(&Method::GET, &headers), Ok(()));
            assert_eq!(
                policy().check(&Method::POST, &headers),
                Err(CrossSite::Origin)
            );
        }
        assert!(check(&policy(), "rebound.example", link).is_err());
        assert!(check(&policy(), "localhost", &link.replace("document", "iframe")).is_err());
    }

    #[test]
    fn browser_needs_an_address_a_configured_name_or_tls() {
        for (host, passes) in [
            ("127.0.0.1:7101", true),
            ("[::1]:7101", true),
            ("localhost", true),
            ("a.localhost:1", true),
            ("Node1.example.:7111", true),
            ("console.example", true),
            ("rebound.example:7101", false),
            ("127.0.0.1.example", false),
            ("localhost.example", false),
            ("", false),
        ] {
            let expected = passes.then_some(()).ok_or(CrossSite::Host(host.to_owned()));
            assert_eq!(check(&policy(), host, FIREFOX), expected, "{host}");
        }
        let has_tls = true;
        let with_tls = BrowserPolicy {
            has_tls,
            ..policy()
        };
        assert_eq!(check(&with_tls, "alias.example", FIREFOX), Ok(()));
    }

    #[test]
    fn origin_is_normalized_or_rejected() {
        for (given, text) in [
            ("HTTPS://Ids.Example:443/", "https://ids.example"),
            ("http://[::1]:8080", "http://[::1]:8080"),
        ] {
            assert_eq!(given.parse::<WebOrigin>().unwrap().text, text);
        }
        for given in [
            "",
            "*",
            "null",
            "a.example",
            "ftp://a",
            "http://",
            "http://a/b",
            "http://u@a",
            "http://a:x",
            "http://a:70000",
            "https://*.example",
        ] {
            assert!(given.parse::<WebOrigin>().is_err(), "{given}");
        }
    }
}
