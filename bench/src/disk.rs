//! The disk on which a node stores its data.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::BenchError;
use crate::process;
use crate::report::data::SIMULATED_FSYNC;

/// A filesystem in memory, for the files of simulated disks.
pub(crate) const MEMORY: &str = "/dev/shm";

#[derive(Debug, Clone)]
pub(crate) enum Disk {
    /// The machine's disk, which all nodes share.
    Real,
    /// A disk for each node, on which this preloaded library makes an fsync take a fixed time.
    Simulated(PathBuf),
}

impl Disk {
    /// Compiles the library of a simulated disk into `directory`.
    pub(crate) fn simulated(directory: &Path) -> Result<Self, BenchError> {
        let source = directory.join("slow_fsync.c");
        let library = source.with_extension("so");
        let written = std::fs::write(&source, include_str!("slow_fsync.c"));
        written.map_err(BenchError::file(&source, "write"))?;
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror"]);
        compile.arg(format!("-DFSYNC_NS={}", SIMULATED_FSYNC.as_nanos()));
        process::run("cc", compile.arg("-o").args([&library, &source]))?;
        Ok(Self::Simulated(library))
    }

    /// Makes the server that `command` starts use this disk.
    pub(crate) fn attach(&self, command: &mut Command) {
        if let Self::Simulated(library) = self {
            command.env("LD_PRELOAD", library);
        }
    }
}
