//! `highwater cluster prepare`: generates the configuration and credentials of a cluster's hosts.
//!
//! The output never includes a data directory. Only `highwater init` permits a node to start a new
//! cluster, so it is safe to install these files again on a host that lost its disk.

mod archive;
mod host;
mod members;
mod node_file;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use highwater_common::platform::sync_parent;
use highwater_common::secrets::TokenSecret;
use highwater_common::shell::quote;
use serde_json::json;

use super::cert;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use crate::cli::settings::TOML_BYTES_MAX;
use crate::cli::{atomic_file, input};
use host::Host;
use members::Member;
use node_file::Template;

const EXAMPLES: &str = "\
Examples:
  highwater cluster prepare 10.0.0.1 10.0.0.2 10.0.0.3 --dir production
  highwater cluster prepare a.example b.example c.example --dir production \\
    --package target/artifacts/*.deb
  highwater cluster prepare 10.0.0.4 10.0.0.5 --dir production --update

The command contacts no host. It writes these files to DIR:

  HOST.tar        the host's files in /etc/highwater, and the package
  cli             a script that runs highwater as the cluster's admin
  ca.crt, ca.key  the certificate authority (CA); keep ca.key off the hosts
  admin.token, cluster.secret, cluster.toml
                  copies of the files that all hosts share

Before --update, copy those 3 files and node.toml from a running host to DIR.
It rewrites cli and every archive, with these files and a new certificate.";

const API_PORT: u16 = 7101;
const PEER_PORT: u16 = 7201;
/// The directory from which the systemd unit reads its files, relative to the root.
const CONFIG_DIR: &str = "etc/highwater";
/// The location of the package on a host, relative to the root.
const PACKAGE_PATH: &str = "var/cache/highwater/highwater.deb";
/// The first bytes of every Debian package.
const PACKAGE_MAGIC: &[u8] = b"!<arch>\ndebian-binary";
/// A name in every node's certificate. nginx verifies all servers of an upstream against one name.
const SHARED_NAME: &str = "highwater.internal";
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(in crate::cli) struct Args {
    /// Host name or IP address of each node, in the order of their ids; a new cluster needs an odd number
    #[arg(value_name = "HOST", required = true)]
    hosts: Vec<Host>,
    /// Directory to create, readable only by its owner; it must not exist, except with --update
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Name of the cluster
    #[arg(long, value_name = "NAME", default_value = "production")]
    name: String,
    /// Debian package to include in each host's archive
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// Add or replace these hosts in the cluster that DIR was created for
    #[arg(long, conflicts_with = "name")]
    update: bool,
}

pub(in crate::cli) fn run(args: &Args, output: &Output) -> Result<Exit, CliError> {
    let plan = Plan::new(args)?;
    let archives = if args.update {
        args.write_files(&plan)?
    } else {
        create_directory(&args.dir)?;
        let written = args.write_secrets().and_then(|()| args.write_files(&plan));
        written.inspect_err(|_| {
            // This run created the directory, and an incomplete one would block the next run.
            drop(fs::remove_dir_all(&args.dir));
        })?
    };

    let result = json!({"dir": args.dir, "archives": archives, "urls": plan.urls()});
    output.data(args.next_steps(&plan), &result)?;
    Ok(Exit::Ok)
}

/// The validated contents of the archives, except for the credentials.
struct Plan {
    cluster_file: String,
    members: Vec<Member>,
    template: Template,
    package: Option<Vec<u8>>,
}

impl Plan {
    fn new(args: &Args) -> Result<Self, CliError> {
        host::check_distinct(&args.hosts)?;
        let (listed, text, template) = if args.update {
            let text = args.read("cluster.toml")?;
            (members::parse(&text)?, text, Template::read(&args.dir)?)
        } else {
            host::check_odd(&args.hosts)?;
            // TOML accepts JSON's escape sequences.
            let header = format!("[cluster]\nname = {}\n", json!(args.name));
            (Vec::new(), header, Template::default())
        };
        let cluster_file = members::append(text, &listed, &args.hosts);
        Ok(Self {
            members: members::parse(&cluster_file)?,
            cluster_file,
            template,
            package: args.package.as_deref().map(read_package).transpose()?,
        })
    }

    fn member(&self, host: &Host) -> Option<&Member> {
        self.members.iter().find(|it| it.host == *host)
    }

    fn urls(&self) -> Vec<&str> {
        self.members.iter().map(|it| it.url.as_str()).collect()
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
# Use the binary that wrote this script if the PATH has no highwater, or one that calls this script.
[ -z "${{inside_cluster_cli-}}" ] && program=$(command -v highwater) || program={program}
export inside_cluster_cli=1
exec "$program" "$@"
"#
        )
    }
}

impl Args {
    fn write_secrets(&self) -> Result<(), CliError> {
        for name in ["cluster.secret", "admin.token"] {
            let secret = format!("{}\n", TokenSecret::generate().reveal());
            self.write(name, PRIVATE, secret.as_bytes())?;
        }
        cert::write_authority(&self.dir)
    }

    /// Writes the files that depend on the hosts, and returns the paths of the archives. All are
    /// rewritten, because a restore needs the same cluster file on every host.
    fn write_files(&self, plan: &Plan) -> Result<Vec<PathBuf>, CliError> {
        let existing = self.check_archives(plan)?;
        let shared = [
            ("cluster.toml", PUBLIC, plan.cluster_file.clone()),
            ("cluster.secret", PRIVATE, self.read("cluster.secret")?),
            ("admin.token", PRIVATE, self.read("admin.token")?),
            ("ca.crt", PUBLIC, self.read("ca.crt")?),
        ];
        let mut archives = Vec::new();
        for Member { id, host, .. } in &plan.members {
            let tls = cert::issue(&self.dir, vec![host.to_string(), SHARED_NAME.to_owned()])?;
            let own = [
                ("node.toml", PUBLIC, plan.template.render(*id, host)),
                ("tls.crt", PUBLIC, tls.certificate),
                ("tls.key", PRIVATE, tls.key),
            ];
            let files = shared.iter().chain(&own);
            let files = files.map(|(name, mode, text)| archive::File {
                path: format!("{CONFIG_DIR}/{name}"),
                mode: *mode,
                content: text.as_bytes(),
            });
            let package = plan.package.as_ref().map(|content| archive::File {
                path: PACKAGE_PATH.to_owned(),
                mode: PUBLIC,
                content,
            });
            let files: Vec<_> = files.chain(package).collect();
            let bytes = archive::build(CONFIG_DIR, &files).map_err(|source| CliError::Write {
                path: self.dir.join(format!("{host}.tar")),
                source,
            })?;
            // An archive under another spelling of the host must not keep an outdated node id.
            let spellings = existing.iter().filter(|it| *it == host).chain([host]);
            let names: BTreeSet<_> = spellings.map(|it| format!("{it}.tar")).collect();
            for name in names {
                archives.push(self.write(&name, PRIVATE, &bytes)?);
            }
        }
        self.write("cluster.toml", PUBLIC, plan.cluster_file.as_bytes())?;
        self.write("cli", 0o700, plan.cli_script().as_bytes())?;
        Ok(archives)
    }

    fn read(&self, name: &str) -> Result<String, CliError> {
        let path = self.dir.join(name);
        let text = input::read_text(&path, TOML_BYTES_MAX)?;
        if text.trim().is_empty() {
            return Err(CliError::usage(&format!(
                "{} is empty: copy it again from a running host",
                path.display()
            )));
        }
        Ok(text)
    }

    /// Returns the hosts that have an archive, and rejects a plan that omits one. Its cluster file is
    /// then outdated or another cluster's, and two archives could get the same node id.
    fn check_archives(&self, plan: &Plan) -> Result<Vec<Host>, CliError> {
        let unreadable = |source| CliError::Read {
            name: self.dir.display().to_string(),
            source,
        };
        let mut hosts = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(unreadable)? {
            let path = entry.map_err(unreadable)?.path();
            if !is_host_archive(&path) {
                continue;
            }
            let host: Option<Host> = path.file_stem().and_then(|it| it.to_str()?.parse().ok());
            let Some(host) = host.filter(|host| plan.member(host).is_some()) else {
                return Err(CliError::usage(&format!(
                    "{} is for a host that cluster.toml does not list: check that you copied the files of this cluster, and then name that host too or delete its archive",
                    path.display()
                )));
            };
            hosts.push(host);
        }
        Ok(hosts)
    }

    /// Creates or replaces a file in the directory atomically, and returns its path.
    fn write(&self, name: &str, mode: u32, content: &[u8]) -> Result<PathBuf, CliError> {
        let path = self.dir.join(name);
        atomic_file::write(&self.dir, &path, mode, content)?;
        Ok(path)
    }

    fn next_steps(&self, plan: &Plan) -> String {
        let dir = quote(&self.dir.components().collect::<PathBuf>().to_string_lossy());
        // The archives are named after the spelling in the cluster file.
        let members = self.hosts.iter().filter_map(|host| plan.member(host));
        let hosts: Vec<_> = members.map(|it| it.host.to_string()).collect();
        let hosts = hosts.join(", ");
        let procedure = if self.update {
            "docs/operate/deploy.md#runbooks"
        } else {
            "docs/operate/deploy.md#install-the-hosts"
        };
        format!(
            "Wrote {dir}. It contains the cluster's secrets, so keep it private.\n\
             Next, install {hosts} as in {procedure}"
        )
    }
}

/// Returns whether the file is a tar archive whose first entry is the configuration directory.
fn is_host_archive(path: &Path) -> bool {
    let mut name = [0; CONFIG_DIR.len()];
    path.extension() == Some("tar".as_ref())
        && fs::File::open(path).is_ok_and(|mut file| file.read_exact(&mut name).is_ok())
        && name == CONFIG_DIR.as_bytes()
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
    let parent = path
        .parent()
        .map_or(Ok(()), atomic_file::create_directories);
    parent.map_err(failed)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(CliError::usage(&format!(
            "{} already exists and may hold a cluster's secrets: choose another --dir, or pass --update to add or replace hosts",
            path.display()
        ))),
        created => created.and_then(|()| sync_parent(path)).map_err(failed),
    }
}
