//! The standard `process_*` metrics of Prometheus client libraries, and the dropped log lines.

use std::time::{SystemTime, UNIX_EPOCH};

use highwater_common::platform::node::{open_file_count, process_status};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::telemetry::stderr;

/// Reads the process's current resource use. Omits a metric that the system does not report, such
/// as those from `/proc` outside Linux.
pub(super) fn registry(started: SystemTime) -> Registry {
    let mut registry = Registry::default();
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    registry.register(
        "process_cpu_seconds",
        "User and system CPU time used by the process",
        ConstCounter::new(cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9),
    );
    registry.register(
        "highwater_stderr_lines_dropped",
        "Log lines that were dropped because standard error did not accept them",
        ConstCounter::new(stderr::dropped_lines()),
    );
    let status = process_status().unwrap_or_default();
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<f64>().ok()
    };
    let bytes = |name: &str| field(name).map(|kib| kib * 1024.0);
    let started = started.duration_since(UNIX_EPOCH).ok();
    let file_limit = getrlimit(Resource::Nofile).current;
    for (name, help, value) in [
        (
            "process_start_time_seconds",
            "Start time of the process, in Unix seconds",
            started.map(|started| started.as_secs_f64()),
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory size",
            bytes("VmRSS:"),
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory size",
            bytes("VmSize:"),
        ),
        ("process_threads", "Number of threads", field("Threads:")),
        (
            "process_open_fds",
            "Number of open file descriptors",
            open_file_count().map(|count| count as f64),
        ),
        (
            "process_max_fds",
            "Limit on open file descriptors",
            file_limit.map(|limit| limit as f64),
        ),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    registry
}
