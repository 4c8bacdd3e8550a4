//! Test helper that injects disk faults into nodes through an `LD_PRELOAD` library.

use std::path::{Path, PathBuf};

use highwater::chaos::{DiskFault, FaultyDisk, Program, compile_faults};

use super::cluster::{POLL_INTERVAL, WAIT_TIMEOUT};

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
        let mut arguments = vec![
            format!("LD_PRELOAD={}", self.library.display()),
            format!("{}={}", name.display(), control.display()),
        ];
        arguments.extend(settings.iter().map(|setting| (*setting).to_owned()));
        arguments.push(env!("CARGO_BIN_EXE_highwater").to_owned());
        Program {
            path: "/usr/bin/env".into(),
            arguments: arguments.into_iter().map(Into::into).collect(),
        }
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
        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        while !self.is_hit() {
            assert!(
                std::time::Instant::now() < deadline,
                "no call triggered the fault"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
