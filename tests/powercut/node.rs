//! Records a real node under load, through bootstrap, leases, advances, kills and restarts.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::history::History;
use crate::lone::SingleNode;
use crate::omission::DATA;
use crate::trace::Trace;
use crate::workers::Workers;

/// The signal on which the recorder kills the process. It acts like `kill -9`, but always between
/// two file operations.
pub(crate) const KILL_BETWEEN_EFFECTS: Signal = Signal::USR2;

/// One run of the recorded node, from start to exit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeRun {
    /// The node is stopped under load once its log has grown by this many entries.
    pub(crate) entries: u64,
    pub(crate) end: StopMode,
}

/// The way a run is stopped.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StopMode {
    /// Like `kill -9`.
    Kill,
    /// With SIGTERM.
    Terminate,
}

/// The compiled recorder library and the path of its trace.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub(crate) library: PathBuf,
    trace: PathBuf,
}

impl Recorder {
    /// Compiles the recorder into `directory`.
    pub(crate) fn build(directory: &Path) -> Self {
        let library = directory.join("recorder.so");
        let built = Command::new("cc")
            .args([
                "-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o",
            ])
            .arg(&library)
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/tests/preload/recorder.c"
            ))
            .arg("-pthread")
            .status()
            .unwrap();
        assert!(built.success(), "the recorder does not compile");
        Self {
            library,
            trace: directory.join("trace"),
        }
    }

    /// Returns the environment variables that make a process record its file operations below
    /// `root`.
    pub(crate) fn environment<'a>(&'a self, root: &'a Path) -> [(&'static str, &'a Path); 3] {
        [
            ("LD_PRELOAD", &self.library),
            ("RECORDER_ROOT", root),
            ("RECORDER_TRACE", &self.trace),
        ]
    }

    pub(crate) fn trace(&self, root: &Path) -> Trace {
        Trace::read(&self.trace, root)
    }
}

/// A node's disk operations, and the responses that its workers received.
#[derive(Debug)]
pub(crate) struct Recording {
    pub(crate) trace: Trace,
    pub(crate) history: History,
}

impl Recording {
    /// Records a node below `root`. The directory may hold data from an earlier recording, which
    /// `history` must describe.
    pub(crate) async fn record(root: &Path, history: History, lives: &[NodeRun]) -> Self {
        let scratch = tempfile::tempdir_in(root.parent().unwrap()).unwrap();
        let recorder = Recorder::build(scratch.path());
        let log = scratch.path().join("log");
        let mut history = history;
        for (seed, life) in (0..).zip(lives) {
            let node = SingleNode::spawn(&root.join(DATA), &log, &recorder.environment(root));
            let mut node = node.wait_until_serving().await;
            let workers = Workers::start(&[node.api.clone()], history, seed);
            workers.wait_until_grown(life.entries).await;
            node.process.signal(match life.end {
                StopMode::Kill => KILL_BETWEEN_EFFECTS,
                StopMode::Terminate => Signal::TERM,
            });
            history = workers.stop().await;
            node.process.wait_for_exit().await;
        }
        Self {
            trace: recorder.trace(root),
            history,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{IoSlice, Write};

    use super::*;

    const CHILD: &str = "HIGHWATER_TEST_WRITEV";

    #[test]
    fn recorder_aborts_on_unsupported_call() {
        if let Some(root) = std::env::var_os(CHILD) {
            let mut file = File::create(Path::new(&root).join("file")).unwrap();
            drop(file.write_vectored(&[IoSlice::new(b"a"), IoSlice::new(b"b")]));
            return;
        }
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().join("root");
        std::fs::create_dir(&root).unwrap();
        let recorder = Recorder::build(scratch.path());

        let ended = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "node::tests::recorder_aborts_on_unsupported_call",
            ])
            .arg("--nocapture")
            .env(CHILD, &root)
            .envs(recorder.environment(&root))
            .output()
            .unwrap();

        let stderr = String::from_utf8(ended.stderr).unwrap();
        assert!(
            !ended.status.success(),
            "the child ran no test, or did not abort"
        );
        assert!(
            stderr.contains("recorder: writev below the root"),
            "{stderr}"
        );
    }
}
