//! A local cluster: one `highwater serve` process per node, with all data and logs in one
//! directory.
//!
//! No node outlives its [`LocalCluster`]. Dropping the cluster kills every node process.

mod members;
mod size;
mod status_client;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use highwater_client::connections::{Connections, Security};
use highwater_common::platform;
use highwater_common::secrets::TokenSecret;
use reqwest::header::HeaderValue;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::HarnessError;
use crate::network::{Network, PeerPort};
use crate::node::{Deadline, NodeOrigin, NodeProcess, POLL_INTERVAL, Program};
use crate::ports::ClaimedPort;
use crate::protocols::Protocol;

pub use size::ClusterSize;
pub(crate) use status_client::StatusClient;

/// Time allowed for a node of a demo or chaos run to become ready. Bootstrap and log replay both
/// take well under a second on an idle machine.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for a node of a demo or chaos run to exit after SIGTERM.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the extra environment variables for a node, given the name of its data directory.
type Environment = Box<dyn Fn(&str) -> Vec<(OsString, OsString)> + Send + Sync>;

/// A cluster of node processes on this machine. Dropping it kills all of them.
///
/// It is a throwaway cluster, so its data directories need no `highwater init`.
///
/// ```no_run
/// # mod highwater {
/// #     pub mod chaos { pub use highwater_harness::*; }
/// #     pub mod client { pub use highwater_client::*; }
/// # }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use highwater::chaos::{ClusterSize, LocalCluster, Program};
/// use highwater::client::Client;
///
/// let within = Duration::from_secs(30);
/// let directory = std::env::temp_dir().join("my-test");
/// std::fs::create_dir_all(&directory)?;
/// let mut cluster = LocalCluster::create(&directory, ClusterSize::Three, Program::found())?;
/// cluster.serve_with(&["--auto-create"]);
/// cluster.start_all()?;
/// cluster.all_ready(within).await?;
/// let photos = Client::builder().nodes(cluster.urls()).build()?.sequence("photos")?;
/// let first = photos.next_id().await?;
///
/// let leader = cluster.leader(within).await?;
/// cluster.kill(&[leader]).await?;
/// assert!(first < photos.next_id().await?);
/// # Ok(())
/// # }
/// ```
pub struct LocalCluster {
    directory: PathBuf,
    file: PathBuf,
    program: Program,
    serve_args: Vec<String>,
    /// The protocols that the nodes serve in addition to the HTTP API.
    protocols: Vec<Protocol>,
    nodes: Vec<NodeProcess>,
    network: Option<Network>,
    environment: Environment,
    /// `http` or `https`.
    scheme: &'static str,
    http: Connections,
    /// The `Authorization` header, if the nodes require a token.
    authorization: Option<HeaderValue>,
    /// Nodes that are joining and have no id yet.
    joining: Vec<NodeProcess>,
    /// Removed nodes. They keep their ports claimed, so that a client that still calls them cannot
    /// reach a node of another cluster.
    removed: Vec<NodeProcess>,
    /// The ports that relocated nodes have left. They stay claimed, because peers still dial them.
    former_ports: Vec<ClaimedPort>,
}

impl LocalCluster {
    /// Claims ports and writes the cluster file into `directory`, which also holds the nodes' data
    /// and logs. Starts no node.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the ports cannot be claimed or the file cannot be written.
    pub fn create(
        directory: &Path,
        size: ClusterSize,
        program: Program,
    ) -> Result<Self, HarnessError> {
        let node_count = usize::try_from(size.nodes()).unwrap_or(usize::MAX);
        let mut apis = ClaimedPort::claim(node_count.saturating_mul(2))?;
        let peers = apis.split_off(node_count);
        let file = directory.join("cluster.toml");
        let nodes: Vec<NodeProcess> = (1..)
            .zip(apis.into_iter().zip(peers))
            .map(|(id, (api, peer))| {
                let origin = NodeOrigin::ClusterFile(file.clone());
                NodeProcess::new(directory, id, origin, api, peer)
            })
            .collect();
        write_cluster_file(&file, &nodes)?;
        Ok(Self {
            directory: directory.to_owned(),
            file,
            program,
            serve_args: Vec::new(),
            protocols: Vec::new(),
            nodes,
            network: None,
            environment: Box::new(|_| Vec::new()),
            scheme: "http",
            http: status_client::http(&Security::Plain)?,
            authorization: None,
            joining: Vec::new(),
            removed: Vec::new(),
            former_ports: Vec::new(),
        })
    }

    /// Creates a cluster like [`Self::create`], with peer traffic routed through a [`Network`] that
    /// can inject faults.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the ports cannot be claimed, the file cannot be written or a
    /// proxy cannot listen. Always fails on systems other than Linux.
    pub async fn create_with_network(
        directory: &Path,
        size: ClusterSize,
        program: Program,
    ) -> Result<Self, HarnessError> {
        if !platform::IS_LINUX {
            // Without `/proc`, the proxies cannot identify callers, and partitions would not work.
            let error = std::io::Error::other("fault injection needs Linux");
            return Err(HarnessError::file(Path::new("/proc"), "read")(error));
        }
        let mut cluster = Self::create(directory, size, program)?;
        let proxies = ClaimedPort::claim(cluster.nodes.len())?;
        for (node, proxy) in cluster.nodes.iter_mut().zip(proxies) {
            node.peer_proxy = Some(proxy);
        }
        write_cluster_file(&cluster.file, &cluster.nodes)?;
        let ports: Vec<PeerPort> = cluster.nodes.iter().map(NodeProcess::peer_port).collect();
        cluster.network = Some(Network::start(&ports).await?);
        Ok(cluster)
    }

    /// Returns the peer network, if the cluster was created with [`Self::create_with_network`].
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Sets the extra `serve` arguments for every node started after this call.
    pub fn serve_with(&mut self, settings: &[&str]) {
        self.serve_args = settings.iter().map(ToString::to_string).collect();
    }

    /// Sets the token that the harness sends with its own requests to the nodes.
    ///
    /// # Errors
    /// Currently never fails.
    pub fn show_token(&mut self, token: &TokenSecret) -> Result<(), HarnessError> {
        let shown = format!("Bearer {}", token.reveal()).parse();
        self.authorization = shown.ok();
        Ok(())
    }

    /// Returns the directory that holds the nodes' data and logs.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the API URL of each node, in ascending order of id.
    pub fn urls(&self) -> Vec<String> {
        let url = |node: &NodeProcess| format!("{}://{}", self.scheme, node.api.address());
        self.nodes.iter().map(url).collect()
    }

    /// Returns the API URL of node `id`.
    #[must_use]
    pub fn url(&self, id: u64) -> Option<String> {
        let node = self.node(id)?;
        Some(format!("{}://{}", self.scheme, node.api.address()))
    }

    /// Returns the API URLs of all nodes except `id`.
    pub fn urls_without(&self, id: u64) -> Vec<String> {
        let urls = self.ids().into_iter().zip(self.urls());
        urls.filter(|(node, _)| *node != id)
            .map(|(_, url)| url)
            .collect()
    }

    /// Returns the ids of all nodes.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Returns the data directory of node `id`.
    #[must_use]
    pub fn data_dir(&self, id: u64) -> Option<&Path> {
        self.node(id).map(|node| node.data_dir.as_path())
    }

    /// Returns the address on which node `id` listens for peers.
    #[must_use]
    pub fn peer_address(&self, id: u64) -> Option<SocketAddr> {
        self.node(id).map(|node| node.peer.address())
    }

    /// Returns the process id of node `id`, if it is running.
    #[must_use]
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.node(id)?.pid()
    }

    fn node(&self, id: u64) -> Option<&NodeProcess> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Runs `highwater init` for every node, so that the nodes can start with `--require-init`.
    pub(crate) async fn initialize(&self) -> Result<(), HarnessError> {
        for node in &self.nodes {
            node.initialize(&self.program, READY_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Starts every node that is not running.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a process cannot be started.
    pub fn start_all(&mut self) -> Result<(), HarnessError> {
        self.start(&self.ids())
    }

    /// Starts the given nodes, skipping any that are already running.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a process cannot be started.
    pub fn start(&mut self, ids: &[u64]) -> Result<(), HarnessError> {
        for node in self.nodes.iter_mut().filter(|node| ids.contains(&node.id)) {
            let environment = (self.environment)(node.name());
            node.start(&self.program, &self.serve_args, &environment)?;
            if let Some(network) = &self.network
                && let Some(pid) = node.pid()
            {
                network.register_process(node.id, pid);
            }
        }
        Ok(())
    }

    /// Waits until every node reports that it is ready.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a node exits or is not ready within the timeout.
    pub async fn all_ready(&mut self, within: Duration) -> Result<(), HarnessError> {
        let wait = Deadline::after(within);
        loop {
            // Check every node, because the others may wait forever for one that has exited.
            self.check_alive()?;
            let Some(unready) = self.status_client().first_unready().await else {
                return Ok(());
            };
            if wait.is_expired()
                && let Some(unready) = self.node(unready)
            {
                return Err(unready.not_ready(within));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes every node serve these protocols from its next start, including nodes that join later.
    pub(crate) fn serve_protocols(&mut self, protocols: &[Protocol]) -> Result<(), HarnessError> {
        self.protocols = protocols.to_vec();
        let mut nodes = self.nodes.iter_mut();
        nodes.try_for_each(|node| node.claim_protocol_ports(protocols))
    }

    /// Returns the address of each of the node's protocols. The ports stay claimed until the
    /// cluster is dropped, even if the node is down or removed.
    pub(crate) fn protocol_addresses(&self, id: u64) -> Vec<(Protocol, SocketAddr)> {
        let ports = self.node(id).into_iter().flat_map(|node| &node.protocols);
        let addresses = ports.map(|(protocol, port)| (*protocol, port.address()));
        addresses.collect()
    }

    /// Sends a signal to a node, if it is running.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the process cannot be signalled.
    pub fn signal(&self, id: u64, signal: Signal) -> Result<(), HarnessError> {
        self.node(id).map_or(Ok(()), |node| node.signal(signal))
    }

    /// Pauses a node with SIGSTOP and waits until all of its threads have stopped.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the process cannot be signalled or does not stop within the
    /// timeout.
    pub async fn freeze(&self, id: u64, within: Duration) -> Result<(), HarnessError> {
        let wait = Deadline::after(within);
        let Some(node) = self.node(id) else {
            return Ok(());
        };
        node.signal(Signal::STOP)?;
        while !node.is_frozen()? {
            if wait.is_expired() {
                let source = std::io::ErrorKind::TimedOut.into();
                return Err(node.process_error("pause")(source));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Resumes a frozen node with SIGCONT.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the process cannot be signalled.
    pub fn thaw(&self, id: u64) -> Result<(), HarnessError> {
        self.signal(id, Signal::CONT)
    }

    /// Sends SIGKILL to all of the given nodes, then waits for them to exit.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a process cannot be signalled.
    pub async fn kill(&mut self, ids: &[u64]) -> Result<(), HarnessError> {
        let chosen = |node: &&mut NodeProcess| ids.contains(&node.id);
        for node in self.nodes.iter_mut().filter(chosen) {
            node.signal(Signal::KILL)?;
        }
        for node in self.nodes.iter_mut().filter(chosen) {
            node.wait_for_exit().await?;
        }
        Ok(())
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    /// Returns [`HarnessError::Died`] with the last log line of the first node that has.
    pub fn check_alive(&mut self) -> Result<(), HarnessError> {
        self.nodes.iter_mut().try_for_each(NodeProcess::check_alive)
    }

    /// Sends SIGTERM to every node and kills those that do not exit within the timeout.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a process cannot be signalled.
    pub async fn stop_all(&mut self, within: Duration) -> Result<(), HarnessError> {
        for node in &self.nodes {
            node.signal(Signal::TERM)?;
        }
        let deadline = Instant::now() + within;
        for node in &mut self.nodes {
            node.wait_or_kill(deadline).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM to every node and returns their exit statuses.
    ///
    /// # Errors
    /// See [`Self::terminate`].
    pub async fn terminate_all(
        &mut self,
        within: Duration,
    ) -> Result<Vec<ExitStatus>, HarnessError> {
        self.terminate(&self.ids(), within).await
    }

    /// Sends SIGTERM to the given nodes and returns their exit statuses.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a process cannot be signalled or does not exit within the
    /// timeout.
    pub async fn terminate(
        &mut self,
        ids: &[u64],
        within: Duration,
    ) -> Result<Vec<ExitStatus>, HarnessError> {
        let chosen = |node: &&mut NodeProcess| ids.contains(&node.id);
        for node in self.nodes.iter_mut().filter(chosen) {
            node.signal(Signal::TERM)?;
        }
        let wait = Deadline::after(within);
        let mut statuses = Vec::new();
        for node in self.nodes.iter_mut().filter(chosen) {
            statuses.extend(node.exit_status(wait).await?);
        }
        Ok(statuses)
    }

    /// Waits until a node reports itself as leader, and returns its id.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a node exits or there is no leader within the timeout.
    pub async fn leader(&mut self, within: Duration) -> Result<u64, HarnessError> {
        let wait = Deadline::after(within);
        loop {
            self.check_alive()?;
            if let Some(leader) = self.status_client().leader().await {
                return Ok(leader);
            }
            if wait.is_expired() {
                return Err(HarnessError::NoLeader {
                    within,
                    logs: self.directory.clone(),
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl std::fmt::Debug for LocalCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("LocalCluster");
        shown.field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

fn write_cluster_file(file: &Path, nodes: &[NodeProcess]) -> Result<(), HarnessError> {
    let mut text = "[cluster]\nname = \"local\"\n".to_owned();
    for node in nodes {
        let id = node.id;
        let api = node.api.address();
        let peer = node.peer_advertised();
        let entry = format!("\n[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n");
        text.push_str(&entry);
    }
    // Replace the file atomically, so that a starting node reads a complete old or new version.
    let new = file.with_extension("new");
    let written = std::fs::write(&new, text).and_then(|()| std::fs::rename(&new, file));
    written.map_err(HarnessError::file(file, "write"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a cluster whose nodes run the given shell script.
    fn cluster(directory: &Path, script: &str) -> LocalCluster {
        let program = Program {
            path: "/bin/sh".into(),
            arguments: ["-c", script].map(Into::into).to_vec(),
        };
        LocalCluster::create(directory, ClusterSize::Three, program).unwrap()
    }

    /// Waits until the process no longer exists.
    async fn wait_until_gone(pid: u32) {
        let path = PathBuf::from(format!("/proc/{pid}/exe"));
        let deadline = Instant::now() + Duration::from_secs(20);
        while path.exists() {
            assert!(Instant::now() < deadline, "process {pid} is still running");
            sleep(POLL_INTERVAL).await;
        }
    }

    fn pid(directory: &Path, node: u64) -> u32 {
        let log = std::fs::read_to_string(directory.join(format!("node-{node}.log"))).unwrap();
        log.trim().parse().unwrap()
    }

    async fn wait_until_logged(directory: &Path) {
        let deadline = Instant::now() + Duration::from_secs(20);
        for node in 1..=3 {
            let log = directory.join(format!("node-{node}.log"));
            while !std::fs::read_to_string(&log).is_ok_and(|text| text.ends_with('\n')) {
                assert!(Instant::now() < deadline, "node {node} wrote nothing");
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    #[test]
    fn cluster_file_lists_every_node_with_addresses() {
        let directory = tempfile::tempdir().unwrap();

        let cluster = cluster(directory.path(), "");

        let text = std::fs::read_to_string(directory.path().join("cluster.toml")).unwrap();
        let parsed: toml::Table = text.parse().unwrap();
        let nodes = parsed["node"].as_array().unwrap();
        assert_eq!(parsed["cluster"]["name"].as_str(), Some("local"));
        assert_eq!(nodes.len(), 3);
        for (node, (id, url)) in nodes.iter().zip((1..).zip(cluster.urls())) {
            assert_eq!(node["id"].as_integer(), Some(id));
            assert_eq!(format!("http://{}", node["api"].as_str().unwrap()), url);
            assert_ne!(node["api"], node["peer"]);
        }
    }

    #[tokio::test]
    async fn kill_affects_only_the_given_nodes() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster(directory.path(), "echo $$ >&2; exec sleep 600");
        cluster.start_all().unwrap();
        wait_until_logged(directory.path()).await;

        cluster.kill(&[1, 3]).await.unwrap();

        wait_until_gone(pid(directory.path(), 1)).await;
        wait_until_gone(pid(directory.path(), 3)).await;
        let running: Vec<bool> = cluster.nodes.iter().map(NodeProcess::is_running).collect();
        assert_eq!(running, [false, true, false]);
        cluster.check_alive().unwrap();
    }

    #[tokio::test]
    async fn drop_kills_all_nodes() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster(directory.path(), "echo $$ >&2; exec sleep 600");
        cluster.start_all().unwrap();
        wait_until_logged(directory.path()).await;

        drop(cluster);

        for node in 1..=3 {
            wait_until_gone(pid(directory.path(), node)).await;
        }
    }

    #[tokio::test]
    async fn stop_all_kills_nodes_that_ignore_sigterm() {
        let directory = tempfile::tempdir().unwrap();
        let stubborn = "trap '' TERM; echo $$ >&2; while :; do sleep 0.1; done";
        let mut cluster = cluster(directory.path(), stubborn);
        cluster.start_all().unwrap();
        wait_until_logged(directory.path()).await;

        cluster.stop_all(Duration::from_millis(50)).await.unwrap();

        wait_until_gone(pid(directory.path(), 1)).await;
        assert!(cluster.nodes.iter().all(|node| !node.is_running()));
    }

    #[tokio::test]
    async fn unexpected_exit_is_reported_with_last_log_line() {
        let directory = tempfile::tempdir().unwrap();
        // Only node 2 exits. The others keep running and never become ready.
        let one_exits = "case \"$*\" in *'--node 2 '*) echo first >&2; echo the disk is full >&2; exit 1;; esac; exec sleep 600";
        let mut cluster = cluster(directory.path(), one_exits);
        cluster.start_all().unwrap();

        let error = cluster
            .all_ready(Duration::from_secs(20))
            .await
            .unwrap_err();

        let log = directory.path().join("node-2.log");
        assert_eq!(
            error.to_string(),
            format!(
                "node 2 exited unexpectedly (exit status: 1): the disk is full (log: {})",
                log.display()
            )
        );
    }

    #[tokio::test]
    async fn all_ready_times_out_on_unready_node() {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster(directory.path(), "exec sleep 600");
        cluster.start_all().unwrap();

        let error = cluster
            .all_ready(Duration::from_millis(100))
            .await
            .unwrap_err();

        assert!(matches!(error, HarnessError::NotReady { node: 1, .. }));
        assert!(
            error
                .to_string()
                .contains("was not ready after 100ms: the log is empty")
        );
    }
}
