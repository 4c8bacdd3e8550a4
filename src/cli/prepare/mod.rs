//! `highwater cluster prepare`: generates the configuration and credentials of a new cluster.
//!
//! The output never includes a data directory. Only `highwater init` permits a node to start a new
//! cluster, so it is safe to install these files again on a host that lost its disk.

mod archive;
mod host;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use highwater_common::secrets::TokenSecret;
use highwater_server::config::ClusterFile;
use serde_json::json;
use time::OffsetDateTime;

use super::cert;
use super::error::{CliError, Exit};
use super::output::{Output, quote};
use archive::Archive;
use host::Host;

const EXAMPLES: &str = "\
Examples:
  highwater cluster prepare 10.0.0.1 10.0.0.2 10.0.0.3 --dir production
  highwater cluster prepare a.example b.example c.example --dir production \\
    --package target/artifacts/*.deb

The command contacts no host. It writes these files to DIR:

  HOST.tar        the host's files in /etc/highwater, and the package
  cli             a script that runs highwater as the cluster's admin
  ca.crt, ca.key  the certificate authority (CA); keep ca.key off the hosts
  admin.token, cluster.secret, cluster.toml
                  copies of the files that all hosts share";

const API_PORT: u16 = 7101;
const PEER_PORT: u16 = 7201;
/// The directory from which the systemd unit reads its files, relative to the root.
const CONFIG_DIR: &str = "etc/highwater";
/// The location of the package on a host, relative to the root.
const PACKAGE_PATH: &str = "var/cache/highwater/highwater.deb";
/// The first bytes of every Debian package.
const PACKAGE_MAGIC: &[u8] = b"!<arch>\ndebian-binary";
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// Host name or IP address of each node, in the order of their ids; an odd number of them
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<Host>,
    /// Directory to create, readable only by its owner; it must not exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Name of the cluster
    #[arg(long, value_name = "NAME", default_value = "production")]
    name: String,
    /// Debian package to include in each host's archive
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
}

pub(super) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    host::check(&args.hosts)?;
    let cluster_file = args.cluster_file();
    ClusterFile::parse(&cluster_file)?;
    let package = args.package.as_deref().map(read_package).transpose()?;

    create_directory(&args.dir)?;
    let written = args.write_files(cluster_file, package.as_deref());
    let archives = written.inspect_err(|_| {
        // This run created the directory, and an incomplete one would block the next run.
        drop(fs::remove_dir_all(&args.dir));
    })?;

    let result = json!({"dir": args.dir, "archives": archives, "urls": args.urls()});
    output.data(args.next_steps(), &result)?;
    Ok(Exit::Ok)
}

impl Args {
    /// Fills the new directory, and returns the paths of the hosts' archives.
    fn write_files(
        &self,
        cluster_file: String,
        package: Option<&[u8]>,
    ) -> Result<Vec<PathBuf>, CliError> {
        cert::write_authority(&self.dir)?;
        let secret = || format!("{}\n", TokenSecret::generate().reveal());
        let shared = [
            ("cluster.toml", PUBLIC, cluster_file),
            ("cluster.secret", PRIVATE, secret()),
            ("admin.token", PRIVATE, secret()),
        ];
        for (name, mode, text) in &shared {
            self.write(name, *mode, text.as_bytes())?;
        }
        self.write("cli", 0o700, self.cli_script().as_bytes())?;

        let path = self.dir.join("ca.crt");
        let name = path.display().to_string();
        let ca = fs::read_to_string(path).map_err(|source| CliError::Read { name, source })?;

        let mut archives = Vec::new();
        for (host, id) in self.hosts.iter().zip(1..) {
            let tls = cert::issue(&self.dir, &host.to_string())?;
            let own = [
                ("ca.crt", PUBLIC, ca.clone()),
                ("node.toml", PUBLIC, node_file(id, host)),
                ("tls.crt", PUBLIC, tls.certificate),
                ("tls.key", PRIVATE, tls.key),
            ];
            let mut archive = Archive::new(OffsetDateTime::now_utc().unix_timestamp());
            archive.add_directory(&format!("{CONFIG_DIR}/"), 0o755);
            for (name, mode, text) in shared.iter().chain(&own) {
                archive.add_file(&format!("{CONFIG_DIR}/{name}"), *mode, text.as_bytes());
            }
            if let Some(package) = package {
                archive.add_file(PACKAGE_PATH, PUBLIC, package);
            }
            archives.push(self.write(&format!("{host}.tar"), PRIVATE, &archive.finish())?);
        }
        Ok(archives)
    }

    /// Creates a file in the directory, and returns its path.
    fn write(&self, name: &str, mode: u32, content: &[u8]) -> Result<PathBuf, CliError> {
        let path = self.dir.join(name);
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(mode).open(&path);
        let written = file.and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()
        });
        match written {
            Ok(()) => Ok(path),
            Err(source) => Err(CliError::Write { path, source }),
        }
    }

    fn cluster_file(&self) -> String {
        // TOML accepts JSON's escape sequences.
        let mut sections = vec![format!("[cluster]\nname = {}\n", json!(self.name))];
        sections.extend(self.hosts.iter().zip(1_u64..).map(|(host, id)| {
            let (api, peer) = (host.address(API_PORT), host.address(PEER_PORT));
            format!("[[node]]\nid = {id}\napi = \"{api}\"\npeer = \"{peer}\"\n")
        }));
        sections.join("\n")
    }

    fn urls(&self) -> Vec<String> {
        let url = |host: &Host| format!("https://{}", host.address(API_PORT));
        self.hosts.iter().map(url).collect()
    }

    fn cli_script(&self) -> String {
        let urls = quote(&self.urls().join(","));
        let program = std::env::current_exe().unwrap_or_else(|_| "highwater".into());
        let program = quote(&program.to_string_lossy());
        format!(
            r#"#!/bin/sh
# Runs highwater with this cluster's URLs, CA certificate and admin token.
dir=$(dirname -- "$0")
export HIGHWATER_URL={urls}
export HIGHWATER_CA_CERT="$dir/ca.crt"
export HIGHWATER_TOKEN_FILE="$dir/admin.token"
# Without a highwater on the PATH, use the binary that wrote this script.
program=$(command -v highwater) || program={program}
exec "$program" "$@"
"#
        )
    }

    fn next_steps(&self) -> String {
        let dir = quote(&self.dir.components().collect::<PathBuf>().to_string_lossy());
        let hosts: Vec<_> = self.hosts.iter().map(Host::to_string).collect();
        let hosts = hosts.join(" ");
        let install = match self.package {
            Some(_) => format!("ssh root@$h apt-get install -y /{PACKAGE_PATH}"),
            None => "# Install Highwater and its systemd unit on the host.".to_owned(),
        };
        format!(
            "\
Wrote {dir}. It contains the cluster's secrets, so keep it private.
Next, for each host h in {hosts}:
  ssh root@$h tar -xkC / <{dir}/$h.tar
  {install}
  ssh root@$h runuser -u highwater -- highwater init --data-dir /var/lib/highwater
  ssh root@$h systemctl enable --now highwater
Run init only once, and never from configuration management. Then check the cluster:
  {dir}/cli wait --ready"
        )
    }
}

fn node_file(id: u64, host: &Host) -> String {
    let mut sections = vec![format!(
        r#"# `man highwater-serve` lists all settings.
cluster = "/{CONFIG_DIR}/cluster.toml"
node = {id}

data_dir = "/var/lib/highwater"
# A lost or unmounted volume must not become a new cluster.
require_init = true

ca_cert = "/{CONFIG_DIR}/ca.crt"
tls_cert = "/{CONFIG_DIR}/tls.crt"
tls_key = "/{CONFIG_DIR}/tls.key"
admin_token_file = "/{CONFIG_DIR}/admin.token"
cluster_secret_file = "/{CONFIG_DIR}/cluster.secret"
"#
    )];
    if host.is_name() {
        sections.push(format!(
            r#"# A machine often resolves its own name to a loopback address. For IPv6, use [::].
listen = "0.0.0.0:{API_PORT}"
peer_listen = "0.0.0.0:{PEER_PORT}"
"#
        ));
    }
    sections.join("\n")
}

fn read_package(path: &Path) -> Result<Vec<u8>, CliError> {
    let name = path.display().to_string();
    match fs::read(path) {
        Ok(bytes) if bytes.starts_with(PACKAGE_MAGIC) => Ok(bytes),
        Ok(_) => Err(CliError::usage(&format!(
            "{name} is not a Debian package: pass the .deb file that scripts/package builds"
        ))),
        Err(source) => Err(CliError::Read { name, source }),
    }
}

/// Creates a private directory, and any missing parents. Fails if the path exists.
fn create_directory(path: &Path) -> Result<(), CliError> {
    let failed = |source: io::Error| CliError::Write {
        path: path.to_owned(),
        source,
    };
    let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
    parent.map_err(failed)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(CliError::usage(&format!(
            "{} already exists and may hold a cluster's secrets: choose another --dir",
            path.display()
        ))),
        created => created.map_err(failed),
    }
}
