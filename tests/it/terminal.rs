//! What commands show on a terminal.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, ExitStatus, Stdio};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::world::WAIT_TIMEOUT;

/// All that the command shows on a terminal of its own, and how it ends.
///
/// `script` would do, but for a busy machine: of a command that has ended it reads no more than comes within some
/// milliseconds.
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
    // Its ends of the terminal: while one is open there may be more to read.
    drop(command);
    let read = spawn_blocking(move || {
        let mut bytes = Vec::new();
        // Where nobody has the other end any more, that is an error.
        File::from(screen).read_to_end(&mut bytes).ok();
        (String::from_utf8(bytes).unwrap(), child.wait().unwrap())
    });
    let read = timeout(WAIT_TIMEOUT, read).await;
    read.expect("it ends by itself").unwrap()
}
