//! Seeded random corruption of the files in a data directory.
//!
//! Both the store's own random corruption test and the integration test of the binary include this
//! file.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

const PAGE: usize = 4096;
const SECTOR: usize = 512;
/// The file that holds most of the data that a node must not lose.
const DATABASE: &str = "sled/db";

/// Returns the number of corruptions to test: `HIGHWATER_TEST_DAMAGES` if it is set, or else
/// `otherwise`.
pub(crate) fn corruption_count(otherwise: usize) -> usize {
    let configured = std::env::var("HIGHWATER_TEST_DAMAGES");
    configured.map_or(otherwise, |text| text.parse().unwrap())
}

/// Returns a generator with a random seed, and prints the seed. Set `HIGHWATER_TEST_SEED` to
/// reproduce a run.
pub(crate) fn seeded_rng() -> StdRng {
    let seed = std::env::var("HIGHWATER_TEST_SEED");
    let seed = seed.map_or_else(|_unset| rand::random(), |text| text.parse().unwrap());
    println!("HIGHWATER_TEST_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// A kind of corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CorruptionKind {
    FlippedBit,
    Truncated,
    ZeroedPage,
    ZeroedSector,
    Deleted,
}

impl CorruptionKind {
    const ALL: [Self; 5] = [
        Self::FlippedBit,
        Self::Truncated,
        Self::ZeroedPage,
        Self::ZeroedSector,
        Self::Deleted,
    ];
}

/// One corruption of one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Corruption {
    pub(crate) kind: CorruptionKind,
    /// The path relative to the data directory.
    pub(crate) file: PathBuf,
    /// The offset of the affected byte, or the new length for a truncation.
    pub(crate) at: usize,
    /// The bit to flip in that byte.
    pub(crate) bit: u8,
}

impl Corruption {
    /// Picks a random corruption that targets a non-zero byte if there is one.
    pub(crate) fn random(directory: &Path, random: &mut StdRng) -> Self {
        let kind = *CorruptionKind::ALL.choose(random).unwrap();
        let file = random_file(directory, kind, random);
        let path = directory.join(&file);
        let at = match kind {
            CorruptionKind::Deleted => 0,
            _ => random_nonzero_byte(&fs::read(path).unwrap(), random),
        };
        Self {
            kind,
            file,
            at,
            bit: random.random_range(0..8),
        }
    }

    /// Corrupts the file.
    pub(crate) fn apply(&self, directory: &Path) {
        let path = directory.join(&self.file);
        let zero = |size: usize| {
            let start = self.at / size * size;
            change(&path, start..start + size, |byte| *byte = 0);
        };
        match self.kind {
            CorruptionKind::FlippedBit => {
                change(&path, self.at..self.at + 1, |byte| *byte ^= 1 << self.bit);
            }
            CorruptionKind::ZeroedPage => zero(PAGE),
            CorruptionKind::ZeroedSector => zero(SECTOR),
            CorruptionKind::Truncated => {
                let mut bytes = fs::read(&path).unwrap();
                bytes.truncate(self.at);
                fs::write(&path, bytes).unwrap();
            }
            CorruptionKind::Deleted if path.is_dir() => fs::remove_dir_all(path).unwrap(),
            CorruptionKind::Deleted => fs::remove_file(path).unwrap(),
        }
    }
}

fn change(path: &Path, range: Range<usize>, change: impl FnMut(&mut u8)) {
    let mut bytes = fs::read(path).unwrap();
    let end = range.end.min(bytes.len());
    bytes[range.start..end].iter_mut().for_each(change);
    fs::write(path, bytes).unwrap();
}

/// Picks the database half of the time, and otherwise any non-empty file. For a deletion, picks any
/// file or directory.
fn random_file(directory: &Path, kind: CorruptionKind, random: &mut StdRng) -> PathBuf {
    if kind != CorruptionKind::Deleted && random.random_bool(0.5) {
        return DATABASE.into();
    }
    let mut found = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                open.push(path.clone());
            }
            let has_bytes = path.is_file() && path.metadata().unwrap().len() > 0;
            if has_bytes || kind == CorruptionKind::Deleted {
                found.push(path.strip_prefix(directory).unwrap().to_owned());
            }
        }
    }
    // Sort, because the order of directory entries does not depend on the seed.
    found.sort();
    found.choose(random).unwrap().clone()
}

/// Picks a page that has a non-zero byte, then a non-zero byte in it. Returns 0 if all bytes are
/// zero.
fn random_nonzero_byte(bytes: &[u8], random: &mut StdRng) -> usize {
    let is_used = |page: &&[u8]| page.iter().any(|byte| *byte != 0);
    let pages = bytes.chunks(PAGE).enumerate();
    let used: Vec<_> = pages.filter(|(_, page)| is_used(page)).collect();
    let Some((number, page)) = used.choose(random) else {
        return 0;
    };
    let within: Vec<_> = (0..page.len()).filter(|at| page[*at] != 0).collect();
    number * PAGE + within.choose(random).unwrap()
}
