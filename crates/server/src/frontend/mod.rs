//! Client protocols. A front end parses a request, calls [`crate::service`] and encodes the result.
//! It has no other way to lease or to write.
//!
//! `http` describes the path of a lease from the socket to the service. `net` holds the connection
//! handling that does not depend on a protocol. `redis`, `mysql`, `postgres` and `segment` (Leaf and
//! TinyId) speak the protocols of other systems, and reach the service through `session`.
//!
//! Every front end must do the following, most of which `session` does for its users:
//! - Count its connections against the node's shared `net::connections::Connections`.
//! - Call `ServiceHandle::authenticate` for every request, with the connection's `ConnectionSlot`.
//! - Call `ServiceHandle::record_refusal` once for every error that it sends, and also
//!   `ServiceHandle::record_lease_error` if the request was a lease.
//! - Call `service::bulk::turn` before work whose size the client chooses.
//! - Keep "not applied" distinct from "unknown outcome" in its errors (I5).

pub(crate) mod http;
pub(crate) mod mysql;
pub(crate) mod net;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod segment;
pub(crate) mod session;
mod sql;
