//! Cuts the power of all nodes of a cluster at the same instant, to test durability (I3).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use highwater::chaos::{ClusterSize, HarnessError, LocalCluster, Program};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::process::{Pid, kill_process};
use serde_json::Value;

use crate::cuts::cuts;
use crate::disk::{Disk, FileSystem};
use crate::history::History;
use crate::image::{Image, Loss};
use crate::node::{KILL_BETWEEN_EFFECTS, Recorder};
use crate::omission::Omission;
use crate::replay::Verdict;
use crate::support::timeouts::WAIT_TIMEOUT;
use crate::trace::{Event, Trace};
use crate::workers::Workers;

/// How long to wait for a leader without followers to append a pending request.
const APPEND_TIMEOUT: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of times the leader is killed and restarted.
const LEADERS_KILLED: u64 = 3;
/// The number of times the scenario is repeated if it has truncated no log.
const REPEATS_MAX: u64 = 3;
/// Log entries between two events of the scenario.
const ENTRIES: u64 = 60;

/// A recording of three nodes: each node's disk operations, and the responses that the workers
/// received.
#[derive(Debug)]
pub(crate) struct RecordedCluster {
    cluster: LocalCluster,
    /// The parent of the data directories, and the root of every trace.
    directory: PathBuf,
    traces: Vec<Trace>,
    history: History,
}

impl RecordedCluster {
    /// Records three nodes in an empty directory. Kills leaders under load so that logs are
    /// truncated, and finally kills all nodes.
    pub(crate) async fn record(scratch: &Path) -> Self {
        let directory = scratch.join("cluster");
        fs::create_dir(&directory).unwrap();
        let program = recorded_program(scratch, &directory);
        let mut cluster = LocalCluster::create(&directory, ClusterSize::Three, program).unwrap();
        cluster.start_all().unwrap();
        cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        let workers = Workers::start(&cluster.urls(), History::default(), 0);
        let mut repeats = 0..REPEATS_MAX;
        let traces = loop {
            for _ in 0..LEADERS_KILLED {
                workers.wait_until_grown(ENTRIES).await;
                let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();
                let mut followers = cluster.ids();
                followers.retain(|id| *id != leader);
                kill(&mut cluster, &followers).await;
                wait_for_an_append(&trace(scratch, leader)).await;
                kill(&mut cluster, &[leader]).await;
                cluster.start(&followers).unwrap();
                workers.wait_until_grown(ENTRIES).await;
                cluster.start(&[leader]).unwrap();
                cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
            }
            workers.wait_until_grown(ENTRIES).await;
            let all = cluster.ids();
            kill(&mut cluster, &all).await;
            let read = |id: u64| Trace::read(&trace(scratch, id), &directory);
            let traces: Vec<Trace> = all.into_iter().map(read).collect();
            // It depends on timing whether a killed leader has an entry that its followers lack.
            if traces.iter().any(truncates) {
                break traces;
            }
            assert!(repeats.next().is_some(), "no log was truncated");
            cluster.start_all().unwrap();
            cluster.all_ready(WAIT_TIMEOUT).await.unwrap();
        };
        let history = workers.stop().await;
        // Removing the library disables recording for later starts.
        fs::remove_file(scratch.join("recorder.so")).unwrap();
        Self {
            cluster,
            directory,
            traces,
            history,
        }
    }

    /// Cuts the power of all nodes at a random instant, restarts them from the resulting images,
    /// and checks the cluster. The fsyncs in `omission` are ignored.
    pub(crate) async fn cut(&mut self, omission: Omission, random: &mut StdRng) -> Verdict {
        let of_one = self.traces.choose(random).unwrap();
        let at_ns = of_one.time_before(cuts(of_one, 1, random)[0]);
        for (id, trace) in (1..).zip(&self.traces) {
            let file_system = *FileSystem::ALL.choose(random).unwrap();
            let loss = Loss::ALL[random.random_range(0..Loss::ALL.len())];
            let mut disk = Disk::new(trace, file_system, omission);
            disk.replay_until(trace.records.partition_point(|record| record.at_ns < at_ns));
            self.replace(id, &Image::of(&disk, loss, random));
        }
        self.cluster.start_all().unwrap();
        let verdict = match self.cluster.all_ready(WAIT_TIMEOUT).await {
            Err(error) if is_refusal(&error) => Verdict::Refused(error.to_string()),
            Err(error @ HarnessError::Died { .. }) => Verdict::Crashed(error.to_string()),
            Err(error) => Verdict::Hung(error.to_string()),
            Ok(()) => {
                let owed = self.history.expected_at(at_ns);
                let url = self.cluster.urls().choose(random).unwrap().clone();
                match owed.check(&url).await {
                    Ok(()) => Verdict::Recovered,
                    Err(wrong) => Verdict::WrongState(wrong),
                }
            }
        };
        let all = self.cluster.ids();
        self.cluster.kill(&all).await.unwrap();
        verdict
    }

    /// Replaces a node's data directory with an image.
    fn replace(&self, id: u64, image: &Image) {
        let data_dir = self.cluster.data_dir(id).unwrap();
        if data_dir.exists() {
            fs::remove_dir_all(data_dir).unwrap();
        }
        // Write two copies: an untouched one for debugging, and one for the node to start from.
        let left = self.directory.with_file_name(format!("left-{id}"));
        if left.exists() {
            fs::remove_dir_all(&left).unwrap();
        }
        image.write(&left);
        let made = self.directory.with_file_name("made");
        image.write(&made);
        let of_node = made.join(data_dir.file_name().unwrap());
        if of_node.exists() {
            fs::rename(of_node, data_dir).unwrap();
        }
        fs::remove_dir_all(made).unwrap();
    }
}

/// Returns whether a node exited with an error message, as opposed to a panic or a signal.
fn is_refusal(error: &HarnessError) -> bool {
    matches!(error, HarnessError::Died { status, last_line, .. }
        if status.code() == Some(1) && !last_line.contains("internal error"))
}

/// Returns a wrapper that runs the binary under the recorder while the recorder library exists.
/// Each node gets its own trace.
fn recorded_program(scratch: &Path, directory: &Path) -> Program {
    let recorder = Recorder::build(scratch);
    let library = recorder.library.display();
    let script = format!(
        "if [ -e {library} ]; then export LD_PRELOAD={library} RECORDER_ROOT={} RECORDER_TRACE={}$5; fi; exec '{}' \"$@\"",
        directory.display(),
        trace(scratch, "").display(),
        env!("CARGO_BIN_EXE_highwater")
    );
    Program {
        path: "/bin/sh".into(),
        // The arguments are `serve --cluster FILE --node N …`, so `$5` is the node id.
        arguments: ["-c", &script, "sh"].map(Into::into).to_vec(),
    }
}

fn trace(scratch: &Path, id: impl std::fmt::Display) -> PathBuf {
    scratch.join(format!("trace-{id}"))
}

/// Returns whether the trace contains a log truncation, which writes both superblock slots
/// consecutively. A snapshot does so too, but needs a longer log.
fn truncates(trace: &Trace) -> bool {
    let mut names = BTreeMap::new();
    let mut written = trace
        .records
        .iter()
        .filter_map(|record| match &record.event {
            Event::Open { inode, name } | Event::Create { inode, name } => {
                names.insert(*inode, name.clone());
                None
            }
            Event::Write { inode, .. } => Some(names[inode].ends_with("/superblock")),
            _ => None,
        });
    let mut before = false;
    written.any(|is_slot| std::mem::replace(&mut before, is_slot) && is_slot)
}

/// Kills nodes between two file operations, so that their traces are exact.
async fn kill(cluster: &mut LocalCluster, ids: &[u64]) {
    for id in ids {
        kill_process(process(cluster, *id), KILL_BETWEEN_EFFECTS).unwrap();
    }
    for id in ids {
        wait_until_killed(process(cluster, *id)).await;
    }
    cluster.kill(ids).await.unwrap();
}

fn process(cluster: &LocalCluster, id: u64) -> Pid {
    let ready = cluster.data_dir(id).unwrap().join("ready.json");
    let ready: Value = serde_json::from_slice(&fs::read(ready).unwrap()).unwrap();
    Pid::from_raw(ready["pid"].as_i64().unwrap().try_into().unwrap()).unwrap()
}

/// Waits briefly for the node's next disk operation. It may already have happened.
async fn wait_for_an_append(trace: &Path) {
    let length = || fs::metadata(trace).unwrap().len();
    let before = length();
    let deadline = Instant::now() + APPEND_TIMEOUT;
    while length() == before && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the process is a zombie.
async fn wait_until_killed(pid: Pid) {
    let status = format!("/proc/{}/stat", pid.as_raw_nonzero());
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !fs::read_to_string(&status)
        .unwrap_or_default()
        .contains(") Z ")
    {
        assert!(Instant::now() < deadline, "{pid:?} is still running");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
