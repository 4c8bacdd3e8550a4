//! Runs nodes with the library that injects disk faults.

use std::path::Path;

use highwater::chaos::{FaultyDisk, Program, compile_faults};

use crate::support::settings::program;

/// Returns the binary with the library preloaded, and the control of its disks. Both need
/// `directory` while the nodes run.
pub(crate) fn with_faulty_disks(directory: &Path) -> (Program, FaultyDisk) {
    let disks = FaultyDisk::new(directory.join("fault"));
    let (variable, control) = disks.variable();
    let library = compile_faults(directory).unwrap();
    let program = Program {
        path: "/usr/bin/env".into(),
        arguments: vec![
            format!("LD_PRELOAD={}", library.display()).into(),
            format!("{}={}", variable.display(), control.display()).into(),
            program().path.into(),
        ],
    };
    (program, disks)
}
