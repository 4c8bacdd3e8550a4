//! The HTTP load source, used for Highwater nodes and for the in-memory baseline handler.

use std::net::SocketAddr;

use rand::Rng as _;
use serde::Deserialize;

use crate::http::{Credentials, HttpConnection, authorization, request};
use crate::load::{Connection, Fault, Grant, LoadFuture, Source, push_id};

/// An HTTP endpoint set. Workers are assigned to the addresses round-robin, starting with the
/// first.
pub(crate) struct HttpSource {
    addresses: Vec<SocketAddr>,
    form: RequestKind,
    pub(crate) credentials: Option<Credentials>,
}

/// The kind of request that workers send.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RequestKind {
    /// One lease from the named sequence.
    One(&'static str),
    /// The given number of leases from the named sequence.
    Several(&'static str, u32),
    /// One lease from a sequence chosen at random among the given number.
    Spread(Naming, u32),
    /// One lease from a random sequence, with a new idempotency key like the client library's.
    Keyed(Naming, u32),
    /// One id from the named sequence, at the Leaf listener.
    Leaf(&'static str),
    /// The given number of ids from the named sequence, at the TinyId listener.
    TinyId(&'static str, u32),
    /// The baseline handler's next number.
    Count,
}

/// A function that returns the name of a numbered sequence.
pub(crate) type Naming = fn(u32) -> String;

/// Returns the name of a sequence used by [`RequestKind::Spread`]. Names have the same length in
/// small and large tables.
pub(crate) fn spread_name(number: u32) -> String {
    format!("s{number:06}")
}

impl RequestKind {
    /// Returns the index of the target sequence and the encoded request, which has these extra
    /// header lines.
    fn request(self, headers: &str) -> (u32, Vec<u8>) {
        const ONE: &str = r#"{"count":1}"#;
        let post = |path: &str, body: &str| request("POST", path, headers, body);
        let get = |path: &str| request("GET", path, headers, "");
        let lease = |name: &str| post(&format!("/v1/sequences/{name}/leases"), ONE);
        match self {
            Self::One(name) => (0, lease(name)),
            Self::Several(name, leases) => {
                let one = format!(r#"{{"sequence":"{name}","count":1}}"#);
                let all: Vec<&str> = (0..leases).map(|_| one.as_str()).collect();
                (0, post("/v1/leases", &format!("[{}]", all.join(","))))
            }
            Self::Spread(name, sequences) => {
                let sequence = rand::rng().random_range(0..sequences);
                (sequence, lease(&name(sequence)))
            }
            Self::Keyed(name, sequences) => {
                let sequence = rand::rng().random_range(0..sequences);
                let path = format!("/v1/sequences/{}/leases", name(sequence));
                let key = rand::random::<u128>();
                let headers = format!("{headers}idempotency-key: {key:032x}\r\n");
                (sequence, request("POST", &path, &headers, ONE))
            }
            Self::Leaf(name) => (0, get(&format!("/api/segment/get/{name}"))),
            Self::TinyId(name, ids) => {
                let path = format!("/tinyid/id/nextId?bizType={name}&batchSize={ids}");
                (0, get(&path))
            }
            Self::Count => (0, post("/", ONE)),
        }
    }
}

impl HttpSource {
    pub(crate) fn new(addresses: Vec<SocketAddr>, form: RequestKind) -> Self {
        Self {
            addresses,
            form,
            credentials: None,
        }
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
            let headers = authorization(self.credentials.as_ref());
            let lessee = LeaseConnection {
                http: HttpConnection::open(*address, self.credentials.as_ref()).await?,
                form: self.form,
                headers: headers.to_owned(),
                request: self.form.request(headers),
            };
            Ok(Box::new(lessee) as Box<dyn Connection>)
        })
    }
}

struct LeaseConnection {
    http: HttpConnection,
    form: RequestKind,
    /// The extra header lines of every request.
    headers: String,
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

#[derive(Deserialize)]
struct TinyIds {
    data: Vec<u64>,
}

impl Connection for LeaseConnection {
    fn send_request<'a>(&'a mut self, granted: &'a mut Vec<Grant>) -> LoadFuture<'a, ()> {
        Box::pin(async {
            if let RequestKind::Spread(..) | RequestKind::Keyed(..) = self.form {
                self.request = self.form.request(&self.headers);
            }
            let (sequence, request) = &self.request;
            let (status, body) = self.http.exchange(request).await?;
            if !(200..300).contains(&status) {
                // Drop the connection and move to the next node, as a real client would.
                return Err(Fault::lost(format!("status {status}")));
            }
            let sequence = *sequence;
            let grant = |Range { first, last }| Grant {
                sequence,
                first,
                last,
            };
            let parsed = match self.form {
                RequestKind::Several(..) => serde_json::from_slice(body)
                    .map(|Ranges { grants }| granted.extend(grants.into_iter().map(grant))),
                RequestKind::TinyId(..) => serde_json::from_slice(body)
                    .map(|TinyIds { data }| data.into_iter().for_each(|id| push_id(granted, id))),
                RequestKind::Leaf(_) => serde_json::from_slice(body).map(|id| push_id(granted, id)),
                _ => serde_json::from_slice(body).map(|range| granted.push(grant(range))),
            };
            parsed.map_err(|error| Fault::lost(error.to_string()))
        })
    }
}
