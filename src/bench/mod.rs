//! The load generator behind `highwater bench`. It measures the throughput and latency of a running
//! cluster and verifies every grant.
//!
//! It uses only the client library, and has two modes:
//!
//! - Closed loop: each client sends its next lease as soon as it receives a response.
//! - Open loop: requests are due on a schedule, regardless of earlier responses. Latency is
//!   measured from the due time, so a stall counts against every request that was due during it,
//!   not only those in flight. This avoids coordinated omission.

mod arrivals;
mod load;
mod report;
mod source;
mod tally;
mod verifier;

pub(crate) use arrivals::{ArrivalKind, Rate};
pub(crate) use load::{LoadMode, LoadPlan, LoadResult, run_load};
pub(crate) use report::{Comparison, LoadReport, Verdict};
pub(crate) use source::Source;
pub(crate) use tally::Progress;
