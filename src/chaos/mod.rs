//! The process harness: a local cluster of real node processes, workers that record a history, and
//! fault injection.
//!
//! With only the `testing` feature, it provides [`LocalCluster`] and its parts, for testing
//! applications that use Highwater.
//!
//! The harness treats nodes as black boxes. It starts and kills processes, sends HTTP requests
//! through the client, and passes the history to the checker.
#![cfg_attr(
    not(feature = "cli"),
    expect(
        dead_code,
        unused_imports,
        reason = "what only the command does with a cluster is left out"
    )
)]

#[cfg(feature = "cli")]
mod clock;
mod cluster;
#[cfg(feature = "cli")]
mod connection;
#[cfg(feature = "cli")]
mod demo;
mod error;
mod flow;
mod network;
mod node;
mod ports;
#[cfg(feature = "cli")]
mod preload;
mod process;
mod proxy;
#[cfg(feature = "cli")]
mod recorder;
#[cfg(feature = "cli")]
mod run;
#[cfg(feature = "cli")]
mod signals;
#[cfg(feature = "cli")]
mod summary;
#[cfg(feature = "cli")]
mod worker;

#[cfg(feature = "cli")]
pub use clock::monotonic_ns;
pub use cluster::{ClusterSize, LocalCluster};
#[cfg(feature = "cli")]
pub use connection::{Connection, RawAnswer};
pub use error::HarnessError;
pub use flow::{Flow, FlowFault};
pub use network::Network;
pub use node::Program;
pub use ports::ClaimedPort;
#[cfg(feature = "cli")]
pub use preload::{DiskAction, DiskFault, FaultyDisk, compile_faults};
pub use process::{ProcessUse, disk_use};
pub use proxy::{Link, Proxy};
#[cfg(feature = "cli")]
pub use recorder::{Progress, Recorder};
#[cfg(feature = "cli")]
pub use worker::Worker;

#[cfg(feature = "cli")]
pub(crate) use demo::{DemoInjection, DemoPlan, run_demo, view as demo_view};
#[cfg(feature = "cli")]
pub(crate) use run::{
    ChaosInjection, ChaosPlan, ChaosSummary, Kind, Need, RunPaths, Schedule, SkippedKind,
    TargetPlan, run_chaos, run_target,
};
#[cfg(feature = "cli")]
pub(crate) use signals::interrupted;
#[cfg(feature = "cli")]
pub(crate) use summary::{RunResult, RunVerdict, Summary};
