//! A client that sends leases over one HTTP connection. Unlike the client library it never retries,
//! so a test sees every failure.

use std::collections::BTreeMap;

use highwater::SequenceName;
use highwater::chaos::{Connection, RawAnswer};
use highwater::wire::{GrantBody, GrantsBody, Problem, ProblemOutcome};
use highwater_history::OrderFloor;

/// A request in which each lease is for one value.
pub(crate) enum LeaseRequest {
    Single { path: String },
    Batch { body: String, leases: usize },
}

/// The outcome of a request.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The request was applied. Holds one grant per lease.
    Granted(Vec<GrantBody>),
    /// The request changed nothing, for this reason.
    Rejected(String),
    /// The request may or may not have been applied, for this reason.
    Unknown(String),
}

/// One connection to one node.
pub(crate) struct RawClient {
    url: String,
    connection: Connection,
    /// The highest value of each sequence that this client has received.
    highest: BTreeMap<SequenceName, u64>,
}

impl RawClient {
    pub(crate) async fn connect(url: &str) -> Result<Self, String> {
        Ok(Self {
            url: url.to_owned(),
            connection: open(url).await?,
            highest: BTreeMap::new(),
        })
    }

    /// Sends a request, and reconnects if the connection is lost. Fails on an unexpected response,
    /// or if a grant is not above this client's earlier grants (ordering, I2).
    pub(crate) async fn lease(&mut self, request: &LeaseRequest) -> Result<Outcome, String> {
        let (path, body) = match request {
            LeaseRequest::Single { path } => (path.as_str(), ""),
            LeaseRequest::Batch { body, .. } => ("/v1/leases", body.as_str()),
        };
        let response = match self.connection.ask("POST", path, body).await {
            Ok(response) if response.status == 201 => response,
            Ok(response) => return classify_failure(&response),
            Err(error) => {
                self.connection = open(&self.url).await?;
                return Ok(Outcome::Unknown(error.to_string()));
            }
        };
        let grants = match request {
            LeaseRequest::Single { .. } => vec![parse_body(&response)?],
            LeaseRequest::Batch { leases, .. } => {
                let grants = parse_body::<GrantsBody>(&response)?.grants;
                if grants.len() != *leases {
                    return Err(format!("{} grants for {leases} leases", grants.len()));
                }
                grants
            }
        };
        for grant in &grants {
            self.check_order(grant)?;
        }
        Ok(Outcome::Granted(grants))
    }

    fn check_order(&mut self, grant: &GrantBody) -> Result<(), String> {
        let name = &grant.sequence;
        let first = grant.first.get().unwrap();
        let before = self.highest.insert(name.clone(), grant.last.get().unwrap());
        let order = OrderFloor::new(before).check(first);
        order.map_err(|floor| format!("I2: {name} fell from {floor} to {first}"))
    }
}

async fn open(url: &str) -> Result<Connection, String> {
    let connection = Connection::open(url).await;
    connection.map_err(|error| error.to_string())
}

/// Classifies a failed request. Only a 503 that was not applied and a 504 with an unknown outcome
/// are expected.
fn classify_failure(response: &RawAnswer) -> Result<Outcome, String> {
    let problem: Problem = parse_body(response)?;
    let reason = format!("{} {}: {}", response.status, problem.code, problem.detail);
    match (response.status, problem.outcome) {
        (503, ProblemOutcome::NotApplied) => Ok(Outcome::Rejected(reason)),
        (504, ProblemOutcome::Unknown) => Ok(Outcome::Unknown(reason)),
        _ => Err(reason),
    }
}

fn parse_body<T: serde::de::DeserializeOwned>(response: &RawAnswer) -> Result<T, String> {
    serde_json::from_slice(&response.body).map_err(|error| {
        let body = String::from_utf8_lossy(&response.body);
        format!("{error}: {} {body}", response.status)
    })
}
