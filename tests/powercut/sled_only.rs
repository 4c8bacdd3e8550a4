//! Tests sled alone against the sync rules whose violation cannot be simulated in a node's trace.
//!
//! Omitting an fsync from a trace cannot show what a program would have written under different
//! rules: larger groups (rule 1), larger values (rule 2), or a leftover file that the next start
//! does not remove (rule 4). Instead, a child process of this test binary writes to sled while
//! breaking one rule, and is recorded like a node. Another child process opens each image.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, getpid, kill_process};

use crate::history::now_ns;
use crate::node::{KILL_BETWEEN_EFFECTS, Recorder};
use crate::omission::DATA;
use crate::replay::Verdict;
use crate::trace::Trace;

/// Smaller than the store's segments, so that a short trace spans many.
const SEGMENT_BYTES: usize = 512 * 1024;
/// sled's overhead per key, as the store estimates it.
const RECORD_BYTES: usize = 72;
/// The bytes written to sled per batch and flush.
const GROUP_BYTES: usize = SEGMENT_BYTES / 32;
/// The bytes of records to keep. Older records are removed, so that sled reuses their segments.
const KEPT_BYTES: usize = 2 * SEGMENT_BYTES;
/// The numbers of keys that are overwritten constantly and of keys that are written once. The
/// latter leave live data in old segments that sled wants to reuse.
const MARKS: u64 = 100;
const COLD: u64 = 200;
const COLD_BYTES: usize = 500;
const RUNS: usize = 3;
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

const WORK: &str = "HIGHWATER_TEST_SLED_WORK";
const CHECK: &str = "HIGHWATER_TEST_SLED_CHECK";
const BROKEN: &str = "HIGHWATER_TEST_SLED_BROKEN";

/// The sync rule to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BrokenRule {
    None,
    /// Rule 1: the changes between two fsyncs are small compared with a segment.
    Changes,
    /// Rule 2: no value is large enough for sled to store it in a separate file.
    Values,
    /// Rule 4: startup removes unfinished files of an earlier run.
    Unfinished,
}

impl BrokenRule {
    const ALL: [Self; 4] = [Self::None, Self::Changes, Self::Values, Self::Unfinished];

    /// Returns the maximum number of bytes written between two fsyncs.
    fn changes_bytes(self) -> usize {
        match self {
            Self::Changes => 4 * SEGMENT_BYTES,
            Self::Values => SEGMENT_BYTES / 2,
            Self::None | Self::Unfinished => GROUP_BYTES,
        }
    }

    fn value_bytes(self, index: u64) -> usize {
        let small = 200 + usize::try_from(index * 37 % 5000).unwrap();
        match self {
            Self::Values => small + SEGMENT_BYTES / 4,
            _ => small,
        }
    }

    fn written_bytes(self) -> usize {
        match self {
            Self::Changes => 24 * SEGMENT_BYTES,
            _ => 6 * SEGMENT_BYTES,
        }
    }

    fn value(self, index: u64) -> Vec<u8> {
        let bytes = index.to_le_bytes();
        let all = bytes.iter().cycle().take(self.value_bytes(index));
        all.copied().collect()
    }
}

/// The trace of a child process and the records it acknowledged.
#[derive(Debug)]
pub(crate) struct SledRecording {
    pub(crate) trace: Trace,
    notes: Notes,
}

impl SledRecording {
    /// Records a child process that breaks the given rule.
    pub(crate) fn record(scratch: &Path, broken: BrokenRule) -> Self {
        let root = scratch.join("root");
        fs::create_dir(&root).unwrap();
        let recorder = Recorder::build(scratch);
        let notes = scratch.join("notes");
        for _ in 0..RUNS {
            let status = process(broken)
                .env(WORK, &root)
                .env("HIGHWATER_TEST_SLED_NOTES", &notes)
                .envs(recorder.environment(&root))
                .output()
                .unwrap();
            let stderr = String::from_utf8_lossy(&status.stderr);
            assert!(
                status.status.code().is_none(),
                "the child ran no test, or exited before it was killed: {stderr}"
            );
        }
        Self {
            trace: recorder.trace(&root),
            notes: Notes::read(&notes),
        }
    }

    /// Returns the records that must survive a power cut at `at_ns`, or `None` if the store did not
    /// exist yet.
    pub(crate) fn expected_at(&self, at_ns: u64) -> Option<Range<u64>> {
        self.notes.expected_at(at_ns)
    }
}

/// The process's acknowledgments in order: a time, and the range of records that is durable from
/// then on.
#[derive(Debug)]
struct Notes(Vec<(u64, Range<u64>)>);

impl Notes {
    fn read(path: &Path) -> Self {
        let text = fs::read_to_string(path).unwrap();
        let note = |line: &str| {
            let numbers: Vec<u64> = line.split(' ').map(|word| word.parse().unwrap()).collect();
            (numbers[0], numbers[1]..numbers[2])
        };
        Self(text.lines().map(note).collect())
    }

    fn expected_at(&self, at_ns: u64) -> Option<Range<u64>> {
        let noted = self.0.iter().rev().find(|(noted_ns, _)| *noted_ns < at_ns);
        noted.map(|(_, owed)| owed.clone())
    }
}

/// Opens an image in a child process and checks that it holds the expected records.
pub(crate) async fn check_recovery(
    root: PathBuf,
    broken: BrokenRule,
    owed: Option<Range<u64>>,
) -> Verdict {
    let Some(owed) = owed else {
        return Verdict::Recovered;
    };
    let opened = tokio::task::spawn_blocking(move || open_in_child(&root, broken));
    let found = match opened.await.unwrap() {
        Ok(found) => found,
        Err(verdict) => return verdict,
    };
    let has_all = found.records.start <= owed.start && owed.end <= found.records.end;
    let has_marks = owed.end <= found.marks_end;
    if (has_all && has_marks) || owed.is_empty() {
        Verdict::Recovered
    } else {
        Verdict::WrongState(format!("found {found:?}, expected {owed:?}"))
    }
}

/// The contents of a recovered store.
#[derive(Debug, PartialEq, Eq)]
struct StoreContents {
    records: Range<u64>,
    /// The marks of all records below this index exist.
    marks_end: u64,
}

impl StoreContents {
    fn write(&self, path: &Path) {
        let Range { start, end } = self.records;
        fs::write(path, format!("found {start} {end} {}", self.marks_end)).unwrap();
    }

    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.strip_prefix("found ")?.split(' ').map(str::parse);
        let mut next = || numbers.next()?.ok();
        Some(Self {
            records: next()?..next()?,
            marks_end: next()?,
        })
    }
}

fn open_in_child(root: &Path, broken: BrokenRule) -> Result<StoreContents, Verdict> {
    let out = root.with_extension("out");
    let err = root.with_extension("err");
    let mut child = process(broken)
        .env(CHECK, root)
        .stdout(Stdio::null())
        .env("HIGHWATER_TEST_SLED_FOUND", &out)
        .stderr(File::create(&err).unwrap())
        .spawn()
        .unwrap();
    let deadline = Instant::now() + OPEN_TIMEOUT;
    let status = wait_for_exit(&mut child, deadline);
    let output = fs::read_to_string(err).unwrap();
    let Some(status) = status else {
        return Err(Verdict::Hung(output));
    };
    let Ok(found) = fs::read_to_string(out) else {
        // Some callers expect a crash, so a filter that matches no test must not look like one.
        assert!(!status.success(), "the child ran no test");
        return Err(Verdict::Crashed(format!("{status}: {output}")));
    };
    StoreContents::parse(&found).ok_or(Verdict::Refused(found))
}

fn wait_for_exit(
    child: &mut std::process::Child,
    deadline: Instant,
) -> Option<std::process::ExitStatus> {
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return Some(status);
        }
        if deadline < Instant::now() {
            child.kill().unwrap();
            child.wait().unwrap();
            return None;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns a command that runs `child_process_entry_point` in this test binary.
fn process(broken: BrokenRule) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", "sled_only::child_process_entry_point"])
        .arg("--nocapture")
        .env("RUST_BACKTRACE", "0")
        .env(BROKEN, format!("{broken:?}"));
    command
}

/// The entry point of the child processes, which either write to sled or open an image. It does
/// nothing when run as a normal test.
#[test]
fn child_process_entry_point() {
    let Ok(broken) = std::env::var(BROKEN) else {
        return;
    };
    let mut all = BrokenRule::ALL.into_iter();
    let broken = all.find(|one| format!("{one:?}") == broken).unwrap();
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    if let Some(root) = variable(WORK) {
        let notes = variable("HIGHWATER_TEST_SLED_NOTES").unwrap();
        work(&root.join(DATA), broken, &notes);
        kill_process(getpid(), KILL_BETWEEN_EFFECTS).unwrap();
        // Fall back to SIGKILL in case the recorder has not killed the process yet.
        kill_process(getpid(), Signal::KILL).unwrap();
    }
    if let Some(root) = variable(CHECK) {
        let out = variable("HIGHWATER_TEST_SLED_FOUND").unwrap();
        match Store::open(&root.join(DATA), broken).and_then(|store| store.contents(broken)) {
            Ok(found) => found.write(&out),
            Err(error) => fs::write(out, error.to_string()).unwrap(),
        }
    }
}

struct Store {
    db: sled::Db,
    log: sled::Tree,
    marks: sled::Tree,
    cold: sled::Tree,
    file: File,
}

impl Store {
    /// Opens sled the way the node's store does.
    fn open(path: &Path, broken: BrokenRule) -> sled::Result<Self> {
        if path.exists() && broken != BrokenRule::Unfinished {
            remove_unfinished(path);
        }
        let db = sled::Config::new()
            .path(path)
            .segment_size(SEGMENT_BYTES)
            .flush_every_ms(None)
            .open()?;
        let store = Self {
            log: db.open_tree("log")?,
            marks: db.open_tree("marks")?,
            cold: db.open_tree("cold")?,
            file: File::open(path.join("db"))?,
            db,
        };
        store.db.flush()?;
        for name in ["db", "conf", "blobs"] {
            sync(&path.join(name));
        }
        sync(path);
        sync(path.parent().unwrap());
        Ok(store)
    }

    /// Flushes sled and makes the flushed data durable.
    fn sync(&self) {
        self.db.flush().unwrap();
        self.file.sync_data().unwrap();
    }

    /// Reads the store's contents. Panics if a record is corrupt or the log has a hole.
    fn contents(&self, broken: BrokenRule) -> sled::Result<StoreContents> {
        let mut records: Option<Range<u64>> = None;
        for record in &self.log {
            let (key, value) = record?;
            let index = number(&key);
            let start = records.map_or(index, |records| {
                assert_eq!(records.end, index, "a hole in the log");
                records.start
            });
            assert!(
                value == broken.value(index),
                "record {index} has the wrong value"
            );
            records = Some(start..index + 1);
        }
        let records = records.unwrap_or_default();
        let mut marks_end = u64::MAX;
        for key in 0..MARKS {
            let mark = self.marks.get(key.to_be_bytes())?;
            marks_end = marks_end.min(mark.map_or(key, |mark| number(&mark) + MARKS));
        }
        if records.end > 0 {
            let cold = self.cold.iter().collect::<sled::Result<Vec<_>>>()?;
            assert_eq!(cold.len() as u64, COLD, "cold keys");
        }
        Ok(StoreContents { records, marks_end })
    }
}

fn number(bytes: &sled::IVec) -> u64 {
    u64::from_be_bytes(bytes.as_ref().try_into().unwrap())
}

fn sync(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

fn remove_unfinished(path: &Path) {
    for entry in fs::read_dir(path).unwrap() {
        let found = entry.unwrap().path();
        if found
            .extension()
            .is_some_and(|extension| extension == "generating")
        {
            fs::remove_file(found).unwrap();
        }
    }
    sync(path);
}

/// Appends groups of records, each record with a mark, and removes the oldest records.
fn work(path: &Path, broken: BrokenRule, notes: &Path) {
    let mut worker = Worker::start(Store::open(path, broken).unwrap(), broken, notes);
    let mut written = 0;
    while written < broken.written_bytes() {
        written += worker.append();
        worker.remove();
    }
}

struct Worker {
    store: Store,
    broken: BrokenRule,
    notes: File,
    there: Range<u64>,
    /// The end of the durable records.
    durable_end: u64,
    /// The end of the records that sled has flushed.
    flushed_end: u64,
    /// The total size of the current records.
    kept: usize,
    /// The bytes changed since the last fsync.
    unsynced: usize,
}

impl Worker {
    fn start(store: Store, broken: BrokenRule, notes: &Path) -> Self {
        let there = store.contents(broken).unwrap().records;
        let mut worker = Self {
            notes: OpenOptions::new()
                .create(true)
                .append(true)
                .open(notes)
                .unwrap(),
            kept: there.clone().map(|index| size(broken, index)).sum(),
            durable_end: there.end,
            flushed_end: there.end,
            unsynced: 0,
            store,
            broken,
            there,
        };
        for key in worker.store.cold.len() as u64..COLD {
            let cold = &worker.store.cold;
            cold.insert(key.to_be_bytes(), vec![7; COLD_BYTES]).unwrap();
            worker.store.sync();
        }
        worker.note();
        worker
    }

    /// Appends a group and returns its size.
    fn append(&mut self) -> usize {
        let mut log = sled::Batch::default();
        let mut marks = sled::Batch::default();
        let mut bytes = 0;
        while bytes == 0 || bytes + size(self.broken, self.there.end) <= GROUP_BYTES {
            let index = self.there.end;
            log.insert(&index.to_be_bytes(), self.broken.value(index));
            marks.insert(&(index % MARKS).to_be_bytes(), &index.to_be_bytes());
            bytes += size(self.broken, index);
            self.there.end += 1;
        }
        self.sync_if_needed(bytes);
        self.store.log.apply_batch(log).unwrap();
        self.store.marks.apply_batch(marks).unwrap();
        self.flush(bytes);
        self.kept += bytes;
        bytes
    }

    /// Removes the oldest records, one group at a time, until the size limit is met.
    fn remove(&mut self) {
        while self.kept > KEPT_BYTES {
            let mut log = sled::Batch::default();
            let mut bytes = 0;
            while bytes == 0 || bytes + size(self.broken, self.there.start) <= GROUP_BYTES {
                log.remove(&self.there.start.to_be_bytes());
                bytes += size(self.broken, self.there.start);
                self.there.start += 1;
            }
            self.sync_if_needed(bytes);
            // From this point on the records may be missing.
            self.note();
            self.store.log.apply_batch(log).unwrap();
            self.flush(bytes);
            self.kept -= bytes;
        }
    }

    /// Syncs first if `bytes` more would exceed the limit on unsynced changes.
    fn sync_if_needed(&mut self, bytes: usize) {
        if self.broken.changes_bytes() < self.unsynced + bytes {
            self.store.sync();
            self.unsynced = 0;
            self.durable_end = self.flushed_end;
            self.note();
        }
    }

    /// Flushes sled without an fsync. sled treats this as a barrier after which it may reuse
    /// segments.
    fn flush(&mut self, bytes: usize) {
        self.store.db.flush().unwrap();
        self.unsynced += bytes;
        self.flushed_end = self.there.end;
    }

    fn note(&mut self) {
        let (start, end) = (self.there.start, self.durable_end);
        writeln!(self.notes, "{} {start} {end}", now_ns()).unwrap();
    }
}

fn size(broken: BrokenRule, index: u64) -> usize {
    2 * RECORD_BYTES + broken.value_bytes(index)
}
