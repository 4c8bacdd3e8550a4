//! Reads the CPU, memory and disk usage of processes and of the machine from the OS.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use rustix::param::clock_ticks_per_second;

use crate::process::Server;

/// Cumulative resource usage at one instant.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// CPU nanoseconds of the servers.
    servers: PerThread,
    /// CPU nanoseconds of this process, which runs the workers.
    own: PerThread,
    /// CPU time of the whole machine.
    machine_us: u64,
    /// Disk activity of all processes, or `None` if the OS does not report it.
    disk: Option<Disk>,
}

/// A counter of each thread. A thread that exits drops out of the count.
#[derive(Debug, Default)]
pub(crate) struct PerThread(BTreeMap<u32, u64>);

impl PerThread {
    /// Returns the total increase since `begin`.
    pub(crate) fn since(&self, begin: &Self) -> u64 {
        let increases = self.0.iter().map(|(thread, count)| {
            count.saturating_sub(begin.0.get(thread).copied().unwrap_or_default())
        });
        increases.sum()
    }
}

/// Disk activity counters.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Disk {
    pub(crate) flushes: u64,
    pub(crate) written_bytes: u64,
}

/// Resource usage between two instants. All times are CPU times.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UsageDelta {
    pub(crate) servers_us: u64,
    pub(crate) own_us: u64,
    /// CPU time of processes other than the servers and this one.
    pub(crate) others_us: u64,
    pub(crate) disk: Option<Disk>,
}

impl UsageDelta {
    pub(crate) fn add(&mut self, more: Self) {
        self.servers_us += more.servers_us;
        self.own_us += more.own_us;
        self.others_us += more.others_us;
        if let Some(more) = more.disk {
            let disk = self.disk.get_or_insert_default();
            disk.flushes += more.flushes;
            disk.written_bytes += more.written_bytes;
        }
    }
}

impl Usage {
    /// Returns the usage since `begin`.
    pub(crate) fn since(&self, begin: &Self) -> UsageDelta {
        let servers_us = self.servers.since(&begin.servers) / 1000;
        let own_us = self.own.since(&begin.own) / 1000;
        let machine_us = self.machine_us.saturating_sub(begin.machine_us);
        let disk = self.disk.zip(begin.disk).map(|(end, begin)| Disk {
            flushes: end.flushes.saturating_sub(begin.flushes),
            written_bytes: end.written_bytes.saturating_sub(begin.written_bytes),
        });
        UsageDelta {
            servers_us,
            own_us,
            others_us: machine_us.saturating_sub(servers_us + own_us),
            disk,
        }
    }
}

/// A reader of the resource usage of servers and of their disk.
#[derive(Debug)]
pub(crate) struct Meter {
    processes: BTreeSet<u32>,
    disk: Option<PathBuf>,
}

impl Meter {
    /// Creates a meter for `servers`, their current descendants, and the disk of `directory`.
    pub(crate) fn new(servers: &[Server], directory: &Path) -> Self {
        Self {
            processes: Self::tree(servers),
            disk: disk_statistics(directory),
        }
    }

    /// Reads the current usage. This is slow if there are many processes.
    pub(crate) fn read(&self) -> Usage {
        Usage {
            machine_us: machine_us(),
            own: PerThread(cpu_times(std::process::id()).collect()),
            disk: self.disk.as_deref().and_then(disk),
            servers: PerThread(self.processes.iter().copied().flat_map(cpu_times).collect()),
        }
    }

    /// Returns the memory of all servers in bytes, counting shared pages once.
    pub(crate) fn memory(&self) -> u64 {
        self.processes.iter().copied().filter_map(memory).sum()
    }

    /// Returns the process ids of the servers and their descendants. PostgreSQL starts one process
    /// per connection.
    fn tree(servers: &[Server]) -> BTreeSet<u32> {
        let mut parents = BTreeMap::new();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let pid = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok());
            let stat = pid.and_then(stat);
            let parent = stat.and_then(|stat: String| field(&stat, PARENT));
            if let Some(pid) = pid
                && let Some(parent) = parent
            {
                parents.insert(pid, parent);
            }
        }
        let mut tree: BTreeSet<u32> = servers.iter().map(Server::pid).collect();
        loop {
            let children = parents.iter().filter(|(_, parent)| tree.contains(parent));
            let children: Vec<u32> = children.map(|(pid, _)| *pid).collect();
            let before = tree.len();
            tree.extend(children);
            if tree.len() == before {
                return tree;
            }
        }
    }
}

/// The index of the parent process id among the fields of `/proc/PID/stat` that follow the command
/// name. See proc(5).
const PARENT: usize = 1;

/// Returns the fields of `/proc/PID/stat` that follow the command name. The name may contain any
/// character.
fn stat(pid: u32) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = text.rsplit_once(") ")?;
    Some(fields.to_owned())
}

fn field<T: std::str::FromStr>(fields: &str, index: usize) -> Option<T> {
    fields.split_whitespace().nth(index)?.parse().ok()
}

/// Returns the CPU nanoseconds of each thread of a process. The clock ticks in `/proc/PID/stat` are
/// too coarse for hundreds of processes that each use less than a tick.
fn cpu_times(pid: u32) -> impl Iterator<Item = (u32, u64)> {
    thread_files(pid, "schedstat").filter_map(|(thread, text)| Some((thread, field(&text, 0)?)))
}

/// Returns the voluntary and involuntary context switches of each thread of a process.
pub(crate) fn context_switches(pid: u32) -> PerThread {
    let threads = thread_files(pid, "status").filter_map(|(thread, text)| {
        let voluntary = named_field(&text, "voluntary_ctxt_switches:")?;
        let involuntary = named_field(&text, "nonvoluntary_ctxt_switches:")?;
        Some((thread, voluntary + involuntary))
    });
    PerThread(threads.collect())
}

/// Returns the id of each thread of a process, with the content of its file in `/proc`.
fn thread_files(pid: u32, name: &'static str) -> impl Iterator<Item = (u32, String)> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"));
    tasks
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(move |task| {
            let thread = task.file_name().to_str()?.parse().ok()?;
            Some((thread, fs::read_to_string(task.path().join(name)).ok()?))
        })
}

/// Returns the number that follows `name` at the start of a line.
fn named_field(text: &str, name: &str) -> Option<u64> {
    field(text.lines().find_map(|line| line.strip_prefix(name))?, 0)
}

pub(crate) fn resident_bytes(pid: u32) -> u64 {
    size(pid, "status", "VmRSS:").unwrap_or_default()
}

pub(crate) fn peak_resident_bytes(pid: u32) -> u64 {
    size(pid, "status", "VmHWM:").unwrap_or_default()
}

fn memory(pid: u32) -> Option<u64> {
    size(pid, "smaps_rollup", "Pss:")
}

/// Returns a size in bytes from a file of the process in `/proc`.
fn size(pid: u32, file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    Some(named_field(&text, name)? * 1024)
}

fn ticks_us(ticks: u64) -> u64 {
    ticks * 1_000_000 / clock_ticks_per_second()
}

/// The idle and iowait columns of `/proc/stat`.
const IDLE: [usize; 2] = [3, 4];
/// Later columns repeat time that is already counted in these.
const COLUMNS: usize = 8;

fn machine_us() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    let all = text.lines().next().unwrap_or_default();
    let columns = all.split_whitespace().skip(1).take(COLUMNS).enumerate();
    let busy = columns.filter(|(index, _)| !IDLE.contains(index));
    ticks_us(
        busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok())
            .sum(),
    )
}

/// Column indexes in a block device's `stat` file.
const SECTORS_WRITTEN: usize = 6;
const FLUSHES: usize = 15;
/// The kernel counts 512-byte sectors, whatever the disk's sector size.
const SECTOR_BYTES: u64 = 512;

/// Returns the statistics file of the disk that holds `directory`. The kernel counts flushes only
/// for whole disks, not partitions.
fn disk_statistics(directory: &Path) -> Option<PathBuf> {
    let device = rustix::fs::stat(directory).ok()?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let mut disk = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    if disk.join("partition").exists() {
        disk.pop();
    }
    Some(disk.join("stat"))
}

/// Reads the disk's counters. Per-process write counters are unusable: they charge a whole page
/// cache folio, of any size, for a single changed byte.
fn disk(statistics: &Path) -> Option<Disk> {
    let text = fs::read_to_string(statistics).ok()?;
    Some(Disk {
        flushes: field(&text, FLUSHES)?,
        written_bytes: field::<u64>(&text, SECTORS_WRITTEN)? * SECTOR_BYTES,
    })
}
