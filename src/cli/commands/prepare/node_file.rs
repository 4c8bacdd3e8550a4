//! Generates each host's `node.toml`.

use std::net::IpAddr;
use std::path::Path;

use clap::{Args as _, Command};

use super::host::Host;
use super::{API_PORT, CONFIG_DIR, PEER_PORT};
use crate::cli::commands::serve;
use crate::cli::error::CliError;
use crate::cli::settings::{Settings, read_config};

/// The text of one node's config file, from which those of all nodes are derived.
pub(super) struct Template {
    text: String,
    settings: Settings,
}

impl Default for Template {
    fn default() -> Self {
        let text = format!(
            r#"# `man highwater-serve` lists all settings.
cluster = "/{CONFIG_DIR}/cluster.toml"
node = 1

data_dir = "/var/lib/highwater"
# A lost or unmounted volume must not become a new cluster, even after a downgrade.
require_init = true

ca_cert = "/{CONFIG_DIR}/ca.crt"
tls_cert = "/{CONFIG_DIR}/tls.crt"
tls_key = "/{CONFIG_DIR}/tls.key"
admin_token_file = "/{CONFIG_DIR}/admin.token"
cluster_secret_file = "/{CONFIG_DIR}/cluster.secret"
"#
        );
        let settings = Settings::default();
        Self { text, settings }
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
        let command = serve::Args::augment_args(Command::new("serve"));
        let text = read_config(&path)?;
        let settings = Settings::from_config(&path, &text, &command)?;
        if !text.lines().any(sets_node) {
            return Err(invalid(
                "does not set node: copy it from a host that uses the cluster file",
            ));
        }
        for (name, value) in settings.values() {
            let key = name.replace('-', "_");
            let value = value.to_string_lossy();
            if key.ends_with("advertise") || (key.ends_with("listen") && !suits_any_host(&value)) {
                return Err(invalid(&format!(
                    "sets {key} to {value}, which hosts cannot share: remove it from this copy, and set it on each new host"
                )));
            }
        }
        Ok(Self { text, settings })
    }

    /// Returns the config file of the node with this id in the cluster file.
    pub(super) fn render(&self, id: u64, host: &Host) -> String {
        let renumber = |line| {
            if sets_node(line) {
                format!("node = {id}\n")
            } else {
                format!("{line}\n")
            }
        };
        let mut lines: Vec<_> = self.text.lines().map(renumber).collect();
        let mut values = self.settings.values();
        let sets_listener = values.any(|(name, _)| matches!(name, "listen" | "peer-listen"));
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
}

/// Returns whether a line sets `node`. Editing by line preserves the operator's comments.
fn sets_node(line: &str) -> bool {
    let key = line.split_once('=').map_or("", |(key, _)| key.trim());
    key.trim_matches(['"', '\'']).eq_ignore_ascii_case("node")
}

/// Returns whether a listen address is a wildcard or loopback address.
fn suits_any_host(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.is_unspecified() || ip.is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}
