//! The cluster id to which a command is pinned.
//!
//! A command that takes ids or changes anything uses only the pinned cluster. A command that only
//! reads works with any cluster and warns of a mismatch, because an operator needs it to find the
//! cause, and to back up a cluster that was just restored.

use highwater_client::ClientBuilder;
use highwater_server::types::ClusterId;

use super::output::Output;

// A doc comment here would become the description of the command.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(super) struct ClusterPin {
    /// Expected cluster id; with another cluster, leases and changes fail, and reads warn
    #[arg(long, value_name = "ID", env = "HIGHWATER_CLUSTER_ID")]
    pub(super) cluster_id: Option<ClusterId>,
}

impl ClusterPin {
    /// Restricts a client to the pinned cluster, if there is one.
    pub(super) fn apply(self, client: ClientBuilder) -> ClientBuilder {
        match self.cluster_id {
            Some(id) => client.cluster_id(id.to_string()),
            None => client,
        }
    }

    /// Returns the pinned id if `cluster` is another one.
    pub(super) fn mismatch(self, cluster: &str) -> Option<ClusterId> {
        self.cluster_id.filter(|id| id.to_string() != cluster)
    }

    pub(super) fn warn_of_mismatch(self, cluster: &str, output: &Output) {
        if let Some(pinned) = self.mismatch(cluster) {
            output.progress("");
            output.note(format_args!(
                "highwater: warning: this is cluster {cluster}, but --cluster-id or \
                 HIGHWATER_CLUSTER_ID is {pinned}"
            ));
        }
    }
}

/// Warns of a mismatch in a command that polls, without repeating the warning at every poll.
pub(super) struct MismatchWarning<'a> {
    pin: ClusterPin,
    output: &'a Output,
    last_cluster: Option<String>,
}

impl<'a> MismatchWarning<'a> {
    pub(super) fn new(pin: ClusterPin, output: &'a Output) -> Self {
        Self {
            pin,
            output,
            last_cluster: None,
        }
    }

    pub(super) fn observe(&mut self, cluster: &str) {
        if self.last_cluster.as_deref() != Some(cluster) {
            self.pin.warn_of_mismatch(cluster, self.output);
            self.last_cluster = Some(cluster.to_owned());
        }
    }
}
