//! Runs local clusters of real node processes and injects faults into them.
//!
//! `highwater demo`, `highwater chaos` and the tests use this crate. Applications use its public part
//! as `highwater::chaos`.

#[expect(missing_docs, reason = "used only by the `highwater` command")]
mod chaos;
mod clock;
mod cluster;
mod connection;
#[expect(missing_docs, reason = "used only by the `highwater` command")]
mod demo;
mod dialer;
mod error;
mod firewall;
mod flow;
mod network;
mod node;
mod ports;
mod preload;
mod process;
mod protocols;
mod proxy;
mod recorded_run;
mod recorder;
mod retries;
mod runner;
mod signals;
#[expect(missing_docs, reason = "used only by the `highwater` command")]
mod summary;
mod worker;

pub use clock::monotonic_ns;
pub use cluster::{ClusterSize, LocalCluster};
pub use connection::{Connection, RawAnswer};
pub use error::HarnessError;
pub use firewall::ConnectionFault;
pub use flow::{Flow, FlowFault};
pub use network::Network;
pub use node::Program;
pub use ports::ClaimedPort;
pub use preload::{DiskAction, DiskFault, FaultyClock, FaultyDisk, compile_faults, find_faketime};
pub use process::{ProcessUse, disk_use};
pub use proxy::{Link, Proxy};
pub use recorder::{Progress, Recorder};
pub use worker::Worker;

pub use chaos::{
    ChaosInjection, ChaosPlan, ChaosSummary, Kind, Need, Schedule, SkippedKind, TargetPlan,
    run_chaos, run_target,
};
pub use demo::{DemoInjection, DemoPlan, run_demo, view as demo_view};
pub use protocols::Protocol;
pub use recorded_run::RecordedRun;
pub use runner::RunPaths;
pub use signals::interrupted;
pub use summary::{RunResult, RunVerdict, Summary};
