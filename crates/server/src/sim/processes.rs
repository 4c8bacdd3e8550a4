//! Runs each seed in a child process whose randomness is derived from that seed.

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::faults::Fault;
use super::run::Run;
use super::{copies, minority};
use crate::injected_bugs::{Bug, INJECTED_BUG_VARIABLE};

/// The variable that names the directory for a child's results.
const OUTPUT_DIR: &str = "HIGHWATER_TEST_SIM_OUTPUT";
const SEED: &str = "HIGHWATER_TEST_SIM_SEED";

/// The result of a test that ran in a child process.
#[derive(Debug)]
pub(super) struct Outcome {
    /// Whether the test passed without a panic. On a simulated machine a panic stops only its task,
    /// whereas a real node would exit.
    pub(super) success: bool,
    /// The child's standard error, which explains a failure.
    pub(super) stderr: String,
}

impl Outcome {
    /// Returns the failure reason in one line.
    pub(super) fn reason(&self) -> &str {
        let mut lines = self.stderr.lines();
        // The panic message follows this line.
        lines.find(|line| line.contains("panicked at"));
        let reason = lines.find(|line| !line.starts_with("seed ") || !line.ends_with(':'));
        reason.unwrap_or("no panic message")
    }
}

/// The result of running one seed.
#[derive(Debug)]
pub(super) struct SeedResult {
    pub(super) seed: u64,
    pub(super) outcome: Outcome,
    pub(super) stats: RunStats,
    pub(super) trace: String,
}

/// The statistics of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct RunStats {
    pub(super) grants: usize,
    pub(super) requests: usize,
    pub(super) has_pipelined: bool,
    /// The longest time without a grant while a minority had faults.
    pub(super) longest_pause: Option<Duration>,
    pub(super) happened: BTreeMap<String, u64>,
}

/// Parses the variable `HIGHWATER_TEST_SIM_{name}`, if it is set.
pub(super) fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(format!("HIGHWATER_TEST_SIM_{name}")).ok()?;
    Some(text.parse().unwrap())
}

/// Writes the run's trace and statistics for the parent process, if there is one.
pub(super) fn write_results(run: &Run) {
    let Ok(directory) = std::env::var(OUTPUT_DIR) else {
        return;
    };
    let happened = run
        .happened
        .iter()
        .map(|(kind, count)| ((*kind).to_owned(), *count));
    let stats = RunStats {
        grants: run.seen.lines.iter().filter(|line| line.is_grant()).count(),
        requests: run.seen.lines.len(),
        has_pipelined: run.seen.has_pipelined,
        longest_pause: (run.seen.minority.as_ref()).map(|outcome| outcome.longest_pause),
        happened: happened.collect(),
    };
    fs::write(
        Path::new(&directory).join("trace"),
        run.seen.trace.join("\n"),
    )
    .unwrap();
    fs::write(
        Path::new(&directory).join("stats"),
        serde_json::to_string(&stats).unwrap(),
    )
    .unwrap();
}

/// Runs one seed, with an optional injected bug.
pub(super) fn run_seed(seed: u64, bug: Option<Bug>) -> SeedResult {
    let directory = tempfile::tempdir().unwrap();
    let mut command = command("sim::one_seed_holds", bug);
    command
        .env("LD_PRELOAD", library(directory.path()))
        .env(SEED, seed.to_string())
        .env(OUTPUT_DIR, directory.path());
    let outcome = run_in(&mut command);
    let read = |name| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
    SeedResult {
        seed,
        outcome,
        stats: serde_json::from_str(&read("stats")).unwrap_or_default(),
        trace: read("trace"),
    }
}

/// Runs one job per CPU at a time, and returns the results in the order of the jobs.
pub(super) fn in_parallel<T: Sync, R: Send>(jobs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let left = Mutex::new(jobs.iter().enumerate());
    let next = || left.lock().unwrap().next();
    let results = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                while let Some((position, job)) = next() {
                    let result = run(job);
                    results.lock().unwrap().insert(position, result);
                }
            });
        }
    });
    results.into_inner().unwrap().into_values().collect()
}

/// Runs another test of this binary in a child process, with an injected bug.
pub(super) fn run_test(test: &str, bug: Bug) -> Outcome {
    run_in(&mut command(test, Some(bug)))
}

/// Runs the calling test again in a child process with seeded randomness, which executes `body`.
///
/// `enter_own_process_under` is not enough here. It does not read the child's standard error, so it
/// would pass a test in which a task of a simulated node has panicked.
pub(super) fn run_seeded(body: impl FnOnce()) {
    const CHILD: &str = "HIGHWATER_TEST_SIM_CHILD";
    if std::env::var_os(CHILD).is_some() {
        return body();
    }
    let directory = tempfile::tempdir().unwrap();
    // The test harness names a test's thread after the test.
    let bug = Bug::ALL.into_iter().find(|bug| bug.is_injected());
    let mut command = command(thread::current().name().unwrap(), bug);
    command
        .env("LD_PRELOAD", library(directory.path()))
        .env(SEED, "1")
        .env(CHILD, "1");
    let Outcome { success, stderr } = run_in(&mut command);
    assert!(success, "{stderr}");
}

fn command(test: &str, bug: Option<Bug>) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--include-ignored", "--nocapture"]);
    match bug {
        Some(bug) => command.env(INJECTED_BUG_VARIABLE, bug.name()),
        None => command.env_remove(INJECTED_BUG_VARIABLE),
    };
    command
}

fn run_in(command: &mut Command) -> Outcome {
    let output = command.output().unwrap();
    // A name that matches no test runs nothing and succeeds.
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        stdout.contains("running 1 test\n"),
        "{command:?} ran no test: {output:?}"
    );
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Outcome {
        success: output.status.success() && !stderr.contains("panicked at"),
        stderr,
    }
}

fn library(directory: &Path) -> PathBuf {
    let library = directory.join("seeded.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sim/seeded.c");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .arg(&library)
        .arg(source)
        .status();
    assert!(built.unwrap().success(), "cc cannot build {source}");
    library
}

/// This many seeds are expected to cover every kind of fault.
const SEEDS_OF_ALL_KINDS: usize = 50;

/// This many consecutive seeds include 3 whose network is slow enough for entries to overlap.
const SEEDS_OF_ALL_NETWORKS: usize = 8;

/// Prints the totals of these runs. Given enough seeds, asserts that every kind of fault occurred
/// and that entries overlapped, so that coverage is not overstated.
pub(super) fn tally(ended: &[SeedResult]) {
    let happened = |kind: &str| -> u64 {
        let counts = ended
            .iter()
            .filter_map(|ended| ended.stats.happened.get(kind));
        counts.sum()
    };
    let kinds = || {
        Fault::KINDS
            .iter()
            .chain(&minority::KINDS)
            .chain(&copies::KINDS)
    };
    let missing: Vec<_> = kinds().filter(|kind| happened(kind) == 0).collect();
    let grants: usize = ended.iter().map(|ended| ended.stats.grants).sum();
    let requests: usize = ended.iter().map(|ended| ended.stats.requests).sum();
    let counts: Vec<String> = kinds()
        .map(|kind| format!("{kind}: {}", happened(kind)))
        .collect();
    println!(
        "{} seeds, {grants} grants of {requests} requests; {}",
        ended.len(),
        counts.join(", ")
    );
    let pauses = ended
        .iter()
        .filter_map(|ended| Some((ended.stats.longest_pause?, ended.seed)));
    if let Some((pause, seed)) = pauses.max() {
        println!("the longest pause of a working majority was {pause:?}, in seed {seed}");
    }
    let pipelined = ended.iter().filter(|ended| ended.stats.has_pipelined);
    let pipelined = pipelined.count();
    println!("{pipelined} seeds had several entries in flight");
    let is_covered = ended.len() < SEEDS_OF_ALL_NETWORKS || pipelined > 0;
    assert!(is_covered, "no seed had several entries in flight");
    let are_few = ended.len() < SEEDS_OF_ALL_KINDS;
    assert!(
        are_few || missing.is_empty(),
        "no seed injected {missing:?}"
    );
}
