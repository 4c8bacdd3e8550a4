//! Runs programs until they exit.

use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

pub(crate) const ROOT: &str = env!("CARGO_MANIFEST_DIR");
pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_highwater");
/// The timeout for a command or a script, whose own steps may each wait for a minute.
const EXIT_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {out}{err}");
    out.into_owned()
}

/// Runs a command without input, and returns its output. Panics after `EXIT_TIMEOUT`.
pub(crate) fn output_of(command: &mut Command) -> Output {
    command.stdin(Stdio::null());
    command.stdout(Stdio::piped());
    command.stderr(Stdio::piped());
    wait_for_output(command.spawn().unwrap())
}

/// Waits until a process exits, and returns its output. After `EXIT_TIMEOUT`, it kills the process
/// and panics.
pub(crate) fn wait_for_output(child: Child) -> Output {
    let pid = Pid::from_child(&child);
    let (exit, exited) = mpsc::channel();
    let reader = thread::spawn(move || drop(exit.send(child.wait_with_output())));
    let Ok(output) = exited.recv_timeout(EXIT_TIMEOUT) else {
        let killed = kill_process(pid, Signal::KILL);
        panic!("the process did not exit, and killing it returned {killed:?}");
    };
    reader.join().unwrap();
    output.unwrap()
}
