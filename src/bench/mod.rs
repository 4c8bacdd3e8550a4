//! Load on a cluster that runs: how many grants it gives, how long each takes, and whether all of them are right.
//!
//! It knows the cluster by the client only. Closed loop: each client leases again as soon as it is answered. Open loop: requests
//! come at their own times, whether earlier ones are answered or not, and a request's latency counts from the time at which it
//! should have been sent. So a cluster that stands still is seen by every request that would have met it, and not only by the
//! few that were on their way (coordinated omission).

mod arrivals;
mod figures;
mod load;
mod source;
mod tally;
mod verifier;

pub(crate) use arrivals::{ArrivalKind, Rate};
pub(crate) use figures::{Comparison, LoadReport, Verdict};
pub(crate) use load::{LoadMode, LoadPlan, LoadResult, run_load};
pub(crate) use source::Source;
pub(crate) use tally::Progress;
