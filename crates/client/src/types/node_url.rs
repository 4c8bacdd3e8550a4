//! The address of a node, and its validation.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use highwater_common::secrets::redact;
use reqwest::Url;

/// The address of a node's HTTP API: `http://host:port` or `https://host:port`. The address of a
/// reverse proxy may have a path prefix, as in `https://host/ids`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUrl(Url);

/// The meaning of an address without a scheme.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefaultScheme {
    Http,
    Https,
    /// The meaning for a client with a token or a CA. The text of the host decides, and not DNS,
    /// whose answer can change or be forged.
    HttpsExceptLoopback,
}

impl DefaultScheme {
    /// Parses an address, which gets this scheme unless it has its own.
    pub(crate) fn parse(self, text: &str) -> Result<NodeUrl, NodeUrlError> {
        let url: NodeUrl = text.parse()?;
        let needs_tls = match self {
            Self::Http => false,
            Self::Https => true,
            Self::HttpsExceptLoopback => url.scope() != AddressScope::Loopback,
        };
        if needs_tls && !has_scheme(text) {
            // `url` has dropped an explicit port 80, so it cannot just change its scheme.
            return format!("https://{text}").parse();
        }
        Ok(url)
    }

    /// Parses a list of addresses.
    pub(crate) fn parse_all(self, texts: &[String]) -> Result<Vec<NodeUrl>, NodeUrlError> {
        // A comma in a password splits its URL, and only the last part can be recognized.
        for text in texts.iter().rev().filter(|text| text.contains('@')) {
            self.parse(text)?;
        }
        texts.iter().map(|text| self.parse(text)).collect()
    }

    /// Returns the URL of a member that advertises `address`. A member cannot choose the scheme.
    pub(crate) fn member_url(self, address: &str) -> Option<NodeUrl> {
        self.parse(address).ok().filter(|_| !has_scheme(address))
    }

    /// Returns the scheme of the members that a client learns from its `listed` addresses, whose
    /// default scheme is `self`.
    pub(crate) fn for_members(self, listed: &[String]) -> Self {
        let is_secure = |text: &String| self.parse(text).is_ok_and(|url| url.is_secure());
        if listed.first().is_some_and(is_secure) {
            return Self::Https;
        }
        // Only an explicit choice sends a token over the network in clear text. A loopback address
        // without a scheme may be a tunnel.
        if listed
            .iter()
            .all(|text| has_scheme(text) && !is_secure(text))
        {
            return Self::Http;
        }
        self
    }
}

fn has_scheme(text: &str) -> bool {
    text.contains("://")
}

impl NodeUrl {
    /// Returns whether the address uses TLS.
    pub(crate) fn is_secure(&self) -> bool {
        self.0.scheme() == "https"
    }

    pub(crate) fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    pub(crate) fn port(&self) -> u16 {
        self.0.port_or_known_default().unwrap_or_default()
    }

    /// Returns whether the address has the default port of its scheme and no path prefix.
    pub(crate) fn is_bare_host(&self) -> bool {
        self.0.port().is_none() && self.prefix().is_empty()
    }

    /// Returns whether this URL leads directly to the member that advertises `address`.
    pub(crate) fn has_address(&self, address: &str) -> bool {
        let member = format!("{}://{address}", self.0.scheme()).parse::<Self>();
        member.is_ok_and(|member| member == *self)
    }

    pub(crate) fn join(&self, path: &str) -> Url {
        let mut url = self.0.clone();
        url.set_path(&format!("{}{path}", self.prefix()));
        url
    }

    /// Returns the path prefix without a trailing slash. It is empty for a node's own address.
    pub(crate) fn prefix(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }
}

/// The hosts from which an address is reachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressScope {
    /// Only the node's own host.
    Loopback,
    /// Any host.
    Network,
    /// A wildcard address such as `0.0.0.0`, which identifies no host.
    Unspecified,
}

impl NodeUrl {
    pub(crate) fn scope(&self) -> AddressScope {
        let host = self.host();
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => AddressScope::Unspecified,
            Ok(address) if address.is_loopback() => AddressScope::Loopback,
            Err(_) if host == "localhost" => AddressScope::Loopback,
            Ok(_) | Err(_) => AddressScope::Network,
        }
    }
}

impl FromStr for NodeUrl {
    type Err = NodeUrlError;

    fn from_str(text: &str) -> Result<Self, NodeUrlError> {
        let invalid = |reason| NodeUrlError::new(text, reason);
        let full = if has_scheme(text) {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        let mut url = Url::parse(&full).map_err(|_reason| invalid(NodeUrlFault::Syntax))?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(invalid(NodeUrlFault::Scheme));
        }
        let bare = url.query().is_none()
            && url.fragment().is_none()
            && url.username().is_empty()
            && url.password().is_none();
        if !bare || !url.has_host() {
            return Err(invalid(NodeUrlFault::Parts));
        }
        let prefix = url.path().trim_end_matches('/').to_owned();
        // These paths are mistakes: a file name or a mistyped scheme, two URLs, or an API path.
        let is_mistake =
            !has_scheme(text) || prefix.contains("//") || prefix.split('/').nth(1) == Some("v1");
        if !prefix.is_empty() && is_mistake {
            return Err(invalid(NodeUrlFault::Path));
        }
        url.set_path(&prefix);
        Ok(Self(url))
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str().trim_end_matches('/'))
    }
}

/// An error for a string that is not a valid node address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid node address {text:?}: {reason}")]
pub struct NodeUrlError {
    text: String,
    reason: NodeUrlFault,
}

impl NodeUrlError {
    /// Omits everything before an `@`, because a password that is not encoded can have any character.
    fn new(text: &str, reason: NodeUrlFault) -> Self {
        match text.rsplit_once('@') {
            Some((_, host)) => Self {
                text: redact(&format!("***@{host}")),
                reason: NodeUrlFault::Parts,
            },
            None => Self {
                text: redact(text),
                reason,
            },
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum NodeUrlFault {
    #[error("expected http://HOST:PORT, for example http://127.0.0.1:7101")]
    Syntax,
    #[error("the scheme must be http:// or https://")]
    Scheme,
    #[error("expected http://HOST:PORT with no query or user name")]
    Parts,
    #[error("expected http://HOST:PORT, or http://HOST:PORT/PREFIX for a proxy, without /v1")]
    Path,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_parses_with_or_without_scheme() {
        for (text, expected) in [
            ("http://127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("http://127.0.0.1:7101/", "http://127.0.0.1:7101"),
            ("127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("localhost:7101", "http://localhost:7101"),
            ("http://[::1]:7101", "http://[::1]:7101"),
            ("https://a.example:7101/", "https://a.example:7101"),
            ("https://a.example/api/v1/", "https://a.example/api/v1"),
        ] {
            assert_eq!(text.parse::<NodeUrl>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn token_makes_a_bare_address_https_except_on_loopback() {
        for (text, expected) in [
            ("127.0.0.1:7101", "http://127.0.0.1:7101"),
            ("127.8.9.10:7101", "http://127.8.9.10:7101"),
            ("LocalHost:7101", "http://localhost:7101"),
            ("[::1]:7101", "http://[::1]:7101"),
            ("http://ids:7101", "http://ids:7101"),
            ("HTTP://ids:7101", "http://ids:7101"),
            ("https://localhost:7101", "https://localhost:7101"),
            ("ids:7101", "https://ids:7101"),
            ("ids", "https://ids"),
            ("ids:80", "https://ids:80"),
            ("192.0.2.1:7101", "https://192.0.2.1:7101"),
            ("0.0.0.0:7101", "https://0.0.0.0:7101"),
            ("[2001:db8::1]:7101", "https://[2001:db8::1]:7101"),
            ("localhost.test:7101", "https://localhost.test:7101"),
            ("127.0.0.1.test:7101", "https://127.0.0.1.test:7101"),
        ] {
            let url = DefaultScheme::HttpsExceptLoopback.parse(text).unwrap();

            assert_eq!(url.to_string(), expected);
        }
    }

    #[test]
    fn member_gets_a_token_in_clear_text_only_by_choice() {
        use DefaultScheme::{Http, HttpsExceptLoopback as Token};
        for (default, listed, address, expected) in [
            (Http, "a:1", "m:1", Some("http://m:1")),
            (Http, "https://a:1", "m:1", Some("https://m:1")),
            (Token, "http://a:1,http://b:1", "m:1", Some("http://m:1")),
            (Token, "localhost:1", "[::1]:2", Some("http://[::1]:2")),
            (Token, "https://[::1]:1", "[::1]:2", Some("https://[::1]:2")),
            (Token, "a:1", "m:1", Some("https://m:1")),
            (Token, "localhost:1", "m:1", Some("https://m:1")),
            (Token, "http://a:1,b:1", "m:1", Some("https://m:1")),
            (Token, "http://a:1,https://b:1", "m:1", Some("https://m:1")),
            (Token, "a:1", "http://m:1", None),
        ] {
            let texts: Vec<String> = listed.split(',').map(str::to_owned).collect();

            let url = default.for_members(&texts).member_url(address);

            assert_eq!(
                url.map(|it| it.to_string()).as_deref(),
                expected,
                "{listed}"
            );
        }
    }

    #[test]
    fn invalid_address_is_rejected_with_a_hint() {
        for (text, reason) in [
            (
                "",
                "expected http://HOST:PORT, for example http://127.0.0.1:7101",
            ),
            (
                "http://",
                "expected http://HOST:PORT, for example http://127.0.0.1:7101",
            ),
            (
                "ftp://127.0.0.1:7101",
                "the scheme must be http:// or https://",
            ),
            (
                "http://127.0.0.1:7101/v1",
                "expected http://HOST:PORT, or http://HOST:PORT/PREFIX for a proxy, without /v1",
            ),
            (
                "http://127.0.0.1:7101?a",
                "expected http://HOST:PORT with no query or user name",
            ),
        ] {
            let error = text.parse::<NodeUrl>().unwrap_err();

            assert_eq!(
                error.to_string(),
                format!("invalid node address {text:?}: {reason}")
            );
        }
    }
}
