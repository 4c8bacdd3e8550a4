//! The HTTP load source, used for Highwater nodes and for the in-memory baseline handler.

use std::net::SocketAddr;

use rand::Rng as _;
use serde::Deserialize;

use crate::http::{HttpConnection, request};
use crate::load::{Connection, Fault, Grant, LoadFuture, Source};

/// An HTTP endpoint set. Workers are assigned to the addresses round-robin, starting with the
/// first.
pub(crate) struct HttpSource {
    addresses: Vec<SocketAddr>,
    form: RequestKind,
}

/// The kind of request that workers send.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RequestKind {
    /// One lease from the named sequence.
    One(&'static str),
    /// The given number of leases from the named sequence.
    Several(&'static str, u32),
    /// One lease from a sequence chosen at random among the given number.
    Spread(u32),
    /// The baseline handler's next number.
    Count,
}

/// Returns the name of a sequence used by [`RequestKind::Spread`]. Names have the same length in
/// small and large tables.
pub(crate) fn spread_name(number: u32) -> String {
    format!("s{number:06}")
}

impl RequestKind {
    /// Returns the index of the target sequence and the encoded request.
    fn request(self) -> (u32, Vec<u8>) {
        const ONE: &str = r#"{"count":1}"#;
        let lease = |name: &str| request("POST", &format!("/v1/sequences/{name}/leases"), ONE);
        match self {
            Self::One(name) => (0, lease(name)),
            Self::Several(name, leases) => {
                let one = format!(r#"{{"sequence":"{name}","count":1}}"#);
                let all: Vec<&str> = (0..leases).map(|_| one.as_str()).collect();
                (
                    0,
                    request("POST", "/v1/leases", &format!("[{}]", all.join(","))),
                )
            }
            Self::Spread(sequences) => {
                let sequence = rand::rng().random_range(0..sequences);
                (sequence, lease(&spread_name(sequence)))
            }
            Self::Count => (0, request("POST", "/", ONE)),
        }
    }
}

impl HttpSource {
    pub(crate) fn new(addresses: Vec<SocketAddr>, form: RequestKind) -> Self {
        Self { addresses, form }
    }
}

impl Source for HttpSource {
    fn connect(&self, worker: usize, attempt: usize) -> LoadFuture<'_, Box<dyn Connection>> {
        Box::pin(async move {
            let turn = worker
                .wrapping_add(attempt)
                .checked_rem(self.addresses.len());
            let address = turn.and_then(|turn| self.addresses.get(turn));
            let address = address.ok_or_else(|| Fault::lost("no node is available"))?;
            let lessee = LeaseConnection {
                http: HttpConnection::open(*address).await?,
                form: self.form,
                request: self.form.request(),
            };
            Ok(Box::new(lessee) as Box<dyn Connection>)
        })
    }
}

struct LeaseConnection {
    http: HttpConnection,
    form: RequestKind,
    request: (u32, Vec<u8>),
}

/// The fields of a response that the checker needs.
#[derive(Deserialize)]
struct Range {
    first: u64,
    last: u64,
}

#[derive(Deserialize)]
struct Ranges {
    grants: Vec<Range>,
}

impl Connection for LeaseConnection {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            if let RequestKind::Spread(_) = self.form {
                self.request = self.form.request();
            }
            let (sequence, request) = &self.request;
            let (status, body) = self.http.exchange(request).await?;
            if !(200..300).contains(&status) {
                // Drop the connection and move to the next node, as a real client would.
                return Err(Fault::lost(format!("status {status}")));
            }
            let ranges = match self.form {
                RequestKind::Several(..) => {
                    serde_json::from_slice::<Ranges>(body).map(|body| body.grants)
                }
                _ => serde_json::from_slice(body).map(|range| vec![range]),
            };
            let ranges = ranges.map_err(|error| Fault::lost(error.to_string()))?;
            granted.extend(ranges.into_iter().map(|range: Range| Grant {
                sequence: *sequence,
                first: range.first,
                last: range.last,
            }));
            Ok(())
        })
    }
}
