//! The cluster id to which a command is pinned.
//!
//! A command that takes ids or changes anything uses only the pinned cluster. So does a check or an
//! export, because the next step relies on its result. Any other read works with any cluster and
//! warns of a mismatch, because an operator needs it to find the cause, and to back up a cluster
//! that was just restored. For the same reason, a malformed pin stops only the commands that must
//! honor it.

use highwater_client::{ClientBuilder, ClientError};
use highwater_common::wire::{ProblemCode, hint};
use highwater_server::types::ClusterId;

use super::error::CliError;
use super::output::Output;

const SETTING: &str = "--cluster-id or HIGHWATER_CLUSTER_ID";

// A doc comment here would become the description of the command.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct ClusterPin {
    /// Expected cluster id; with another cluster, leases, changes, checks and exports fail
    #[arg(long, value_name = "ID", env = "HIGHWATER_CLUSTER_ID")]
    pub(super) cluster_id: Option<String>,
}

impl ClusterPin {
    /// Restricts a client to the pinned cluster, if there is one. Fails if the pin is malformed.
    pub(super) fn apply(&self, client: ClientBuilder) -> Result<ClientBuilder, CliError> {
        Ok(match self.validated()? {
            Some(id) => client.cluster_id(id),
            None => client,
        })
    }

    /// Fails if the pin is malformed, or is not the id of `cluster`.
    pub(super) fn require(&self, cluster: &str) -> Result<(), CliError> {
        self.validated()?;
        let Some(pinned) = self.mismatch(cluster) else {
            return Ok(());
        };
        let detail = format!("this is cluster {cluster}, not {pinned}");
        let problem = Box::new(ProblemCode::ClusterMismatch.problem(detail, hint::CHECK_PIN));
        Err(ClientError::Refused { problem }.into())
    }

    /// Returns the pin, if there is one. Fails if it is malformed.
    fn validated(&self) -> Result<Option<&str>, CliError> {
        let Some(text) = &self.cluster_id else {
            return Ok(None);
        };
        if text.parse::<ClusterId>().is_err() {
            return Err(CliError::usage(&format!(
                "{SETTING} is {}; `highwater status` shows the cluster's id",
                describe(text)
            )));
        }
        Ok(Some(text))
    }

    /// Describes the pin if it is not the id of `cluster`.
    pub(super) fn mismatch(&self, cluster: &str) -> Option<String> {
        let text = self.cluster_id.as_ref()?;
        (!text.eq_ignore_ascii_case(cluster)).then(|| describe(text))
    }

    pub(super) fn warn_of_mismatch(&self, cluster: &str, output: &Output) {
        if let Some(pinned) = self.mismatch(cluster) {
            output.progress("");
            output.note(format_args!(
                "highwater: warning: this is cluster {cluster}, but {SETTING} is {pinned}"
            ));
        }
    }
}

fn describe(pin: &str) -> String {
    match pin.parse::<ClusterId>() {
        Ok(id) => id.to_string(),
        Err(_) => format!("{pin:?}, which is not 32 hexadecimal digits"),
    }
}

/// Warns of a mismatch in a command that polls, without repeating the warning at every poll.
pub(super) struct MismatchWarning<'a> {
    pin: &'a ClusterPin,
    output: &'a Output,
    last_cluster: Option<String>,
}

impl<'a> MismatchWarning<'a> {
    pub(super) fn new(pin: &'a ClusterPin, output: &'a Output) -> Self {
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
