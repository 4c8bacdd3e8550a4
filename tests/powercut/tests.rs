//! Tests recovery after power cuts, for a node, for a cluster, and for sled alone under the sync
//! rules.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::cluster::RecordedCluster;
use crate::cuts::cuts;
use crate::disk::{Disk, FileSystem};
use crate::history::History;
use crate::image::{Image, Loss};
use crate::node::{NodeRun, Recording, StopMode};
use crate::omission::Omission;
use crate::recovery_check::check_recovery;
use crate::replay::{Replay, Tally, Verdict, scratch};
use crate::sled_only::{self, BrokenRule, SledRecording};

/// The default number of power cuts. `HIGHWATER_TEST_POWER_CUTS` overrides it.
const POWER_CUTS: usize = 50;
/// The default number of whole-cluster power cuts. `HIGHWATER_TEST_CLUSTER_POWER_CUTS` overrides
/// it.
const CLUSTER_POWER_CUTS: usize = 5;
/// The number of power cuts from which a longer recording is used.
const POWER_CUTS_MANY: usize = 500;
/// An injected bug must be detected within this many power cuts.
const POWER_CUTS_TO_DETECT: usize = 600;
/// Power cuts per batch. Each batch covers both file system models.
const POWER_CUTS_PER_BATCH: usize = 10;

fn power_cuts() -> usize {
    asked("POWER_CUTS").unwrap_or(POWER_CUTS)
}

fn asked(name: &str) -> Option<usize> {
    let asked = std::env::var(format!("HIGHWATER_TEST_{name}")).ok()?;
    Some(asked.parse().unwrap())
}

fn life(entries: u64, end: StopMode) -> NodeRun {
    NodeRun { entries, end }
}

/// Returns runs long enough to include a snapshot and a purge, which happen every 10,000 entries.
fn lives() -> Vec<NodeRun> {
    let (first, then) = if power_cuts() < POWER_CUTS_MANY {
        (10_200, 100)
    } else {
        (10_400, 10_300)
    };
    vec![
        life(first, StopMode::Kill),
        life(then, StopMode::Terminate),
        life(then, StopMode::Kill),
        life(50, StopMode::Kill),
    ]
}

/// Returns a generator with a fresh seed, or that of `HIGHWATER_TEST_SEED`. Prints the seed for
/// reproducing failures.
fn seeded() -> StdRng {
    let seed = std::env::var("HIGHWATER_TEST_SEED");
    let seed = seed.map_or_else(|_| rand::random(), |text| text.parse().unwrap());
    println!("HIGHWATER_TEST_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// A node's recording and the directory for its images.
struct RecordedNode {
    recording: Recording,
    scratch: tempfile::TempDir,
}

impl RecordedNode {
    async fn record(lives: &[NodeRun]) -> Self {
        let scratch = scratch();
        let root = scratch.path().join("root");
        std::fs::create_dir(&root).unwrap();
        let recording = Recording::record(&root, History::default(), lives).await;
        Self { recording, scratch }
    }

    /// Cuts the power `wanted` times, split evenly between the file system models.
    async fn cut(&self, wanted: usize, omission: Omission, random: &mut StdRng) -> Tally {
        let replay = Replay {
            trace: &self.recording.trace,
            base: None,
            omission,
            scratch: self.scratch.path(),
        };
        let mut tally = Tally::default();
        for file_system in FileSystem::ALL {
            let cuts = cuts(replay.trace, wanted / FileSystem::ALL.len(), random);
            let checked = replay.run(file_system, &cuts, random, |root, at_ns| {
                let owed = self.recording.history.expected_at(at_ns);
                async move { check_recovery(&root, &owed).await }
            });
            tally.add(checked.await);
        }
        tally
    }
}

/// Asserts that every image recovered. Otherwise keeps the first faulty image for debugging.
fn assert_no_fault(tally: &Tally) {
    let faults: Vec<_> = tally.faults.iter().map(ToString::to_string).collect();
    println!("{} images, {} faults", tally.images, faults.len());
    if let Some(fault) = tally.faults.first() {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let kept = folder.keep().join("root");
        fault.image.write(&kept);
        panic!(
            "kept {}; all faults:\n{}",
            kept.display(),
            faults.join("\n")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replayed_trace_matches_the_real_directory() {
    for end in [StopMode::Kill, StopMode::Terminate] {
        let lives = [life(60, StopMode::Kill), life(40, end)];

        let recorded = RecordedNode::record(&lives).await;

        let trace = &recorded.recording.trace;
        let mut disk = Disk::new(trace, FileSystem::Journal, Omission::Nothing);
        disk.replay_until(trace.records.len());
        let output = Image::of(&disk, Loss::Nothing, &mut seeded());
        let real = Image::read(&recorded.scratch.path().join("root"));
        let differ = real.differences(&output);
        assert!(differ.is_empty(), "{end:?}: {differ:?}");
    }
}

/// The errors that indicate lost database writes.
const DATA_LOSS_ERRORS: [&str; 6] = [
    "sled is corrupt",
    "acknowledged log entries are missing",
    "purge marker moved backward",
    "the snapshot does not cover the purged log",
    "the log record at",
    "log records are missing before",
];
/// The errors that indicate that the node bootstrapped a new cluster.
const NEW_CLUSTER_ERRORS: [&str; 2] = ["the term did not increase", "404"];

/// Returns each omission with the errors that it may cause.
fn omission_symptoms() -> Vec<(Omission, Vec<&'static str>)> {
    vec![
        (Omission::Everything, vec![""]),
        (Omission::Database, DATA_LOSS_ERRORS.to_vec()),
        (
            Omission::Slots,
            vec![
                "superblock is corrupt",
                "acknowledged log entries are missing",
                "the snapshot does not cover the purged log",
                ".snapshot is missing",
                "wrong: ",
            ],
        ),
        (Omission::Configuration, vec!["sled is corrupt"]),
        (
            Omission::FirstOpening,
            [&DATA_LOSS_ERRORS[..], &["conf is missing", "db is missing"]].concat(),
        ),
        (Omission::LaterOpenings, DATA_LOSS_ERRORS.to_vec()),
        (Omission::Root, NEW_CLUSTER_ERRORS.to_vec()),
        (
            Omission::DataDirectory,
            [
                &NEW_CLUSTER_ERRORS[..],
                &[
                    "is missing",
                    "contains a vote or log entries",
                    "but the identity file has",
                ],
            ]
            .concat(),
        ),
        (Omission::SnapshotDirectory, vec![".snapshot is missing"]),
        (
            Omission::Replacement,
            vec![
                "identity is corrupt",
                "superblock is corrupt",
                ".snapshot is corrupt",
            ],
        ),
    ]
}

// A single-node cluster must keep what it acknowledged, and a crash must not leave a store that
// fails to open (spacejam/sled#1533, spacejam/sled#1527).
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_state_survives_power_cuts() {
    let recorded = RecordedNode::record(&lives()).await;
    let mut random = seeded();

    let tally = recorded
        .cut(power_cuts(), Omission::Nothing, &mut random)
        .await;
    assert_no_fault(&tally);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: run scripts/test-release"]
async fn every_fsync_is_needed_to_survive_power_cuts() {
    let recorded = RecordedNode::record(&lives()).await;
    let mut random = seeded();

    for (omission, expected) in omission_symptoms() {
        let mut tally = Tally::default();
        while !tally.has(Verdict::shows_loss) && tally.images < POWER_CUTS_TO_DETECT {
            tally.add(
                recorded
                    .cut(POWER_CUTS_PER_BATCH, omission, &mut random)
                    .await,
            );
        }
        let images = tally.images;
        println!("{omission:?} omitted: {} of {images}", tally.faults.len());
        for fault in &tally.faults {
            println!("  {fault}");
            let text = fault.verdict.to_string();
            let is_expected = expected.iter().any(|part| text.contains(part));
            assert!(is_expected, "{omission:?} omitted: {fault}");
        }
        assert!(
            tally.has(Verdict::shows_loss),
            "{omission:?} was omitted, but none of {images} images lost data"
        );
    }
}

// spacejam/sled#1533: the store must open even if a second crash interrupts recovery from the
// first.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_state_survives_power_cut_during_recovery() {
    let first = RecordedNode::record(&[life(300, StopMode::Kill), life(50, StopMode::Kill)]).await;
    let mut random = seeded();
    let images = (power_cuts() / 15).max(3);
    let mut tally = Tally::default();
    let trace = &first.recording.trace;

    for cut in cuts(trace, images, &mut random) {
        let file_system = FileSystem::ALL[random.random_range(0..FileSystem::ALL.len())];
        let mut disk = Disk::new(trace, file_system, Omission::Nothing);
        disk.replay_until(cut);
        let loss = Loss::ALL[random.random_range(0..Loss::ALL.len())];
        let image = Image::of(&disk, loss, &mut random);
        let scratch = scratch();
        let root = scratch.path().join("root");
        image.write(&root);
        let history = first.recording.history.known_at(trace.time_before(cut));
        let again = Recording::record(&root, history, &[life(20, StopMode::Kill)]).await;
        let replay = Replay {
            trace: &again.trace,
            base: Some(&image),
            omission: Omission::Nothing,
            scratch: scratch.path(),
        };
        let second = cuts(replay.trace, 8, &mut random);
        let checked = replay.run(file_system, &second, &mut random, |root, at_ns| {
            let owed = again.history.expected_at(at_ns);
            async move { check_recovery(&root, &owed).await }
        });
        tally.add(checked.await);
    }

    assert_no_fault(&tally);
}

// Every node must restart after all of them crashed together.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_state_survives_cluster_wide_power_cut() {
    let scratch = scratch();
    let mut cluster = RecordedCluster::record(scratch.path()).await;
    let mut random = seeded();

    let cuts = asked("CLUSTER_POWER_CUTS").unwrap_or(CLUSTER_POWER_CUTS);
    for number in 1..=cuts {
        let verdict = cluster.cut(Omission::Nothing, &mut random).await;

        if verdict != Verdict::Recovered {
            let kept = scratch.keep();
            panic!(
                "power cut {number}: {verdict}; files kept in {}",
                kept.display()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_wide_power_cut_loses_data_without_fsync() {
    let scratch = scratch();
    let mut cluster = RecordedCluster::record(scratch.path()).await;
    let mut random = seeded();

    for _ in 0..POWER_CUTS_TO_DETECT {
        let verdict = cluster.cut(Omission::Everything, &mut random).await;
        println!("{verdict}");
        if verdict.shows_loss() {
            return;
        }
    }
    panic!("{POWER_CUTS_TO_DETECT} power cuts lost no unsynced data");
}

/// Returns whether the result shows that sled lost data. The child process panics on a corrupt
/// record, so a crash counts too.
fn shows_sled_loss(verdict: &Verdict) -> bool {
    verdict.shows_loss() || matches!(verdict, Verdict::Crashed(_))
}

async fn cut_sled(broken: BrokenRule, wanted: usize, random: &mut StdRng) -> Tally {
    let scratch = scratch();
    let recording = SledRecording::record(scratch.path(), broken);
    let replay = Replay {
        trace: &recording.trace,
        base: None,
        omission: Omission::Nothing,
        scratch: scratch.path(),
    };
    let mut tally = Tally::default();
    while tally.images < wanted && (broken == BrokenRule::None || !tally.has(shows_sled_loss)) {
        for file_system in FileSystem::ALL {
            let cuts = cuts(replay.trace, POWER_CUTS_PER_BATCH, random);
            let checked = replay.run(file_system, &cuts, random, |root, at_ns| {
                sled_only::check_recovery(root, broken, recording.expected_at(at_ns))
            });
            tally.add(checked.await);
        }
    }
    tally
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "extends the power cuts of a node: run scripts/test-release"]
async fn sled_loses_data_only_if_a_sync_rule_is_broken() {
    let mut random = seeded();

    assert_no_fault(&cut_sled(BrokenRule::None, power_cuts(), &mut random).await);

    for broken in [
        BrokenRule::Changes,
        BrokenRule::Values,
        BrokenRule::Unfinished,
    ] {
        let tally = cut_sled(broken, POWER_CUTS_TO_DETECT, &mut random).await;
        println!(
            "{broken:?} broken: {} of {}",
            tally.faults.len(),
            tally.images
        );
        for fault in &tally.faults {
            println!("  {fault}");
        }
        assert!(
            tally.has(shows_sled_loss),
            "{broken:?} was injected, but no fault was found"
        );
    }
}
