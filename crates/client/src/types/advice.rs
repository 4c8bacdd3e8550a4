//! Suggests a fix for a failed attempt. The CLI has its own versions, which name its flags.

use highwater_common::connection::ConnectionFailure;

use crate::types::error::{Setback, SetbackReason};

impl Setback {
    /// Returns the fix for a URL without a port, if the wrong port can explain this failure. Such a
    /// URL is valid, because a proxy may listen on port 80 or 443.
    #[doc(hidden)]
    #[must_use]
    pub fn port_advice(&self) -> Option<&'static str> {
        use ConnectionFailure as F;
        let found_no_node = match &self.reason {
            SetbackReason::NotConnected { cause } => {
                matches!(
                    F::from_message(cause),
                    Some(F::Refused | F::TimedOut | F::NoRoute)
                )
            }
            reason => matches!(reason, SetbackReason::Foreign { status: ..500 }),
        };
        (found_no_node && self.node.is_bare_host()).then_some(ADD_PORT)
    }
}

impl SetbackReason {
    pub(crate) fn advice(&self) -> &str {
        match self {
            Self::NotConnected { cause } | Self::Lost { cause } => {
                ConnectionFailure::from_message(cause).map_or(CHECK_NODE, connection_advice)
            }
            Self::Elapsed => "check that the node is running and reachable, or raise the deadline",
            Self::Problem(problem) if !problem.hint.is_empty() => &problem.hint,
            Self::Problem(_) => CHECK_NODE,
            Self::Foreign { status: 500.. } => {
                "check that the proxy at this address reaches a node"
            }
            Self::Foreign { .. } => {
                "another HTTP server is at this address: use a node's address, or check the \
                 proxy's path prefix and access rules"
            }
        }
    }
}

/// The advice for every sign that ids may repeat. The fix depends on what happened to the cluster,
/// which a client cannot know.
pub(crate) const FENCED_HINT: &str =
    "stop taking ids, and follow docs/guide/clients.md#fenced-refills";

/// The advice after a repeat. A restart before the repair would accept the ids of other workers.
pub(crate) const REPEAT_HINT: &str = "stop taking ids, repair the cause as \
    docs/guide/clients.md#fenced-refills describes, and only then restart this process";

const ADD_PORT: &str = "a URL without a port means port 80, or 443 for https: add the node's port, \
                        as in HOST:7101, or check the proxy if you use one";
const CHECK_NODE: &str = "check that the node is running, and that this is its API address";

fn connection_advice(failure: ConnectionFailure) -> &'static str {
    use ConnectionFailure as F;
    match failure {
        F::Refused => "no node is listening at this address: start one, or correct the address",
        F::UnknownHost => "check the host name and this machine's DNS configuration",
        F::LookupTimedOut => "check this machine's DNS servers, or raise the deadline",
        F::NotAtLastAddress => {
            "check that the node is running, and check this machine's DNS servers"
        }
        F::OtherCluster => {
            "check that the client's cluster is ready, and where this address, its DNS name or its proxy leads"
        }
        F::TimedOut | F::NoRoute => {
            "check that the host is up and that no firewall blocks the port"
        }
        F::NoResponse | F::NotHttp | F::HandshakeClosed => CHECK_NODE,
        F::NoCertificate | F::CertificateRejected => "use the node's API port, not its peer port",
        F::NotTls => "use http:// in the address, or enable TLS on the node",
        F::UnknownCa | F::WrongCaKey => "configure the client with the cluster's CA certificate",
        F::WrongHost => "use a host name or address that the node's certificate lists",
        F::Expired => "renew the node's certificate, or correct this machine's clock",
        F::NotYetValid => "check the clocks of this machine and of the one that issued it",
        F::CaAsNode => "configure the node with a certificate that the CA has signed",
    }
}
