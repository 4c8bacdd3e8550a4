//! Computes a file's length and checksum while it is read or written.

use std::io::{self, Read, Write};

/// The length and checksum of a byte stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digest {
    pub(crate) length: u64,
    /// The BLAKE3 hash.
    pub(crate) checksum: [u8; 32],
}

/// A reader or writer that counts and hashes the bytes passing through it.
#[derive(Debug)]
pub(crate) struct HashingStream<F> {
    file: F,
    hasher: blake3::Hasher,
    length: u64,
}

impl<F> HashingStream<F> {
    pub(crate) fn new(file: F) -> Self {
        Self {
            file,
            hasher: blake3::Hasher::new(),
            length: 0,
        }
    }

    /// Returns the digest of the bytes so far.
    pub(crate) fn digest(&self) -> Digest {
        Digest {
            length: self.length,
            checksum: self.hasher.finalize().into(),
        }
    }

    fn count(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.length += bytes.len() as u64;
    }
}

impl<F: Write> Write for HashingStream<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.count(bytes.get(..written).unwrap_or(bytes));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl<F: Read> Read for HashingStream<F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(bytes)?;
        let passed = bytes.get(..read).unwrap_or_default();
        self.hasher.update(passed);
        self.length += passed.len() as u64;
        Ok(read)
    }
}
