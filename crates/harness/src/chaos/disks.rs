//! Disk and clock faults of a chaos run: slow, hung, failing or full disks, and wall clock offsets.
//! Each fault affects one node.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::context::{Claim, POLL_INTERVAL, RunContext, STEP_TIMEOUT, StepOutcome, describe_exit};
use super::kind::{Kind, Need};
use super::schedule::Victim;
use crate::cluster::LocalCluster;
use crate::preload::{FaultyClock, compile_faults, find_faketime};
use crate::{DiskAction, DiskFault, FaultyDisk, HarnessError};

const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const WRITES: &str = "write,pwrite";
pub(super) const SYNCS: &str = "fsync,fdatasync";
/// How long to keep probing for a log line with a shifted timestamp.
const CLOCK_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum offset that counts as a shifted clock. A smaller one could come from a slow machine.
const CLOCK_SKEW_MIN: Duration = Duration::from_secs(1_800);

/// The libraries preloaded into the nodes. Only those that the selected fault kinds need are
/// loaded.
#[derive(Debug, Clone)]
pub(super) struct FaultLibraries {
    directory: PathBuf,
    /// The disk fault library.
    faults: Option<PathBuf>,
    /// libfaketime, for clock faults.
    faketime: Option<PathBuf>,
}

impl FaultLibraries {
    /// Compiles or locates the libraries that `kinds` need. Control files go into `directory`.
    pub(super) fn prepare(directory: &Path, kinds: &[Kind]) -> Result<Self, HarnessError> {
        let need = |need| kinds.iter().any(|kind| kind.need() == need);
        let compiled = need(Need::Compiler).then(|| compile_faults(directory));
        Ok(Self {
            directory: directory.to_owned(),
            faults: compiled.transpose()?,
            faketime: find_faketime().filter(|_| need(Need::Faketime)),
        })
    }

    /// Returns the environment variables for the node whose directory is called `name`.
    pub(super) fn environment(&self, name: &str) -> Vec<(OsString, OsString)> {
        let libraries = self.faults.iter().chain(&self.faketime);
        let libraries: Vec<String> = libraries.map(|path| path.display().to_string()).collect();
        let mut variables = Vec::new();
        if !libraries.is_empty() {
            variables.push(("LD_PRELOAD".into(), libraries.join(":").into()));
            variables.push(self.disk_of(name).variable());
        }
        if self.faketime.is_some() {
            variables.extend(self.clock_of(name).variables());
        }
        variables
    }

    fn disk_of(&self, name: &str) -> FaultyDisk {
        FaultyDisk::new(self.directory.join(format!("{name}.fault")))
    }

    fn clock_of(&self, name: &str) -> FaultyClock {
        FaultyClock::new(self.directory.join(format!("{name}.clock")))
    }

    /// Returns the node's disk, and the substring common to the paths of all its files.
    fn disk(&self, cluster: &LocalCluster, node: u64) -> Option<(FaultyDisk, String)> {
        let name = cluster.name(node)?;
        Some((self.disk_of(name), format!("/{name}/")))
    }

    /// Lifts the disk faults of all nodes.
    pub(super) fn lift_all(&self, cluster: &LocalCluster) -> Result<(), HarnessError> {
        for node in cluster.ids() {
            if let Some((disk, _)) = self.disk(cluster, node) {
                disk.lift().map_err(self.control_error())?;
            }
        }
        Ok(())
    }

    fn control_error(&self) -> impl FnOnce(io::Error) -> HarnessError {
        HarnessError::file(&self.directory, "write fault control files in")
    }
}

impl RunContext<'_> {
    /// Injects a fault into a node's disk and returns the disk.
    pub(super) async fn inject_disk_fault(
        &self,
        node: u64,
        call: &str,
        nth: u32,
        action: DiskAction,
    ) -> Result<FaultyDisk, HarnessError> {
        let disk = self.disks.disk(&*self.cluster.lock().await, node);
        let Some((disk, path)) = disk else {
            return Err(HarnessError::NoNode { node });
        };
        let injected = disk.plant(DiskFault {
            call,
            path: &path,
            nth,
            action,
        });
        injected.map_err(self.disks.control_error())?;
        Ok(disk)
    }

    /// Delays or hangs every fsync of one node for `lasts`.
    pub(super) async fn stall_syncs(
        &self,
        victim: Victim,
        action: DiskAction,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        // A node that is restarted on a hung disk exits, so keep other steps from killing it.
        let claim = match action {
            DiskAction::Hang => Claim::Exclusive,
            _ => Claim::Shared,
        };
        let Some(held) = self.claim_victim(victim, claim).await else {
            return Ok(StepOutcome::no_victim());
        };
        self.log(format_args!(
            "node {}: every fsync {action} (for {lasts:?})",
            held.node
        ));
        let disk = self.inject_disk_fault(held.node, SYNCS, 1, action).await?;
        sleep(lasts).await;
        let hit = disk.is_hit();
        disk.lift().map_err(self.disks.control_error())?;
        Ok(if hit {
            StepOutcome::Happened
        } else {
            StepOutcome::NoEffect(format!("node {} did not call fsync", held.node))
        })
    }

    /// Fails one write or fsync. The node must exit, and is then restarted.
    pub(super) async fn failing_sync(
        &self,
        victim: Victim,
        call: &str,
        nth: u32,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        self.fatal_disk_fault(victim, call, nth, DiskAction::Fail(EIO), lasts)
            .await
    }

    /// Fails all writes with `ENOSPC`. The node must exit, and is restarted after the fault is
    /// lifted.
    pub(super) async fn full_disk(
        &self,
        victim: Victim,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        self.fatal_disk_fault(victim, WRITES, 1, DiskAction::FailAll(ENOSPC), lasts)
            .await
    }

    async fn fatal_disk_fault(
        &self,
        victim: Victim,
        call: &str,
        nth: u32,
        action: DiskAction,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_victim(victim, Claim::Exclusive).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        self.log(format_args!("node {node}: {call} {action} (at call {nth})"));
        let disk = self.inject_disk_fault(node, call, nth, action).await?;
        let exit = self.wait_for_exit(node, STEP_TIMEOUT).await?;
        if exit.is_some() && disk.is_hit() {
            self.update_tally(|tally| tally.disk_ends += 1);
        }
        let outcome = match exit {
            Some((Some(1), _)) if disk.is_hit() => StepOutcome::Happened,
            Some((code, line)) => {
                let code = describe_exit(code);
                let text = format!("node {node} exited with {code} after a disk fault: {line}");
                self.report_violation("I10", text);
                StepOutcome::Happened
            }
            None if disk.is_hit() => {
                self.report_violation(
                    "I10",
                    format!("node {node} kept running after a disk error"),
                );
                StepOutcome::Happened
            }
            None => StepOutcome::NoEffect(format!("node {node} did no matching disk I/O")),
        };
        sleep(lasts).await;
        disk.lift().map_err(self.disks.control_error())?;
        self.cluster.lock().await.start(&[node])?;
        Ok(outcome)
    }

    /// Shifts a node's wall clock for `lasts`, then resets it.
    pub(super) async fn skew_clock(
        &self,
        victim: Victim,
        seconds: i64,
        lasts: Duration,
    ) -> Result<StepOutcome, HarnessError> {
        let Some(held) = self.claim_victim(victim, Claim::Shared).await else {
            return Ok(StepOutcome::no_victim());
        };
        let node = held.node;
        let (name, peer) = {
            let cluster = self.cluster.lock().await;
            let name = cluster.name(node).map(str::to_owned);
            (name.unwrap_or_default(), cluster.peer_address(node))
        };
        let clock = self.disks.clock_of(&name);
        self.log(format_args!(
            "shifting the clock of node {node} by {seconds:+} s for {lasts:?}"
        ));
        clock.set(seconds).map_err(self.disks.control_error())?;
        sleep(lasts).await;
        let deadline = Instant::now() + CLOCK_PROBE_TIMEOUT;
        let mut outcome = StepOutcome::NoEffect(format!("node {node} logged no shifted timestamp"));
        while outcome != StepOutcome::Happened && Instant::now() < deadline {
            // Sending garbage to the peer port makes the node log a timestamped line.
            if let Some(peer) = peer
                && let Ok(mut probe) = TcpStream::connect(peer).await
            {
                probe.write_all(&[0xff; 64]).await.ok();
            }
            sleep(POLL_INTERVAL).await;
            let line = self.cluster.lock().await.last_line(node);
            if line.is_some_and(|line| is_skewed(&line, SystemTime::now())) {
                outcome = StepOutcome::Happened;
            }
        }
        clock.set(0).map_err(self.disks.control_error())?;
        Ok(outcome)
    }
}

/// Returns whether the timestamp at the start of a log line is far from `now`.
fn is_skewed(line: &str, now: SystemTime) -> bool {
    let Some(written) = seconds_of_day(line) else {
        return false;
    };
    let now = now
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let now = now.as_secs() % DAY;
    let apart = written.abs_diff(now);
    CLOCK_SKEW_MIN.as_secs() < apart.min(DAY - apart)
}

const DAY: u64 = 24 * 60 * 60;

/// Parses the time of day from a line such as `2026-11-30T19:37:33.043268Z …`.
fn seconds_of_day(line: &str) -> Option<u64> {
    let (_date, rest) = line.split_once('T')?;
    let mut parts = rest.get(..8)?.split(':').map(str::parse::<u64>);
    let hours = parts.next()?.ok()?;
    let minutes = parts.next()?.ok()?;
    Some((hours * 60 + minutes) * 60 + parts.next()?.ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_skewed_timestamps_across_midnight() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(20_000 * DAY + seconds);

        assert!(!is_skewed("2026-11-30T10:00:00.1Z  INFO", at(36_010)));
        assert!(is_skewed("2026-11-30T11:00:00.1Z  INFO", at(36_010)));
        assert!(is_skewed("2026-11-30T09:00:00.1Z  INFO", at(36_010)));
        assert!(!is_skewed("2026-11-30T23:59:59.1Z  INFO", at(5)));
        assert!(is_skewed("2026-11-30T23:00:00.1Z  INFO", at(5)));
        assert!(!is_skewed("highwater: no timestamp", at(5)));
    }

    #[test]
    fn environment_has_needed_libraries_and_per_node_files() {
        let disks = |faults: Option<&str>, faketime: Option<&str>| FaultLibraries {
            directory: "/d".into(),
            faults: faults.map(PathBuf::from),
            faketime: faketime.map(PathBuf::from),
        };
        assert!(disks(None, None).environment("node-1").is_empty());

        let environment = disks(Some("/f.so"), Some("/t.so")).environment("node-1");

        let value = |name: &str| {
            let found = environment.iter().find(|(key, _)| key == name);
            found.and_then(|(_, value)| value.to_str())
        };
        assert_eq!(value("LD_PRELOAD"), Some("/f.so:/t.so"));
        assert_eq!(value("FAULTS_CONTROL"), Some("/d/node-1.fault"));
        assert_eq!(value("FAKETIME_TIMESTAMP_FILE"), Some("/d/node-1.clock"));
        assert_eq!(value("DONT_FAKE_MONOTONIC"), Some("1"));
    }
}
