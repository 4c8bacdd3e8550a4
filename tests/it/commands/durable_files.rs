//! Tests that the commands which write credentials fsync the directories that hold them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use highwater::chaos::{DiskAction, DiskFault, FaultyDisk, compile_faults};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::support::node::{highwater_command, run_to_exit};

/// A working directory in which the fsyncs of commands are traced and can fail.
struct Workspace {
    root: PathBuf,
    library: PathBuf,
    disk: FaultyDisk,
    directory: TempDir,
}

impl Workspace {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap().join("workspace");
        fs::create_dir(&root).unwrap();
        Self {
            root,
            library: compile_faults(directory.path()).unwrap(),
            disk: FaultyDisk::new(directory.path().join("fault")),
            directory,
        }
    }

    /// Runs a command. Also returns the paths that it has fsynced, relative to the root.
    async fn run(&self, arguments: &str) -> (Output, Vec<PathBuf>) {
        let trace = self.directory.path().join("trace");
        fs::write(&trace, "").unwrap();
        let mut command = highwater_command(arguments.split(' '));
        command.current_dir(&self.root).envs([self.disk.variable()]);
        command.env("LD_PRELOAD", &self.library);
        command.env("FAULTS_TRACE", &trace);
        command.env("FAULTS_ROOT", &self.root);
        let output = run_to_exit(command).await;
        let trace = fs::read_to_string(trace).unwrap();
        let paths = trace.lines().filter_map(|line| line.strip_prefix("fsync "));
        let relative = |path| Path::new(path).strip_prefix(&self.root).unwrap().to_owned();
        (output, paths.map(relative).collect())
    }
}

#[tokio::test]
async fn command_fsyncs_every_directory_in_which_it_has_created_an_entry() {
    let workspace = Workspace::new();

    for (command, parents, directory) in [
        ("token generate --out admin.token", &[][..], ""),
        ("cert ca --dir a/b", &["", "a"], "a/b"),
        ("cert node n1.example --dir a/b", &[], "a/b"),
        ("cluster prepare n1.example --dir c/d", &["", "c"], "c/d"),
    ] {
        let (output, synced) = workspace.run(command).await;

        assert!(output.status.success(), "{command}: {output:?}");
        for parent in parents {
            assert!(synced.contains(&parent.into()), "{command}: {synced:?}");
        }
        assert_eq!(synced.last(), Some(&directory.into()), "{command}");
    }
}

#[tokio::test]
async fn failed_fsync_of_a_directory_is_an_error_unless_the_file_system_has_none() {
    for (errno, is_success) in [(Errno::IO, false), (Errno::INVAL, true)] {
        let workspace = Workspace::new();
        // The first fsync is that of the certificate.
        let fault = DiskFault {
            call: "fsync",
            path: "workspace",
            nth: 2,
            action: DiskAction::Fail(errno.raw_os_error()),
        };
        workspace.disk.plant(fault).unwrap();

        let (output, synced) = workspace.run("cert ca").await;

        assert_eq!(synced[1], Path::new(""));
        assert_eq!(output.status.success(), is_success, "{output:?}");
    }
}
