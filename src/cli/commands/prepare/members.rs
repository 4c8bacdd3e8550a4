//! Generates or extends the cluster file.

use highwater_server::config::ClusterFile;

use super::host::Host;
use super::{API_PORT, PEER_PORT};
use crate::cli::error::CliError;

/// A node in the cluster file.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) host: Host,
    pub(super) url: String,
}

/// Validates a cluster file, and returns its nodes in the order of their ids.
pub(super) fn parse(text: &str) -> Result<Vec<Member>, CliError> {
    let file = ClusterFile::parse(text)?;
    let members = file.api_addresses().map(|(id, api)| {
        let invalid = |fix| CliError::usage(&format!("the cluster file lists {api}: {fix}"));
        let host = api.host().trim_matches(['[', ']']);
        Ok(Member {
            id: id.get(),
            host: host.parse().map_err(invalid)?,
            url: format!("https://{api}"),
        })
    });
    members.collect()
}

/// Appends an entry for each host that is not among `listed`, the nodes in `text`.
pub(super) fn append(text: String, listed: &[Member], hosts: &[Host]) -> String {
    let is_new = |host: &&Host| listed.iter().all(|it| it.host != **host);
    let last = listed.last().map_or(0, |member| member.id);
    let mut sections = vec![text];
    sections.extend(hosts.iter().filter(is_new).zip(1..).map(|(host, offset)| {
        let id = last.saturating_add(offset);
        let api = host.address(API_PORT);
        let peer = host.address(PEER_PORT);
        format!("[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n")
    }));
    sections.join("\n")
}
