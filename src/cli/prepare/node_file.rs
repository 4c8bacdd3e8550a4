//! Generates each host's `node.toml`.

use std::path::Path;

use super::host::Host;
use super::{API_PORT, CONFIG_DIR, PEER_PORT};
use crate::cli::error::CliError;
use crate::cli::input;
use crate::cli::settings::TOML_BYTES_MAX;

/// The text of one node's config file, from which those of all nodes are derived.
pub(super) struct Template(String);

impl Default for Template {
    fn default() -> Self {
        Self(format!(
            r#"# `man highwater-serve` lists all settings.
cluster = "/{CONFIG_DIR}/cluster.toml"
node = 1

data_dir = "/var/lib/highwater"
# A lost or unmounted volume must not become a new cluster.
require_init = true

ca_cert = "/{CONFIG_DIR}/ca.crt"
tls_cert = "/{CONFIG_DIR}/tls.crt"
tls_key = "/{CONFIG_DIR}/tls.key"
admin_token_file = "/{CONFIG_DIR}/admin.token"
cluster_secret_file = "/{CONFIG_DIR}/cluster.secret"
"#
        ))
    }
}

impl Template {
    /// Reads the copy of a running host's file. Falling back to the default would drop its edits.
    pub(super) fn read(dir: &Path) -> Result<Self, CliError> {
        let path = dir.join("node.toml");
        let invalid = |problem: &str| CliError::usage(&format!("{} {problem}", path.display()));
        if !path.exists() {
            return Err(invalid(&format!(
                "does not exist: copy /{CONFIG_DIR}/node.toml from a running host, so that the archives keep its settings"
            )));
        }
        let template = Self(input::read_text(&path, TOML_BYTES_MAX)?);
        if !template.keys().any(|key| key == "node") {
            return Err(invalid(
                "does not set node: copy it from a host that uses the cluster file",
            ));
        }
        if let Some(key) = template.keys().find(|key| key.ends_with("advertise")) {
            return Err(invalid(&format!(
                "sets {key}, which hosts cannot share: remove it from this copy, and set it on each new host"
            )));
        }
        Ok(template)
    }

    /// Returns the config file of the node with this id in the cluster file.
    pub(super) fn render(&self, id: u64, host: &Host) -> String {
        let renumber = |line| match key_of(line) {
            Some("node") => format!("node = {id}\n"),
            _ => format!("{line}\n"),
        };
        let mut lines: Vec<_> = self.0.lines().map(renumber).collect();
        let sets_listener = self
            .keys()
            .any(|key| matches!(key, "listen" | "peer_listen"));
        if host.is_name() && !sets_listener {
            lines.push(format!(
                r#"
# A machine often resolves its own name to a loopback address. For IPv6, use [::].
listen = "0.0.0.0:{API_PORT}"
peer_listen = "0.0.0.0:{PEER_PORT}"
"#
            ));
        }
        lines.concat()
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(key_of)
    }
}

/// Returns the key that a line sets. Editing by line preserves the operator's comments.
fn key_of(line: &str) -> Option<&str> {
    let (key, _) = line.split('#').next()?.split_once('=')?;
    Some(key.trim().trim_matches(['"', '\'']))
}
