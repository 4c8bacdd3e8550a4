//! Corrupts the data directory of a stopped node. Each call damages one location: some bits of one
//! page, or the tail of the database.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

/// The file that holds most of a node's durable state.
const DATABASE: &str = "sled/db";
/// Files that hold no node state, so corrupting them would test nothing.
const STATELESS_FILES: [&str; 2] = ["ballast", "ready.json"];
const PAGE: usize = 4_096;
const FLIPS_MAX: u64 = 8;
const TORN_BYTES_MAX: usize = 16 * 1024;

/// Copies a directory recursively. Fails if `to` exists.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// Flips a few bits in one non-empty page of a random file. Returns the file and the number of
/// flips.
pub(super) fn flip_bits(directory: &Path, seed: u64) -> io::Result<(PathBuf, u64)> {
    let mut rng = StdRng::seed_from_u64(seed);
    let path = pick_file(directory, &mut rng)?;
    let mut bytes = fs::read(&path)?;
    let used: Vec<usize> = used_bytes(&bytes).collect();
    let around = used.choose(&mut rng).copied().unwrap_or(0) / PAGE * PAGE;
    let page: Vec<usize> = used
        .into_iter()
        .filter(|at| at / PAGE * PAGE == around)
        .collect();
    let flips = rng.random_range(1..=FLIPS_MAX);
    for _ in 0..flips {
        let at = page.choose(&mut rng).copied().unwrap_or(0);
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << rng.random_range(0..8);
        }
    }
    fs::write(&path, bytes)?;
    Ok((path, flips))
}

/// Truncates or zeroes the tail of the database. Returns the length of the lost tail, not counting
/// trailing zeros.
pub(super) fn tear_tail(directory: &Path, seed: u64) -> io::Result<usize> {
    let mut rng = StdRng::seed_from_u64(seed);
    let path = directory.join(DATABASE);
    let bytes = fs::read(&path)?;
    let end = used_bytes(&bytes).last().map_or(0, |at| at + 1);
    let torn = rng.random_range(1..=TORN_BYTES_MAX).min(end);
    let file = File::options().write(true).open(&path)?;
    let from = u64::try_from(end - torn).map_err(io::Error::other)?;
    if rng.random() {
        file.set_len(from)?;
    } else {
        file.write_all_at(&vec![0; torn], from)?;
    }
    Ok(torn)
}

fn used_bytes(bytes: &[u8]) -> impl Iterator<Item = usize> {
    let used = bytes.iter().enumerate().filter(|(_, byte)| **byte != 0);
    used.map(|(at, _)| at)
}

/// Picks the database half of the time, and otherwise any non-empty file that holds state.
fn pick_file(directory: &Path, rng: &mut StdRng) -> io::Result<PathBuf> {
    if rng.random() {
        return Ok(directory.join(DATABASE));
    }
    let mut found = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                open.push(path);
            } else if path.metadata()?.len() > 0
                && !STATELESS_FILES.iter().any(|name| path.ends_with(name))
            {
                found.push(path);
            }
        }
    }
    // Directory order is arbitrary. Sort, so that the seed alone determines the choice.
    found.sort();
    found
        .choose(rng)
        .cloned()
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a directory laid out like a node's data directory.
    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("sled")).unwrap();
        let mut database = vec![1; 3 * PAGE];
        database.extend([0; PAGE]);
        fs::write(directory.path().join(DATABASE), database).unwrap();
        for name in ["identity", "ballast", "ready.json"] {
            fs::write(directory.path().join(name), [7; 50]).unwrap();
        }
        directory
    }

    #[test]
    fn flip_bits_is_deterministic_and_hits_one_page_of_a_state_file() {
        let mut files = std::collections::BTreeSet::new();
        for seed in 0..20 {
            let one = directory();
            let other = directory();

            let (path, _) = flip_bits(one.path(), seed).unwrap();
            flip_bits(other.path(), seed).unwrap();

            let file = path.strip_prefix(one.path()).unwrap().to_owned();
            let flipped = fs::read(&path).unwrap();
            assert_eq!(flipped, fs::read(other.path().join(&file)).unwrap());
            let before = fs::read(directory().path().join(&file)).unwrap();
            let differ = before.iter().zip(&flipped).enumerate();
            let differ = differ.filter(|(_, (one, other))| one != other);
            let pages: std::collections::BTreeSet<usize> =
                differ.map(|(at, _)| at / PAGE).collect();
            // Two flips of the same bit cancel out, so no page may differ at all.
            assert!(pages.len() <= 1, "{pages:?}");
            files.insert(file);
        }
        assert_eq!(files.len(), 2, "{files:?}");
    }

    #[test]
    fn tear_tail_removes_last_used_bytes() {
        for seed in 0..10 {
            let directory = directory();

            let torn = tear_tail(directory.path(), seed).unwrap();

            let bytes = fs::read(directory.path().join(DATABASE)).unwrap();
            let used = used_bytes(&bytes).last().map_or(0, |at| at + 1);
            assert_eq!(used, 3 * PAGE - torn);
        }
    }

    #[test]
    fn copy_preserves_contents_and_rejects_existing_target() {
        let from = directory();
        let to = tempfile::tempdir().unwrap();
        let to = to.path().join("copy");

        copy(from.path(), &to).unwrap();

        let original = fs::read(from.path().join(DATABASE));
        let copied = fs::read(to.join(DATABASE));
        assert_eq!(original.unwrap(), copied.unwrap());
        assert!(copy(from.path(), &to).is_err());
    }
}
