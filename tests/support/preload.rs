//! Test helper that injects disk faults into nodes through an `LD_PRELOAD` library.

use std::path::{Path, PathBuf};

use highwater::chaos::{DiskFault, FaultyDisk, Program, compile_faults};

use super::cluster::program_under;
use super::node::wait_until;

/// A disk fault injector shared by all nodes under one directory.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    directory: PathBuf,
    library: PathBuf,
    disk: FaultyDisk,
}

impl FaultInjector {
    /// Compiles the library for nodes whose data is in `directory`.
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            library: compile_faults(directory).unwrap(),
            disk: FaultyDisk::new(directory.join("fault")),
        }
    }

    /// Returns the binary with the library preloaded and these additional environment variables.
    pub(crate) fn program(&self, settings: &[&str]) -> Program {
        let (name, control) = self.disk.variable();
        let preload = format!("LD_PRELOAD={}", self.library.display());
        let control = format!("{}={}", name.display(), control.display());
        program_under(&[&[preload.as_str(), &control], settings].concat())
    }

    /// Returns the environment variables that trace every call on the nodes' files, and the path of
    /// the trace.
    pub(crate) fn tracing(&self) -> ([String; 2], PathBuf) {
        let trace = self.directory.join("calls");
        let settings = [
            format!("FAULTS_TRACE={}", trace.display()),
            format!("FAULTS_ROOT={}/node-", self.directory.display()),
        ];
        (settings, trace)
    }

    /// Activates a fault.
    pub(crate) fn inject(&self, fault: DiskFault<'_>) {
        self.disk.plant(fault).unwrap();
    }

    /// Clears the fault and resumes any hung calls.
    pub(crate) fn clear(&self) {
        self.disk.lift().unwrap();
    }

    /// Returns whether a call has triggered the fault.
    pub(crate) fn is_hit(&self) -> bool {
        self.disk.is_hit()
    }

    /// Waits until a call has triggered the fault.
    pub(crate) async fn wait_until_hit(&self) {
        wait_until("a call triggers the fault", async || self.is_hit()).await;
    }
}
