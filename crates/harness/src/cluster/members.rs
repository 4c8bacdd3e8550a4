//! Joining, moving and removing the node processes of a running local cluster.

use std::fs;
use std::mem;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::sleep;

use super::{LocalCluster, write_cluster_file};
use crate::HarnessError;
use crate::node::{Deadline, NodeOrigin, NodeProcess, POLL_INTERVAL, Program};
use crate::ports::ClaimedPort;

/// The copy of node N has the number N + `COPY_NUMBERS` in the network and in its log's name.
const COPY_NUMBERS: u64 = 1_000;

impl LocalCluster {
    /// Sets the binary for every node started after this call.
    pub fn start_by(&mut self, program: Program) {
        self.program = program;
    }

    /// Starts a new node with `--join`, waits until the cluster has admitted it, and returns its
    /// id.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the process cannot be started, exits, or has no id within the
    /// timeout.
    pub async fn join(&mut self, within: Duration) -> Result<u64, HarnessError> {
        let wait = Deadline::after(within);
        let number = self.start_join()?;
        loop {
            if let Some(id) = self.poll_join(number).await? {
                return Ok(id);
            }
            if wait.is_expired()
                && let Some(node) = self.joining.pop()
            {
                return Err(node.not_ready(within));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts a new node with `--join`. Returns a provisional number that identifies it until it
    /// has an id.
    pub(crate) fn start_join(&mut self) -> Result<u64, HarnessError> {
        // Count removed nodes too, so that no data directory is ever reused.
        let before = self.removed.iter().chain(&self.nodes).chain(&self.joining);
        let number = before.fold(1, |number, _| number + 1);
        let origin = NodeOrigin::Join(self.urls());
        let (api, peer) = ClaimedPort::claim_two()?;
        let mut node = NodeProcess::new(&self.directory, number, origin, api, peer);
        node.claim_protocol_ports(&self.protocols)?;
        let environment = (self.environment)(node.name());
        node.start(&self.program, &self.serve_args, &environment)?;
        self.joining.push(node);
        Ok(number)
    }

    /// Starts a process on a copy of a node's directory, with new ports. It can reach the members,
    /// but is not part of this cluster.
    pub(crate) fn start_copy(&self, id: u64, data_dir: &Path) -> Result<NodeProcess, HarnessError> {
        let number = id + COPY_NUMBERS;
        let origin = NodeOrigin::Join(self.urls());
        let (api, peer) = ClaimedPort::claim_two()?;
        let mut copy = NodeProcess::new(&self.directory, number, origin, api, peer);
        data_dir.clone_into(&mut copy.data_dir);
        copy.start(&self.program, &self.serve_args, &[])?;
        if let Some(network) = &self.network
            && let Some(pid) = copy.pid()
        {
            network.add_caller(number, pid);
        }
        Ok(copy)
    }

    /// Returns the id of the joining node with this provisional number, or `None` if it has no id
    /// yet. Once it has one, the node becomes a regular node of this cluster.
    ///
    /// Fails if the node has exited or cannot be added to the network.
    pub(crate) async fn poll_join(&mut self, number: u64) -> Result<Option<u64>, HarnessError> {
        let mut joining = self.joining.iter_mut().enumerate();
        let Some((at, node)) = joining.find(|(_, node)| node.id == number) else {
            return Ok(None);
        };
        node.check_alive()?;
        let ready = fs::read(node.data_dir.join("ready.json"));
        let Some(id) = ready.ok().and_then(|bytes| parse_node_id(&bytes)) else {
            return Ok(None);
        };
        let mut node = self.joining.swap_remove(at);
        node.id = id;
        self.nodes.push(node);
        self.move_behind_proxy(id).await?;
        Ok(Some(id))
    }

    /// If the cluster has a fault-injecting network, restarts the node from the cluster file, which
    /// lists its proxy as its peer address. The node then announces the new address to its peers.
    async fn move_behind_proxy(&mut self, id: u64) -> Result<(), HarnessError> {
        if self.network.is_none() {
            return Ok(());
        }
        self.kill(&[id]).await?;
        let proxy = ClaimedPort::claim(1)?.pop();
        if let Some(node) = self.nodes.iter_mut().find(|node| node.id == id)
            && let Some(network) = &mut self.network
        {
            node.peer_proxy = proxy;
            node.origin = NodeOrigin::ClusterFile(self.file.clone());
            network.add(node.peer_port()).await?;
        }
        write_cluster_file(&self.file, &self.nodes)?;
        self.start(&[id])
    }

    /// Kills a node that joined the cluster (SIGKILL) and restarts it on new ports.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if no ports are free or the process cannot be signalled or started.
    pub async fn relocate(&mut self, id: u64) -> Result<(), HarnessError> {
        self.kill(&[id]).await?;
        if let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) {
            let (api, peer) = ClaimedPort::claim_two()?;
            let former_api = mem::replace(&mut node.api, api);
            let former_peer = mem::replace(&mut node.peer, peer);
            self.former_ports.extend([former_api, former_peer]);
        }
        self.start(&[id])
    }

    /// Kills two nodes listed in the cluster file (SIGKILL) and restarts each on the other's
    /// addresses.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if a process cannot be signalled or started, or the file cannot be
    /// written.
    pub async fn swap_addresses(&mut self, one: u64, other: u64) -> Result<(), HarnessError> {
        self.kill(&[one, other]).await?;
        let swapped = |node: &&mut NodeProcess| [one, other].contains(&node.id);
        let mut swapped = self.nodes.iter_mut().filter(swapped);
        if let Some(one) = swapped.next()
            && let Some(other) = swapped.next()
        {
            mem::swap(&mut one.api, &mut other.api);
            mem::swap(&mut one.peer, &mut other.peer);
        }
        write_cluster_file(&self.file, &self.nodes)?;
        self.start(&[one, other])
    }

    /// Waits for a node that was removed from the cluster to exit, and stops tracking it. Returns
    /// its exit status and last log line, or `None` if it was not running.
    ///
    /// # Errors
    /// Returns [`HarnessError`] if the node does not exit within the timeout.
    pub async fn left(
        &mut self,
        id: u64,
        within: Duration,
    ) -> Result<Option<(ExitStatus, String)>, HarnessError> {
        let wait = Deadline::after(within);
        let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) else {
            return Ok(None);
        };
        let status = node.exit_status(wait).await?;
        let ended = status.map(|status| (status, node.last_line()));
        self.forget(id);
        Ok(ended)
    }

    /// Stops tracking a node that has exited.
    pub(crate) fn forget(&mut self, id: u64) {
        if let Some(at) = self.nodes.iter().position(|node| node.id == id) {
            let node = self.nodes.remove(at);
            self.removed.push(node);
        }
    }

    /// Returns the node's exit status and last log line if its process has exited. Does not wait.
    pub(crate) fn poll_exit(
        &mut self,
        id: u64,
    ) -> Result<Option<(ExitStatus, String)>, HarnessError> {
        let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) else {
            return Ok(None);
        };
        let ended = node.poll_exit()?;
        Ok(ended.map(|status| (status, node.last_line())))
    }
}

/// Parses the node id from the contents of `ready.json`.
fn parse_node_id(ready: &[u8]) -> Option<u64> {
    let ready: serde_json::Value = serde_json::from_slice(ready).ok()?;
    ready.get("node")?.as_u64()
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;
    use crate::ClusterSize;

    // A test's workers may keep calling a removed node, and must not reach another test's node
    // there.
    #[tokio::test]
    async fn removed_node_keeps_its_port_claimed() {
        let directory = tempfile::tempdir().unwrap();
        let program = Program {
            path: "highwater".into(),
            arguments: Vec::new(),
        };
        let cluster = LocalCluster::create(directory.path(), ClusterSize::Three, program);
        let mut cluster = cluster.unwrap();
        let port = cluster.peer_address(3).unwrap();

        cluster.left(3, Duration::ZERO).await.unwrap();

        assert_eq!(cluster.ids(), [1, 2]);
        assert!(UdpSocket::bind(port).is_err());
    }
}
