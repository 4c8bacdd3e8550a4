//! Starts server processes on loopback, waits for them, and stops them by process id.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rand::Rng as _;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getuid, kill_process, waitid};
use tokio::time::{Instant, sleep};

use crate::error::BenchError;

/// Below the ephemeral port range, which starts at 32768 on Linux.
const PORT_MIN: u16 = 24_000;
const PORT_MAX: u16 = 27_999;
const PORT_TRIES: usize = 1_000;
/// The interval between checks of a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a server may take to become ready or to exit.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of log lines shown for a failed server.
const LAST_LINES: usize = 15;
/// The user that databases run as if the benchmark runs as root. They refuse to run as root.
const NOBODY: &str = "nobody";

/// Returns a free loopback address. Never returns an address twice, because its owner may be
/// stopped at the moment.
pub(crate) fn free_address() -> Result<SocketAddr, BenchError> {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..PORT_TRIES {
        let port = rand::rng().random_range(PORT_MIN..=PORT_MAX);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() && given.insert(port) {
            return Ok(address);
        }
    }
    Err(BenchError::NoPort {
        min: PORT_MIN,
        max: PORT_MAX,
    })
}

/// The user that a server runs as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum User {
    /// The user who runs the benchmark.
    Own,
    /// The current user, or `nobody` if that is root.
    Unprivileged,
}

/// Returns a command whose process is killed when the benchmark exits for any reason.
pub(crate) fn command(program: impl AsRef<Path>, user: User) -> Command {
    let mut command = Command::new("setpriv");
    command.arg("--pdeathsig=KILL");
    if user == User::Unprivileged && getuid().is_root() {
        command.args([
            &format!("--reuid={NOBODY}"),
            "--regid=nogroup",
            "--clear-groups",
        ]);
    }
    let path = std::env::var("PATH").unwrap_or_default();
    command
        .arg("--")
        .arg(program.as_ref())
        // Debian installs servers in `/usr/sbin`, which is usually only on root's `PATH`.
        .env("PATH", format!("{path}:/usr/sbin"))
        .stdin(Stdio::null());
    command
}

/// Runs a command to completion and returns its standard output. Fails on a non-zero exit status.
pub(crate) fn run(name: &str, command: &mut Command) -> Result<String, BenchError> {
    let output = command.output().map_err(process_error(name, "run"))?;
    if !output.status.success() {
        return Err(BenchError::Failed {
            name: name.to_owned(),
            status: output.status,
            output: String::from_utf8_lossy(&output.stderr).into_owned(),
        });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Creates a directory owned by the unprivileged user.
pub(crate) fn unprivileged_directory(directory: &Path) -> Result<(), BenchError> {
    fs::create_dir_all(directory).map_err(BenchError::file(directory, "create"))?;
    if !getuid().is_root() {
        return Ok(());
    }
    let user = run("id", Command::new("id").args(["-u", NOBODY]))?;
    let user = user.trim().parse().ok();
    if let Some(parent) = directory.parent() {
        fs::set_permissions(parent, Permissions::from_mode(0o755))
            .map_err(BenchError::file(parent, "set permissions on"))?;
    }
    chown(directory, user, None).map_err(BenchError::file(directory, "change the owner of"))
}

fn process_error(name: &str, action: &'static str) -> impl FnOnce(io::Error) -> BenchError {
    let name = name.to_owned();
    move |source| BenchError::Process {
        name,
        action,
        source,
    }
}

/// A running server process. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Server {
    name: String,
    log: PathBuf,
    child: Child,
}

impl Server {
    /// Starts the server with a log file in `directory`.
    pub(crate) fn start(
        name: &str,
        directory: &Path,
        mut command: Command,
    ) -> Result<Self, BenchError> {
        let log = directory.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log);
        let file = file.map_err(BenchError::file(&log, "open"))?;
        let copy = file.try_clone().map_err(BenchError::file(&log, "open"))?;
        let child = command.stdout(copy).stderr(file).spawn();
        Ok(Self {
            name: name.to_owned(),
            log,
            child: child.map_err(process_error(name, "start"))?,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Polls until `is_ready` returns true. Fails if the server exits or is not ready within
    /// [`WAIT_TIMEOUT`].
    pub(crate) async fn wait_until_ready(
        &mut self,
        is_ready: impl AsyncFn() -> bool,
    ) -> Result<(), BenchError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !is_ready().await {
            self.check_running()?;
            if deadline <= Instant::now() {
                return Err(BenchError::NotReady {
                    name: self.name.clone(),
                    within: WAIT_TIMEOUT,
                    log: self.log.clone(),
                    last_lines: self.last_lines(),
                });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if the server has exited.
    pub(crate) fn check_running(&mut self) -> Result<(), BenchError> {
        if self.has_exited()? {
            return Err(BenchError::Exited {
                name: self.name.clone(),
                log: self.log.clone(),
                last_lines: self.last_lines(),
            });
        }
        Ok(())
    }

    /// Sends a signal to the server.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), BenchError> {
        // The process id cannot be reused until the child has been reaped.
        let sent = kill_process(Pid::from_child(&self.child), signal);
        sent.map_err(io::Error::from)
            .map_err(process_error(&self.name, "signal"))
    }

    /// Sends SIGSTOP and blocks until all threads have stopped, which is not immediate.
    pub(crate) fn pause(&self) -> Result<(), BenchError> {
        self.signal(Signal::STOP)?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let stopped = waitid(WaitId::Pid(Pid::from_child(&self.child)), options);
        stopped.map_err(|error| process_error(&self.name, "wait for")(error.into()))?;
        Ok(())
    }

    /// Sends `signal` and waits for the server to exit. Kills it after [`WAIT_TIMEOUT`].
    pub(crate) async fn stop(mut self, signal: Signal) -> Result<(), BenchError> {
        if !self.has_exited()? {
            self.signal(signal)?;
        }
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !self.has_exited()? && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) fn has_exited(&mut self) -> Result<bool, BenchError> {
        let ended = self.child.try_wait();
        let ended = ended.map_err(process_error(&self.name, "wait for"))?;
        Ok(ended.is_some())
    }

    fn last_lines(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        let begin = lines.len().saturating_sub(LAST_LINES);
        lines.get(begin..).unwrap_or_default().join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Killing fails only if the process has already exited.
        let _killed = self.child.kill();
        let _waited = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_address_never_repeats_a_port() {
        let given: BTreeSet<_> = (0..200).map(|_| free_address().unwrap()).collect();

        assert_eq!(given.len(), 200);
    }
}
