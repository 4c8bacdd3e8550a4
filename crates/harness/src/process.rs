//! Process inspection through `/proc`: resource usage, stopped threads and socket ownership.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Instant;

/// A snapshot of a process's resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProcessUse {
    /// Current resident memory, in bytes.
    pub memory: u64,
    /// Peak resident memory, in bytes.
    pub memory_peak: u64,
    /// Bytes written to storage since the process started.
    pub written: u64,
}

impl ProcessUse {
    /// Reads the resource usage of the local process `pid`.
    ///
    /// # Errors
    /// Fails if the process does not exist or `/proc` lacks a field.
    pub fn of(pid: u32) -> io::Result<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
        Ok(Self {
            memory: field(&status, "VmRSS:")? * 1024,
            memory_peak: field(&status, "VmHWM:")? * 1024,
            written: field(&io, "write_bytes:")?,
        })
    }
}

fn field(text: &str, name: &str) -> io::Result<u64> {
    let value = text.lines().find_map(|line| {
        let value = line.strip_prefix(name)?;
        value.split_whitespace().next()?.parse().ok()
    });
    value.ok_or_else(|| io::Error::other(format!("/proc does not report {name}")))
}

/// Returns the disk space, in bytes, allocated to the files under `directory`.
///
/// # Errors
/// Returns any I/O error, except that a file deleted during the scan counts as zero.
pub fn disk_use(directory: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    const BLOCK_BYTES: u64 = 512;
    let mut open = vec![directory.to_owned()];
    let mut bytes = 0;
    while let Some(path) = open.pop() {
        let metadata = match fs::symlink_metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        bytes += metadata.blocks() * BLOCK_BYTES;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry?.path());
            }
        }
    }
    Ok(bytes)
}

/// Returns whether every thread of the process is stopped. SIGSTOP is asynchronous, so until then
/// the process may still respond.
pub(crate) fn is_frozen(pid: u32) -> io::Result<bool> {
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let stat = fs::read_to_string(task?.path().join("stat"))?;
        // The state follows the command name, which may contain any character.
        if !stat
            .rsplit_once(") ")
            .is_some_and(|(_, rest)| rest.starts_with('T'))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The machine's TCP sockets. Reading them takes tens of milliseconds if there are thousands, so
/// one read serves all connections that were accepted before it began.
#[derive(Debug, Default)]
pub(crate) struct SocketTable {
    read_at: Option<Instant>,
    text: String,
}

impl SocketTable {
    /// Returns the contents of `/proc/net/tcp` as of a time after `time`.
    pub(crate) fn after(&mut self, time: Instant) -> &str {
        if self.read_at <= Some(time) {
            self.read_at = Some(Instant::now());
            self.text = fs::read_to_string("/proc/net/tcp").unwrap_or_default();
        }
        &self.text
    }
}

/// Returns the node whose process dialed this TCP connection, given as (source, destination), if
/// any did. `table` comes from [`SocketTable::after`].
pub(crate) fn dialer_of(
    table: &str,
    connection: (SocketAddr, SocketAddr),
    pids: &BTreeMap<u64, u32>,
) -> Option<u64> {
    let socket = format!("socket:[{}]", inode_of(table, connection)?);
    let owns = |pid: u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        // Skip descriptors that are closed during the scan.
        let mut targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        Some(targets.any(|target| target.as_os_str() == socket.as_str()))
    };
    let mut nodes = pids.iter();
    nodes
        .find(|(_, pid)| owns(**pid) == Some(true))
        .map(|(node, _)| *node)
}

/// Finds the socket's inode in the contents of `/proc/net/tcp` (see proc(5)). Matches both
/// addresses, because one local port can have several connections.
fn inode_of(table: &str, (from, to): (SocketAddr, SocketAddr)) -> Option<&str> {
    let endpoints = format!(
        " {} {} ",
        format_proc_address(from)?,
        format_proc_address(to)?
    );
    let (_, columns) = table.split_once(&endpoints)?;
    // A socket that its process has closed has inode 0.
    let inode = columns.split_whitespace().nth(6);
    inode.filter(|inode| *inode != "0")
}

/// Formats an address as in `/proc/net/tcp`: hexadecimal, with the IP address in native byte order.
fn format_proc_address(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else {
        return None;
    };
    let ip = u32::from_ne_bytes(ip.octets());
    Some(format!("{ip:08X}:{:04X}", address.port()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn finds_process_that_dialed_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let dialed = TcpStream::connect(address).unwrap();
        let (_accepted, caller) = listener.accept().unwrap();
        let this = std::process::id();
        let mut sleeper = std::process::Command::new("sleep")
            .arg("600")
            .spawn()
            .unwrap();
        let mut table = SocketTable::default();
        let mut dialer = |pids: &[(u64, u32)]| {
            let pids = pids.iter().copied().collect();
            dialer_of(table.after(Instant::now()), (caller, address), &pids)
        };

        assert_eq!(dialer(&[(1, sleeper.id()), (2, this)]), Some(2));
        assert_eq!(dialer(&[(1, sleeper.id()), (2, u32::MAX)]), None);
        drop(dialed);
        assert_eq!(dialer(&[(2, this)]), None);
        sleeper.kill().unwrap();
        sleeper.wait().unwrap();
    }

    #[test]
    fn running_process_is_not_frozen() {
        assert!(!is_frozen(std::process::id()).unwrap());
        assert!(is_frozen(u32::MAX).is_err());
    }

    #[test]
    fn measures_memory_and_disk_usage() {
        let directory = tempfile::tempdir().unwrap();
        let before = disk_use(directory.path()).unwrap();
        let inner = directory.path().join("inner");
        fs::create_dir(&inner).unwrap();
        fs::write(inner.join("file"), vec![1; 100_000]).unwrap();

        let used = ProcessUse::of(std::process::id()).unwrap();

        assert!(
            1024 * 1024 < used.memory && used.memory <= used.memory_peak,
            "{used:?}"
        );
        assert!(before + 100_000 <= disk_use(directory.path()).unwrap());
    }

    #[test]
    fn missing_process_or_field_is_an_error() {
        assert!(ProcessUse::of(u32::MAX).is_err());
        let error = field("VmRSS: much\n", "VmRSS:").unwrap_err();
        assert_eq!(error.to_string(), "/proc does not report VmRSS:");
    }
}
