//! The process harness: a local cluster of real node processes, workers that record a history, and
//! fault injection.
//!
//! With only the `testing` feature, it provides [`LocalCluster`] and its parts, for testing
//! applications that use Highwater.
//!
//! The harness treats nodes as black boxes. It starts and kills processes, sends HTTP requests
//! through the client, and passes the history to the checker.

pub use highwater_harness::{
    ClaimedPort, ClusterSize, ConnectionFault, Flow, FlowFault, HarnessError, Link, LocalCluster,
    Network, ProcessUse, Program, Proxy, disk_use,
};
#[cfg(feature = "cli")]
pub use highwater_harness::{
    Connection, DiskAction, DiskFault, FaultyDisk, Progress, RawAnswer, Recorder, Worker,
    compile_faults, monotonic_ns,
};
