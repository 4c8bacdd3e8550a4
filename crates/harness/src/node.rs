//! One node process of a local cluster: starting, signalling and waiting for it.
//!
//! A node never outlives the harness. It is killed on drop, and it exits when its standard input
//! closes.

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{Instant, timeout, timeout_at};

use crate::network::PeerPort;
use crate::ports::ClaimedPort;
use crate::protocols::Protocol;
use crate::{HarnessError, process};

/// How often a condition is polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many bytes at the end of a log are searched for the last line.
const LOG_TAIL_BYTES: u64 = 4 * 1024;

/// A timeout and the deadline derived from it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    pub(super) within: Duration,
    until: Instant,
}

impl Deadline {
    /// Starts the timeout now.
    pub(crate) fn after(within: Duration) -> Self {
        Self {
            within,
            until: Instant::now() + within,
        }
    }

    pub(crate) fn is_expired(self) -> bool {
        self.until <= Instant::now()
    }
}

/// The command that runs a node. The harness appends `serve` and its arguments.
#[derive(Debug, Clone)]
pub struct Program {
    /// The path of the executable.
    pub path: PathBuf,
    /// The arguments that precede `serve`.
    pub arguments: Vec<OsString>,
}

impl Program {
    /// Returns the binary named by `HIGHWATER_BIN`, or else the first `highwater` on `PATH`.
    #[must_use]
    pub fn found() -> Self {
        let named = std::env::var_os("HIGHWATER_BIN");
        Self {
            path: named.map_or_else(|| "highwater".into(), Into::into),
            arguments: Vec::new(),
        }
    }

    /// Builds a command for this binary. It inherits none of the user's `HIGHWATER_*` variables,
    /// which describe another cluster, except for those that configure logging.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("HIGHWATER_") && !text.starts_with("HIGHWATER_LOG") {
                command.env_remove(&name);
            }
        }
        command
    }

    /// Runs a subcommand to completion. Returns `None` on timeout.
    pub(crate) async fn run(
        &self,
        arguments: impl IntoIterator<Item = &OsStr>,
        within: Duration,
    ) -> Result<Option<Output>, HarnessError> {
        let running = self
            .command()
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let Ok(output) = timeout(within, running).await else {
            return Ok(None);
        };
        output
            .map(Some)
            .map_err(HarnessError::file(&self.path, "run"))
    }

    /// Returns the binary of the current process.
    pub(crate) fn current() -> Result<Self, HarnessError> {
        let failed = HarnessError::file(Path::new("highwater"), "find");
        let path = std::env::current_exe().map_err(failed)?;
        Ok(Self {
            path,
            arguments: Vec::new(),
        })
    }
}

/// How a node becomes a member of its cluster.
#[derive(Debug)]
pub(crate) enum NodeOrigin {
    /// The node is listed in this cluster file.
    ClusterFile(PathBuf),
    /// The node joins through one of the nodes at these URLs.
    Join(Vec<String>),
}

/// A node's ports and files, and its process while it is running.
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) id: u64,
    pub(crate) api: ClaimedPort,
    pub(crate) peer: ClaimedPort,
    /// The proxy port that peers dial instead of `peer`, if any.
    pub(crate) peer_proxy: Option<ClaimedPort>,
    /// The listen port of each protocol other than the HTTP API.
    pub(crate) protocols: Vec<(Protocol, ClaimedPort)>,
    pub(crate) data_dir: PathBuf,
    pub(crate) origin: NodeOrigin,
    log: PathBuf,
    child: Option<Child>,
    /// The node's standard input. The node exits when it closes. Stored apart from `child`, because
    /// `Child::wait` would close it.
    stdin_pipe: Option<ChildStdin>,
}

impl NodeProcess {
    /// Creates a node without starting it. Its data and log go into `directory`.
    pub(crate) fn new(
        directory: &Path,
        id: u64,
        origin: NodeOrigin,
        api: ClaimedPort,
        peer: ClaimedPort,
    ) -> Self {
        Self {
            id,
            api,
            peer,
            peer_proxy: None,
            protocols: Vec::new(),
            data_dir: directory.join(format!("node-{id}")),
            origin,
            log: directory.join(format!("node-{id}.log")),
            child: None,
            stdin_pipe: None,
        }
    }

    /// Claims a port for each protocol. The node listens on them from its next start.
    pub(crate) fn claim_protocol_ports(
        &mut self,
        protocols: &[Protocol],
    ) -> Result<(), HarnessError> {
        let ports = ClaimedPort::claim(protocols.len())?;
        self.protocols = protocols.iter().copied().zip(ports).collect();
        Ok(())
    }

    /// Returns the address that peers dial.
    pub(crate) fn peer_advertised(&self) -> SocketAddr {
        self.peer_proxy.as_ref().unwrap_or(&self.peer).address()
    }

    /// Returns the node's peer addresses, for setting up its proxy.
    pub(crate) fn peer_port(&self) -> PeerPort {
        PeerPort {
            node: self.id,
            advertised: self.peer_advertised(),
            listen_address: self.peer.address(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the process id, if the node is running.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Returns the base name of the node's data directory and log file.
    pub(crate) fn name(&self) -> &str {
        let name = self.data_dir.file_name();
        name.and_then(OsStr::to_str).unwrap_or_default()
    }

    /// Runs `highwater init` on the node's data directory.
    pub(crate) async fn initialize(
        &self,
        program: &Program,
        within: Duration,
    ) -> Result<(), HarnessError> {
        let arguments = [
            "init".as_ref(),
            "--data-dir".as_ref(),
            self.data_dir.as_os_str(),
        ];
        let source = match program.run(arguments, within).await? {
            Some(output) if output.status.success() => return Ok(()),
            Some(output) => io::Error::other(String::from_utf8_lossy(&output.stderr).trim()),
            None => io::ErrorKind::TimedOut.into(),
        };
        Err(HarnessError::file(&self.data_dir, "initialize")(source))
    }

    /// Starts the process, unless it is already running.
    pub(crate) fn start(
        &mut self,
        program: &Program,
        serve_args: &[String],
        environment: &[(OsString, OsString)],
    ) -> Result<(), HarnessError> {
        if self.is_running() {
            return Ok(());
        }
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.map_err(HarnessError::file(&self.log, "open"))?;
        let mut command = program.command();
        command
            .arg("serve")
            .args(self.origin_args())
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(serve_args);
        for (protocol, port) in &self.protocols {
            command.args(protocol.serve_args(port.address()));
        }
        if self.peer_proxy.is_some() {
            let listens = self.peer.address().to_string();
            command.args(["--peer-listen", &listens]);
        }
        command
            // A local cluster is a throwaway one, unless `serve_args` has `--require-init`.
            .env("HIGHWATER_REQUIRE_INIT", "false")
            // The kernel closes this pipe when the harness exits for any reason.
            .arg("--end-with-stdin")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Use a separate process group, so that Ctrl-C reaches only the harness, which then
            // stops the nodes.
            .process_group(0)
            .kill_on_drop(true);
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        let mut child = command.spawn().map_err(self.process_error("start"))?;
        self.stdin_pipe = child.stdin.take();
        self.child = Some(child);
        Ok(())
    }

    fn origin_args(&self) -> Vec<OsString> {
        match &self.origin {
            NodeOrigin::ClusterFile(file) => {
                let node = self.id.to_string().into();
                vec!["--cluster".into(), file.into(), "--node".into(), node]
            }
            NodeOrigin::Join(urls) => {
                let api = self.api.address();
                let peer = self.peer.address();
                let addresses = ["--listen".into(), api.to_string().into()].into_iter();
                let peer = ["--peer-listen".into(), peer.to_string().into()];
                let join = ["--join".into(), urls.join(",").into()];
                addresses.chain(peer).chain(join).collect()
            }
        }
    }

    /// Sends a signal, if the process is running.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), HarnessError> {
        // The process id cannot be reused until the child has been reaped.
        let pid = self
            .pid()
            .and_then(|pid| i32::try_from(pid).ok())
            .and_then(Pid::from_raw);
        let Some(pid) = pid else {
            return Ok(());
        };
        kill_process(pid, signal)
            .map_err(io::Error::from)
            .map_err(self.process_error("signal"))
    }

    /// Returns whether all threads of the process are stopped, or the node is not running.
    pub(crate) fn is_frozen(&self) -> Result<bool, HarnessError> {
        let frozen = self.pid().map_or(Ok(true), process::is_frozen);
        frozen.map_err(self.process_error("inspect"))
    }

    /// Waits for the process to exit.
    pub(crate) async fn wait_for_exit(&mut self) -> Result<(), HarnessError> {
        if let Some(child) = &mut self.child {
            let waited = child.wait().await;
            waited.map_err(self.process_error("wait for"))?;
            self.child = None;
        }
        Ok(())
    }

    /// Waits for the process to exit and returns its status, or `None` if it was not running.
    pub(crate) async fn exit_status(
        &mut self,
        wait: Deadline,
    ) -> Result<Option<ExitStatus>, HarnessError> {
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        match timeout_at(wait.until, child.wait()).await {
            Ok(status) => {
                let status = status.map_err(self.process_error("wait for"))?;
                self.child = None;
                Ok(Some(status))
            }
            Err(_elapsed) => Err(HarnessError::NotEnded {
                node: self.id,
                within: wait.within,
                log: self.log.clone(),
            }),
        }
    }

    /// Returns the exit status if the process has exited. Does not wait.
    pub(crate) fn poll_exit(&mut self) -> Result<Option<ExitStatus>, HarnessError> {
        let Some(child) = &mut self.child else {
            return Ok(None);
        };
        let ended = child.try_wait();
        let ended = ended.map_err(self.process_error("wait for"))?;
        if ended.is_some() {
            self.child = None;
        }
        Ok(ended)
    }

    /// Waits for the process to exit, and kills it at the deadline.
    pub(crate) async fn wait_or_kill(&mut self, deadline: Instant) -> Result<(), HarnessError> {
        if let Ok(ended) = timeout_at(deadline, self.wait_for_exit()).await {
            return ended;
        }
        self.signal(Signal::KILL)?;
        self.wait_for_exit().await
    }

    /// Fails if the process has exited unexpectedly.
    pub(crate) fn check_alive(&mut self) -> Result<(), HarnessError> {
        match self.poll_exit()? {
            None => Ok(()),
            Some(status) => Err(HarnessError::Died {
                node: self.id,
                status,
                last_line: self.last_line(),
                log: self.log.clone(),
            }),
        }
    }

    /// Builds the error for a node that did not become ready in time.
    pub(crate) fn not_ready(&self, within: Duration) -> HarnessError {
        HarnessError::NotReady {
            node: self.id,
            within,
            last_line: self.last_line(),
            log: self.log.clone(),
        }
    }

    pub(crate) fn process_error(
        &self,
        action: &'static str,
    ) -> impl FnOnce(io::Error) -> HarnessError + use<> {
        let node = self.id;
        move |source| HarnessError::Process {
            node,
            action,
            source,
        }
    }

    pub(crate) fn last_line(&self) -> String {
        let tail = read_tail(&self.log).unwrap_or_default();
        let line = tail.lines().rev().find(|line| !line.trim().is_empty());
        line.unwrap_or("the log is empty").to_owned()
    }
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
