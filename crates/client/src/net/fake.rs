//! An in-memory cluster with fault injection, for testing code that uses a client.
//!
//! It replaces only the network. Idempotency keys, the fence, retries and buffering all run as they
//! do in production.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};

use highwater_common::clock::unix_ms;
use highwater_common::sequence::{IdForm, Range, RangeCount, SequenceName, Settings, TimeLayout};
use highwater_common::sync::IgnorePoison as _;
use highwater_common::wire::{
    AdvanceBody, AdvancedBody, CreateBody, GrantBody, GrantsBody, KEY_HEADER, LeaseBody,
    LeasePartBody, Number, Problem, ProblemOutcome, REPLAYED_HEADER, SequenceBody,
};
use reqwest::{Method, Request, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::net::send_error::SendError;
use crate::types::to_json;

/// The cluster id in the fake's grants.
const CLUSTER: &str = "in-memory";

/// A fault that a [`FakeCluster`] applies to every request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FakeFault {
    /// Requests are served normally.
    #[default]
    None,
    /// Connections fail, so requests are not applied.
    Unreachable,
    /// Requests are applied, but their responses are lost.
    AnswersLost,
    /// Requests hang and are never applied.
    NotAnswered,
}

/// An in-memory cluster for tests.
///
/// It supports creating, reading and advancing sequences, leases, and idempotency keys. Any other
/// request gets a 404 response. Clones share one state, which lives until the last clone and the
/// last client are dropped.
///
/// ```
/// # mod highwater { pub mod client { pub use highwater_client::*; } }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// use highwater::client::FakeCluster;
///
/// let cluster = FakeCluster::new();
/// let client = cluster.client_builder().build()?;
/// client.create_sequence(&"photos".parse()?, &Default::default()).await?;
/// let photos = client.sequence("photos")?;
/// assert_eq!(photos.next_id().await?, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug, Clone, Default)]
pub struct FakeCluster {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    sequences: BTreeMap<SequenceName, FakeSequence>,
    /// The grants of each idempotency key.
    keys: BTreeMap<String, Vec<GrantBody>>,
    /// The advance of each idempotency key.
    advances: BTreeMap<String, AdvancedBody>,
    fault: FakeFault,
    /// A counter that stands in for the log index.
    changes: u64,
    leases: u64,
}

#[derive(Debug)]
struct FakeSequence {
    settings: Settings,
    time: Option<TimeLayout>,
    high: Option<u64>,
}

impl FakeSequence {
    /// Returns the value that the next grant exceeds.
    fn position(&self) -> Option<u64> {
        self.high
            .max(self.time.map(|layout| layout.floor(unix_ms())))
    }
}

impl FakeCluster {
    /// Creates a cluster with no sequences.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies `fault` to all later requests. [`FakeFault::None`] restores normal service.
    pub fn set_fault(&self, fault: FakeFault) {
        self.state.lock().ignore_poison().fault = fault;
    }

    /// Returns the number of lease requests granted, excluding replays of an idempotency key.
    #[must_use]
    pub fn leases(&self) -> u64 {
        self.state.lock().ignore_poison().leases
    }

    pub(crate) async fn handle(&self, request: &Request) -> Result<Response, SendError> {
        let fault = self.state.lock().ignore_poison().fault;
        let fault_message = |what: &str| format!("the fake cluster is configured to {what}");
        match fault {
            FakeFault::None => Ok(self.execute(request)),
            FakeFault::Unreachable => Err(SendError::NotConnected {
                cause: fault_message("be unreachable"),
            }),
            FakeFault::AnswersLost => {
                drop(self.execute(request));
                Err(SendError::Lost {
                    cause: fault_message("drop its responses"),
                })
            }
            FakeFault::NotAnswered => pending().await,
        }
    }

    fn execute(&self, request: &Request) -> Response {
        let mut state = self.state.lock().ignore_poison();
        state.route(request).unwrap_or_else(error_response)
    }
}

/// An error response: HTTP status, error code and detail.
type Rejection = (u16, &'static str, String);

impl State {
    fn route(&mut self, request: &Request) -> Result<Response, Rejection> {
        let path: Vec<&str> = request.url().path().split('/').skip(1).collect();
        match (request.method(), path.as_slice()) {
            (&Method::PUT, ["v1", "sequences", name]) => self.create(parse_name(name)?, request),
            (&Method::GET, ["v1", "sequences", name]) => {
                let name = parse_name(name)?;
                Ok(ok(200, &describe(&name, self.entry(&name)?)))
            }
            (&Method::POST, ["v1", "sequences", name, "leases"]) => {
                let count = body::<LeaseBody>(request)?.count;
                let grants = self.lease(&[(parse_name(name)?, parse_count(count)?)], request)?;
                Ok(respond(grants.map(|body| to_json(&body.grants.first()))))
            }
            (&Method::POST, ["v1", "leases"]) => {
                let parts = body::<Vec<LeasePartBody>>(request)?;
                let parts = parts
                    .iter()
                    .map(|part| Ok((parse_name(&part.sequence)?, parse_count(part.count)?)));
                let parts: Vec<_> = parts.collect::<Result<_, Rejection>>()?;
                Ok(respond(
                    self.lease(&parts, request)?.map(|body| to_json(&body)),
                ))
            }
            (&Method::POST, ["v1", "sequences", name, "advance"]) => {
                self.advance(&parse_name(name)?, request)
            }
            _ => {
                let detail = "the fake cluster does not support this request".to_owned();
                Err((404, "unknown_path", detail))
            }
        }
    }

    fn entry(&mut self, name: &SequenceName) -> Result<&mut FakeSequence, Rejection> {
        let unknown = || {
            (
                404,
                "unknown_sequence",
                format!("sequence {name} does not exist"),
            )
        };
        self.sequences.get_mut(name).ok_or_else(unknown)
    }

    fn create(&mut self, name: SequenceName, request: &Request) -> Result<Response, Rejection> {
        let body: CreateBody = body(request)?;
        let time = body.time;
        let settings = settings(&body)?;
        let status = match self.sequences.get(&name) {
            Some(entry) if entry.settings == settings && entry.time == time => 200,
            Some(_) => {
                let detail = format!("sequence {name} already exists with different settings");
                return Err((409, "sequence_exists", detail));
            }
            None => {
                let high = None;
                self.sequences.insert(
                    name.clone(),
                    FakeSequence {
                        settings,
                        time,
                        high,
                    },
                );
                201
            }
        };
        Ok(ok(status, &describe(&name, self.entry(&name)?)))
    }

    /// Grants all parts or none. Replays the stored grants if the idempotency key is known.
    fn lease(
        &mut self,
        parts: &[(SequenceName, RangeCount)],
        request: &Request,
    ) -> Result<http::Response<GrantsBody>, Rejection> {
        let key = key_of(request);
        if let Some(grants) = key.as_ref().and_then(|key| self.keys.get(key)) {
            let grants = grants.clone();
            let mut response = response(201, GrantsBody { grants });
            let yes = http::HeaderValue::from_static("true");
            response.headers_mut().insert(REPLAYED_HEADER, yes);
            return Ok(response);
        }
        let marks: Vec<(SequenceName, Option<u64>)> = self
            .sequences
            .iter()
            .map(|(name, entry)| (name.clone(), entry.high))
            .collect();
        let grants: Result<Vec<GrantBody>, Rejection> = parts
            .iter()
            .map(|(name, count)| self.grant(name, *count))
            .collect();
        match &grants {
            Ok(grants) => {
                self.leases += 1;
                self.keys.extend(key.map(|key| (key, grants.clone())));
            }
            Err(_) => {
                for (name, high) in marks {
                    self.entry(&name)?.high = high;
                }
            }
        }
        Ok(response(201, GrantsBody { grants: grants? }))
    }

    fn grant(&mut self, name: &SequenceName, count: RangeCount) -> Result<GrantBody, Rejection> {
        self.changes += 1;
        let index = self.changes;
        let entry = self.entry(name)?;
        let settings = entry.settings;
        let most = settings.max_lease();
        if most < count {
            let detail = format!("count {count} exceeds the max_lease of {name}, which is {most}");
            return Err((400, "invalid_count", detail));
        }
        let next = settings.next_above(entry.position());
        let range = next.and_then(|next| Range::starting_at(next, count, settings.increment()));
        let range = range.filter(|range| range.last() <= settings.max_value());
        let Some(range) = range else {
            let left = settings.remaining_above(entry.position());
            let detail =
                format!("sequence {name} is exhausted: {count} requested, {left} remaining");
            return Err((409, "exhausted", detail));
        };
        entry.high = Some(range.last());
        Ok(GrantBody {
            sequence: name.clone(),
            first: Number::new(range.first(), settings.id_form()),
            last: Number::new(range.last(), settings.id_form()),
            count: count.get(),
            increment: settings.increment().get().into(),
            epoch: 1,
            cluster: CLUSTER.to_owned(),
            term: 1,
            index,
            cached: settings.cache() != 0,
        })
    }

    fn advance(&mut self, name: &SequenceName, request: &Request) -> Result<Response, Rejection> {
        let key = key_of(request);
        if let Some(advanced) = key.as_ref().and_then(|key| self.advances.get(key)) {
            return Ok(ok(200, advanced));
        }
        let to = body::<AdvanceBody>(request)?.to.get();
        let entry = self.entry(name)?;
        let previous = entry.high;
        let form = entry.settings.id_form();
        entry.high = previous.max(to.map(|to| entry.settings.round_up(to)));
        let to_number = |mark: u64| Number::new(mark, form);
        let advanced = AdvancedBody {
            sequence: name.clone(),
            previous: previous.map(to_number),
            high: entry.high.map(to_number),
            changed: entry.high != previous,
        };
        self.advances.extend(key.map(|key| (key, advanced.clone())));
        Ok(ok(200, &advanced))
    }
}

fn key_of(request: &Request) -> Option<String> {
    let key = request.headers().get(KEY_HEADER)?;
    key.to_str().ok().map(ToOwned::to_owned)
}

fn settings(body: &CreateBody) -> Result<Settings, Rejection> {
    let unsupported = |detail: String| (400, "unsupported_setting", detail);
    let default = Settings::default();
    let number = |number: Option<Number>, default: u64| match number {
        Some(number) => number
            .get()
            .ok_or_else(|| unsupported(format!("{number} is too large"))),
        None => Ok(default),
    };
    let max_lease = number(body.max_lease, default.max_lease().get().into())?;
    let settings = Settings::new(
        number(body.start, default.start())?,
        number(body.increment, default.increment().get())?,
        number(
            body.max_value,
            body.time
                .map_or(default.max_value(), TimeLayout::default_max_value),
        )?,
        RangeCount::try_from(max_lease).map_err(|error| unsupported(error.to_string()))?,
    );
    let settings = settings.map_err(|error| unsupported(error.to_string()))?;
    Ok(settings.with_cache(number(body.cache, default.cache())?))
}

fn describe(name: &SequenceName, entry: &FakeSequence) -> SequenceBody {
    let FakeSequence {
        settings,
        time,
        high,
    } = entry;
    let to_number = |value: u64| Number::new(value, settings.id_form());
    let all = settings.remaining_above(None);
    let left = settings.remaining_above(entry.position());
    let used = u32::try_from((all - left) * 1_000_000 / all.max(1)).unwrap_or(u32::MAX);
    let ahead_ms = time.map(|layout| layout.lead_ms(*high, unix_ms()));
    SequenceBody {
        sequence: name.clone(),
        start: to_number(settings.start()),
        increment: settings.increment().get().into(),
        max_value: to_number(settings.max_value()),
        cache: settings.cache(),
        max_lease: settings.max_lease().get(),
        high: high.map(to_number),
        next: settings.next_above(entry.position()).map(to_number),
        remaining: Number::new(left, IdForm::Number),
        used_ratio: f64::from(used) / 1e6,
        ids_per_second: None,
        exhausted_in_seconds: None,
        retired: false,
        index: None,
        time: *time,
        ahead_ms,
    }
}

fn parse_name(name: &str) -> Result<SequenceName, Rejection> {
    name.parse()
        .map_err(|error: highwater_common::sequence::NameError| {
            (400, "invalid_name", error.to_string())
        })
}

fn parse_count(count: Option<Number>) -> Result<RangeCount, Rejection> {
    let count = count.map_or(Some(1), Number::get).unwrap_or_default();
    RangeCount::try_from(count).map_err(|error| (400, "invalid_count", error.to_string()))
}

fn body<B: DeserializeOwned>(request: &Request) -> Result<B, Rejection> {
    let bytes = request.body().and_then(|body| body.as_bytes());
    serde_json::from_slice(bytes.unwrap_or(b"{}"))
        .map_err(|error| (400, "invalid_body", error.to_string()))
}

fn error_response((status, code, detail): Rejection) -> Response {
    let problem = Problem {
        kind: format!("urn:highwater:problem:{code}"),
        title: code.replace('_', " "),
        status,
        detail,
        position: None,
        code: code.to_owned(),
        outcome: ProblemOutcome::NotApplied,
        retryable: false,
        request_id: String::new(),
        hint: String::new(),
        ids_per_second: None,
        lease_max: None,
        waiting_for_cluster: false,
    };
    ok(status, &problem)
}

fn ok(status: u16, body: &impl Serialize) -> Response {
    respond(response(status, to_json(body)))
}

fn respond(response: http::Response<Vec<u8>>) -> Response {
    response.into()
}

fn response<B>(status: u16, body: B) -> http::Response<B> {
    let mut response = http::Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::IM_A_TEAPOT);
    response
}
