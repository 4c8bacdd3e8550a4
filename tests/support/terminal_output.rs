//! Test helper that captures a command's output on a pseudoterminal.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, ExitStatus, Stdio};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::cluster::WAIT_TIMEOUT;

/// Runs a command on its own pseudoterminal, and returns all its output and its exit status.
///
/// The `script` utility is unreliable on a busy machine: after the command exits, it reads only the
/// output that arrives within a few milliseconds.
pub(crate) async fn capture_terminal_output(mut command: Command) -> (String, ExitStatus) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let screen = openpt(flags).unwrap();
    grantpt(&screen).unwrap();
    unlockpt(&screen).unwrap();
    let name = ptsname(&screen, Vec::new()).unwrap();
    let name = OsStr::from_bytes(name.as_bytes());
    let terminal = File::options().read(true).write(true).open(name).unwrap();
    command.stdin(Stdio::null());
    command.stdout(terminal.try_clone().unwrap());
    command.stderr(terminal);
    let mut child = command.spawn().unwrap();
    // Close the command's copies of the terminal descriptor. The read below does not end while one
    // is open.
    drop(command);
    let read = spawn_blocking(move || {
        let mut bytes = Vec::new();
        // The read ends with an error once the other side is closed.
        File::from(screen).read_to_end(&mut bytes).ok();
        (String::from_utf8(bytes).unwrap(), child.wait().unwrap())
    });
    let read = timeout(WAIT_TIMEOUT, read).await;
    read.expect("the process must exit").unwrap()
}
